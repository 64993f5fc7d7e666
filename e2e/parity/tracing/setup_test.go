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

	// The types that the configuration names, for the control plane's reading of it.
	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/tracers/opentelemetry/resource_detectors/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type object = map[string]any

// config is a tracing block, on a service of its own: they share two proxies.
type tracingConfig struct {
	name    string
	tracing object
	// requestID is the config of request_id_extension; nil: istiod's usual one.
	requestID object
	// filters stand before the others.
	filters []any
	// hcm are fields of the HttpConnectionManager over those that there are.
	hcm object
	// http2: clients and backend speak it.
	http2 bool
}

// configs reads testdata/configs.json: an object of HttpConnectionManagers' tracing and request_id_extension.
func readConfigs(t *testing.T) []tracingConfig {
	t.Helper()
	text, err := os.ReadFile("testdata/configs.json")
	testutil.NoError(t, err)
	var all map[string]struct {
		Why       string `json:"why"`
		Tracing   object `json:"tracing"`
		RequestID object `json:"request_id"`
		Filters   []any  `json:"filters"`
		HCM       object `json:"hcm"`
		HTTP2     bool   `json:"http2"`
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

// authority is the service of the i-th config.
func serviceAuthority(i int) string { return fmt.Sprintf("10.96.1.%d:8080", i+1) }

// The names are istiod's.
const (
	zipkinCluster   = "outbound|9411||zipkin.istio-system.svc.cluster.local"
	otlpHTTPCluster = "outbound|4318||otel.istio-system.svc.cluster.local"
	otlpGRPCCluster = "outbound|4317||otel.istio-system.svc.cluster.local"
	httpCluster     = "inbound-vip|8080|http|helloworld.default.svc.cluster.local"
	http2Cluster    = "inbound-vip|8080|http2|helloworld.default.svc.cluster.local"
)

// withHTTP2 are the options of a cluster whose endpoints speak HTTP/2.
func withHTTP2(cluster object) object {
	const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	cluster["typed_extension_protocol_options"] = object{options: object{
		"@type": "type.googleapis.com/" + options, "explicit_http_config": object{"http2_protocol_options": object{}}}}
	return cluster
}

// addServices makes a filter chain for each config out of the one that there is, and clusters for the collectors.
func addServices(r *testmesh.Resources, list []tracingConfig, collectors map[string]net.Addr) {
	for _, l := range r.Listeners {
		if l["name"] != "main_internal" {
			continue
		}
		chains := l["filter_chains"].([]any)
		ranges := nestedObject(l, "filter_chain_matcher", "matcher_tree", "custom_match", "typed_config")
		match := ranges["range_matchers"].([]any)
		for i, c := range list {
			chain := deepCopy(chains[0].(object))
			chain["name"] = c.name
			hcm := nestedObject(chain["filters"].([]any)[0].(object), "typed_config")
			hcm["tracing"] = c.tracing
			if c.requestID != nil {
				nestedObject(hcm, "request_id_extension")["typed_config"] = c.requestID
			}
			maps.Copy(hcm, c.hcm)
			if c.http2 {
				host := nestedObject(hcm, "route_config")["virtual_hosts"].([]any)[0].(object)
				nestedObject(host["routes"].([]any)[0].(object), "route")["cluster"] = http2Cluster
			}
			hcm["http_filters"] = append(slices.Clone(c.filters), hcm["http_filters"].([]any)...)
			chains = append(chains, chain)
			m := deepCopy(match[0].(object))
			address := nestedObject(m["ranges"].([]any)[0].(object))
			address["address_prefix"], _, _ = strings.Cut(serviceAuthority(i), ":")
			action := nestedObject(m, "on_match", "matcher", "matcher_tree", "exact_match_map", "map", "8080", "action")
			action["name"], nestedObject(action, "typed_config")["value"] = c.name, c.name
			match = append(match, m)
		}
		l["filter_chains"], ranges["range_matchers"] = chains, match
	}
	for _, c := range r.Clusters {
		if c["name"] == httpCluster {
			http2Copy := withHTTP2(deepCopy(c))
			http2Copy["name"] = http2Cluster
			r.Clusters = append(r.Clusters, http2Copy)
		}
	}
	for _, c := range r.Clusters { // values of every type, for tags
		metadata, _ := c["metadata"].(object)
		if all, ok := metadata["filter_metadata"].(object); ok {
			all["test"] = object{"whole": 1234567, "number": 0.1, "large": 1e21, "small": 1.5e-7, "yes": true,
				"empty": "", "null": nil,
				"list": []any{"a", 1, true, nil, "<&>"}, "object": object{"a": object{"c": 2.5}}}
		}
	}
	for name, addr := range collectors {
		tcp := addr.(*net.TCPAddr)
		cluster := object{
			"@type": "type.googleapis.com/envoy.config.cluster.v3.Cluster", "name": name, "type": "STATIC",
			"connect_timeout": "5s",
			"load_assignment": object{"cluster_name": name,
				"endpoints": []any{object{"lb_endpoints": []any{object{"endpoint": object{
					"address": object{
						"socket_address": object{"address": tcp.IP.String(), "port_value": tcp.Port},
					}}}}}}},
		}
		if name == otlpGRPCCluster {
			withHTTP2(cluster)
		}
		r.Clusters = append(r.Clusters, cluster)
	}
}

func nestedObject(o object, path ...string) object {
	for _, p := range path {
		o = o[p].(object)
	}
	return o
}

func deepCopy(o object) object {
	b, err := json.Marshal(o)
	if err != nil {
		panic(err) // it came from JSON
	}
	var c object
	if err := json.Unmarshal(b, &c); err != nil {
		panic(err)
	}
	return c
}

// caseHeader tells backend and collector which request it is.
const caseHeader = "x-case"

// mirrored is behind the name of a request that is a copy of another.
const mirroredSuffix = " mirrored"

// seen is what one side's backend and collector got.
type recorder struct {
	mu            sync.Mutex
	requests      map[string]http.Header
	requestCounts map[string]int
	checkHeaders  map[string]http.Header
	spans         map[string][]*span
}

func (s *recorder) recordRequest(r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := r.Header.Get(caseHeader)
	if strings.Contains(r.Host, "-shadow") {
		name += mirroredSuffix
	}
	s.requests[name] = r.Header
	s.requestCounts[name]++
}

// asked is what the service that decides was told about a request.
func (s *recorder) recordCheck(name string, h http.Header) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checkHeaders[name] = h
}

func (s *recorder) recordSpan(n *span) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := n.tags["case"]
	s.spans[name] = append(s.spans[name], n)
}

// count is the number of spans.
func (s *recorder) spanCount() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, list := range s.spans {
		n += len(list)
	}
	return n
}

// start runs both proxies with collectors and backends.
func startLab(t *testing.T, list []tracingConfig) (*sidebyside.Lab, map[*sidebyside.Side]*recorder) {
	t.Helper()
	all := map[*sidebyside.Side]*recorder{}
	var mu sync.Mutex
	recorderFor := func(s *sidebyside.Side) *recorder {
		mu.Lock()
		defer mu.Unlock()
		if all[s] == nil {
			all[s] = &recorder{
				requests: map[string]http.Header{}, checkHeaders: map[string]http.Header{},
				requestCounts: map[string]int{}, spans: map[string][]*span{},
			}
		}
		return all[s]
	}
	// For the resource detector: values that are percent-encoded, empty, or no pairs; and over what the configuration says.
	t.Setenv("OTEL_RESOURCE_ATTRIBUTES",
		"team=blue, tier = gold ,code=a%20b,double=a=b,nothing=,=value,word,service.name=mine")
	lab := sidebyside.Start(t, sidebyside.Options{
		Runtime: object{"tracing.zipkin.flush_interval_ms": 200, "tracing.zipkin.min_flush_spans": 20,
			"tracing.opentelemetry.flush_interval_ms": 200, "tracing.opentelemetry.min_flush_spans": 20},
		Edit: func(s *sidebyside.Side, r *testmesh.Resources) {
			addServices(r, list, startCollectors(t, s, recorderFor(s)))
		},
		Serve: func(s *sidebyside.Side, c *sidebyside.Conn) { recorderFor(s).serveBackend(c) },
	})
	return lab, all
}

// rest waits until no more spans come: both proxies send at least once a second.
func awaitSpansSettled(all map[*sidebyside.Side]*recorder) {
	count := func() (n int) {
		for _, s := range all {
			n += s.spanCount()
		}
		return n
	}
	last, since := -1, time.Now()
	for time.Since(since) < 1500*time.Millisecond {
		if n := count(); n != last {
			last, since = n, time.Now()
		}
		time.Sleep(20 * time.Millisecond)
	}
}
