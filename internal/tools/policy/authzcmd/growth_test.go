package authzcmd

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// expectLinearGrowth compares what a command allocates for the given number of Services, and
// for four times as many. Quadratic growth would make that sixteen times as much. prepare
// writes the input, and returns the function to measure.
func expectLinearGrowth(t *testing.T, services int, prepare func(services int) (run func())) {
	t.Helper()
	allocate := func(services int) (objects, bytes float64) {
		run := prepare(services)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		run()
		runtime.ReadMemStats(&after)
		return float64(after.Mallocs - before.Mallocs), float64(after.TotalAlloc - before.TotalAlloc)
	}
	allocate(1) // Some tables are built once.
	smallObjects, smallBytes := allocate(services)
	largeObjects, largeBytes := allocate(4 * services)
	if objects, bytes := largeObjects/smallObjects, largeBytes/smallBytes; objects > 5 || bytes > 5 {
		t.Errorf("four times the Services take %.1f times the allocations and %.1f times the bytes, want at most 5", objects, bytes)
	}
}

// protectedCart returns a Service with its pods, and a policy for each.
func protectedCart() string {
	return serviceYAML("cart", "") + cartDeploymentYAML("") + policyYAML("cart", cartTargetRef+onlyFront) +
		policyYAML("cart-pods", cartSelector+admitting(shopWaypointPrincipal))
}

func TestConvertGrowsLinearly(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	expectLinearGrowth(t, 100, func(services int) func() {
		var mesh strings.Builder
		mesh.WriteString(shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", ""))
		for i := range services {
			mesh.WriteString(strings.ReplaceAll(protectedCart(), "cart", fmt.Sprint("cart", i)))
		}
		return func() {
			out := mustRunAuthz(t, []byte(mesh.String()), "convert", "-f", "-")
			if got := strings.Count(string(out), `"name": "Service/`); got != services {
				t.Fatalf("convert printed %d Services, want %d", got, services)
			}
		}
	})
}

// TestSuggestGrowsLinearly gives each Service its own namespace, because the check against
// widening must consider clients from all of them.
func TestSuggestGrowsLinearly(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	const request = `{"method": "GET", "path": "/items", "response_code": 200, "source_principal": "spiffe://` +
		frontPrincipal + `", "upstream_cluster": "inbound-vip|80|http|cart.shop.svc.cluster.local"}` + "\n"
	shop := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") + protectedCart()
	expectLinearGrowth(t, 50, func(services int) func() {
		var mesh, log strings.Builder
		for i := range services {
			namespace := fmt.Sprint("shop", i)
			mesh.WriteString(strings.ReplaceAll(shop, "shop", namespace))
			log.WriteString(strings.ReplaceAll(request, "shop", namespace))
		}
		file := tempFile(t, "m.yaml", mesh.String())
		return func() {
			out := mustRunAuthz(t, []byte(log.String()), "suggest", "-f", file, "-")
			if got := strings.Count(string(out), "targetRefs:"); got != services {
				t.Fatalf("suggest wrote policies for %d Services, want %d", got, services)
			}
		}
	})
}

func TestConvertRejectsInvalidPolicyWithoutTarget(t *testing.T) {
	invalid := policyYAML("other/invalid", "selector: {matchLabels: {a: b}}, rules: [{to: [{operation: {paths: ['/a/{x}']}}]}]")
	mesh := waypointMesh() + policyYAML("p", cartTargetRef+onlyFront) + invalid
	expectAuthzOutput(t, exitError, "invalid path", "convert", "-f", tempFile(t, "m.yaml", mesh))
}
