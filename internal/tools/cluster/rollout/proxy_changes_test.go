package rollout

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestChangeOfProxyIsOnlyNoted(t *testing.T) {
	const toEnvoy, toGowaypoint = "from gowaypoint to Envoy", "from Envoy to gowaypoint"
	apply := func(waypoint, image string) func(*Snapshot) ([]KubectlStep, []string, error) {
		return func(sn *Snapshot) ([]KubectlStep, []string, error) {
			return Apply(sn, DedicatedWaypointOptions{
				ServiceAccount: "cart", WaypointName: waypoint, TrafficPercent: 100, Image: image,
			})
		}
	}
	canary := func(sn *Snapshot) ([]KubectlStep, []string, error) {
		o := DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100}
		return PlanCanaryTrafficShift(sn, o)
	}
	denyAdmin := policyJSON("admin", onCart+`,"action":"DENY","rules":[{"to":[{"operation":{"paths":["/admin*"]}}]}]`)

	for _, c := range []struct {
		name, waypoint string
		runsOurs       bool // the Service's current waypoint does
		plan           func(*Snapshot) ([]KubectlStep, []string, error)
		want           string
	}{
		{name: "a new gowaypoint", waypoint: "new", plan: apply("new", "a/ours"), want: toGowaypoint},
		{name: "a new Envoy", waypoint: "new", runsOurs: true, plan: apply("new", ""), want: toEnvoy},
		{name: "a canary on Envoy", waypoint: "second", runsOurs: true, plan: canary, want: toEnvoy},
		{name: "the default image in place", waypoint: "waypoint", runsOurs: true, plan: apply("waypoint", ""), want: toEnvoy},
		{name: "a new tag", waypoint: "new", runsOurs: true, plan: apply("new", "a/ours:2")},
		{name: "Envoy in both", waypoint: "second", plan: canary},
	} {
		var edits []edit
		if c.runsOurs {
			edits = append(edits, withAnnotations(firstGateway, requestsOurs))
		}
		sn := twoWaypoints(t, []string{denyAdmin}, edits...)
		steps, _, err := c.plan(sn)
		testutil.NoError(t, err)

		e := sn.Effects(kubectl.DefaultCommand, c.waypoint, steps)
		expectLine(t, c.name+": proxy", e.ProxyChanges, c.want)
		expectLine(t, c.name+": unsafe", e.Unsafe, "")
	}
}
