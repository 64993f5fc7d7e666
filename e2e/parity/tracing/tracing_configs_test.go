//go:build envoy

package tracing

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/tracers/opentelemetry/resource_detectors/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A tracingConfig is one tracing configuration under test. Each gets a separate
// service, so that all of them can share the two proxies.
type tracingConfig struct {
	name            string
	tracingSettings jsonObject
	// requestIDExtension is the configuration of request_id_extension. If it is
	// nil, istiod's default is used.
	requestIDExtension jsonObject
	// extraHTTPFilters are inserted before the existing HTTP filters.
	extraHTTPFilters []any
	// hcmOverrides holds fields that override those of the
	// HttpConnectionManager.
	hcmOverrides jsonObject
	// useHTTP2 makes the clients and the backend use HTTP/2.
	useHTTP2 bool
}

// readConfigs returns the configurations in testdata/configs.json, sorted by
// name.
func readConfigs(t *testing.T) []tracingConfig {
	t.Helper()
	text, err := os.ReadFile("testdata/configs.json")
	testutil.NoError(t, err)
	var all map[string]struct {
		Why       string     `json:"why"`
		Tracing   jsonObject `json:"tracing"`
		RequestID jsonObject `json:"request_id"`
		Filters   []any      `json:"filters"`
		HCM       jsonObject `json:"hcm"`
		HTTP2     bool       `json:"http2"`
	}
	testutil.NoError(t, json.Unmarshal(text, &all))
	var list []tracingConfig
	for _, name := range slices.Sorted(maps.Keys(all)) {
		list = append(list, tracingConfig{
			name, all[name].Tracing, all[name].RequestID, all[name].Filters, all[name].HCM, all[name].HTTP2,
		})
	}
	return list
}

// serviceAuthority returns the address of the service for the i-th
// configuration.
func serviceAuthority(i int) string { return fmt.Sprintf("10.96.1.%d:8080", i+1) }

// These cluster names follow istiod's naming.
const (
	zipkinCluster   = "outbound|9411||zipkin.istio-system.svc.cluster.local"
	otlpHTTPCluster = "outbound|4318||otel.istio-system.svc.cluster.local"
	otlpGRPCCluster = "outbound|4317||otel.istio-system.svc.cluster.local"
	httpCluster     = "inbound-vip|8080|http|helloworld.default.svc.cluster.local"
	http2Cluster    = "inbound-vip|8080|http2|helloworld.default.svc.cluster.local"
)

// withHTTP2 configures cluster to use HTTP/2 and returns it.
func withHTTP2(cluster jsonObject) jsonObject {
	const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	cluster["typed_extension_protocol_options"] = jsonObject{options: jsonObject{
		"@type":                "type.googleapis.com/" + options,
		"explicit_http_config": jsonObject{"http2_protocol_options": jsonObject{}}}}
	return cluster
}

// addServicePerTracingConfig adds to r a copy of the existing filter chain for
// each configuration in list, and a cluster for each collector.
func addServicePerTracingConfig(r *testmesh.XDSResources, list []tracingConfig, collectors map[string]net.Addr) {
	for _, l := range r.Listeners {
		if l["name"] != "main_internal" {
			continue
		}
		chains := l["filter_chains"].([]any)
		ranges := getJSONObjectAtPath(l, "filter_chain_matcher", "matcher_tree", "custom_match", "typed_config")
		match := ranges["range_matchers"].([]any)
		for i, c := range list {
			chain := deepCopy(chains[0].(jsonObject))
			chain["name"] = c.name
			hcm := getJSONObjectAtPath(chain["filters"].([]any)[0].(jsonObject), "typed_config")
			hcm["tracing"] = c.tracingSettings
			if c.requestIDExtension != nil {
				getJSONObjectAtPath(hcm, "request_id_extension")["typed_config"] = c.requestIDExtension
			}
			maps.Copy(hcm, c.hcmOverrides)
			if c.useHTTP2 {
				host := getJSONObjectAtPath(hcm, "route_config")["virtual_hosts"].([]any)[0].(jsonObject)
				getJSONObjectAtPath(host["routes"].([]any)[0].(jsonObject), "route")["cluster"] = http2Cluster
			}
			hcm["http_filters"] = append(slices.Clone(c.extraHTTPFilters), hcm["http_filters"].([]any)...)
			chains = append(chains, chain)
			m := deepCopy(match[0].(jsonObject))
			address := getJSONObjectAtPath(m["ranges"].([]any)[0].(jsonObject))
			address["address_prefix"], _, _ = strings.Cut(serviceAuthority(i), ":")
			action := getJSONObjectAtPath(m, "on_match", "matcher", "matcher_tree", "exact_match_map", "map", "8080", "action")
			action["name"] = c.name
			getJSONObjectAtPath(action, "typed_config")["value"] = c.name
			match = append(match, m)
		}
		l["filter_chains"] = chains
		ranges["range_matchers"] = match
	}
	for _, c := range r.Clusters {
		if c["name"] == httpCluster {
			http2Copy := withHTTP2(deepCopy(c))
			http2Copy["name"] = http2Cluster
			r.Clusters = append(r.Clusters, http2Copy)
		}
	}
	for _, c := range r.Clusters { // metadata of every type, for custom tags
		metadata, _ := c["metadata"].(jsonObject)
		if all, ok := metadata["filter_metadata"].(jsonObject); ok {
			all["test"] = jsonObject{"whole": 1234567, "number": 0.1, "large": 1e21, "small": 1.5e-7, "yes": true,
				"empty": "", "null": nil,
				"list": []any{"a", 1, true, nil, "<&>"}, "object": jsonObject{"a": jsonObject{"c": 2.5}}}
		}
	}
	for name, addr := range collectors {
		tcp := addr.(*net.TCPAddr)
		cluster := jsonObject{
			"@type": "type.googleapis.com/envoy.config.cluster.v3.Cluster", "name": name, "type": "STATIC",
			"connect_timeout": "5s",
			"load_assignment": jsonObject{"cluster_name": name,
				"endpoints": []any{jsonObject{"lb_endpoints": []any{jsonObject{"endpoint": jsonObject{
					"address": jsonObject{
						"socket_address": jsonObject{"address": tcp.IP.String(), "port_value": tcp.Port},
					}}}}}}},
		}
		if name == otlpGRPCCluster {
			withHTTP2(cluster)
		}
		r.Clusters = append(r.Clusters, cluster)
	}
}

func getJSONObjectAtPath(o jsonObject, path ...string) jsonObject {
	for _, p := range path {
		o = o[p].(jsonObject)
	}
	return o
}

func deepCopy(o jsonObject) jsonObject {
	b, err := json.Marshal(o)
	if err != nil {
		panic(err) // the value was decoded from JSON
	}
	var c jsonObject
	if err := json.Unmarshal(b, &c); err != nil {
		panic(err)
	}
	return c
}

// testCaseNameHeader is the header that identifies a test request to the
// backend and the collector.
const testCaseNameHeader = "x-case"

// mirroredRequestSuffix is appended to the name of a mirrored request.
const mirroredRequestSuffix = " mirrored"

// A trafficRecorder stores the requests and spans that one of the two compared
// proxies has sent to its backend, its authorization service and its trace
// collectors.
type trafficRecorder struct {
	mu                   sync.Mutex
	backendHeadersByCase map[string]http.Header
	requestCounts        map[string]int
	extAuthzHeaders      map[string]http.Header
	spans                map[string][]*span
}

func (tr *trafficRecorder) recordRequest(r *http.Request) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	name := r.Header.Get(testCaseNameHeader)
	if strings.Contains(r.Host, "-shadow") {
		name += mirroredRequestSuffix
	}
	tr.backendHeadersByCase[name] = r.Header
	tr.requestCounts[name]++
}

// recordExtAuthzCheck stores the headers h that the authorization service
// received for the named request.
func (tr *trafficRecorder) recordExtAuthzCheck(name string, h http.Header) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.extAuthzHeaders[name] = h
}

func (tr *trafficRecorder) recordSpan(n *span) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	name := n.tags["case"]
	tr.spans[name] = append(tr.spans[name], n)
}

// spanCount returns the number of spans received so far.
func (tr *trafficRecorder) spanCount() (n int) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for _, list := range tr.spans {
		n += len(list)
	}
	return n
}

// startLab starts Envoy and gowaypoint with their trace collectors and
// backends. It returns the test environment and a traffic recorder for each
// proxy.
func startLab(t *testing.T, list []tracingConfig) (*sidebyside.Lab, map[*sidebyside.ProxyUnderTest]*trafficRecorder) {
	t.Helper()
	all := map[*sidebyside.ProxyUnderTest]*trafficRecorder{}
	var mu sync.Mutex
	recorderFor := func(ut *sidebyside.ProxyUnderTest) *trafficRecorder {
		mu.Lock()
		defer mu.Unlock()
		if all[ut] == nil {
			all[ut] = &trafficRecorder{
				backendHeadersByCase: map[string]http.Header{},
				extAuthzHeaders:      map[string]http.Header{},
				requestCounts:        map[string]int{},
				spans:                map[string][]*span{},
			}
		}
		return all[ut]
	}
	// Give the resource detector entries that are percent-encoded, empty or not
	// key-value pairs, and one that overrides the configuration.
	t.Setenv("OTEL_RESOURCE_ATTRIBUTES",
		"team=blue, tier = gold ,code=a%20b,double=a=b,nothing=,=value,word,service.name=mine")
	lab := sidebyside.Start(t, sidebyside.Options{
		EnvoyRuntime: jsonObject{"tracing.zipkin.flush_interval_ms": 200, "tracing.zipkin.min_flush_spans": 20,
			"tracing.opentelemetry.flush_interval_ms": 200, "tracing.opentelemetry.min_flush_spans": 20},
		EditResources: func(s *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			addServicePerTracingConfig(r, list, startCollectors(t, s, recorderFor(s)))
		},
		ServeTunnel: func(s *sidebyside.ProxyUnderTest, c *sidebyside.Conn) { recorderFor(s).serveBackend(c) },
	})
	return lab, all
}

// waitUntilNoNewSpans waits until no new span has arrived for 1.5 seconds. Both
// proxies flush their spans at least once a second.
func waitUntilNoNewSpans(all map[*sidebyside.ProxyUnderTest]*trafficRecorder) {
	count := func() (n int) {
		for _, tr := range all {
			n += tr.spanCount()
		}
		return n
	}
	last, since := -1, time.Now()
	for time.Since(since) < 1500*time.Millisecond {
		if n := count(); n != last {
			last = n
			since = time.Now()
		}
		time.Sleep(20 * time.Millisecond)
	}
}
