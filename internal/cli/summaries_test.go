package cli

import (
	"errors"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/cli/rollout"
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

func TestSwitchOfAllNamespacesSaysWhereItStopped(t *testing.T) {
	failure := errors.New("nothing was changed")
	const stopped = "nothing was changed\nStopped at waypoint web/edge, number 2 of 3"
	for applied, want := range map[bool]string{
		false: stopped,
		true:  stopped + ". The waypoints before it keep their new image",
	} {
		first := &switchResult{Namespace: "shop", Gateway: "waypoint"}
		first.Applied = applied
		err := stoppedError(failure, []*switchResult{first, {Namespace: "web", Gateway: "edge"}}, 3)
		if err.Error() != want {
			t.Errorf("got %q, want %q", err, want)
		}
		if !errors.Is(err, failure) {
			t.Errorf("%q does not wrap its cause, which decides the exit code", err)
		}
	}
}
