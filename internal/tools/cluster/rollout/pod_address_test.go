package rollout

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestRuleOnPodAddressHidesNoLockout(t *testing.T) {
	const (
		oldWaypoint = `["cluster.local/ns/shop/sa/waypoint"]`
		inBlock     = `"when":[{"key":"destination.ip","values":["10.1.0.0/16"]}]`
		onlyOld     = `"from":[{"source":{"principals":` + oldWaypoint + `}}],`
		allButOld   = `"from":[{"source":{"notPrincipals":` + oldWaypoint + `}}],`
	)
	for _, c := range []struct {
		name, app, action, rule string
		wantUnsafe              bool
	}{
		{"allows only the old waypoint", "cart", "ALLOW", onlyOld + inBlock, true},
		{"denies all but the old waypoint", "cart", "DENY", allButOld + inBlock, true},
		{"denies everybody at some addresses", "cart", "DENY", inBlock, false},
		{"allows everybody at some addresses", "cart", "ALLOW", inBlock, false},
		{"selects other pods", "other", "ALLOW", onlyOld + inBlock, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			policy := `{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1",` +
				`"metadata":{"name":"pods","namespace":"shop"},"spec":{"selector":{"matchLabels":{"app":"` + c.app +
				`"}},"action":"` + c.action + `","rules":[{` + c.rule + `}]}}`
			sn := shopNamespaceState(t, "waypoint", policy)
			steps, _, err := Apply(sn,
				DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100})
			testutil.NoError(t, err)
			unsafe := strings.Join(sn.Effects(nil, "cart-waypoint", steps).Unsafe, "\n")
			if (unsafe != "") != c.wantUnsafe {
				t.Errorf("got the unsafe changes %q, want some = %t", unsafe, c.wantUnsafe)
			}
		})
	}
}
