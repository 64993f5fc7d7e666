package rollout

import (
	"strings"
	"testing"
)

func TestSummary(t *testing.T) {
	for _, c := range []struct{ labeled, command, want string }{
		{"namespace", "apply own cart 100", "create Gateway shop/own; move Service cart from waypoint shop/waypoint to waypoint shop/own"},
		{"namespace", "apply own cart 0", "create Gateway shop/own"},
		{
			"namespace", "apply own cart 10",
			"create Gateway shop/own; move Service cart from waypoint shop/waypoint to waypoints shop/waypoint (90%) and shop/own (10%)",
		},
		{
			"nothing", "apply own cart 100 all",
			"create Gateway shop/own; move Service cart from no waypoint to waypoint shop/own; move the pod IPs of Deployment cart to waypoint shop/own",
		},
		{"namespace", "delete waypoint", "move Service cart, Service web from waypoint shop/waypoint to no waypoint; delete Gateway shop/waypoint"},
	} {
		shop := newShop(t, flux, flux, c.labeled)
		sn := (&scenario{t: t, objects: shop.live, version: "1.31.0"}).snapshot("shop")
		got := strings.Join(sn.Summary(strings.Fields(c.command)[1], planIn(sn, c.command).steps), "; ")
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.command, got, c.want)
		}
	}
}

func TestPlanLeavesOwnersToToolThatTakesOver(t *testing.T) {
	for _, step := range newShop(t, flux, flux, "namespace").plan("apply own cart 100").steps {
		if command := step.ShellCommand([]string{"kubectl"}); strings.Contains(command, "managedFields") {
			t.Errorf("the plan edits managedFields: %s", command)
		}
	}
}
