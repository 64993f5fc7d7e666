package rollout

import (
	"strings"
	"testing"
)

// A pod with a label for a waypoint that handles only Services fails status.
func TestOnlyPodsWithWaypointArePinned(t *testing.T) {
	for trafficType, want := range map[string]bool{"service": false, "all": true} {
		r := newShop(t, plainKubectl, plainKubectl, "namespace")
		r.write(plainKubectl, "label Gateway shop/waypoint istio.io/waypoint-for=%s", trafficType)
		r.write(plainKubectl, "patch AuthorizationPolicy shop/p {spec: {targetRefs: [{GATEWAY: waypoint}], ONLY_GET}}")
		fixes := strings.Join(r.sync().plan("apply own cart 100 all").Fixes, "\n")
		if !strings.Contains(fixes, "give Service cart") || strings.Contains(fixes, "give the pods") != want {
			t.Errorf("for %s: got these fixes, want a label for the Service, and for the pods = %v:\n%s", trafficType, want, fixes)
		}
	}
}

// The API server rejects a policy that has both fields.
func TestFixReplacesSingularTargetRef(t *testing.T) {
	r := newShop(t, plainKubectl, plainKubectl, "namespace")
	r.write(plainKubectl, "patch AuthorizationPolicy shop/p {spec: {targetRef: {GATEWAY: waypoint}, ONLY_GET}}")
	expectLine(t, "the fixes", r.sync().plan("apply own cart 100").Fixes, "turn targetRef into the list targetRefs, and add Gateway own")
}
