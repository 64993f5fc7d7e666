//go:build lab

package lab

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// bookinfoServiceManifests defines the Bookinfo Services that Istio's tutorial
// on Wasm plugins sends requests to. In this test, their endpoints are the
// helloworld pods.
const bookinfoServiceManifests = `
apiVersion: v1
kind: Service
metadata: {name: productpage, namespace: default}
spec: {selector: {app: helloworld, serves: hello}, ports: [{name: http, port: 9080, targetPort: 5000}]}
---
apiVersion: v1
kind: Service
metadata: {name: reviews, namespace: default}
spec: {selector: {app: helloworld, serves: hello}, ports: [{name: http, port: 9080, targetPort: 5000}]}
`

// basicAuthPluginYAML returns the manifest of a WasmPlugin that requires HTTP
// basic authentication at the given waypoint, as in Istio's tutorial on Wasm
// plugins.
func basicAuthPluginYAML(name, waypoint, image, prefix, credentials string) string {
	return fmt.Sprintf(`
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: %s, namespace: default}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: %s}]
  url: oci://%s
  phase: AUTHN
  pluginConfig: {basic_auth_rules: [{prefix: %s, request_methods: [GET, POST], credentials: ["ok:test", "%s"]}]}
`, name, waypoint, image, prefix, credentials)
}

// testWasmPlugins runs the steps of Istio's tutorial "Extend waypoints with
// WebAssembly plugins", except for those about the ingress gateway. A local
// registry serves the plugin image, which contains a test plugin from this
// repository.
func (mt *meshTest) testWasmPlugins(ctx context.Context, t *testing.T) {
	image := mt.publishWasmPlugin(t)
	mt.applyManifestsWithCleanup(ctx, t, bookinfoServiceManifests)
	// A ztunnel may learn of a new Service before the waypoint does. A request
	// would then be logged as an error, and a later step checks the logs.
	mt.waitForServiceConfig(ctx, t, "productpage")
	mt.waitForServiceConfig(ctx, t, "reviews")
	from, err := mt.MeshRoutedClient(ctx, testNamespace, mt.clientPod)
	testutil.NoError(t, err)
	defer from.Close()
	expectStatus := func(service, path, credentials string, want int) {
		t.Helper()
		vip, err := mt.VIP(ctx, testNamespace, service, 9080)
		testutil.NoError(t, err)
		headers := []string{"Authorization", "Basic " + credentials}
		if credentials == "" {
			headers = nil
		}
		testutil.Within(t, time.Minute, func() error {
			r := sendRequestToPath(from.HTTPClient(vip, false), http.MethodGet, path, headers...)
			if r.err != nil || r.status != want {
				return fmt.Errorf("%s with %q: %s, want %d", path, credentials, r, want)
			}
			return nil
		})
	}
	const admin, otherUser = "YWRtaW4zOmFkbWluMw==", "MXQtaW4zOmFkbWluMw=="
	expectStatus("productpage", "/productpage", "", http.StatusOK)

	mt.applyManifestsWithCleanup(ctx, t,
		basicAuthPluginYAML("basic-auth-at-waypoint", waypointName, image, "/productpage", admin))
	expectStatus("productpage", "/productpage", "", http.StatusUnauthorized)
	expectStatus("productpage", "/productpage", admin, http.StatusOK)
	expectStatus("productpage", "/productpage", otherUser, http.StatusUnauthorized)
	expectStatus("reviews", "/reviews/1", "", http.StatusOK)

	run := func(line string) {
		t.Helper()
		if out, err := mt.RunShellCommand(ctx, line); err != nil {
			t.Fatalf("command %q failed: %v\n%s", line, err, out)
		}
	}
	const reviewsWaypoint = "reviews-svc-waypoint"
	run("istioctl waypoint apply -n default --name " + reviewsWaypoint)
	defer run("istioctl waypoint delete -n default " + reviewsWaypoint)
	run("kubectl annotate gateway " + reviewsWaypoint + " sidecar.istio.io/proxyImage=" + WaypointImage)
	mt.waitForReadyPods(ctx, t, "gateway.networking.k8s.io/gateway-name="+reviewsWaypoint, 1)
	run("kubectl label service reviews istio.io/use-waypoint=" + reviewsWaypoint)
	// Until then, requests go to the previous waypoint, which logs them as
	// errors.
	mt.waitRoutedToWaypoint(ctx, t, "reviews", reviewsWaypoint)
	mt.applyManifestsWithCleanup(ctx, t,
		basicAuthPluginYAML("basic-auth-for-service", reviewsWaypoint, image, "/reviews", otherUser))
	expectStatus("reviews", "/reviews/1", "", http.StatusUnauthorized)
	expectStatus("reviews", "/reviews/1", otherUser, http.StatusOK)
	expectStatus("productpage", "/productpage", admin, http.StatusOK)

	run("kubectl delete wasmplugin basic-auth-at-waypoint basic-auth-for-service")
	expectStatus("productpage", "/productpage", "", http.StatusOK)
	expectStatus("reviews", "/reviews/1", "", http.StatusOK)
}

// waitForServiceConfig waits until the namespace's waypoint has a filter chain
// and healthy endpoints for the given Bookinfo Service.
func (mt *meshTest) waitForServiceConfig(ctx context.Context, t *testing.T, service string) {
	t.Helper()
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	cluster := regexp.QuoteMeta("inbound-vip|9080|http|" + service + "." + testNamespace + ".svc.cluster.local")
	for path, want := range map[string]string{
		"config_dump?resource=dynamic_listeners": cluster, "clusters": cluster + "::.*::health_flags::healthy",
	} {
		testutil.Within(t, time.Minute, func() error {
			out, err := mt.Exec(ctx, testNamespace, pod, "pilot-agent", "request", "GET", path)
			if err == nil && !regexp.MustCompile(want).MatchString(out) {
				err = fmt.Errorf("the response to GET %s does not match %s", path, want)
			}
			return err
		})
	}
}

// waitRoutedToWaypoint waits until istiod has configured ztunnels to send the
// traffic of the given Bookinfo Service to the waypoint named gateway.
func (mt *meshTest) waitRoutedToWaypoint(ctx context.Context, t *testing.T, service, gateway string) {
	t.Helper()
	vip, err := mt.VIP(ctx, testNamespace, service, 9080)
	testutil.NoError(t, err)
	testutil.Within(t, time.Minute, func() error {
		hop, err := mt.ztunnelConfig.NextHop(netip.MustParseAddrPort(vip))
		if err == nil && hop.PeerIdentity != FormatSPIFFEID(testNamespace, gateway) {
			err = fmt.Errorf("%s is routed to %s, want waypoint %s", service, hop.PeerIdentity, gateway)
		}
		return err
	})
}

// publishWasmPlugin builds the plugin, pushes it to a new registry, and returns
// the image name.
func (mt *meshTest) publishWasmPlugin(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "plugin.wasm")
	build := exec.Command("go", "build", "-tags", "basicauth", "-buildmode=c-shared", "-o", file, ".")
	build.Dir = "../parity/wasm/testdata/go"
	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm", "GOWORK=off", "GOFLAGS=-ldflags=-s")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build failed: %v\n%s", err, out)
	}
	module, err := os.ReadFile(file)
	testutil.NoError(t, err)
	listener, err := net.Listen("tcp", nodeIP+":0")
	testutil.NoError(t, err)
	server := &http.Server{
		Handler:           registry.New(registry.Logger(log.New(io.Discard, "", 0))),
		ReadHeaderTimeout: time.Minute,
	}
	go func() { _ = server.Serve(listener) }() // runs until the step ends
	t.Cleanup(func() { _ = server.Close() })
	image := listener.Addr().String() + "/istio-ecosystem/wasm-extensions/basic_auth:1.12.0"
	ref, err := name.ParseReference(image)
	testutil.NoError(t, err)
	plugin, err := mutate.AppendLayers(mutate.MediaType(empty.Image, types.OCIManifestSchema1),
		static.NewLayer([]byte("{}"), "application/vnd.module.wasm.config.v1+json"),
		static.NewLayer(module, "application/vnd.module.wasm.content.layer.v1+wasm"))
	if err == nil {
		err = remote.Write(ref, plugin)
	}
	testutil.NoError(t, err)
	return image
}
