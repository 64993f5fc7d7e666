package rollout

import (
	"fmt"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

func TestAdviceForManifest(t *testing.T) {
	for want, c := range map[string]ManifestChange{
		"a is managed by Flux, which may create it again: remove its manifest":          {Object: "a", ManagedBy: "Flux"},
		"a is managed by Flux, which may undo the change: commit this to its manifest:": {Object: "a", ManagedBy: "Flux", Patch: "b: c"},
		"to keep the change to a, commit this to its manifest:":                         {Object: "a", Patch: "b: c"},
	} {
		if got := c.Advice(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestReasonsForWaiting(t *testing.T) {
	stopped := newTestWorkload(t, "a/new")
	stopped.deployment.Spec.Replicas = 0
	outputs := golden.NewCases(t, "")
	for name, w := range map[string]*waypointWorkload{
		"no Deployment":        {},
		"scaled to zero":       stopped,
		"no pod":               newTestWorkload(t, "a/new"),
		"old image":            newTestWorkload(t, "a/old", "a/old", readyStatus),
		"ready":                newTestWorkload(t, "a/new", "a/new", readyStatus),
		"failing and starting": newTestWorkload(t, "a/new", "a/new", imagePullBackOffStatus, "a/new", creatingStatus),
		"earlier attempt":      newTestWorkload(t, "a/new", "a/bad", imagePullBackOffStatus),
	} {
		check := readinessCheck{waypoint: waypointRef{"shop", "waypoint"}, requiredImage: new("a/new")}
		outputs.Add(name, fmt.Sprintf("%+v\n", check.evaluatePods(w)))
	}
}

func TestVerdictsOnTraffic(t *testing.T) {
	type routes = []routeTraffic
	denied := newSample(routes{{service: "cart", denied: 3}})
	before := newSample(routes{{service: "cart", ok: 3}})
	outputs := golden.NewCases(t, "")
	for name, after := range map[string]trafficdiff.Sample{
		"one success":   newSample(routes{{service: "cart", ok: 1}}),
		"two denials":   newSample(routes{{service: "cart", denied: 2}}),
		"three denials": denied,
		"idle pod":      append(newSample(nil), before...),
		"rare failure":  newSample(routes{{service: "cart", ok: 10, failed: 1, cause: failures.TLSName}}),
		"a tenth fail":  newSample(routes{{service: "cart", ok: 9, failed: 1, cause: failures.TLSName}}),
		"old failure":   newSample(routes{{service: "cart", earlier: 1, cause: failures.TLSName, age: time.Hour}}),
	} {
		m := movedTraffic{services: []string{"cart.shop.svc"}, from: []waypointRef{{"shop", "old"}}, start: time.Now()}
		verdict, caused := m.judge(after, waypointRef{"shop", "new"}, time.Second)
		outputs.Add(name, fmt.Sprintf("move: %q, undone: %v\n", verdict.String(), caused != nil))
	}
}
