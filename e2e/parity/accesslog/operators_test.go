//go:build envoy

package accesslog

import (
	"context"
	"encoding/json"
	"flag"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/formatter/req_without_query/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

var recordFlag = flag.Bool("record", false, "write the values that both proxies log to testdata/operators.txt")

// fixtureRequestNames names the test requests for which the golden file records
// the output of every access log operator. The requests are defined in
// testdata/faults.txt. The special name "connect" refers to the HBONE CONNECT
// request that carries the first request.
var fixtureRequestNames = []string{
	"ok", "odd", "ok-2", "ok-upstream-2", "grpc-ok", "grpc-status", "denied-with-body", "direct-response",
	"rewritten", "tls",
	"closed-retried", "timeout", "tcp", "tcp-closed", "connect",
}

// http2Requests holds the [fixtureRequestNames] that use HTTP/2 downstream or
// upstream.
var http2Requests = map[string]bool{
	"ok-2": true, "ok-upstream-2": true, "grpc-ok": true, "grpc-status": true, "connect": true,
}

// http2Port and tlsPort are the ports of the upstream servers that are reached
// without HBONE. They are fixed, so that both sides log the same values.
const http2Port, tlsPort = 8081, 8443

// logEncodings lists the four ways in which each access log format is tested:
// as JSON and as text, each with and without omit_empty_values.
var logEncodings = []struct {
	name       string
	json, omit bool
}{
	{"json", true, false}, {"text", false, false}, {"json without empty values", true, true},
	{"text without empty values", false, true},
}

// valueSeparator separates the values in a text log line.
const valueSeparator = " ¦ "

// operatorFixtures holds the operators under test. It is set before the proxies
// start.
var operatorFixtures []*formatOperatorFixture

// formatOperatorLoggers returns an access logger for each of the
// [logEncodings]. Each logger writes the values of all format operators to a
// separate file.
func formatOperatorLoggers(ut *sidebyside.ProxyUnderTest) (all []any) {
	for _, form := range logEncodings {
		var names []string
		object := jsonObject{}
		for _, f := range operatorFixtures {
			names = append(names, f.format)
			object[f.format] = f.format
		}
		format := map[string]any{"omit_empty_values": form.omit,
			"formatters": []any{map[string]any{"name": "envoy.formatter.req_without_query",
				"typed_config": map[string]any{
					"@type": "type.googleapis.com/envoy.extensions.formatter.req_without_query.v3.ReqWithoutQuery",
				}}}}
		if form.json {
			object["port"] = "%DOWNSTREAM_REMOTE_PORT%"
			format["json_format"] = object
		} else {
			format["text_format_source"] = map[string]any{
				"inline_string": strings.Join(append([]string{"%DOWNSTREAM_REMOTE_PORT%"}, names...), valueSeparator) +
					"\n",
			}
		}
		all = append(all, fileLogger(filepath.Join(ut.TempDir, form.name), format))
	}
	return all
}

// sampleFilterMetadata returns filter metadata that has a value of each type.
func sampleFilterMetadata(where string) jsonObject {
	return jsonObject{"filter_metadata": jsonObject{"test": jsonObject{
		"where": where, "number": 1.5, "whole": 7, "yes": true, "none": nil,
		"list": []any{"a", 1, jsonObject{"in": "list"}},
		"deep": jsonObject{"er": jsonObject{"est": "below " + where}},
	}}}
}

// upstreamTLSSocket returns a copy of the HBONE transport socket, adapted for a
// plain TLS upstream.
func upstreamTLSSocket(r *testmesh.XDSResources) jsonObject {
	for _, c := range r.Clusters {
		if c["name"] == "connect_originate" {
			b, err := json.Marshal(c["transport_socket"])
			if err != nil {
				panic(err) // the value was decoded from JSON
			}
			var socket jsonObject
			if err := json.Unmarshal(b, &socket); err != nil {
				panic(err)
			}
			config := socket["typed_config"].(jsonObject)
			config["sni"] = "pod.example"
			delete(config["common_tls_context"].(jsonObject), "alpn_protocols")
			return socket
		}
	}
	panic("no cluster connect_originate")
}

// startTLSServer starts an upstream server that terminates TLS itself, and
// returns its address.
func startTLSServer(ut *sidebyside.ProxyUnderTest) string {
	l := ut.ListenOnPodPort(tlsPort)
	server := &http.Server{TLSConfig: ut.PodTLSConfig(),
		// A test server needs no timeouts.
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "ok")
		})}
	go func() { _ = server.ServeTLS(l, "", "") }() // returns when the listener closes
	return l.Addr().String()
}

// compareFormatOperatorValues compares the logged values with the fixtures.
// With -record, it rewrites the fixtures instead.
func compareFormatOperatorValues(
	t *testing.T, all []*formatOperatorFixture, lab *sidebyside.Lab,
	ports map[*sidebyside.ProxyUnderTest]map[string]int,
) {
	envoyLogs, waypointLogs := readOperatorLogs(t, lab.Envoy, all), readOperatorLogs(t, lab.Waypoint, all)
	for _, f := range all {
		if *recordFlag {
			f.envoyValueByRequest = map[string]string{}
			f.waypointValueByRequest = map[string]string{}
		}
		for _, name := range fixtureRequestNames {
			a := f.normalizedValue(lab.Envoy, envoyLogs, 0, name, ports[lab.Envoy][name])
			b := f.normalizedValue(lab.Waypoint, waypointLogs, 0, name, ports[lab.Waypoint][name])
			if *recordFlag {
				f.envoyValueByRequest[name] = a
				if b != a {
					f.waypointValueByRequest[name] = b
				}
				continue
			}
			wantA, wantB := f.expectedLogValues(name)
			if a != wantA {
				t.Errorf("%s of %s: Envoy logged %s, want %s from %s", f.format, name, a, wantA, operatorFixtureFile)
			}
			if b != wantB {
				t.Errorf("%s of %s: gowaypoint logged %s, want %s", f.format, name, b, wantB)
			}
		}
		if len(f.waypointValueByRequest) > 0 && len(f.differenceReason) == 0 {
			t.Errorf("%s: the waypoint differs from Envoy, want a reason in %s", f.format, operatorFixtureFile)
		}
		// If the proxies agree in JSON, they must also agree in the other log
		// forms.
		for i := 1; i < len(logEncodings); i++ {
			for name := range ports[lab.Envoy] {
				if envoyLogs[0][name] != nil {
					continue
				}
				a, b := f.normalizedValue(lab.Envoy, envoyLogs, 0, name, ports[lab.Envoy][name]),
					f.normalizedValue(lab.Waypoint, waypointLogs, 0, name, ports[lab.Waypoint][name])
				if a != b {
					continue
				}
				if (name == "tcp-authz-fails" || name == "tcp-unauthorized") &&
					strings.HasPrefix(f.format, "%UPSTREAM_") {
					// Envoy has already dialed the endpoint when it denies the
					// client, but gowaypoint has not. See
					// docs/reference/envoy-differences.md.
					continue
				}
				a = f.normalizedValue(lab.Envoy, envoyLogs, i, name, ports[lab.Envoy][name])
				b = f.normalizedValue(lab.Waypoint, waypointLogs, i, name, ports[lab.Waypoint][name])
				// Control characters differ, as described in
				// e2e/parity/differences.md.
				if a != b && (logEncodings[i].json || f.format != "%QUERY_PARAM(ctl)%") {
					t.Errorf("%s of %s as %s = %s, want Envoy's %s", f.format, name, logEncodings[i].name, b, a)
					break // other requests likely differ in the same way
				}
			}
		}
	}
	if *recordFlag {
		writeFixtures(t, all, fixtureRequestNames)
	}
}

// accessLogValuesByOperator maps each operator in one log line to its
// JSON-encoded value.
type accessLogValuesByOperator map[string]string

// readOperatorLogs reads the access logs in which the proxy ut has printed all
// format operators. The result has one map for each of the [logEncodings],
// keyed by the client's port. The key of a CONNECT request has the prefix
// "connect ".
func readOperatorLogs(
	t *testing.T, ut *sidebyside.ProxyUnderTest, all []*formatOperatorFixture,
) []map[string]accessLogValuesByOperator {
	t.Helper()
	out := make([]map[string]accessLogValuesByOperator, len(logEncodings))
	for i, form := range logEncodings {
		out[i] = map[string]accessLogValuesByOperator{}
		for _, line := range readLogLines(t, filepath.Join(ut.TempDir, form.name)) {
			v := accessLogValuesByOperator{}
			if form.json {
				var o map[string]json.RawMessage
				if err := json.Unmarshal([]byte(line), &o); err != nil {
					t.Fatalf("%s: not JSON: %v: %s", ut.Name, err, line)
				}
				for key, value := range o {
					v[key] = string(value)
				}
			} else {
				parts := strings.Split(line, valueSeparator)
				if len(parts) != len(all)+1 {
					t.Fatalf("%s: a line has %d values for %d operators: %s", ut.Name, len(parts), len(all)+1, line)
				}
				v["port"] = parts[0]
				for j, f := range all {
					v[f.format] = strconv.Quote(parts[j+1])
				}
			}
			key := v["port"]
			if method := v["%REQ(:METHOD)%"]; method == `"CONNECT"` {
				key = "connect " + key
			}
			out[i][key] = v
		}
	}
	return out
}

// normalizedValue returns the value that f's operator logged for a request,
// with the parts that vary between runs masked.
func (f *formatOperatorFixture) normalizedValue(
	ut *sidebyside.ProxyUnderTest, lines []map[string]accessLogValuesByOperator, form int, request string, port int,
) string {
	key := strconv.Itoa(port)
	if request == "connect" {
		key = "connect " + key
	}
	line, ok := lines[form][key]
	if !ok {
		return "no line"
	}
	v, ok := line[f.format]
	if !ok {
		return "left out"
	}
	if (f.nameOfOutputNormalizer == "packed" && http2Requests[request]) ||
		((f.nameOfOutputNormalizer == "size" || f.nameOfOutputNormalizer == "tunnel") && request == "connect") {
		return logValueNormalizers["number"](v)
	}
	if f.nameOfOutputNormalizer == "size" ||
		(f.nameOfOutputNormalizer == "packed" && strings.HasPrefix(f.format, "%DOWNSTREAM") &&
			strings.HasSuffix(f.format, "_SENT%")) {
		// The length of x-envoy-upstream-service-time varies, because one
		// response takes 0 ms and another 12 ms.
		serviceTime := strings.Trim(lines[0][key]["%RESP(x-envoy-upstream-service-time)%"], `"`)
		n, err := strconv.Atoi(strings.Trim(v, `"`))
		if err == nil && n > 0 && serviceTime != "null" && serviceTime != "" {
			return strings.ReplaceAll(v, strconv.Itoa(n), strconv.Itoa(n-len(serviceTime)+1))
		}
	}
	return logValueNormalizers[f.nameOfOutputNormalizer](ut.NormalizeLoopbackIPsInText(v))
}

// flushLogsAndStop stops both proxies once their access logs are complete.
// Envoy flushes its files when it exits, but gowaypoint is killed and flushes
// only once a second. Before stopping them, flushLogsAndStop therefore waits
// until the gRPC log services have an entry for every failed request, and then
// waits for more than a second.
func flushLogsAndStop(lab *sidebyside.Lab, all []faultCase, ports map[*sidebyside.ProxyUnderTest]map[string]int) {
	end := time.Now().Add(responseTimeout) // the comparisons report anything still missing
	lab.ForEachSide(func(ut *sidebyside.ProxyUnderTest) {
		for !areAllFailedRequestsLogged(ut, all, ports[ut]) && time.Now().Before(end) {
			time.Sleep(20 * time.Millisecond)
		}
	})
	// Each iteration queries the admin port, so that time during which the
	// proxy is not running does not count.
	admin := lab.Waypoint.Proxy.(interface {
		AdminRequest(ctx context.Context, method, path string) ([]byte, error)
	})
	for range 15 {
		time.Sleep(100 * time.Millisecond)
		// Stop reports a proxy that has exited.
		_, _ = admin.AdminRequest(context.Background(), http.MethodGet, "/ready")
	}
	lab.ForEachSide((*sidebyside.ProxyUnderTest).Stop)
}
