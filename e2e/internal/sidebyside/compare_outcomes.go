package sidebyside

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// object is a JSON object in an xDS configuration.

type jsonObject = map[string]any

// ReadYAML decodes the YAML file into v. It fails the test if the file has a
// field that v lacks.
func ReadYAML(t testing.TB, file string, v any) {
	t.Helper()
	text, err := os.ReadFile(file)
	testutil.NoError(t, err)
	testutil.NoError(t, yaml.UnmarshalStrict(text, v))
}

// ToProto converts o, which is a protobuf message in decoded JSON or YAML form,
// into m.
func ToProto(o map[string]any, m proto.Message) error {
	text, err := json.Marshal(o)
	if err != nil {
		return err
	}
	return protojson.Unmarshal(text, m)
}

// StaticCluster returns the configuration of a cluster whose only endpoint is
// address, given as "ip:port". The cluster uses HTTP/2 if http2 is true, and
// HTTP/1.1 otherwise.
func StaticCluster(name, address string, http2 bool) map[string]any {
	const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	host, port, _ := net.SplitHostPort(address)
	n, err := net.LookupPort("tcp", port)
	if err != nil {
		panic(err) // the port is numeric
	}
	protocol := "http_protocol_options"
	if http2 {
		protocol = "http2_protocol_options"
	}
	return jsonObject{
		"@type": "type.googleapis.com/envoy.config.cluster.v3.Cluster",
		"name":  name,
		"type":  "STATIC",
		"typed_extension_protocol_options": jsonObject{
			options: jsonObject{
				"@type": "type.googleapis.com/" + options, "explicit_http_config": jsonObject{protocol: jsonObject{}},
			},
		},
		"load_assignment": jsonObject{"cluster_name": name,
			"endpoints": []any{jsonObject{"lb_endpoints": []any{jsonObject{"endpoint": jsonObject{
				"address": jsonObject{"socket_address": jsonObject{"address": host, "port_value": n}}}}}}}},
	}
}

// QuietHCM finds, in the xDS resources r, the HTTP connection manager that
// handles the test service's requests. It removes the manager's tracing and
// access log settings and returns the manager.
func QuietHCM(r *testmesh.XDSResources) map[string]any {
	i := slices.IndexFunc(r.Listeners, func(l jsonObject) bool { return l["name"] == "main_internal" })
	hcm := r.Listeners[i]["filter_chains"].([]any)[0].(jsonObject)["filters"].([]any)[0].(jsonObject)["typed_config"].(jsonObject)
	delete(hcm, "tracing")
	delete(hcm, "access_log")
	return hcm
}

// A RequestOutcome holds the values that a test observed for one request
// through one proxy, such as the response's status and body.
type RequestOutcome struct {
	CaseName, Request string
	// ObservedValues holds the values to compare, under keys such as "status",
	// "body" or a header name.
	ObservedValues map[string]string
}

// CompareOutcomes fails the test if Envoy and gowaypoint have different
// outcomes for the same request. It also compares the proxies' stats counters
// whose names contain one of counterSubstrings. It tolerates the differences
// that are listed in the named file, in the format described at
// [ExpectedDifferences].
func (l *Lab) CompareOutcomes(
	t testing.TB, outcomes map[*ProxyUnderTest][]RequestOutcome, counterSubstrings []string, file string,
) {
	t.Helper()
	known := ReadExpectedDifferences(t, file)
	for i, envoyResult := range outcomes[l.Envoy] {
		waypointResult := outcomes[l.Waypoint][i]
		if testing.Verbose() {
			t.Logf("%s, %s: %.1000v", envoyResult.CaseName, envoyResult.Request, envoyResult.ObservedValues)
		}
		for _, key := range slices.Sorted(maps.Keys(envoyResult.ObservedValues)) {
			a := l.Envoy.NormalizeLoopbackIPsInText(envoyResult.ObservedValues[key])
			b := l.Waypoint.NormalizeLoopbackIPsInText(waypointResult.ObservedValues[key])
			if a != b && !known.MarkSeenIfExpected(envoyResult.CaseName, key, a, b) {
				t.Errorf("%s, %s: %s differs:\nEnvoy      %.2000q\ngowaypoint %.2000q", envoyResult.CaseName,
					envoyResult.Request, key, a, b)
			}
		}
	}
	envoyResult, waypointResult := l.Envoy.fetchCounters(counterSubstrings), l.Waypoint.fetchCounters(counterSubstrings)
	all := maps.Clone(envoyResult)
	maps.Copy(all, waypointResult)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		a, b := fmt.Sprint(envoyResult[name]), fmt.Sprint(waypointResult[name])
		if a != b && !known.MarkSeenIfExpected("counters", name, a, b) {
			t.Errorf("counter %s: Envoy has %s, gowaypoint has %s", name, a, b)
		}
	}
	known.CheckAllSeen(t)
}

// fetchCounters returns the proxy's nonzero counters whose names contain one of
// substrings.
func (ut *ProxyUnderTest) fetchCounters(substrings []string) jsonObject {
	ut.t.Helper()
	text, err := ut.Proxy.(interface {
		AdminRequest(ctx context.Context, method, path string) ([]byte, error)
	}).AdminRequest(ut.t.Context(), http.MethodGet, "/stats")
	testutil.NoError(ut.t, err)
	out := jsonObject{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		// istiod ends alt_stat_name with ";" so that Istio's regular
		// expressions can extract the cluster from a stat name.
		name = strings.Replace(name, ";.", ".", 1)
		if value != "0" && slices.ContainsFunc(substrings, func(p string) bool { return strings.Contains(name, p) }) {
			out[name] = value
		}
	}
	return out
}
