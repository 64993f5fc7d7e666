package waypoint_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	wasmhttpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// addWasmPluginFilter adds a Wasm filter whose configuration is delivered
// separately through ECDS, as istiod does for plugins.
func addWasmPluginFilter(l *listenerv3.Listener) {
	editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = append([]*hcmv3.HttpFilter{
			{
				Name: "ext",
				ConfigType: &hcmv3.HttpFilter_ConfigDiscovery{ConfigDiscovery: &corev3.ExtensionConfigSource{
					ConfigSource: &corev3.ConfigSource{
						ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
					},
					TypeUrls: []string{"type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm"},
				}},
			},
		}, h.HttpFilters...)
	})(l)
}

// pushWasmPluginConfig publishes the ECDS configuration for the filter that
// addWasmPluginFilter adds. The plugin's module is at url, and greeting is its
// configuration.
func (m *fakeMeshEnvironment) pushWasmPluginConfig(url, greeting string) {
	m.t.Helper()
	config := testutil.Any(wrapperspb.String(greeting))
	plugin := testutil.Any(&wasmhttpv3.Wasm{
		Config: &wasmv3.PluginConfig{
			Name:          "p",
			Configuration: config,
			Vm: &wasmv3.PluginConfig_VmConfig{VmConfig: &wasmv3.VmConfig{
				Code: &corev3.AsyncDataSource{
					Specifier: &corev3.AsyncDataSource_Remote{
						Remote: &corev3.RemoteDataSource{HttpUri: &corev3.HttpUri{Uri: url}},
					},
				},
			}},
		},
	})
	m.ads.Set(&corev3.TypedExtensionConfig{Name: "ext", TypedConfig: plugin})
}

// TestPluginUpdateWithoutDowntime verifies that a pushed plugin also applies to
// open connections. While the next version is being fetched, the previous
// version serves requests and none of them fail.
func TestPluginUpdateWithoutDowntime(t *testing.T) {
	module, err := os.ReadFile("filters/wasm/testdata/plugin.wasm")
	testutil.NoError(t, err)
	fetched := make(chan struct{})
	modules := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/next" {
			<-fetched
		}
		_, _ = w.Write(module)
	}))
	defer modules.Close()
	m := newSampleMesh(t, removeRBACFilters, addWasmPluginFilter)
	m.startHBONEPod(podV1IP, httpConnHandler(helloHandler("v1")))
	m.pushWasmPluginConfig(modules.URL+"/first", "one")
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	fetchGreeting := func() string {
		req, err := http.NewRequest(http.MethodGet, "http://"+httpServiceAddr+"/hello/world", nil)
		testutil.NoError(t, err)
		req.Header.Set("X-Do", "greet response greeting")
		resp, err := client.Do(req)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("status = %d, want 200", resp.StatusCode)
		}
		return resp.Header.Get("X-Greeting")
	}
	if got := fetchGreeting(); got != "one" {
		t.Fatalf(`greeting = %q, want "one"`, got)
	}
	m.pushWasmPluginConfig(modules.URL+"/next", "two")
	for range 20 {
		if got := fetchGreeting(); got != "one" {
			t.Fatalf(`greeting before the new module loaded = %q, want "one"`, got)
		}
		time.Sleep(5 * time.Millisecond)
	}
	close(fetched)
	testutil.WaitFor(t, "the next version", func() bool { return fetchGreeting() == "two" })
}

// TestSlowPluginDownloadKeepsServing adds a plugin to a live service, with a
// module download that outlasts the timeouts for all resources from istiod. It
// verifies that no request fails meanwhile.
func TestSlowPluginDownloadKeepsServing(t *testing.T) {
	module, err := os.ReadFile("filters/wasm/testdata/plugin.wasm")
	testutil.NoError(t, err)
	modules := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(6 * time.Second)
		_, _ = w.Write(module)
	}))
	defer modules.Close()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	m.pushWasmPluginConfig(modules.URL, "one")
	m.editMainListener(addWasmPluginFilter)
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		req, err := http.NewRequest(http.MethodGet, "http://"+httpServiceAddr+"/hello/world", nil)
		testutil.NoError(t, err)
		req.Header.Set("X-Do", "greet response greeting")
		resp, err := client.Do(req)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("status = %d, want 200", resp.StatusCode)
		}
		if resp.Header.Get("X-Greeting") == "one" {
			return
		}
	}
	t.Error("timed out waiting for the plugin to become active")
}

// TestPullSecretIsRedacted verifies that the image pull secret in a Wasm
// plugin's configuration is not stored with the xDS resource, which the admin
// port shows. The stored resource has only a placeholder.
func TestPullSecretIsRedacted(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, addWasmPluginFilter)
	plugin := testutil.Any(&wasmhttpv3.Wasm{
		Config: &wasmv3.PluginConfig{
			Name:          "p",
			FailurePolicy: wasmv3.FailurePolicy_FAIL_OPEN,
			Vm: &wasmv3.PluginConfig_VmConfig{
				VmConfig: &wasmv3.VmConfig{
					EnvironmentVariables: &wasmv3.EnvironmentVariables{
						KeyValues: map[string]string{"ISTIO_META_WASM_IMAGE_PULL_SECRET": "open sesame"},
					},
				}},
		},
	})
	m.ads.Set(&corev3.TypedExtensionConfig{Name: "ext", TypedConfig: plugin})
	m.startWaypoint()
	testutil.Eventually(t, "the plugin", func() error {
		r, ok := m.server.XDSClient().Get(xdsclient.TypeExtensionConfig, "ext")
		if !ok {
			return errors.New("the plugin has not been received")
		}
		if text := string(r.Bytes()); strings.Contains(text, "sesame") {
			t.Fatalf("stored resource = %q, want the pull secret redacted", text)
		}
		return nil
	})
}
