package waypoint_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// holdingMistakes holds an edit for each scope of a hold, by a word of its report.
// The chain must start with the script "ext".
func holdingMistakes(t *testing.T) map[string]func(*listenerv3.Listener) {
	return map[string]func(*listenerv3.Listener){
		"percent sign": editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			for _, r := range h.GetRouteConfig().GetVirtualHosts()[0].GetRoutes() {
				if r.GetRoute() != nil {
					r.RequestHeadersToAdd = addedHeader("x-share", "100%")
				}
			}
		}),
		`filter "ext"`: editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			i := slices.IndexFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool { return f.GetName() == "ext" })
			h.HttpFilters[i] = httpFilter(t, "ext", luaFilter(`"`))
		}),
	}
}

func newScriptedMesh(t *testing.T, app http.HandlerFunc, edits ...func(*listenerv3.Listener)) *fakeMeshEnvironment {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	editedMesh{m}.setInline(luaFilter("one"))
	m.editMainListener(edits...)
	m.startBackend(httpConnHandler(app))
	return m
}

func (m *fakeMeshEnvironment) pushListenerEdit(edits ...func(*listenerv3.Listener)) {
	m.t.Helper()
	m.pushConfigAndWait(m.t, func() { m.editMainListener(edits...) })
}

func TestNewDenyEndsStreamsOfHeldChain(t *testing.T) {
	t.Parallel()
	for name, mistake := range holdingMistakes(t) {
		t.Run(name, func(t *testing.T) {
			m := newScriptedMesh(t, serveEndlessEcho)
			m.drainTime = 100 * time.Millisecond
			m.startWaypoint()
			c := m.newHBONEClient("sleep")
			before := c.openWebSocket(t, "/hello/denied")
			other := c.openWebSocket(t, "/hello/other")
			m.pushListenerEdit(mistake)
			during := c.openWebSocket(t, "/hello/denied")

			// The script waits, so it must not drain the held streams.
			m.pushListenerEdit(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
				h.HttpFilters = slices.Insert(h.HttpFilters, 0, httpFilter(t, "guard", luaFilter("two")))
			}))
			m.outlastDrainTime()
			before.checkEcho(t)
			during.checkEcho(t)

			m.pushListenerEdit(withDenyPolicyForPath(t, "/hello/denied"))
			waitForReadError(t, before.reader)
			waitForReadError(t, during.reader)
			other.checkEcho(t)
		})
	}
}

// allowOnly replaces the filter "allow" with a policy that allows the given paths.
func allowOnly(t *testing.T, paths ...string) func(*listenerv3.Listener) {
	policy := denyRules(paths[0]).GetPolicies()["no"]
	for _, path := range paths[1:] {
		policy.Permissions = append(policy.Permissions, denyRules(path).GetPolicies()["no"].GetPermissions()...)
	}
	rules := &rbacv3.RBAC{Policies: map[string]*rbacv3.Policy{"ns[default]-policy[paths]-rule[0]": policy}}
	return editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool { return f.GetName() == "allow" })
		h.HttpFilters = slices.Insert(h.HttpFilters, 0, httpFilter(t, "allow", &httprbacv3.RBAC{Rules: rules}))
	})
}

// An ALLOW policy changes while a mistake is present. A held request must pass both
// versions, and only one of them may report it.
func TestHeldRequestsAreReportedOnce(t *testing.T) {
	t.Parallel()
	for word, mistake := range holdingMistakes(t) {
		t.Run(word, func(t *testing.T) {
			m := newScriptedMesh(t, helloHandler("v1"), allowOnly(t, "/hello/both", "/hello/old"))
			var log testutil.Buffer
			m.logger = slog.New(slog.NewTextHandler(&log, nil))
			m.startWaypoint()
			m.pushListenerEdit(mistake, allowOnly(t, "/hello/both", "/hello/new"))
			held := []string{"is held at its last valid configuration", word, "edits other than new denials are waiting"}
			m.awaitStale(append(held, "helloworld.default.svc.cluster.local")...)

			c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
			for path, want := range map[string]int{"/hello/both": 200, "/hello/old": 403, "/hello/new": 403} {
				if got, _ := doRequest(t, c, http.MethodGet, "http://helloworld"+path, ""); got != want {
					t.Errorf("GET %s: got %d, want %d", path, got, want)
				}
			}
			testutil.Eventually(t, "each request to be reported once", func() error {
				for _, want := range []struct {
					series []string
					total  int
				}{
					{[]string{"istio_requests_total{"}, 3},
					{[]string{"waypoint_authz_decisions_total{", `result="allow`}, 1},
					{[]string{"waypoint_authz_decisions_total{"}, 3},
				} {
					if got := m.sumMetric(want.series...); got != want.total {
						return fmt.Errorf("the total of %q is %d, want %d", want.series, got, want.total)
					}
				}
				denials := slices.DeleteFunc(strings.Split(log.String(), "\n"), func(line string) bool {
					return !strings.Contains(line, `request="GET /hello/`)
				})
				if len(denials) != 2 {
					return fmt.Errorf("the logged denials are %q, want two", denials)
				}
				for _, text := range held {
					if !strings.Contains(strings.ReplaceAll(denials[0], `\"`, `"`), text) {
						return fmt.Errorf("the denial %q does not say %q", denials[0], text)
					}
				}
				return nil
			})
		})
	}
}

func TestHeldVersionIsReleased(t *testing.T) {
	for name, mistake := range holdingMistakes(t) {
		t.Run(name, func(t *testing.T) {
			m := newScriptedMesh(t, helloHandler("v1"))
			m.startWaypoint()
			valid := &listenerv3.Listener{}
			m.getResource("main_internal", valid)
			all := configParts{}
			// addCurrent adds the parts of the Service's chain, and returns how many
			// versions it has.
			addCurrent := func(parts configParts) (versions int) {
				m.server.CompiledConfig().EachChain(func(c *compiled.Chain) {
					if c.Name != httpFilterChainName || versions > 0 {
						return
					}
					for h := c.HTTP; h != nil; h = h.LastValid {
						addPart(parts, h, "manager")
						addPart(parts, h.Routes, "routes")
						versions++
					}
				})
				return versions
			}
			awaitOnlyCurrent := func() {
				current := configParts{}
				addCurrent(current)
				testutil.Eventually(t, "replaced versions to be collected", func() error {
					runtime.GC()
					for w, describe := range all {
						if name := describe(); name != "" && current[w] == nil {
							return fmt.Errorf("%s is still alive", name)
						}
					}
					return nil
				})
			}
			addCurrent(all)
			for i := range 20 {
				m.pushListenerEdit(mistake, editHTTPConnManager(newRoutePrepender(fmt.Sprint("/", i), directResponseRoute(204))))
				if versions := addCurrent(all); versions > 2 {
					t.Fatalf("after %d invalid updates, the chain has %d versions, want at most two", i+1, versions)
				}
			}
			awaitOnlyCurrent()
			m.pushConfigAndWait(t, func() { m.ads.Set(valid) })
			if versions := addCurrent(configParts{}); versions != 1 {
				t.Errorf("after the fix, the chain has %d versions, want one", versions)
			}
			awaitOnlyCurrent()
		})
	}
}

// sumMetric returns the total of the series that contain all of the words.
func (m *fakeMeshEnvironment) sumMetric(words ...string) (total int) {
	response := httptest.NewRecorder()
	m.server.MetricsRegistry().ProxyHandler().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/", nil))
	for line := range strings.Lines(response.Body.String()) {
		lacksWord := slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(line, w) })
		if !lacksWord && !strings.HasPrefix(line, "#") {
			fields := strings.Fields(line)
			total += testutil.Must(strconv.Atoi(fields[len(fields)-1]))
		}
	}
	return total
}

// An EnvoyFilter puts a plugin in the listener, so its update is a listener update.
func TestDenyAppliesWhileInlinePluginLoads(t *testing.T) {
	module := testutil.Must(os.ReadFile("filters/wasm/testdata/plugin.wasm"))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			<-t.Context().Done()
		}
		_, _ = w.Write(module)
	}))
	t.Cleanup(server.Close)
	plugin := func(path, greeting string) proto.Message {
		return wasmFilter(greeting, &corev3.AsyncDataSource{Specifier: &corev3.AsyncDataSource_Remote{
			Remote: &corev3.RemoteDataSource{HttpUri: &corev3.HttpUri{
				Uri:              server.URL + path,
				HttpUpstreamType: &corev3.HttpUri_Cluster{Cluster: "_"},
				Timeout:          durationpb.New(time.Hour),
			}},
		}})
	}
	m := startEditedMesh(t, func(m editedMesh) { m.setInline(plugin("/v1", "one")) })
	m.await("/hello", "200 one")
	m.pushConfigAndWait(t, func() { m.setInline(plugin("/slow", "two")) })
	m.denyAdmin()
	if got := m.get("/hello"); got != "200 one" {
		t.Errorf("while the next version loads, got %q, want the previous plugin's response", got)
	}
}
