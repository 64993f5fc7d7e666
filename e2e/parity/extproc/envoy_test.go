//go:build envoy

package extproc

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"

	"google.golang.org/grpc"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A filterCase is an entry of testdata/cases.yaml. It has a filter, which is
// enabled only on the case's routes, and the requests to send to those routes.
type filterCase struct {
	Name string `json:"name"`
	// FilterConfig is the filter's configuration, and PerRouteConfig holds its
	// per-route overrides.
	FilterConfig   jsonObject `json:"filter"`
	PerRouteConfig jsonObject `json:"route"`
	// UseGoogleGRPC makes the filter address the ext_proc server with
	// google_grpc instead of a cluster.
	UseGoogleGRPC bool `json:"direct"`
	// ExtProcResponsesByPhase holds the ext_proc server's response for each
	// processing phase. See [extProcServer.Process].
	ExtProcResponsesByPhase jsonObject `json:"says"`
	// Requests have the form "header=value ... METHOD /path body". Each is sent
	// over HTTP/1.1 and HTTP/2, and the backend echoes it.
	Requests []string `json:"requests"`
}

const extProcTypePrefix = "type.googleapis.com/envoy.extensions.filters.http.ext_proc.v3."

func filterName(i int) string  { return fmt.Sprintf("processor-%d", i) }
func hostForCase(i int) string { return fmt.Sprintf("case-%d:8080", i) }

// configureCases adds the ext_proc server's cluster to r, and a filter and a
// virtual host for each case.
func configureCases(t *testing.T, r *testmesh.XDSResources, address string, cases []filterCase) {
	r.Clusters = append(r.Clusters, sidebyside.StaticCluster("processor", address, true),
		sidebyside.StaticCluster("closed", testutil.ClosedAddress(t), true))
	hcm := sidebyside.QuietHCM(r)
	// Allow every method.
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	rc := hcm["route_config"].(jsonObject)
	pod := rc["virtual_hosts"].([]any)[0].(jsonObject)["routes"].([]any)[0].(jsonObject)["route"].(jsonObject)["cluster"]
	var added, hosts []any
	for i, c := range cases {
		config := jsonObject{
			"@type":        extProcTypePrefix + "ExternalProcessor",
			"grpc_service": jsonObject{"envoy_grpc": jsonObject{"cluster_name": "processor"}},
		}
		if c.UseGoogleGRPC {
			config["grpc_service"] = jsonObject{
				"google_grpc": jsonObject{"target_uri": address, "stat_prefix": "processor"},
			}
		}
		maps.Copy(config, c.FilterConfig)
		if config["message_timeout"] == nil {
			config["message_timeout"] = "5s" // allow for a busy machine
		}
		added = append(added, jsonObject{"name": filterName(i), "typed_config": config})
		perRoute := jsonObject{}
		for k := range cases {
			if k != i {
				perRoute[filterName(k)] = jsonObject{"@type": extProcTypePrefix + "ExtProcPerRoute", "disabled": true}
			}
		}
		if c.PerRouteConfig != nil {
			perRoute[filterName(i)] = jsonObject{
				"@type": extProcTypePrefix + "ExtProcPerRoute", "overrides": c.PerRouteConfig,
			}
		}
		route := func(name string, match jsonObject) jsonObject {
			return jsonObject{"name": name, "match": match, "route": jsonObject{"cluster": pod},
				"typed_per_filter_config": perRoute,
				"request_headers_to_add":  []any{jsonObject{"header": jsonObject{"key": "x-route", "value": name}}}}
		}
		hosts = append(hosts, jsonObject{"name": c.Name, "domains": []any{hostForCase(i)}, "routes": []any{
			route("special", jsonObject{
				"prefix": "/", "headers": []any{jsonObject{"name": "x-special", "present_match": true}},
			}), route("plain", jsonObject{"prefix": "/"})}})
	}
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1, added...)
	rc["virtual_hosts"] = hosts
}

// ignoredHeaders lists the headers that are excluded from comparisons, because
// they are added regardless of external processing. e2e/parity/accesslog and
// e2e/parity/tracing cover them.
var ignoredHeaders = []string{"x-request-id", "x-forwarded-proto", "x-envoy-upstream-service-time", "traceparent",
	"tracestate", "x-envoy-attempt-count", "user-agent", "date", "server",
	"x-envoy-expected-rq-timeout-ms", "accept-encoding"}

func TestExtProcMatchesEnvoy(t *testing.T) {
	var cases []filterCase
	sidebyside.ReadYAML(t, "testdata/cases.yaml", &cases)
	processors := map[string]*extProcServer{}
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: sidebyside.ServeEcho,
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			p := &extProcServer{}
			processors[ut.Name] = p
			server := grpc.NewServer()
			servicev3.RegisterExternalProcessorServer(server, p)
			l := ut.Listen()
			t.Cleanup(server.Stop)
			go func() { _ = server.Serve(l) }() // returns when Stop is called
			configureCases(t, r, l.Addr().String(), cases)
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	var mu sync.Mutex
	lab.ForEachSideParallel(func(s *sidebyside.ProxyUnderTest) {
		var outcomes []sidebyside.RequestOutcome
		p := processors[s.Name]
		clients := []*http.Client{
			s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false),
			s.Client().NewHTTPClient(sidebyside.ServiceAuthority, true),
		}
		for i, c := range cases {
			for _, request := range c.Requests {
				for v, client := range clients {
					p.setScriptedResponses(c.ExtProcResponsesByPhase)
					o := sidebyside.SendRequest(client, hostForCase(i), request)
					if c.FilterConfig["observability_mode"] == true {
						p.awaitStream()
					}
					o["shown"] = s.NormalizeLoopbackIPsInText(p.awaitReceivedMessages())
					outcomes = append(outcomes, sidebyside.RequestOutcome{
						CaseName:       c.Name,
						Request:        fmt.Sprintf("HTTP/%d %s", v+1, request),
						ObservedValues: o,
					})
				}
			}
		}
		mu.Lock()
		defer mu.Unlock()
		got[s] = outcomes
	})
	lab.CompareOutcomes(t, got, []string{".ext_proc."}, "testdata/differences.txt")
}
