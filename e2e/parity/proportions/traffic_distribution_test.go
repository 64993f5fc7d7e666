//go:build envoy

package proportions

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	// The control plane needs these types to read the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	delayedRequestPercent = 15
	mirroredPercent       = 30
	tracedPercent         = 25
	loggedRequestPercent  = 35

	slowStartWindow = 10 * time.Second
)

// slowStartCases holds the test cases for slow start load balancing. Each adds
// a new endpoint to a cluster whose existing endpoint has already warmed up.
// The new endpoint gets 20% of its configured weight.
var slowStartCases = []struct {
	name, policy  string
	before, after string
	want          expectedOutcomeFractions
}{
	{"slow-round-robin", "ROUND_ROBIN", "a", "a b", expectedOutcomeFractions{"a": 1 / 1.2, "b": 0.2 / 1.2}},
	{"slow-least-request", "LEAST_REQUEST", "a", "a b", expectedOutcomeFractions{"a": 1 / 1.2, "b": 0.2 / 1.2}},
	{"slow-least-request-weighted", "LEAST_REQUEST", "a", "a b*5", expectedOutcomeFractions{"a": 0.5, "b": 0.5}},
}

func TestHTTPTrafficHasConfiguredDistribution(t *testing.T) {
	t.Parallel()
	servers := map[string]*backendSet{}
	var editing sync.Mutex // The proxies are configured concurrently.
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: func(*sidebyside.ProxyUnderTest, *sidebyside.Conn) {},
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			b := startBackends(t, ut)
			editing.Lock()
			servers[ut.Name] = b
			editing.Unlock()
			addRoutesAndClustersForTestCases(ut, r, b)
		},
	})
	warm := time.Now().Add(slowStartWindow)

	t.Run("cases", func(t *testing.T) {
		for _, c := range testCases() {
			lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
				t.Run(c.name+"/"+s.Name, func(t *testing.T) {
					t.Parallel()
					c.run(t, s)
				})
			})
		}
	})
	t.Run("slow start", func(t *testing.T) {
		// Until then, the first endpoint is in slow start too.
		time.Sleep(time.Until(warm))
		lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) { testSlowStart(t, s, servers[s.Name]) })
	})
	t.Run("mirrored requests", func(t *testing.T) {
		lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
			waitForPercentageOfRequests(t, s, mirroredPercent, func() int {
				return servers[s.Name].requestCount("b/mirror")
			})
		})
	})
	t.Run("access log", func(t *testing.T) {
		lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
			s.Stop() // Envoy flushes its log when it exits.
			text := testutil.ReadFile(t, filepath.Join(s.TempDir, "access.log"))
			checkRequestPercentage(t, s, loggedRequestPercent, strings.Count(text, "sampled /round-robin\n"))
			checkRequestPercentage(t, s, delayedRequestPercent,
				strings.Count(text, "delayed /fault-delay-and-abort\n"))
		})
	})
}

// addRoutesAndClustersForTestCases adds the routes and clusters of all test
// cases to r.
func addRoutesAndClustersForTestCases(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources, b *backendSet) {
	var routes []any
	addRoute := func(name string, fields, actionFields jsonObject) {
		action := jsonObject{"cluster": name, "timeout": "0s"}
		maps.Copy(action, actionFields)
		route := jsonObject{"match": jsonObject{"path": "/" + name}, "route": action}
		maps.Copy(route, fields)
		routes = append(routes, route)
	}
	for _, name := range strings.Split(backendNames, "") {
		r.Clusters = append(r.Clusters, b.cluster(name, nil, name))
	}
	for _, c := range testCases() {
		if c.endpoints == nil {
			c.endpoints = []string{"a"}
		}
		r.Clusters = append(r.Clusters, b.cluster(c.name, c.envoyClusterConfig, c.endpoints...))
		addRoute(c.name, c.routeOverrides, c.routeActionOverrides)
	}
	for _, c := range slowStartCases {
		cluster := ut.EDSCluster(r, c.name, b.buildLocalityEndpoints(c.before))
		cluster["lb_policy"] = c.policy
		// With this aggression, the weight stays at its minimum for 96% of the
		// window.
		cluster[strings.ToLower(c.policy)+"_lb_config"] = jsonObject{"slow_start_config": jsonObject{
			"slow_start_window": slowStartWindow.String(), "min_weight_percent": jsonObject{"value": 20},
			"aggression": jsonObject{"default_value": 0.02, "runtime_key": "unused"},
		}}
		r.Clusters = append(r.Clusters, cluster)
		addRoute(c.name, nil, nil)
	}

	hcm := sidebyside.QuietHCM(r)
	hcm["http_filters"] = slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	hcm["route_config"].(jsonObject)["virtual_hosts"] = []any{
		jsonObject{"name": "all", "domains": []any{"*"}, "routes": routes},
	}
	hcm["tracing"] = jsonObject{
		"random_sampling": jsonObject{"value": tracedPercent},
		"provider": jsonObject{"name": "envoy.tracers.opentelemetry", "typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig", "service_name": "waypoint",
			"http_service": jsonObject{
				"http_uri": jsonObject{"uri": "http://collector/v1/traces", "cluster": "f", "timeout": "10s"},
			},
		}},
	}
	accessLog := func(label string, filter jsonObject) jsonObject {
		return jsonObject{"name": "envoy.access_loggers.file", "filter": filter, "typed_config": jsonObject{
			"@type":      "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
			"path":       filepath.Join(ut.TempDir, "access.log"),
			"log_format": jsonObject{"text_format_source": jsonObject{"inline_string": label + " %REQ(:PATH)%\n"}},
		}}
	}
	hcm["access_log"] = []any{
		accessLog("sampled", jsonObject{"runtime_filter": jsonObject{
			"runtime_key": "unused", "percent_sampled": fractionalPercent(loggedRequestPercent, "HUNDRED"),
		}}),
		accessLog("delayed", jsonObject{"response_flag_filter": jsonObject{"flags": []any{"DI"}}}),
	}
}

// run sends the requests of the test case through the proxy ut and checks the
// distribution of the outcomes. It sends one request at a time, so that only
// the requests in c.activeRequestsByBackend are active when the proxy picks an
// endpoint.
func (c *distributionCase) run(t *testing.T, ut *sidebyside.ProxyUnderTest) {
	client := ut.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
	client.Timeout = 0 // held requests stay open until the test ends
	for backend, n := range c.activeRequestsByBackend {
		for held, tries := 0, 0; held < n; tries++ {
			response := sendRequest(t, client, c.name, "Hold-At", backend)
			if respondingBackendName(response) == backend {
				held++
				t.Cleanup(func() { _ = response.Body.Close() })
			} else if _ = response.Body.Close(); tries > requestsPerCase {
				t.Fatalf("only %d of %d requests reached backend %s", held, tries, backend)
			}
		}
	}
	outcome := c.classifyResponse
	if outcome == nil {
		outcome = respondingBackendName
	}
	counts := map[string]int{}
	for range requestsPerCase {
		//nolint:bodyclose // sendAndDrain closes the body
		counts[outcome(sendAndDrain(t, client, c.name,
			c.headers...))]++
	}
	checkOutcomeFractions(t, ut.Name, counts, c.want)
}

func testSlowStart(t *testing.T, ut *sidebyside.ProxyUnderTest, b *backendSet) {
	client := ut.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
	for _, c := range slowStartCases {
		// A slow machine gets fewer samples and a wider tolerance.
		deadline := time.Now().Add(slowStartWindow * 9 / 10)
		ut.SetEndpoints(c.name, b.buildLocalityEndpoints(c.after))
		counts := map[string]int{}
		for n := 0; n < requestsPerCase; {
			//nolint:bodyclose // sendAndDrain closes the body
			backend := respondingBackendName(sendAndDrain(t, client,
				c.name))
			if time.Now().After(deadline) {
				break
			}
			if backend == "b" || n > 0 { // The proxy has applied the update.
				counts[backend]++
				n++
			}
		}
		checkOutcomeFractions(t, ut.Name+": "+c.name, counts, c.want)
	}
}

// checkRequestPercentage verifies that the count n is the given percentage of
// requestsPerCase, within the statistical tolerance.
func checkRequestPercentage(t *testing.T, ut *sidebyside.ProxyUnderTest, percentage float64, n int) {
	t.Helper()
	checkOutcomeFractions(t, ut.Name, map[string]int{"yes": n, "no": requestsPerCase - n},
		expectedOutcomeFractions{"yes": percentage / 100, "no": 1 - percentage/100})
}

// waitForPercentageOfRequests is like checkRequestPercentage but waits for
// events that can occur after the response.
func waitForPercentageOfRequests(t *testing.T, ut *sidebyside.ProxyUnderTest, percentage float64, count func() int) {
	t.Helper()
	least := (percentage/100 - fractionTolerance(percentage/100, requestsPerCase)) * requestsPerCase
	for deadline := time.Now().Add(30 * time.Second); float64(count()) < least && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond)
	}
	checkRequestPercentage(t, ut, percentage, count())
}

// TestTCPConnectionsFollowWeights verifies the weights of a TCPRoute and of the
// endpoints behind it.
func TestTCPConnectionsFollowWeights(t *testing.T) {
	t.Parallel()
	lab := sidebyside.Start(t, sidebyside.Options{
		PortProtocol: testmesh.TCP,
		ServeTunnel:  func(*sidebyside.ProxyUnderTest, *sidebyside.Conn) {},
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			b := startBackends(t, ut)
			r.Clusters = append(r.Clusters, b.cluster("ab", newClusterConfigWithLBPolicy("ROUND_ROBIN"), "a*3 b"), b.cluster("c", nil, "c"))
			r.ForEachJSONObject(func(o jsonObject) {
				if o["stat_prefix"] == "tcp." {
					delete(o, "rules") // The RBAC filter then allows all clients.
				}
				if name, _ := o["cluster"].(string); strings.HasPrefix(name, "inbound-vip|") {
					delete(o, "cluster")
					o["weighted_clusters"] = jsonObject{"clusters": []any{
						jsonObject{"name": "ab", "weight": 4}, jsonObject{"name": "c", "weight": 1},
					}}
				}
			})
		},
	})
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
		counts := map[string]int{}
		// The client closes each tunnel by resetting it, all on one HBONE
		// connection. That must not be mistaken for a rapid reset attack.
		client := s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
		for i := range requestsPerCase {
			// Envoy's codec closes a connection after about 1,000 resets.
			if s.Name == "Envoy" && i == requestsPerCase/2 {
				client = s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
			}
			//nolint:bodyclose // sendAndDrain closes the body
			counts[respondingBackendName(sendAndDrain(t, client, ""))]++
			client.CloseIdleConnections()
		}
		checkOutcomeFractions(t, s.Name, counts, expectedOutcomeFractions{"a": 0.6, "b": 0.2, "c": 0.2})
	})
}
