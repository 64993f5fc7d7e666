package waypoint_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestPendingWasmModuleDelaysOnlyItsService verifies that a Service keeps its
// previous configuration while it waits for a Wasm module, and that a policy
// for another port takes effect meanwhile.
func TestPendingWasmModuleDelaysOnlyItsService(t *testing.T) {
	module, err := os.ReadFile("filters/wasm/testdata/plugin.wasm")
	testutil.NoError(t, err)
	requested, release := make(chan struct{}, 10), make(chan struct{})
	modules := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requested <- struct{}{}
		<-release
		_, _ = w.Write(module)
	}))
	defer modules.Close()
	defer close(release)
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, httpConnHandler(helloHandler("v1")))
	m.startHBONEPod(podV2IP, serveServerFirstProtocol)
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.setEndpoints(tcpServiceCluster, podV2IP+":9000")
	m.startWaypoint()
	_, session, _ := dialAndReadServerGreeting(t, m.newHBONEClient("sleep"), tcpServiceAddr)

	m.pushWasmPluginConfig(modules.URL, "one")
	m.editMainListener(addWasmPluginFilter)
	<-requested
	m.editMainListener(listenerEditDenyingTCP(t))
	waitForReadError(t, session)
	if len(m.server.CompiledConfig().WarmingChains) != 1 {
		t.Error("the push was not applied while the module is pending, want one warming chain")
	}
	status, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "GET",
		"http://helloworld/hello",
		"")
	if status != 200 {
		t.Errorf("the warming Service returned %d, want 200", status)
	}
}

// TestNewClusterDelaysOnlyItsRequests verifies that a new cluster does not
// delay the push. Requests for the cluster wait for its endpoints, and do not
// use the endpoints of a deleted cluster with the same name.
func TestNewClusterDelaysOnlyItsRequests(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHBONEPod(podV1IP, httpConnHandler(helloHandler("v1")))
	m.startHBONEPod(podV2IP, httpConnHandler(helloHandler("v2")))
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint()
	cluster := m.ads.Get(xdsclient.TypeCluster, httpClusterName)
	m.pushConfigAndWait(t, func() { m.ads.Remove(xdsclient.TypeCluster, httpClusterName) })
	m.ads.Remove(xdsclient.TypeEndpoint, httpClusterName)
	m.pushConfigAndWait(t, func() {
		m.ads.SetResources(adstest.PackBytes(cluster.GetTypeUrl(), httpClusterName, cluster.GetValue()))
	})
	if c := m.server.CompiledConfig().Clusters[httpClusterName]; c == nil || c.Warm {
		t.Fatalf("the cluster is %+v, want it active and warming", c)
	}

	go func() {
		testutil.WaitFor(t, "a waiting request", func() bool { return m.server.ActiveRequests() != 0 })
		m.setEndpoints(httpClusterName, podV2IP+":5000")
	}()
	status, body := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "GET",
		"http://helloworld/hello", "")
	if status != 200 || !strings.Contains(body, "v2") {
		t.Errorf("got %d %q, want a response from the new endpoint", status, body)
	}
}

// TestDeletedExtensionIsForgotten verifies that the proxy discards a deleted
// ECDS extension config. If a later filter chain uses the same name, it must
// wait for the new config instead of running the old one. istiod never reports
// that an extension config was deleted.
func TestDeletedExtensionIsForgotten(t *testing.T) {
	t.Parallel()
	withScript := editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = append([]*hcmv3.HttpFilter{{
			Name: "ext",
			ConfigType: &hcmv3.HttpFilter_ConfigDiscovery{
				ConfigDiscovery: &corev3.ExtensionConfigSource{
					ConfigSource: &corev3.ConfigSource{
						ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
					},
					TypeUrls: []string{"type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua"},
				}},
		}}, h.HttpFilters...)
	})
	m := newSampleMesh(t, removeRBACFilters, withScript)
	respond := func(status string) {
		script := luaScript(`function envoy_on_request(h) h:respond({[":status"] = "` + status + `"}, "") end`)
		m.ads.Set(&corev3.TypedExtensionConfig{Name: "ext", TypedConfig: testutil.Any(script)})
	}
	respond("403")
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	h := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	get := func() int {
		status, _ := doRequest(t, h, "GET", "http://helloworld/hello", "")
		return status
	}

	m.pushConfigAndWait(t, func() {
		m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			h.HttpFilters = h.HttpFilters[1:]
		}))
	})
	m.ads.Remove(xdsclient.TypeExtensionConfig, "ext") // not sent, because the proxy has unsubscribed
	m.pushConfigAndWait(t, func() { m.editMainListener(withScript) })
	if status := get(); status != 200 {
		t.Errorf("got %d before the new script arrived, want 200", status)
	}
	respond("418")
	testutil.WaitFor(t, "the new script", func() bool { return get() == 418 })
}
