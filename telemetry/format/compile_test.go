package format

import (
	"bufio"
	"encoding/json"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

type headerMap map[string]string

func (h headerMap) Get(name string) (string, bool) {
	v, ok := h[name]
	return v, ok
}

type fakeFilterState map[string]string

func (s fakeFilterState) Plain(key string) (string, bool) {
	v, ok := s[key]
	return v, ok
}
func (s fakeFilterState) Field(key, name string) (string, bool) {
	v, ok := s[key+"."+name]
	return v, ok
}

type fakeMetadata struct{}

func (fakeMetadata) Lookup(source telemetry.MetadataSource, namespace string, path []string) *structpb.Value {
	all := map[telemetry.MetadataSource]map[string]any{
		telemetry.MetadataRequest: {
			"envoy.filters.http.jwt_authn": map[string]any{"payload": map[string]any{"sub": "alice", "exp": 17}},
		},
		telemetry.MetadataRoute: {"istio": map[string]any{"config": "reviews-route"}},
	}
	var v any = all[source]
	for _, k := range append([]string{namespace}, path...) {
		m, ok := v.(map[string]any)
		if !ok {
			return nil
		}
		v = m[k]
	}
	out, err := structpb.NewValue(v)
	if err != nil || v == nil {
		return nil
	}
	return out
}

var sampleRecords = map[string]*telemetry.Record{
	"empty": {},
	"get": {
		Start:               time.Date(2026, 11, 23, 9, 5, 7, 42123456, time.UTC),
		Duration:            telemetry.MillisOf(12900 * time.Microsecond),
		UpstreamServiceTime: telemetry.MillisOf(11 * time.Millisecond),
		Protocol:            telemetry.HTTP11,
		Method:              "GET",
		Path:                "/reviews/1?full=1",
		Authority:           "reviews:8000",
		Scheme:              "http",
		RequestHeaders:      headerMap{"user-agent": "curl/8.5.0", "x-empty": ""},
		ResponseHeaders:     headerMap{"content-type": "application/json"},
		ResponseTrailers:    headerMap{"x-sum": "abc"},
		RequestID:           "6d4a1f5e-0b1c-9f3a-8f7e-1c2b3a4d5e6f",
		ResponseCode:        200,
		ResponseCodeDetails: "via_upstream",
		BytesSent:           357,
		DownstreamRemote:    netip.MustParseAddrPort("10.244.0.5:41522"),
		DownstreamLocal:     netip.MustParseAddrPort("10.96.0.10:8000"),
		UpstreamHost:        "envoy://connect_originate/10.244.1.7:8000",
		UpstreamAddress:     netip.MustParseAddrPort("10.244.1.7:8000"),
		Link:                &telemetry.UpstreamConn{ID: 7, LocalText: "envoy://internal_client_address/"},
		UpstreamCluster:     "inbound-vip|8000|http|reviews.default.svc.cluster.local",
		RouteName:           "default",
		PeerPrincipal:       "spiffe://cluster.local/ns/default/sa/curl",
		Source:              &telemetry.Peer{Workload: "curl"},
		Destination:         &telemetry.Peer{Workload: "reviews-v1", Namespace: "default", CanonicalService: "reviews"},
		FilterState: fakeFilterState{
			"my.key": "mine", "envoy.filters.listener.original_dst.local_ip": "10.96.0.10:8000",
		},
		Metadata:     fakeMetadata{},
		EarlierHosts: "10.244.1.8:8000,",
		Timing: telemetry.Timing{
			DownstreamLastRx: telemetry.At(0),
			UpstreamFirstTx:  telemetry.At(900 * time.Microsecond),
			UpstreamLastTx:   telemetry.At(2 * time.Millisecond),
			UpstreamFirstRx:  telemetry.At(10500 * time.Microsecond),
			DownstreamLastTx: telemetry.At(12900 * time.Microsecond),
		},
	},
	"failed": {
		ResponseCode: 503,
		Flags: telemetry.FlagsOf(telemetry.FlagUpstreamConnectionFailure,
			telemetry.FlagUpstreamRetryLimitExceeded),
		ResponseCodeDetails:            "upstream_reset_before_response_started{connection refused}",
		UpstreamTransportFailureReason: "delayed connect error: 111",
		ConnectionTerminationDetails:   "rbac_access_denied_matched_policy[none]",
	},
	"grpc":      {GRPC: true, GRPCStatus: telemetry.GRPC(7), ResponseCode: 200},
	"page":      {GRPC: true, ResponseCode: 503},
	"malformed": {GRPC: true, GRPCStatus: telemetry.MalformedGRPC, ResponseCode: 200},
	"nasty":     {Path: "/\"\\\n\x01\x7f\xff é", ResponseCode: 200, Method: "GET"},
}

// TestMain sets the local time zone to UTC, which the fixtures assume.
func TestMain(m *testing.M) {
	time.Local = time.UTC
	os.Exit(m.Run())
}

var testOptions = Options{
	Hostname: "waypoint-7d",
	Env: func(name string) (string, bool) {
		if name == "POD" {
			return "waypoint-7d-abc", true
		}
		return "", false
	},
}

// TestTextFixtures runs every case in testdata/text.txt.
func TestTextFixtures(t *testing.T) {
	f, err := os.Open("testdata/text.txt")
	testutil.NoError(t, err)
	defer func() { _ = f.Close() }()
	var record, format string
	line, cases := 0, 0
	for in := bufio.NewScanner(f); in.Scan(); {
		line++
		key, value, _ := strings.Cut(in.Text(), ": ")
		switch key {
		case "record":
			record = value
		case "format":
			if format, err = strconv.Unquote(value); err != nil {
				t.Fatalf("line %d: Unquote() failed: %v", line, err)
			}
		case "want":
			cases++
			want, err := strconv.Unquote(value)
			if err != nil {
				t.Fatalf("line %d: Unquote() failed: %v", line, err)
			}
			c, err := Compile(format, testOptions)
			if err != nil {
				t.Errorf("line %d: Compile() failed: %v", line, err)
				continue
			}
			if got := string(c.Append(nil, sampleRecords[record])); got != want {
				t.Errorf("line %d:\n got %q\nwant %q", line, got, want)
			}
		case "error":
			cases++
			if _, err := Compile(format, testOptions); err == nil || !strings.Contains(err.Error(), value) {
				t.Errorf("line %d: error is %v, want it to contain %q", line, err, value)
			}
		default:
			if in.Text() != "" && !strings.HasPrefix(in.Text(), "#") {
				t.Fatalf("line %d: unknown field in %q", line, in.Text())
			}
		}
	}
	if cases < 20 {
		t.Errorf("read %d cases, want at least 20", cases)
	}
}

const istioDefaultJSONFormat = `{
 "start_time": "%START_TIME%", "route_name": "%ROUTE_NAME%", "method": "%REQ(:METHOD)%", "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
 "protocol": "%PROTOCOL%", "response_code": "%RESPONSE_CODE%", "response_flags": "%RESPONSE_FLAGS%",
 "response_code_details": "%RESPONSE_CODE_DETAILS%", "connection_termination_details": "%CONNECTION_TERMINATION_DETAILS%",
 "upstream_transport_failure_reason": "%UPSTREAM_TRANSPORT_FAILURE_REASON%", "bytes_received": "%BYTES_RECEIVED%",
 "bytes_sent": "%BYTES_SENT%", "duration": "%DURATION%", "upstream_service_time": "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%",
 "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%", "user_agent": "%REQ(USER-AGENT)%", "request_id": "%REQ(X-REQUEST-ID)%",
 "authority": "%REQ(:AUTHORITY)%", "upstream_host": "%UPSTREAM_HOST%", "upstream_cluster": "%UPSTREAM_CLUSTER_RAW%",
 "upstream_local_address": "%UPSTREAM_LOCAL_ADDRESS%", "downstream_local_address": "%DOWNSTREAM_LOCAL_ADDRESS%",
 "downstream_remote_address": "%DOWNSTREAM_REMOTE_ADDRESS%", "requested_server_name": "%REQUESTED_SERVER_NAME%"}`

func mustCompileJSON(t *testing.T, src string, omit bool) *JSON {
	t.Helper()
	s := &structpb.Struct{}
	testutil.NoError(t, s.UnmarshalJSON([]byte(src)))
	o := testOptions
	o.OmitEmpty = omit
	o.Report = func(string) {}
	j, err := CompileJSON(s, o)
	testutil.NoError(t, err)
	return j
}

// TestJSONFormatOutput verifies that numbers stay numbers, absent values are
// null, keys are sorted, constants and nesting are preserved, and operators
// mixed with text produce a string.
func TestJSONFormatOutput(t *testing.T) {
	for _, c := range []struct {
		name, record, format, want string
		omit                       bool
	}{
		{
			"istio's default", "get", istioDefaultJSONFormat,
			`{"authority":"reviews:8000","bytes_received":0,"bytes_sent":357,"connection_termination_details":null,"downstream_local_address":"10.96.0.10:8000","downstream_remote_address":"10.244.0.5:41522","duration":12,"method":"GET","path":"/reviews/1?full=1","protocol":"HTTP/1.1","request_id":"6d4a1f5e-0b1c-9f3a-8f7e-1c2b3a4d5e6f","requested_server_name":null,"response_code":200,"response_code_details":"via_upstream","response_flags":"-","route_name":"default","start_time":"2026-11-23T09:05:07.042Z","upstream_cluster":"inbound-vip|8000|http|reviews.default.svc.cluster.local","upstream_host":"envoy://connect_originate/10.244.1.7:8000","upstream_local_address":"envoy://internal_client_address/","upstream_service_time":"11","upstream_transport_failure_reason":null,"user_agent":"curl/8.5.0","x_forwarded_for":null}`, false,
		},
		{
			"mixed and constant", "get",
			`{"b":"%REQ(:METHOD)% %REQ(NONE)%","a":{"n":1.5,"t":true,"z":null,"l":["x","%RESPONSE_CODE%","%REQ(NONE)%"]}}`,
			`{"a":{"l":["x",200,null],"n":1.5,"t":true,"z":null},"b":"GET -"}`, false,
		},
		{"omit empty", "get",
			`{"a":{"x":"%REQ(NONE)%"},"b":"%REQ(:METHOD)%%REQ(NONE)%","c":["%REQ(NONE)%"],"d":"%REQ(NONE)%"}`,
			`{"b":"GET","c":[]}`, true},
		{"all omitted", "empty", `{"d":"%REQ(NONE)%"}`, `{}`, true},
		{
			"metadata keeps its type", "get", `{"jwt":"%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:payload)%"}`,
			`{"jwt":{"exp":17,"sub":"alice"}}`, false,
		},
		{
			"CEL is text, TYPED_CEL keeps its type", "get",
			`{"a":"%CEL(response.code)%","b":"%TYPED_CEL(response.code)%","c":"%TYPED_CEL(request.method)%","d":"%TYPED_CEL(metadata.filter_metadata['envoy.filters.http.jwt_authn'])%","e":"%CEL(request.pith)%"}`,
			`{"a":"200","b":200,"c":"GET","d":{"payload":{"exp":17,"sub":"alice"}},"e":null}`, false,
		},
		{"the length is not counted in structured values", "get",
			`{"m":"%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:payload):3%","s":"%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:payload:sub):3%","t":"%REQ(:path):3%","e":"%ENVIRONMENT(NONE)%","d":"%COMMON_DURATION(US_TX_BEG:US_RX_BEG)%"}`,
			`{"d":9,"e":"-","m":{"exp":17,"sub":"alice"},"s":"ali","t":"/re"}`, false},
		{
			"hostile path", "nasty", `{"p\"":"%REQ(:PATH)%","m":"%REQ(:METHOD)%x"}`,
			`{"m":"GETx","p\"":"/\u0022\u005c\u000a\u0001\u007f\u00ff \u00c3\u00a9"}`, false,
		},
	} {
		got := string(mustCompileJSON(t, c.format, c.omit).Append(nil, sampleRecords[c.record]))
		if got != c.want {
			t.Errorf("%s: Append() = %s\nwant %s", c.name, got, c.want)
		}
		if !json.Valid([]byte(got)) {
			t.Errorf("%s: Append() = %s, want valid JSON", c.name, got)
		}
	}
	s, err := structpb.NewStruct(map[string]any{"outer": map[string]any{"key": "%NOPE%"}})
	testutil.NoError(t, err)
	_, err = CompileJSON(s, testOptions)
	if err == nil {
		t.Fatal("CompileJSON() with an unknown operator succeeded, want an error")
	}
	for _, want := range []string{`"key"`, "NOPE"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("CompileJSON() error = %q, want it to contain %q", err.Error(), want)
		}
	}
}

// TestFormatValueReturnsFalseForMissingValue verifies that [Format.Value],
// which is used for header values and span tags, returns false instead of "-"
// for an absent value.
func TestFormatValueReturnsFalseForMissingValue(t *testing.T) {
	for _, c := range []struct {
		format, want string
		ok           bool
	}{
		{"fixed", "fixed", true}, {"", "", true}, {"%REQ(NONE)%", "", false}, {"%REQ(:METHOD)%", "GET", true},
		{"%REQ(x-empty)%", "", true}, {"a-%REQ(NONE)%-%REQ(:METHOD)%", "a---GET", true},
	} {
		f, err := Compile(c.format, testOptions)
		testutil.NoError(t, err)
		if got, ok := f.Value(sampleRecords["get"]); got != c.want || ok != c.ok {
			t.Errorf("format %q: Value() = %q, %v; want %q, %v", c.format, got, ok, c.want, c.ok)
		}
	}
}

// TestAppendDoesNotAllocate verifies that the default text and JSON formats do
// not allocate once the buffer is large enough.
func TestAppendDoesNotAllocate(t *testing.T) {
	f, err := Compile("[%START_TIME%] %REQ(:METHOD)% %REQ(USER-AGENT)% %RESPONSE_CODE% %RESPONSE_FLAGS% %DURATION% "+
		"%DOWNSTREAM_REMOTE_ADDRESS% %UPSTREAM_HOST%\n", testOptions)
	testutil.NoError(t, err)
	j := mustCompileJSON(t, istioDefaultJSONFormat, false)
	buf, r := make([]byte, 0, 4096), sampleRecords["get"]
	if n := testing.AllocsPerRun(100, func() { buf = f.Append(buf[:0], r) }); n != 0 {
		t.Errorf("text format: got %v allocations, want 0", n)
	}
	if n := testing.AllocsPerRun(100, func() { buf = j.Append(buf[:0], r) }); n != 0 {
		t.Errorf("JSON format: got %v allocations, want 0", n)
	}
}

// FuzzCompile verifies that Compile never panics, and that every format that it
// accepts produces valid JSON.
func FuzzCompile(f *testing.F) {
	for _, s := range []string{
		"%REQ(:PATH):3%", "%START_TIME(%s.%3f)%", "%%", "%A", "%FILTER_STATE(a:FIELD:b):2%", "%DYNAMIC_METADATA(a:b)%",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		c, err := Compile(s, testOptions)
		if err != nil {
			return
		}
		for _, r := range sampleRecords {
			if out, _ := c.appendJSON(nil, r); !json.Valid(out) {
				t.Errorf("format %q: output = %q, want valid JSON", s, out)
			}
		}
	})
}

// FuzzRequest verifies that JSON output stays valid for any request that a
// client sends.
func FuzzRequest(f *testing.F) {
	f.Add("/a?x=%41&y=%zz&x=2#f", "a b", "1.2.3.4, ::1")
	f.Add("\xff?%00=%0a", "\"\\\n", "")
	var formats []*Format
	for _, s := range []string{
		"%REQ(:PATH)% %REQ(X-FORWARDED-FOR):10%", "%QUERY_PARAM(x)%", "%QUERY_PARAMS(DECODED)%", "%PATH(NQ)%",
		"%REQ(USER-AGENT)%", "%REQUESTED_SERVER_NAME(HOST_FIRST)%",
	} {
		c, err := Compile(s, testOptions)
		testutil.NoError(f, err)
		formats = append(formats, c)
	}
	f.Fuzz(func(t *testing.T, path, agent, forwarded string) {
		r := &record{
			Path:           path,
			Authority:      agent,
			RequestHeaders: headerMap{"user-agent": agent, "x-forwarded-for": forwarded},
		}
		for i, c := range formats {
			if out, _ := c.appendJSON(nil, r); !json.Valid(out) {
				t.Errorf("format %d: output = %q, want valid JSON", i, out)
			}
		}
	})
}

// BenchmarkText measures the access log format that istiod configures by
// default.
func BenchmarkText(b *testing.B) {
	f, err := Compile(
		`[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% `+
			`%RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" %BYTES_RECEIVED% %BYTES_SENT% `+
			`%DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" `+
			`"%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS% `+
			`%DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%`+"\n", testOptions)
	if err != nil {
		b.Fatal(err)
	}
	var buf []byte
	r := sampleRecords["get"]
	b.ReportAllocs()
	for b.Loop() {
		buf = f.Append(buf[:0], r)
	}
}

// TestInvalidOperatorAffectsOnlyItsLogField verifies that with Options.Partial
// an invalid operator affects only its own column, and the rest of the line is
// still printed.
func TestInvalidOperatorAffectsOnlyItsLogField(t *testing.T) {
	var notes []string
	f, err := Compile(`100% of %REQ(:METHOD)% [%NO_SUCH%] %req(:path)% %REQ% %PROTOCOL%%%%`,
		Options{Partial: true, Report: func(n string) { notes = append(notes, n) }})
	testutil.NoError(t, err)
	r := telemetry.Record{Method: "GET", Protocol: telemetry.HTTP2}
	if got := string(f.Append(nil, &r)); got != `100% of GET [-] %req(:path)% - HTTP/2%%` || len(notes) != 6 {
		t.Errorf("Append() = %s with %d warnings %q, want only the invalid operators affected and 6 warnings",
			got, len(notes), notes)
	}
}
