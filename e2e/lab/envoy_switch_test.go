//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// versionedFilterYAML requires a password for /private, but only on proxies
// that report the version that the argument matches.
const versionedFilterYAML = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: password, namespace: default}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      proxy: {proxyVersion: '%s'}
      listener:
        name: main_internal
        filterChain:
          filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: envoy.filters.http.router}}
    patch:
      operation: INSERT_BEFORE
      value:
        name: password
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
          default_source_code:
            inline_string: |
              function envoy_on_request(h)
                if h:headers():get(":path") == "/private" then h:respond({[":status"] = "401"}, "no password") end
              end
`

// envoyVersion is the Istio version that the lab's Envoy reports. Like that of
// a release, it differs from gowaypoint's.
const envoyVersion = "1.27.0"

// testSwitchFromEnvoy follows the migration guide with a real Envoy: it runs
// preflight and the commands that it prints, and then rolls back. No request
// may fail, and an EnvoyFilter for Envoy's version must stay active.
func (mt *meshTest) testSwitchFromEnvoy(ctx context.Context, t *testing.T) {
	image, err := EnvoyImage(ctx)
	testutil.NoError(t, err)
	image.Env = []string{"ISTIO_META_ISTIO_VERSION=" + envoyVersion}
	defer mt.PodRunner.AddImage(mt.defaultProxyImage, image)()
	cli := &waypointCLIRunner{meshTest: mt}
	// replacePod runs a command and waits until it has replaced the waypoint.
	replacePod := func(command string) {
		t.Helper()
		old := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
		cli.run(ctx, t, command, "0")
		mt.waitForWaypointReplacement(ctx, t, old)
	}
	const annotate = "kubectl annotate gateway waypoint -n default "
	const rollBack = annotate + "sidecar.istio.io/proxyImage-"
	const preflight = "waypoint preflight -n default --image " + WaypointImage
	client := mt.waypointClient.HTTPClient(mt.httpVIP, false)
	requirePassword := func(proxy string) {
		t.Helper()
		if r := sendRequestToPath(client, http.MethodGet, "/private"); r.status != http.StatusUnauthorized {
			t.Errorf("GET /private through %s: got %s, want 401", proxy, r)
		}
	}

	filter := fmt.Sprintf(versionedFilterYAML, "^"+regexp.QuoteMeta(envoyVersion))
	mt.applyManifestsWithCleanup(ctx, t, filter)
	replacePod(rollBack)
	defer func() {
		replacePod(annotate + "--overwrite proxy.istio.io/config- sidecar.istio.io/proxyImage=" + WaypointImage)
	}()
	requirePassword("Envoy")

	load := startLoad(t, mt.waypointClient, mt.httpVIP, lightLoadRequestsPerSecond)
	cli.run(ctx, t, "istioctl proxy-config all deploy/waypoint -n default -o json --istioNamespace "+mt.istioNamespace+
		" | waypoint preflight --strict", "1", `filter "password": disappears`)
	out := cli.run(ctx, t, "waypoint preflight -A", "1", "default/waypoint: cannot switch", "EnvoyFilter default/password")
	replacePod(printedCommand(t, out)) // keeps the reported version
	out = cli.run(ctx, t, preflight+" --strict", "0", "default/waypoint: can switch\n", " 0 with differences")
	replacePod(printedCommand(t, out))
	cli.run(ctx, t, "waypoint status -n default --wait 1m", "0", "runs gowaypoint")
	cli.run(ctx, t, preflight, "0", "default/waypoint: already runs gowaypoint")
	requirePassword("gowaypoint")
	replacePod(rollBack)
	cli.run(ctx, t, "waypoint status -n default --wait 1m", "0", "runs Envoy")
	requirePassword("Envoy")
	time.Sleep(time.Second) // of load on the new pod alone
	load.stopAndCheck(t)
}

// printedCommand returns the kubectl command in preflight's output.
func printedCommand(t *testing.T, out string) string {
	t.Helper()
	return hintedCommand(t, out, "annotate")
}
