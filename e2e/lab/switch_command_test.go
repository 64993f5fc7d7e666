//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// switchGatewayYAML is a waypoint that runs Envoy. With infrastructure
// annotations, its pods get none of the Gateway's own.
const switchGatewayYAML = `---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: swap, labels: {kustomize.toolkit.fluxcd.io/name: apps%s}}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
  infrastructure: {annotations: {team: shop}}
`

// switchFilterYAML adds an HTTP filter with the given configuration.
const switchFilterYAML = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: extra, namespace: swap}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      listener:
        name: main_internal
        filterChain:
          filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: envoy.filters.http.router}}
    patch:
      operation: INSERT_BEFORE
      value: {name: extra, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.%s}}
`

const (
	unsupportedFilter = "cdn_loop.v3.CdnLoopConfig, cdn_id: lab"
	// ffiFilter works only with LuaJIT, which no preflight check can tell.
	ffiFilter = `lua.v3.Lua, inline_code: "function envoy_on_request(h) if not pcall(require, 'ffi') then ` +
		`h:respond({[':status'] = '500'}, 'no ffi') end end"`
)

const rateLimitPluginYAML = `
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: limit, namespace: swap}
spec:
  targetRefs: [{kind: Service, group: "", name: swap}]
  url: oci://gowaypoint.invalid/ratelimit
  failStrategy: FAIL_OPEN
  pluginConfig: {limits: [{rate: 100000/s}]}
`

const restored = "The previous image was restored"

// A switchTest runs "waypoint switch" in the namespace swap.
type switchTest struct {
	waypointCLIRunner
	client *http.Client
}

// testSwitchCommand runs "waypoint switch" against a real Envoy under load. After
// each command, it checks the proxy that runs and what a client gets.
func (mt *meshTest) testSwitchCommand(ctx context.Context, t *testing.T) {
	envoy, err := EnvoyImage(ctx)
	if err != nil {
		t.Fatal(err)
	}
	envoy.Env = []string{"ISTIO_META_ISTIO_VERSION=" + envoyVersion}
	s := mt.startSwitchTest(ctx, t, envoy)
	const (
		command = "waypoint switch -n swap "
		toOurs  = command + "--image " + WaypointImage
	)
	load := startLoad(t, s.meshClient, s.vip, 100)

	t.Run("blocked preflight", func(t *testing.T) {
		s.addFilter(ctx, t, unsupportedFilter, "cdn_loop")
		s.run(ctx, t, toOurs, "2", "fails closed", "was not changed")
		s.run(ctx, t, "waypoint switch -A --dry-run --image "+WaypointImage, "2", "# swap/waypoint: cannot switch", "No waypoint was changed")
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("bad image", func(t *testing.T) {
		s.run(ctx, t, command+"--verify 0 --image gowaypoint.lab/waypoint:missing", "255", "ImagePullBackOff", restored)
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("interrupt", func(t *testing.T) { s.interrupt(ctx, t, "INT") })
	t.Run("success", func(t *testing.T) {
		as := s.bindDocumentedRole(ctx, t)
		out := s.run(ctx, t, toOurs+" --verify 1s"+as, "0", "is managed by Flux", "must reconnect",
			"\nok   swap.swap.svc.cluster.local: ", "its earlier denials did not recur",
			"\nverified: waypoint swap/waypoint runs gowaypoint in 1 of 1 pods\n")
		out += s.run(ctx, t, "waypoint status -n swap"+as, "0")
		out += s.run(ctx, t, "waypoint status -A"+as+" || [ $? = 1 ]", "0", "\nWaypoint swap/waypoint ")
		if strings.Contains(out, "permission") || strings.Contains(out, "warning: kubectl") {
			t.Errorf("the documented role lacks a permission:\n%s", out)
		}
		s.expect(ctx, t, "gowaypoint", WaypointImage)
	})
	t.Run("upgrade", func(t *testing.T) {
		s.run(ctx, t, command+"--verify 1s -o json --image "+SlowWaypointImage, "0", `"applied": true`, `"verification": "verified: `)
		s.expect(ctx, t, "gowaypoint", SlowWaypointImage)
	})
	t.Run("revert with a Go filter", func(t *testing.T) {
		mt.applyManifestsWithCleanup(ctx, t, rateLimitPluginYAML)
		s.run(ctx, t, command+"--revert", "2", "Envoy cannot run the Go filter of WasmPlugin swap/limit")
		s.expect(ctx, t, "gowaypoint", SlowWaypointImage)
	})
	t.Run("revert", func(t *testing.T) {
		s.run(ctx, t, command+"--verify 1s --revert", "0", "\nverified: waypoint swap/waypoint runs Envoy in 1 of 1 pods\n")
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("dry run", func(t *testing.T) {
		s.run(ctx, t, toOurs+" --dry-run", "0", "is managed by Flux", "proxyImage: "+WaypointImage)
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("image of Envoy", func(t *testing.T) {
		const envoyImage = "gowaypoint.lab/envoy:mirror"
		defer mt.PodRunner.AddImage(envoyImage, envoy)()
		s.run(ctx, t, command+"--verify 0 --image "+envoyImage, "255", "does not run gowaypoint", restored)
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("closed terminal", func(t *testing.T) { s.interrupt(ctx, t, "HUP") })
	load.stopAndCheck(t)

	t.Run("failing traffic", func(t *testing.T) {
		s.addFilter(ctx, t, ffiFilter, "no ffi")
		startLoad(t, s.meshClient, s.vip, 100)
		s.run(ctx, t, toOurs, "255", "swap.swap.svc.cluster.local", " unsuccessful before, ", restored, "with --verify 0")
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("commands of status, a refusal and a dry run", func(t *testing.T) {
		s.run(ctx, t, `kubectl patch gateway.gateway.networking.k8s.io waypoint -n swap --type merge -p `+
			`'{"spec":{"infrastructure":{"annotations":{"sidecar.istio.io/proxyImage":"`+WaypointImage+`"}}}}'`, "0")
		s.run(ctx, t, "waypoint status -n swap", "1", "in spec.infrastructure, where istiod ignores it")
		mt.applyManifestsWithCleanup(ctx, t, strings.Replace(fmt.Sprintf(versionedFilterYAML, "^"+envoyVersion),
			"namespace: default", "namespace: swap", 1))
		out := s.run(ctx, t, toOurs, "2", "EnvoyFilter swap/password")
		s.run(ctx, t, hintedCommand(t, out, "patch")+" && until waypoint preflight -n swap; do sleep 1; done", "0")
		s.run(ctx, t, command+"--image "+SlowWaypointImage+" --dry-run >"+stateDir+"/patch.yaml && "+
			"kubectl patch gateway.gateway.networking.k8s.io waypoint -n swap --type merge --patch-file "+stateDir+"/patch.yaml", "0")
		s.expect(ctx, t, "gowaypoint", SlowWaypointImage)
		if r := sendRequestToPath(s.client, http.MethodGet, "/private"); r.status != http.StatusUnauthorized {
			t.Errorf("GET /private: got %s, want 401 from the filter for Envoy's version", r)
		}
		s.run(ctx, t, command+"--revert --dry-run | sed -n 's/^# or run: //p' | bash", "0")
		s.expect(ctx, t, "Envoy", "")
	})
	t.Run("command of preflight", func(t *testing.T) {
		out := s.run(ctx, t, "waypoint preflight -n swap --image "+WaypointImage, "0")
		s.run(ctx, t, printedCommand(t, out), "0")
		s.expect(ctx, t, "gowaypoint", WaypointImage)
	})
}

// bindDocumentedRole gives a user the role in the migration guide, and returns
// the flag that runs a command as that user.
func (s *switchTest) bindDocumentedRole(ctx context.Context, t *testing.T) string {
	page, err := os.ReadFile("../../docs/guides/migrate.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## Permissions")
	s.applyManifestsWithCleanup(ctx, t, docManifestPattern.FindStringSubmatch(section)[1])
	s.run(ctx, t, hintedCommand(t, string(page), "create clusterrolebinding"), "0")
	return " --kubectl kubectl,--as,system:serviceaccount:ci:deployer"
}

// interrupt sends the named signal to a switch whose new pod is ready, and checks
// that Envoy returns.
func (s *switchTest) interrupt(ctx context.Context, t *testing.T, name string) {
	// Under nohup, the command would ignore SIGHUP, unless its parent handles it.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	// With job control, the signal reaches the whole pipeline, as a terminal's does.
	const script = `set -m; (waypoint switch -n swap --verify 1s --image %s 2>%s) &
		until grep -qs "is ready" %[2]s; do sleep 0.1; done
		kill -%s -- -$!; wait $!; code=$?; cat %[2]s; (exit $code)`
	s.run(ctx, t, fmt.Sprintf(script, WaypointImage, stateDir+"/"+name+".out", name), "255", "interrupted", restored)
	s.expect(ctx, t, "Envoy", "")
}

func (mt *meshTest) startSwitchTest(ctx context.Context, t *testing.T, envoy runner.Image) *switchTest {
	t.Cleanup(mt.PodRunner.AddImage(mt.defaultProxyImage, envoy))
	revision := ""
	if mt.release != "" {
		revision = ", istio.io/rev: " + mt.revision
	}
	mt.applyManifests(ctx, t, strings.NewReplacer("IMAGE", HelloV1Image, "orders", "swap").Replace(ordersNamespaceYAML)+
		fmt.Sprintf(switchGatewayYAML, revision))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace swap --wait=false") })
	s := &switchTest{waypointCLIRunner: waypointCLIRunner{meshTest: mt}}
	s.run(ctx, t, "kubectl label namespace swap istio.io/use-waypoint=waypoint", "0")
	clients, err := mt.WaitForReadyPods(ctx, "swap", "app=client", 1, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if s.meshClient, err = mt.MeshRoutedClient(ctx, "swap", clients[0].Name); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.meshClient.Close)
	if s.vip, err = mt.VIP(ctx, "swap", "swap", 80); err != nil {
		t.Fatal(err)
	}
	s.client = s.meshClient.HTTPClient(s.vip, false)
	s.expect(ctx, t, "Envoy", "")
	return s
}

// addFilter adds an HTTP filter until the test ends, and waits until the
// waypoint's configuration contains mark.
func (s *switchTest) addFilter(ctx context.Context, t *testing.T, config, mark string) {
	t.Helper()
	await := func(want bool) {
		testutil.Within(t, 30*time.Second, func() error {
			out, err := s.RunShellCommand(ctx, "kubectl exec -n swap deploy/waypoint -- pilot-agent request GET "+
				"'config_dump?resource=dynamic_listeners&mask=active_state'")
			if err == nil && strings.Contains(out, mark) != want {
				err = fmt.Errorf("the listeners contain %q: got %v, want %v", mark, !want, want)
			}
			return err
		})
	}
	t.Cleanup(func() { await(false) })
	s.applyManifestsWithCleanup(ctx, t, fmt.Sprintf(switchFilterYAML, config))
	await(true)
}

// expect checks that the Gateway requests image, which is empty for the default,
// that its only pod runs the given proxy, and that the policies are enforced.
func (s *switchTest) expect(ctx context.Context, t *testing.T, proxy, image string) {
	t.Helper()
	got, err := s.RunShellCommand(ctx,
		`kubectl get gateway.gateway.networking.k8s.io waypoint -n swap -o 'jsonpath={.metadata.annotations.sidecar\.istio\.io/proxyImage}'`)
	if err != nil || got != image {
		t.Fatalf("the Gateway requests image %q (error %v), want %q", got, err, image)
	}
	if image == "" {
		image = s.defaultProxyImage
	}
	testutil.Within(t, 90*time.Second, func() error {
		pods, err := s.WaitForReadyPods(ctx, "swap", waypointPodSelector, 1, 0)
		if err == nil && pods[0].Spec.Containers[0].Image != image {
			err = fmt.Errorf("the pod has image %s, want %s", pods[0].Spec.Containers[0].Image, image)
		}
		return err
	})
	info, err := s.RunShellCommand(ctx, "kubectl exec -n swap deploy/waypoint -- pilot-agent request GET server_info")
	if err != nil || strings.Contains(info, "BoringSSL") != (proxy == "Envoy") {
		t.Fatalf("server_info (error %v) does not show %s:\n%.300s", err, proxy, info)
	}
	s.retryRequestUntilStatus(t, s.client, http.MethodGet, http.StatusOK)
	s.retryRequestUntilStatus(t, s.client, http.MethodPost, http.StatusForbidden)
}
