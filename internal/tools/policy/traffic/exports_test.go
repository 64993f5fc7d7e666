package traffic_test

import (
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// csvQuote quotes line for use as a CSV column.
func csvQuote(line string) string { return `"` + strings.ReplaceAll(line, `"`, `""`) + `"` }

func toJSON(t *testing.T, v any) string {
	t.Helper()
	out, err := json.Marshal(v)
	testutil.NoError(t, err)
	return string(out)
}

func gzipString(t *testing.T, log string) string {
	t.Helper()
	var b strings.Builder
	z := gzip.NewWriter(&b)
	_, err := z.Write([]byte(log))
	testutil.NoError(t, errors.Join(err, z.Close()))
	return b.String()
}

// TestReadLogServiceExports verifies that the same two requests are read from
// the export formats of common log services.
func TestReadLogServiceExports(t *testing.T) {
	other := strings.NewReplacer("GET /cart/1?x=1", "POST /pay").Replace(istioLogLine)
	type object = map[string]any
	long := make([]object, 0, 2000)
	for range 1000 {
		long = append(long, object{"message": istioLogLine, "timestamp": 1}, object{"message": other, "timestamp": 2})
	}
	for _, c := range []struct {
		name, log string
		times     int
	}{
		{
			"CloudWatch Logs Insights", "@timestamp,@message\n2026-12-20 09:00:00.154," + csvQuote(istioLogLine) +
				"\n2026-12-20 09:00:00.155," + csvQuote(other) + "\n", 1,
		},
		{"one column", "@message\n" + csvQuote(istioLogLine) + "\n" + csvQuote(other), 1},
		{
			"Grafana, for Excel", "sep=,\r\n\"Time\",\"Line\"\r\n\"2026\"," + csvQuote(istioLogLine) + "\r\n\"2026\"," +
				csvQuote(other) + "\r\n", 1,
		},
		{
			"Datadog", "Date,Host,Service,Message\n\"2026\",\"node-1\",\"waypoint\"," + csvQuote(istioLogLine) +
				"\n\"2026\",\"node-1\",\"waypoint\"," + csvQuote(other) + "\n", 1,
		},
		{"a column for each field", "@timestamp,http.request.method,url.path,authority,upstream_cluster\n" +
			"2026,GET,/cart/1?x=1,cart:80,outbound|80||cart.shop.svc.cluster.local\n2026,POST,/pay,cart:80,outbound|80||cart.shop.svc.cluster.local\n", 1},
		{
			"Google's Logs Explorer",
			"insertId,jsonPayload.authority,jsonPayload.method,jsonPayload.path,jsonPayload.upstream_cluster,resource.type\n" +
				"a,cart:80,GET,/cart/1?x=1,outbound|80||cart.shop.svc.cluster.local,k8s_container\nb,cart:80,POST,/pay,outbound|80||cart.shop.svc.cluster.local,k8s_container\n", 1,
		},
		{
			"semicolons, a title and an empty row", "\ufeffWhat the shop did;\n;\nWhen;Message\n1;" +
				csvQuote(istioLogLine) + "\n2;" + csvQuote(other) + "\n", 1,
		},
		{
			"spaces behind the commas",
			"time, message\n1, " + csvQuote(istioLogLine) + "\n2, " + csvQuote(other) + "\n", 1,
		},
		{
			"spaces around values",
			"method,path,authority,cluster\nGET ,/cart/1?x=1 ,cart:80 " +
				",outbound|80||cart.shop.svc.cluster.local \n2026," + csvQuote(other), 1,
		},
		{"tabs", "time\tmessage\n1\t" + csvQuote(istioLogLine) + "\n2\t" + csvQuote(other) + "\n", 1},
		{
			"aws logs filter-log-events", toJSON(t, object{
				"events": []object{{"message": istioLogLine}, {"message": other}}, "searchedLogStreams": []any{},
			}), 1,
		},
		{"… a whole page", toJSON(t, object{"events": long}), 1000},
		{"Loki's answer",
			toJSON(t, object{"status": "success", "data": object{"resultType": "streams", "result": []object{
				{"stream": object{"app": "waypoint"}, "values": [][]string{{"1", istioLogLine}, {"2", other}}}}}}), 1},
		{
			"logcli --output=jsonl", toJSON(t, object{"labels": object{"app": "waypoint"}, "line": istioLogLine}) +
				"\n" + toJSON(t, object{"labels": object{"app": "waypoint"}, "line": other}), 1,
		},
		{"Elasticsearch", toJSON(t, object{"took": 3, "hits": object{"total": object{"value": 2}, "hits": []object{
			{"_index": "logs", "_source": object{"message": istioLogLine}},
			{"_index": "logs", "_source": object{"message": other}}}}}), 1},
		{
			"Splunk", `{"preview":false,"result":{"_raw":` + toJSON(t, istioLogLine) + `}}` + "\n" +
				`{"preview":false,"result":{"_raw":` + toJSON(t, other) + `}}`, 1,
		},
		{
			"aws logs get-query-results", toJSON(t, object{
				"results": [][]object{{{"field": "@message", "value": istioLogLine}, {"field": "@ptr", "value": "Cm"}},
					{{"field": "@message", "value": other}, {"field": "@ptr", "value": "Cn"}}}, "status": "Complete",
			}), 1,
		},
		{"Elasticsearch's fields", toJSON(t, object{"hits": object{"hits": []object{
			{
				"_index": "logs", "fields": object{
					"method": []any{"GET"}, "path": []any{"/cart/1?x=1"}, "authority": []any{"cart:80"},
					"upstream_cluster": []any{"outbound|80||cart.shop.svc.cluster.local"},
				},
			},
			{
				"_index": "logs", "fields": object{
					"method": []any{"POST"}, "path": []any{"/pay"}, "authority": []any{"cart:80"},
					"upstream_cluster": []any{"outbound|80||cart.shop.svc.cluster.local"},
				},
			}}}}), 1},
		{"Datadog's attributes", toJSON(t, object{"data": []object{
			{
				"id": "a", "attributes": object{
					"status": "info", "attributes": object{
						"http": object{
							"method": "GET", "url_details": object{"path": "/cart/1?x=1"}, "status_code": 200,
						}, "authority": "cart:80", "upstream_cluster": "outbound|80||cart.shop.svc.cluster.local",
					},
				},
			},
			{
				"id": "b", "attributes": object{
					"status": "info", "attributes": object{
						"http": object{
							"method": "POST", "url_details": object{"path": "/pay"}, "status_code": 200,
						},
						"authority": "cart:80", "upstream_cluster": "outbound|80||cart.shop.svc.cluster.local",
					},
				},
			}}}), 1},
		{"OpenTelemetry's records",
			toJSON(t, object{"resourceLogs": []object{{"scopeLogs": []object{{"logRecords": []object{
				{
					"attributes": []object{{"key": "method", "value": object{"stringValue": "GET"}},
						{"key": "path", "value": object{"stringValue": "/cart/1?x=1"}},
						{"key": "authority", "value": object{"stringValue": "cart:80"}},
						{
							"key":   "upstream_cluster",
							"value": object{"stringValue": "outbound|80||cart.shop.svc.cluster.local"},
						}},
				},
				{"body": object{"stringValue": other}}}}}}}}), 1},
		{
			"logfmt", "ts=2026 method=GET path=/cart/1?x=1 authority=cart:80 " +
				"upstream_cluster=\"outbound|80||cart.shop.svc.cluster.local\"\n" +
				"ts=2026 method=POST path=/pay authority=cart:80 " +
				"upstream_cluster=\"outbound|80||cart.shop.svc.cluster.local\"", 1,
		},
		{
			"a name that is in no list", toJSON(t, []object{
				{"TimeGenerated": "2026", "LogEntry": istioLogLine}, {"TimeGenerated": "2026", "LogEntry": other},
			}), 1,
		},
		{"UTF-16, compressed", gzipString(t, utf16Text(istioLogLine+"\r\n"+other)), 1},
		{
			"Datadog's texts as JSON",
			"Date,Content\n2026," + csvQuote(toJSON(t, istioLogLine)) + "\n2026," + csvQuote(toJSON(t, other)), 1,
		},
		{
			"a table that begins with the proxy's own log",
			"time,message\n" + strings.Repeat("1,2026-12-20T09:00:00.1Z\tinfo\txdsproxy\tconnected to istiod\n", 2000) +
				"1," + csvQuote(istioLogLine) + "\n2," + csvQuote(other), 1,
		},
		{
			"logfmt in a table",
			"time,message\n1," +
				csvQuote(`method=GET path=/cart/1?x=1 authority="cart:80" cluster="outbound|80||cart.shop.svc.cluster.local"`) + "\n2," + csvQuote(other), 1,
		},
		{"Kibana's keywords", "istio.method.keyword,istio.path.keyword,istio.authority,istio.upstream_cluster\n" +
			"GET,/cart/1?x=1,cart:80,outbound|80||cart.shop.svc.cluster.local\nPOST,/pay,cart:80,outbound|80||cart.shop.svc.cluster.local\n", 1},
		{"… and nothing else", "method.keyword,path.keyword,authority.keyword,upstream_cluster.keyword\n" +
			"GET,/cart/1?x=1,cart:80,outbound|80||cart.shop.svc.cluster.local\nPOST,/pay,cart:80,outbound|80||cart.shop.svc.cluster.local\n", 1},
		{
			"logcli, with labels before JSON", `2026-12-20T09:00:00Z {app="waypoint", pod="a"} ` +
				toJSON(t, object{"log": istioLogLine}) + "\n2026-12-20T09:00:01Z {} " +
				`{ "method": "POST", "path": "/pay", "authority": "cart:80", "upstream_cluster": "outbound|80||cart.shop.svc.cluster.local" }`, 1,
		},
		{
			"Loki's, with metadata", toJSON(t, object{
				"result": []object{
					{"values": [][]any{{"1", istioLogLine, object{"pod": "a"}}, {"2", other, object{"pod": "a"}}}},
				},
			}), 1,
		},
		{
			"Splunk's rows", toJSON(t, object{
				"fields": []string{"_raw", "_time"}, "rows": [][]string{{istioLogLine, "2026"}, {other, "2026"}},
			}), 1,
		},
		{
			"Splunk's fields beside the line", toJSON(t, object{
				"results": []object{
					{"_raw": istioLogLine, "method": "GET", "path": "/", "host": "node-1"},
					{"_raw": other, "host": "node-1"},
				},
			}), 1,
		},
		{
			"an array that opens with its first object",
			"[{\n\"message\": " + toJSON(t, istioLogLine) + "\n}, {\n\"message\": " + toJSON(t, other) + "\n}]", 1,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			all, stats := readLog(t, traffic.LogReaderOptions{}, c.log)
			if len(all) != 2*c.times {
				t.Fatalf("readLog() returned %d entries, want %d; stats: %+v", len(all), 2*c.times, stats)
			}
			if stats.EntryCount != len(all) {
				t.Errorf("EntryCount = %d, want %d", stats.EntryCount, len(all))
			}
			if stats.UnparsedLines != 0 {
				t.Errorf("UnparsedLines = %d, want 0", stats.UnparsedLines)
			}
			got := fmt.Sprint(all[0].Method, all[0].Path, all[1].Method, all[1].Path)
			if got != "GET/cart/1?x=1POST/pay" {
				t.Errorf("methods and paths = %s, want GET/cart/1?x=1POST/pay", got)
			}
			for _, e := range all {
				if o, ok := e.ServiceObject(); !ok || o.Name != "cart" {
					t.Errorf("ServiceObject() = %+v, %t, want Service cart", o, ok)
				}
				if e.Host != "cart:80" {
					t.Errorf(`Host = %q, want "cart:80"`, e.Host)
				}
			}
		})
	}
}

// TestReadZtunnelLog verifies that ztunnel's log is read as connections with
// the client's identity, and that the duplicate line from the client's ztunnel
// is skipped.
func TestReadZtunnelLog(t *testing.T) {
	const line = `2026-05-04T09:59:05.028709Z	info	access	connection complete	src.addr=10.244.1.12:60059 src.workload="curl-7656cf8794-r7zb9" src.namespace="default" src.identity="spiffe://cluster.local/ns/default/sa/curl" dst.addr=10.244.1.10:15008 dst.hbone_addr="10.244.1.10:9080" dst.service="cart.shop.svc.cluster.local" dst.workload="cart-1" dst.identity="spiffe://cluster.local/ns/shop/sa/cart" direction="inbound" bytes_sent=175 duration="1ms"`
	const same = `{"level":"info","scope":"access","message":"connection complete","src.addr":"10.244.1.12:60059","src.identity":"spiffe://cluster.local/ns/default/sa/curl","dst.addr":"10.244.1.10:15008","dst.hbone_addr":"10.244.1.10:9080","dst.service":"cart.shop.svc.cluster.local","direction":"inbound"}`
	denied := strings.Replace(line, "\tinfo\t", "\terror\t", 1) +
		` error="connection closed due to policy rejection: explicitly denied by: shop/a"`
	all, stats := readLog(t, traffic.LogReaderOptions{},
		strings.Join([]string{line, strings.Replace(line, "inbound", "outbound", 1), same, denied}, "\n"))
	if len(all) != 3 {
		t.Fatalf("readLog() returned %d entries, want 3; stats: %+v", len(all), stats)
	}
	if stats.ApplicationLogLineCount != 1 {
		t.Errorf("ApplicationLogLineCount = %d, want 1", stats.ApplicationLogLineCount)
	}
	if stats.UnparsedLines != 0 {
		t.Errorf("UnparsedLines = %d, want 0", stats.UnparsedLines)
	}
	for i, e := range all {
		if !e.IsTCPConnection {
			t.Errorf("entry %d: IsTCPConnection = false, want true", i)
		}
		if e.Port != 9080 {
			t.Errorf("entry %d: Port = %d, want 9080", i, e.Port)
		}
		if want := "spiffe://cluster.local/ns/default/sa/curl"; e.ClientIdentity != want {
			t.Errorf("entry %d: ClientIdentity = %q, want %q", i, e.ClientIdentity, want)
		}
		if got := e.SourceIP.String(); got != "10.244.1.12" {
			t.Errorf(`entry %d: SourceIP = %q, want "10.244.1.12"`, i, got)
		}
		if want := "cart.shop.svc.cluster.local"; e.ServiceHost != want {
			t.Errorf("entry %d: ServiceHost = %q, want %q", i, e.ServiceHost, want)
		}
		if want := i == 2; e.WasDenied != want {
			t.Errorf("entry %d: WasDenied = %t, want %t", i, e.WasDenied, want)
		}
	}
}

// TestReadZtunnelLogExports verifies that ztunnel's log is recognized in the
// same export formats as other logs.
func TestReadZtunnelLogExports(t *testing.T) {
	const line = "2026-05-04T09:59:05Z\tinfo\taccess\tconnection complete\t" +
		`src.addr=10.0.0.1:1 src.identity="spiffe://td/ns/a/sa/b" dst.hbone_addr=10.0.0.2:9080 direction="inbound"`
	for _, log := range []string{
		"time,message\n1," + csvQuote(line),
		`{"log":` + toJSON(t, line) + `}`,
		`{"jsonPayload":{"message":"connection complete","src.addr":"10.0.0.1:1","src.identity":"spiffe://td/ns/a/sa/b","dst.hbone_addr":"10.0.0.2:9080","direction":"inbound"}}`,
		`{"_source":{"src":{"addr":"10.0.0.1:1","identity":"spiffe://td/ns/a/sa/b"},"dst":{"hbone_addr":"10.0.0.2:9080"},"direction":"inbound"}}`,
		"src_addr,src_identity,dst_hbone_addr,direction\n10.0.0.1:1,spiffe://td/ns/a/sa/b,10.0.0.2:9080,inbound",
	} {
		all, stats := readLog(t, traffic.LogReaderOptions{}, log)
		if len(all) != 1 {
			t.Errorf("readLog(%q): got %d entries, want 1; stats: %+v", log, len(all), stats)
			continue
		}
		if all[0].ClientIdentity != "spiffe://td/ns/a/sa/b" {
			t.Errorf(`readLog(%q): ClientIdentity = %q, want "spiffe://td/ns/a/sa/b"`, log, all[0].ClientIdentity)
		}
		if all[0].Port != 9080 {
			t.Errorf("readLog(%q): Port = %d, want 9080", log, all[0].Port)
		}
		if stats.UnparsedLines != 0 {
			t.Errorf("readLog(%q): UnparsedLines = %d, want 0", log, stats.UnparsedLines)
		}
	}
}

// TestUnparsedLinesInJSONAreCounted verifies that each unparsable log line
// within a JSON value is counted, since one value can hold thousands of lines.
// Lines of the proxy's own log are counted separately.
func TestUnparsedLinesInJSONAreCounted(t *testing.T) {
	type object = map[string]any
	const own, odd = "2026-12-20T09:00:00.1Z\tinfo\txdsproxy\tconnected", "DELETE /admin HTTP/1.1 200"
	for _, log := range []string{
		toJSON(t, object{
			"events":             []object{{"message": istioLogLine}, {"message": own}, {"message": odd}},
			"searchedLogStreams": []object{{"name": "a"}},
		}),
		toJSON(t, object{
			"result": []object{
				{"values": [][]string{{"1", istioLogLine}}}, {"values": [][]string{{"2", own}, {"3", odd}}},
			},
		}),
		toJSON(t, object{"log": istioLogLine}) + "\n" + toJSON(t, object{"log": own}) + "\n" +
			toJSON(t, object{"log": odd, "level": "info"}),
	} {
		_, s := readLog(t, traffic.LogReaderOptions{}, log)
		if s.EntryCount != 1 {
			t.Errorf("readLog(%q): EntryCount = %d, want 1", log, s.EntryCount)
		}
		if s.ApplicationLogLineCount != 1 {
			t.Errorf("readLog(%q): ApplicationLogLineCount = %d, want 1", log, s.ApplicationLogLineCount)
		}
		if s.LineCount != 3 {
			t.Errorf("readLog(%q): LineCount = %d, want 3", log, s.LineCount)
		}
		if s.UnparsedLines != 1 {
			t.Errorf("readLog(%q): UnparsedLines = %d, want 1", log, s.UnparsedLines)
			continue
		}
		if !strings.Contains(s.UnparsedExamples[0].Text, odd) {
			t.Errorf("readLog(%q): unparsed example = %q, want it to contain %q", log, s.UnparsedExamples[0].Text, odd)
		}
	}
}

// TestLogCollectorHostIsNotRequestHost verifies that a "host" key outside of
// the request's object is not used as the request's host. It names the machine
// on which the log was collected.
func TestLogCollectorHostIsNotRequestHost(t *testing.T) {
	all, _ := readLog(t, traffic.LogReaderOptions{}, `{"host":"node-1","http":{"method":"GET","path":"/"}}`)
	if len(all) != 1 || all[0].Logged&traffic.Host != 0 {
		t.Errorf("readLog() = %+v, want one entry without a host", all)
	}
}

// TestMalformedFieldsAreUnparsed verifies that a line with an invalid value for
// a field is counted as unparsed and kept as an example.
func TestMalformedFieldsAreUnparsed(t *testing.T) {
	for _, line := range []string{
		strings.Replace(istioLogLine, "GET /", `""GET /`, 1),
		`{"method":"200","path":"/"}`,
		`{"method":"GET","path":"/","authority":"a b"}`,
		`{"method":"GET it","path":"/","upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"}`,
		`{"method":"GET","path":"/a b","upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"}`,
		`{"method":"GET","path":"page 7","upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"}`,
	} {
		all, stats := readLog(t, traffic.LogReaderOptions{}, line)
		if len(all) != 0 {
			t.Errorf("readLog(%q): entries = %+v, want none", line, all)
		}
		if stats.UnparsedLines != 1 {
			t.Errorf("readLog(%q): UnparsedLines = %d, want 1", line, stats.UnparsedLines)
		}
		if len(stats.UnparsedExamples) != 1 {
			t.Errorf("readLog(%q): UnparsedExamples = %+v, want one", line, stats.UnparsedExamples)
		}
	}
}

// TestUnclosedCSVQuoteIsAnError verifies that an unclosed quote does not
// consume the rest of the file.
func TestUnclosedCSVQuoteIsAnError(t *testing.T) {
	r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
	testutil.NoError(t, err)
	log := "time,message\n1," + csvQuote(istioLogLine) + "\n2,\"open" + strings.Repeat("\nx", 4<<20)
	err = r.Read("log.csv", strings.NewReader(log), func(*traffic.LogEntry) {})
	if err == nil || !strings.Contains(err.Error(), "unclosed quote") {
		t.Errorf(`Read() error = %v, want "unclosed quote"`, err)
	}
	if r.Stats.EntryCount != 1 {
		t.Errorf("EntryCount = %d, want 1", r.Stats.EntryCount)
	}
}

// TestVulnerabilityScanPathsAreNotMergedIntoWildcardRule verifies that the
// pages that a scanner requests are not collapsed into a wildcard path, even if
// the scanner runs repeatedly.
func TestVulnerabilityScanPathsAreNotMergedIntoWildcardRule(t *testing.T) {
	pg := traffic.PolicyGenerator{MinOccurrencesToAllow: 3}
	add := func(path string, times int) {
		all, _ := readLog(t, traffic.LogReaderOptions{},
			strings.Repeat(strings.Replace(istioLogLine, "/cart/1?x=1", path, 1)+"\n", times))
		for i := range all {
			pg.Add(&all[i])
		}
	}
	add("/api/cart", 400)
	for i := range 130 {
		add(fmt.Sprintf("/scan%d.php", i), 2)
		add(fmt.Sprintf("/backup%d.zip", 2000+i), 1)
		add(fmt.Sprintf("/old/dump%d.sql", 2000+i), 1)
		add(fmt.Sprintf("/cgi-bin/page%d.cgi", i), 2)
		add(fmt.Sprintf("/%d", i), 1)
		add(fmt.Sprintf("/dir%d/", i), 2)
		add(fmt.Sprintf("/admin/page%d.html", i), 1)
		// Real products are requested repeatedly.
		add(fmt.Sprintf("/fruit/%c%c", 'a'+i/26, 'a'+i%26), 3)
	}
	var paths []string
	for _, op := range pg.Policies()[0].Rules[0].Operations {
		paths = append(paths, op.Paths...)
	}
	if got := fmt.Sprint(paths); got != "[/api/cart /fruit/{*}]" {
		t.Errorf("suggested paths = %s, want /api/cart and one wildcard below /fruit", got)
	}
}

// TestFormatOperatorSyntax verifies that formats can use operator aliases,
// operator names with digits, and arguments that contain percent signs.
func TestFormatOperatorSyntax(t *testing.T) {
	o := traffic.LogReaderOptions{
		Format: `%START_TIME(%s.%3f)% %REQUEST_HEADER(:METHOD)% %REQ_WITHOUT_QUERY(:PATH)% %RESPONSE_CODE% %DOWNSTREAM_PEER_FINGERPRINT_256% "%REQUEST_HEADER(X-NOTE):20%" ` +
			`%REQUEST_HEADER(:AUTHORITY)% %DOWNSTREAM_PEER_URI_SAN% %UPSTREAM_CLUSTER%`,
	}
	all, stats := readLog(t, o,
		`1766221145.154 GET /cart 200 ab12 "a "quoted" note" cart:80 spiffe://cluster.local/ns/web/sa/front outbound|80||cart.shop.svc.cluster.local`)
	if len(all) != 1 || stats.UnparsedLines != 0 {
		t.Fatalf("readLog() = %d entries, %+v, want one entry and no unparsed lines", len(all), stats)
	}
	e := all[0]
	if e.Method != "GET" {
		t.Errorf(`Method = %q, want "GET"`, e.Method)
	}
	if e.Path != "/cart" {
		t.Errorf(`Path = %q, want "/cart"`, e.Path)
	}
	if e.Status != 200 {
		t.Errorf("Status = %d, want 200", e.Status)
	}
	if e.Host != "cart:80" {
		t.Errorf(`Host = %q, want "cart:80"`, e.Host)
	}
	if want := "spiffe://cluster.local/ns/web/sa/front"; e.ClientIdentity != want {
		t.Errorf("ClientIdentity = %q, want %q", e.ClientIdentity, want)
	}
	if want := "cart.shop.svc.cluster.local"; e.ServiceHost != want {
		t.Errorf("ServiceHost = %q, want %q", e.ServiceHost, want)
	}
}

// TestFormatsWithAmbiguousSeparators verifies formats in which the separators
// do not show where the fields end.
func TestFormatsWithAmbiguousSeparators(t *testing.T) {
	const request = "%REQ(:METHOD)% %REQ(:PATH)% %REQ(:AUTHORITY)%"
	for format, line := range map[string]string{
		"%START_TIME(%Y-%m-%d %H:%M:%S)% " + request:                              "2026-12-20 09:00:00 GET /a cart",
		"%REQ(:METHOD)% %REQ(:PATH)% %DOWNSTREAM_PEER_SUBJECT% %REQ(:AUTHORITY)%": "GET /a CN=a, O=b c cart",
		"%REQ(:METHOD)% http://%REQ(:AUTHORITY)%%REQ(:PATH)%":                     "GET http://cart/a",
		request + " %RESPONSE_FLAGS%%GRPC_STATUS% 100%%":                          "GET /a cart -OK 100%",
		"%CEL(request.headers['a'].size())% " + request:                           "3 GET /a cart",
		`%CEL(request.method)%\t%PATH(NQ:ORIG)%\t\"%CEL(request.host)%\"\n`:       "GET\t/a\t\"cart\"",
		request:                     "2026-12-21T18:00:00.1Z stdout F GET /a cart",
		"[%START_TIME%] " + request: `{"log":"[2026] GET /a cart\n","stream":"stdout"}`,
	} {
		all, stats := readLog(t, traffic.LogReaderOptions{Format: format}, line)
		if len(all) != 1 {
			t.Errorf("format %q: readLog() returned %d entries, want 1; stats: %+v", format, len(all), stats)
			continue
		}
		e := all[0]
		if e.Method != "GET" {
			t.Errorf(`format %q: Method = %q, want "GET"`, format, e.Method)
		}
		if e.Path != "/a" {
			t.Errorf(`format %q: Path = %q, want "/a"`, format, e.Path)
		}
		if e.Host != "cart" {
			t.Errorf(`format %q: Host = %q, want "cart"`, format, e.Host)
		}
	}
	all, stats := readLog(t, traffic.LogReaderOptions{Format: "%REQ(:METHOD)% %REQ(:PATH):4%"}, "GET /adm\nGET /a")
	if len(all) != 1 || stats.UnparsedLines != 1 {
		t.Errorf("readLog() with a truncated path = %+v, %+v, want one entry and one unparsed line", all, stats)
	}
}
