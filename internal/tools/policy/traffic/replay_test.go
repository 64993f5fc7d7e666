package traffic_test

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

const istioLogLine = `[2026-12-21T18:00:00.000Z] "GET /cart/1?x=1 HTTP/2" 200 - via_upstream - "-" 0 5 1 1 "-" "curl/8" "id" "cart:80" "10.244.215.11:8080" ` +
	`inbound-vip|80|http|cart.shop.svc.cluster.local 10.0.0.1:1 10.96.180.183:80 10.244.51.81:50024 - default`

func readLog(t *testing.T, o traffic.LogReaderOptions, log string) ([]traffic.LogEntry, traffic.ReadStats) {
	t.Helper()
	r, err := traffic.NewLogReader(o)
	testutil.NoError(t, err)
	var all []traffic.LogEntry
	testutil.NoError(t, r.Read("log", strings.NewReader(log), func(e *traffic.LogEntry) { all = append(all, *e) }))
	return all, r.Stats
}

// TestReadLogFormats verifies that the same request is read from each common
// log format.
func TestReadLogFormats(t *testing.T) {
	const json = `{"method":"GET","path":"/cart/1?x=1","authority":"cart:80","response_code":200,"upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`
	for _, c := range []struct {
		name, log string
		options   traffic.LogReaderOptions
		lacks     traffic.AttributeSet
	}{
		{"Istio's text", istioLogLine, traffic.LogReaderOptions{}, traffic.Identity},
		{
			"with a reason at its end", istioLogLine + ` "no ALLOW policy \"matches\""`, traffic.LogReaderOptions{},
			traffic.Identity,
		},
		{"kubectl logs --timestamps", "2026-12-21T18:00:00.1Z " + istioLogLine, traffic.LogReaderOptions{}, 0},
		{"kubectl logs --prefix", "[pod/waypoint-7/istio-proxy] " + istioLogLine, traffic.LogReaderOptions{}, 0},
		{"containerd's", "2026-12-21T18:00:00.1Z stdout F " + istioLogLine, traffic.LogReaderOptions{}, 0},
		{"docker's", fmt.Sprintf(`{"log":%q,"stream":"stdout"}`, istioLogLine+"\n"), traffic.LogReaderOptions{}, 0},
		{"with CRLF and a mark", "\ufeff" + istioLogLine + "\r\n", traffic.LogReaderOptions{}, 0},
		{"of PowerShell", utf16Text(istioLogLine + "\r\n" + istioLogLine), traffic.LogReaderOptions{}, 0},
		{
			"sidecar inbound entry", strings.NewReplacer("inbound-vip|80|http|cart.shop.svc.cluster.local",
				"inbound|8080||", ":50024 -",
				":50024 outbound_.80_._.cart.shop.svc.cluster.local").Replace(istioLogLine),
			traffic.LogReaderOptions{}, traffic.Identity,
		},
		{"Istio's JSON", json, traffic.LogReaderOptions{}, traffic.Identity},
		{"JSON in an array", "[\n" + json + ",\n" + json + "]", traffic.LogReaderOptions{}, 0},
		{"JSON in a collector's object", `{"jsonPayload":` + json + `,"host":"node-1"}`, traffic.LogReaderOptions{}, 0},
		{
			"names of OpenTelemetry",
			`{"attributes":{"http.request.method":"GET","url.path":"/cart/1?x=1","host":"cart:80","upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"}}`, traffic.LogReaderOptions{}, 0,
		},
		{
			"names of one's own",
			`{"what":"GET","where":"/cart/1?x=1","authority":"cart:80","cluster":"outbound|80||cart.shop.svc.cluster.local"}`,
			traffic.LogReaderOptions{JSONFieldKeys: map[string]string{"method": "what", "path": "where"}}, 0,
		},
		{"a format of one's own",
			"GET;/cart/1?x=1;cart:80;outbound|80||cart.shop.svc.cluster.local;spiffe://cluster.local/ns/web/sa/a",
			traffic.LogReaderOptions{
				Format: "%REQ(:METHOD)%;%REQ(:PATH)%;%REQ(:AUTHORITY)%;%UPSTREAM_CLUSTER%;%DOWNSTREAM_PEER_URI_SAN%",
			}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			all, stats := readLog(t, c.options, c.log)
			if len(all) == 0 {
				t.Fatalf("readLog() returned no entries, want at least one; stats: %+v", stats)
			}
			e := all[0]
			o, ok := e.ServiceObject()
			if !ok {
				t.Fatalf("entry %+v has no Service, want shop/cart", e)
			}
			if o.Namespace != "shop" || o.Name != "cart" {
				t.Errorf("Service = %s/%s, want shop/cart", o.Namespace, o.Name)
			}
			if e.Method != "GET" {
				t.Errorf(`Method = %q, want "GET"`, e.Method)
			}
			if e.Path != "/cart/1?x=1" {
				t.Errorf(`Path = %q, want "/cart/1?x=1"`, e.Path)
			}
			if e.Host != "cart:80" {
				t.Errorf(`Host = %q, want "cart:80"`, e.Host)
			}
			if e.Port != 80 {
				t.Errorf("Port = %d, want 80", e.Port)
			}
			if e.Logged&c.lacks != 0 {
				t.Errorf("entry has the attributes %s, want them absent", e.Logged&c.lacks)
			}
		})
	}
}

// utf16Text encodes s as PowerShell does, in UTF-16 with a byte order mark.
func utf16Text(s string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + s)) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return string(b)
}

// TestCraftedUserAgentCannotForgeAccessLogFields verifies that a crafted user
// agent cannot override the fields that follow it in the line.
func TestCraftedUserAgentCannotForgeAccessLogFields(t *testing.T) {
	forged := `x" "id" "other:80" "10.1.1.1:1" inbound-vip|80|http|other.shop.svc.cluster.local 10.0.0.1:1 10.96.0.1:80 10.0.0.2:1 - default`
	all, _ := readLog(t, traffic.LogReaderOptions{}, strings.Replace(istioLogLine, "curl/8", forged, 1))
	if len(all) != 1 {
		t.Fatalf("readLog() = %+v, want one entry", all)
	}
	if all[0].Host != "cart:80" {
		t.Errorf(`Host = %q, want "cart:80"`, all[0].Host)
	}
	if want := "cart.shop.svc.cluster.local"; all[0].ServiceHost != want {
		t.Errorf("ServiceHost = %q, want %q", all[0].ServiceHost, want)
	}
}

// TestReadTCPConnection verifies that a line without a method and path is read
// as a TCP connection and yields a rule for its port.
func TestReadTCPConnection(t *testing.T) {
	tcp := strings.NewReplacer("GET /cart/1?x=1 HTTP/2", "- - -", "cart:80", "-", "|80|http|", "|3306|tcp|", " 200 ",
		" 0 ").Replace(istioLogLine)
	all, stats := readLog(t, traffic.LogReaderOptions{}, tcp)
	if len(all) != 1 {
		t.Fatalf("readLog() returned %d entries, want 1; stats: %+v", len(all), stats)
	}
	if !all[0].IsTCPConnection {
		t.Fatal("IsTCPConnection = false, want true")
	}
	if all[0].Port != 3306 {
		t.Fatalf("Port = %d, want 3306", all[0].Port)
	}
	var pg traffic.PolicyGenerator
	pg.Add(&all[0])
	if p := pg.Policies(); len(p) != 1 || fmt.Sprint(p[0].Rules[0].Operations[0].Ports) != "[3306]" {
		t.Errorf("Policies() = %+v, want one policy for port 3306", p)
	}
}

// TestNonEntryLinesAreCounted verifies that unparsable lines are counted
// separately from the lines of the proxy's own log.
func TestNonEntryLinesAreCounted(t *testing.T) {
	log := strings.Join([]string{
		istioLogLine, "", "2026-12-21T18:00:00.000000Z\tinfo\txdsproxy\tconnected",
		"[2026-12-21 18:00:00.123][12][warning][config] text", `time=2026 level=INFO msg="request denied"`,
		"something else", `{"a": 1}`, strings.Repeat("x", 1<<19),
		strings.Replace(istioLogLine, "/cart/1", "/cart/\xff", 1),
	}, "\n")
	all, stats := readLog(t, traffic.LogReaderOptions{}, log)
	if len(all) != 1 {
		t.Errorf("readLog() returned %d entries, want 1", len(all))
	}
	if stats.ApplicationLogLineCount != 4 {
		t.Errorf("ApplicationLogLineCount = %d, want 4", stats.ApplicationLogLineCount)
	}
	if stats.UnparsedLines != 4 {
		t.Errorf("UnparsedLines = %d, want 4", stats.UnparsedLines)
	}
	if len(stats.UnparsedExamples) != 3 {
		t.Fatalf("number of unparsed examples = %d, want 3", len(stats.UnparsedExamples))
	}
	if stats.UnparsedExamples[0].Line != 6 {
		t.Errorf("line of the first unparsed example = %d, want 6", stats.UnparsedExamples[0].Line)
	}
}

// TestReadGzippedLog verifies that a compressed log is read, and that one which
// is still being written is read up to the point where it ends.
func TestReadGzippedLog(t *testing.T) {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if _, err := z.Write([]byte(strings.Repeat(istioLogLine+"\n", 1000))); err != nil {
		t.Fatal(err)
	}
	testutil.NoError(t, z.Flush())
	all, stats := readLog(t, traffic.LogReaderOptions{}, b.String())
	if len(all) != 1000 || len(stats.TruncatedFiles) != 1 {
		t.Errorf("readLog() = %d entries, %+v, want 1000 entries and one truncated file", len(all), stats)
	}
	testutil.NoError(t, z.Close())
	if all, stats := readLog(t, traffic.LogReaderOptions{}, b.String()); len(all) != 1000 ||
		len(stats.TruncatedFiles) != 0 {
		t.Errorf("readLog() = %d entries, %+v, want 1000 entries and no truncated file", len(all), stats)
	}
}

// TestReplayWithMissingAttributes verifies that, if the log lacks an attribute
// that a policy uses, a request is allowed or denied only if the attribute's
// value makes no difference.
func TestReplayWithMissingAttributes(t *testing.T) {
	for _, c := range []struct {
		spec   string
		want   traffic.Decision
		reason string
	}{
		{`{rules: [{to: [{operation: {methods: [GET]}}]}]}`, traffic.Allowed, ""},
		{
			`{rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [GET]}}]}]}`, traffic.Unknown,
			"client identity",
		},
		{
			`{rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [POST]}}]}]}`,
			traffic.Denied, "method",
		},
		{
			`{rules: [{from: [{source: {namespaces: [web]}}]}, {to: [{operation: {methods: [GET]}}]}]}`,
			traffic.Allowed, "",
		},
		{`{action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]}`, traffic.Unknown, "client identity"},
		{
			`{action: DENY, rules: [{from: [{source: {notNamespaces: [web]}}], to: [{operation: {paths: [/other]}}]}]}`,
			traffic.Allowed, "",
		},
		{
			`{action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}, {to: [{operation: {paths: ["/cart/*"]}}]}]}`, traffic.Denied, "rules[1]",
		},
		{`{rules: [{when: [{key: "request.headers[x-team]", values: [a]}]}]}`, traffic.Unknown, "other headers"},
		{`{rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]}`, traffic.Unknown, "tokens"},
		{
			`{rules: [{from: [{source: {namespaces: [web]}}, {source: {remoteIpBlocks: [10.244.0.0/16]}}]}]}`,
			traffic.Allowed, "",
		},
	} {
		set, err := manifest.Read([]manifest.SourceFile{
			{
				Name: "p.yaml",
				Data: []byte("apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p, " +
					"namespace: shop}\nspec:\n  " +
					strings.Replace(c.spec, "{", `{targetRefs: [{kind: Service, group: "", name: cart}], `, 1)),
			},
		},
			manifest.Options{})
		testutil.NoError(t, err)
		r := traffic.Replayer{Manifests: set}
		all, _ := readLog(t, traffic.LogReaderOptions{}, istioLogLine)
		a, err := r.Decide(&all[0])
		testutil.NoError(t, err)
		reason := ""
		if a.Explain != nil {
			reason = a.Explain()
		}
		if a.Decision != c.want || !strings.Contains(reason, c.reason) {
			t.Errorf("%s: Decide() = %s %s, want %s %s", c.spec, a.Decision, reason, c.want, c.reason)
		}
	}
}

// TestReplayRejectsUnknownHost verifies that a request to an external host is
// not attributed to the only Service that has policies.
func TestReplayRejectsUnknownHost(t *testing.T) {
	set, err := manifest.Read([]manifest.SourceFile{{
		Name: "p.yaml",
		Data: []byte(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: p, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], rules: [{}]}`),
	}}, manifest.Options{})
	testutil.NoError(t, err)
	for host, want := range map[string]bool{"cart.shop.svc.cluster.local": true, "api.example.com": false} {
		all, _ := readLog(t, traffic.LogReaderOptions{},
			strings.Replace(istioLogLine, "cart.shop.svc.cluster.local", host, 1))
		r := traffic.Replayer{Manifests: set}
		if _, err := r.Decide(&all[0]); (err == nil) != want {
			t.Errorf("Decide() for host %q: error = %v, want success = %v", host, err, want)
		}
	}
}

// FuzzRead verifies that no input crashes the reader, that each line is counted
// exactly once, and that the generated policies can be parsed.
func FuzzRead(f *testing.F) {
	f.Add(istioLogLine)
	f.Add(`{"log":"{\"method\":\"GET\",\"path\":\"/\"}"}`)
	f.Add("[] \"- - -\" 0")
	f.Fuzz(func(t *testing.T, line string) {
		r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
		testutil.NoError(t, err)
		var pg traffic.PolicyGenerator
		if err := r.Read("log", strings.NewReader(line), pg.Add); err != nil {
			return
		}
		if n := r.Stats.EntryCount + r.Stats.ApplicationLogLineCount + r.Stats.UnparsedLines; n != r.Stats.LineCount {
			t.Errorf("stats = %+v, want entries, application lines and unparsed lines to add up to LineCount", r.Stats)
		}
		var out strings.Builder
		policies := pg.Policies()
		testutil.NoError(t, traffic.WriteYAML(&out, policies, pg.SkippedByReason))
		set, err := manifest.Read([]manifest.SourceFile{{Name: "p.yaml", Data: []byte(out.String())}},
			manifest.Options{})
		if err != nil || len(set.Policies) != len(policies) {
			t.Errorf("reading the generated policies: error = %v, want %v policies in:\n%s", err, len(policies), &out)
		}
	})
}

// TestReroutedRequestKeepsCalledService verifies that an entry names the
// Service that the client called, although a waypoint's log names the Service
// that a route selected.
func TestReroutedRequestKeepsCalledService(t *testing.T) {
	log := ""
	for _, l := range []string{
		// Address not yet known: use the host.
		"cart:80 inbound-vip|8080|http|cart-v2.shop.svc.cluster.local 10.96.0.10:80",
		// The address is now known.
		"cart.shop inbound-vip|80|http|cart.shop.svc.cluster.local 10.96.0.10:80",
		// The client's host is ignored.
		"stock inbound-vip|8080|http|cart-v2.shop.svc.cluster.local 10.96.0.10:80",
		// An external host name.
		"shop.example.com inbound-vip|8080|http|cart-v2.shop.svc.cluster.local 10.96.0.10:80",
		"cart - 10.96.0.10:80", // a redirect
		"shop.example.com inbound-vip|80|http|stock.shop.svc.cluster.local 10.96.0.11:80",
		"cart inbound|8080|| 10.244.1.7:8080", // a sidecar
	} {
		log += "GET / " + l + "\n"
	}
	r, err := traffic.NewLogReader(traffic.LogReaderOptions{
		Format: "%REQ(:METHOD)% %REQ(:PATH)% %REQ(:AUTHORITY)% %UPSTREAM_CLUSTER% %DOWNSTREAM_LOCAL_ADDRESS%",
	})
	testutil.NoError(t, err)
	var got []string
	if err := r.Read("log", strings.NewReader(log), func(e *traffic.LogEntry) {
		name, _, _ := strings.Cut(e.ServiceHost, ".")
		got = append(got, fmt.Sprint(name, ":", e.Port))
	}); err != nil {
		t.Fatal(err)
	}
	want := "[cart:80 cart:80 cart:80 cart:80 cart:80 stock:80 :8080]"
	if fmt.Sprint(got) != want || r.Stats.ReroutedRequests != 3 {
		t.Errorf("%v, %d routed; want %s", got, r.Stats.ReroutedRequests, want)
	}
}

// TestReadsMultiLineJSONLogEntries verifies that multi-line JSON objects, as jq
// and editors write them, are read both by themselves and in arrays.
func TestReadsMultiLineJSONLogEntries(t *testing.T) {
	one := "{\n  \"method\": \"GET\",\n  \"path\": \"/cart\"\n}"
	for name, c := range map[string]struct {
		log     string
		entries int
		cut     bool
	}{
		"objects":        {one + "\n" + one + "\n", 2, false},
		"an array":       {"\ufeff[\n" + one + ",\n" + one + "\n]\n", 2, false},
		"several arrays": {"[\n" + one + "]\n[" + one + "]", 2, false},
		"an empty array": {"[\n]\n", 0, false},
		"cut":            {"[\n" + one + ",\n" + one[:20], 1, true},
		"on one line":    {"[" + `{"method": "GET", "path": "/"}` + "]", 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			all, stats := readLog(t, traffic.LogReaderOptions{}, c.log)
			if len(all) != c.entries {
				t.Errorf("readLog() returned %d entries, want %d", len(all), c.entries)
			}
			if cut := len(stats.TruncatedFiles) > 0; cut != c.cut {
				t.Errorf("truncated = %t, want %t", cut, c.cut)
			}
			if stats.UnparsedLines > 0 {
				t.Errorf("UnparsedLines = %d, want 0", stats.UnparsedLines)
			}
		})
	}
}

func TestInvalidJSONLogNamesThePosition(t *testing.T) {
	r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
	if err != nil {
		t.Fatal(err)
	}
	err = r.Read("log.json", strings.NewReader("[\n{\n\"method\": \"GET\",,\n}]"), func(*traffic.LogEntry) {})
	if want := "invalid JSON after 20 bytes: invalid character ','"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Read() = %v, want %q", err, want)
	}
}

// TestReplayCustomPolicyOnUnloggedHeader verifies that access logs can be
// checked against a CUSTOM policy that tests a header missing from the logs.
//
// To simulate that such a rule does not match, the replay replaces it with a
// rule that never matches. The usual replacement tests the client's identity,
// which is invalid in a CUSTOM policy, so a different one is needed.
func TestReplayCustomPolicyOnUnloggedHeader(t *testing.T) {
	set, err := manifest.Read([]manifest.SourceFile{{
		Name: "p.yaml",
		Data: []byte(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: login, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  action: CUSTOM
  provider: {name: login}
  rules: [{when: [{key: "request.headers[x-session]", values: ["*"]}]}]
`),
	}}, manifest.Options{})
	testutil.NoError(t, err)
	entries, _ := readLog(t, traffic.LogReaderOptions{}, istioLogLine)
	if len(entries) != 1 {
		t.Fatalf("readLog() returned %v entries, want 1", len(entries))
	}
	r := &traffic.Replayer{Manifests: set}
	result, err := r.Decide(&entries[0])
	if err != nil || result.Decision != traffic.Allowed {
		t.Errorf("Decide() = %+v, %v, want allowed", result, err)
	}
}

func TestUndecodableLogIsRejectedWithCause(t *testing.T) {
	const encoding, lineEnd = "save it as UTF-8", "a line ends with CR alone"
	for name, c := range map[string]struct{ log, want string }{
		"UTF-16 without a mark": {strings.TrimPrefix(utf16Text(istioLogLine), "\xff\xfe"), encoding},
		"UTF-32":                {"\xff\xfe\x00\x00[\x00\x00\x002\x00\x00\x00", encoding},
		"a zip archive":         {"PK\x03\x04\x14\x00\x00\x00\x08\x00", encoding},
		"CR":                    {istioLogLine + "\r" + istioLogLine + "\r", lineEnd},
		"CR in a later line":    {istioLogLine + "\n" + istioLogLine + "\r" + istioLogLine + "\n", lineEnd},
		"CSV with CR":           {"time,message\r1," + csvQuote(istioLogLine) + "\r2," + csvQuote(istioLogLine) + "\r", lineEnd},
	} {
		r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
		testutil.NoError(t, err)
		err = r.Read("access.log", strings.NewReader(c.log), func(*traffic.LogEntry) {})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: Read() = %v, want an error with %q", name, err, c.want)
		}
	}
}
