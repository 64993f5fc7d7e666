package authzcmd

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestConvertGrowsLinearly compares what convert allocates for two meshes. Four times the
// Services would cost 16 times as much if each of them were given every policy.
func TestConvertGrowsLinearly(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	allocate := func(services int) (objects, bytes float64) {
		var mesh strings.Builder
		mesh.WriteString(shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", ""))
		for i := range services {
			one := serviceYAML("cart", "") + cartDeploymentYAML("") + policyYAML("cart", cartTargetRef+onlyFront) +
				policyYAML("cart-pods", cartSelector+admitting(shopWaypointPrincipal))
			mesh.WriteString(strings.ReplaceAll(one, "cart", fmt.Sprint("cart", i)))
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		out := mustRunAuthz(t, []byte(mesh.String()), "convert", "-f", "-")
		runtime.ReadMemStats(&after)
		if got := strings.Count(string(out), `"name": "Service/`); got != services {
			t.Fatalf("convert printed %d Services, want %d", got, services)
		}
		return float64(after.Mallocs - before.Mallocs), float64(after.TotalAlloc - before.TotalAlloc)
	}
	allocate(1) // Some tables are built once.
	smallObjects, smallBytes := allocate(100)
	largeObjects, largeBytes := allocate(400)
	if objects, bytes := largeObjects/smallObjects, largeBytes/smallBytes; objects > 5 || bytes > 5 {
		t.Errorf("four times the Services take %.1f times the allocations and %.1f times the bytes, want at most 5", objects, bytes)
	}
}

func TestConvertRejectsInvalidPolicyWithoutTarget(t *testing.T) {
	invalid := policyYAML("other/invalid", "selector: {matchLabels: {a: b}}, rules: [{to: [{operation: {paths: ['/a/{x}']}}]}]")
	mesh := waypointMesh() + policyYAML("p", cartTargetRef+onlyFront) + invalid
	expectAuthzOutput(t, exitError, "invalid path", "convert", "-f", tempFile(t, "m.yaml", mesh))
}
