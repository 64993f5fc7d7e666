package cli

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
)

func TestStatusSummary(t *testing.T) {
	type hosts = []string
	for want, r := range map[string]rollout.StatusReport{
		"is healthy":        {OK: true},
		"has failed checks": {FailingServices: hosts{"cart"}},
		"passed the checks that could run; 1 not checked": {OK: true, NotChecked: 1},
		"has no failed check, but requests to cart have failed, and none succeeded during the check": {
			OK:              true,
			FailingServices: hosts{"cart", "web"},
			IdleServices:    hosts{"web"},
		},
		"has no failed check. Requests to web failed in the last minute, and there was no new request to show whether they still do": {
			OK:              true,
			FailingServices: hosts{"web"},
			IdleServices:    hosts{"web"},
		},
	} {
		r.Namespace = "shop"
		r.Gateway = "waypoint"
		if got, want := formatStatus(&r), "\nWaypoint shop/waypoint "+want+".\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
