//go:build envoy

package wasm

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

const rustPluginPath = "../../../waypoint/filters/wasm/testdata/plugin.wasm"

// configurePlugin inserts the Wasm module before the router filter, and adds
// the clusters that the plugin calls.
func configurePlugin(t testing.TB, r *testmesh.XDSResources, service, health, module string) {
	t.Helper()
	module, err := filepath.Abs(module)
	testutil.NoError(t, err)
	r.Clusters = append(r.Clusters, sidebyside.StaticCluster("service", service, false),
		sidebyside.StaticCluster("health", health, true))
	hcm := sidebyside.QuietHCM(r)
	// Allow every method.
	filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
		return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
	})
	hcm["http_filters"] = slices.Insert(filters, len(filters)-1,
		any(jsonObject{"name": "plugin", "typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm",
			"config": jsonObject{
				"name": "plugin", "failure_policy": "FAIL_RELOAD",
				"configuration": jsonObject{
					"@type": "type.googleapis.com/google.protobuf.StringValue", "value": "hello",
				},
				"vm_config": jsonObject{
					"runtime": "envoy.wasm.runtime.v8", "code": jsonObject{"local": jsonObject{"filename": module}},
				},
			},
		}}))
}

// servePluginHTTPCall is the handler for the HTTP calls that plugins make.
func servePluginHTTPCall(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/deny" {
		w.Header().Set("X-Why", "because")
		http.Error(w, "no", http.StatusForbidden)
		return
	}
	body, err := io.ReadAll(r.Body)
	if err == nil {
		_, _ = fmt.Fprintf(w, "%s %s %s", r.Method, r.Header.Get("X-Sent"), body)
	}
}

// buildGoPlugin compiles the plugin in testdata/go and returns the path of the
// module.
func buildGoPlugin(t *testing.T) string {
	t.Helper()
	out := filepath.Join(t.TempDir(), "plugin.wasm")
	c := exec.Command("go", "build", "-buildmode=c-shared", "-o", out, ".")
	c.Dir = "testdata/go"
	c.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm", "GOWORK=off", "GOFLAGS=-ldflags=-s")
	if text, err := c.CombinedOutput(); err != nil {
		t.Fatalf("go build failed: %v\n%s", err, text)
	}
	return out
}

func TestWasmPluginsMatchEnvoy(t *testing.T) {
	var requests map[string][]string
	sidebyside.ReadYAML(t, "testdata/requests.yaml", &requests)
	for _, language := range []string{"rust", "go"} {
		t.Run(language, func(t *testing.T) {
			module := rustPluginPath
			if language == "go" {
				module = buildGoPlugin(t)
			}
			lab := sidebyside.Start(t, sidebyside.Options{
				ServeTunnel: sidebyside.ServeEcho,
				EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
					l := ut.Listen()
					go func() {
						_ = http.Serve(l, http.HandlerFunc(servePluginHTTPCall))
					}() // returns when the listener closes
					h := ut.Listen()
					grpcServer, state := grpc.NewServer(), health.NewServer()
					state.SetServingStatus("up", healthv1.HealthCheckResponse_SERVING)
					healthv1.RegisterHealthServer(grpcServer, state)
					go func() { _ = grpcServer.Serve(h) }() // returns when the listener closes
					configurePlugin(t, r, l.Addr().String(), h.Addr().String(), module)
				},
			})
			got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
			lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
				for v, http2 := range []bool{false, true} {
					client := s.Client().NewHTTPClient(sidebyside.ServiceAuthority, http2)
					for _, r := range requests[language] {
						got[s] = append(got[s], sidebyside.RequestOutcome{
							CaseName:       strings.Fields(r)[0],
							Request:        fmt.Sprintf("HTTP/%d %s", v+1, r),
							ObservedValues: sidebyside.SendRequest(client, sidebyside.ServiceAuthority, r),
						})
					}
				}
			})
			lab.CompareOutcomes(t, got, []string{"wasmcustom"}, "testdata/differences-"+language+".txt")
		})
	}
}
