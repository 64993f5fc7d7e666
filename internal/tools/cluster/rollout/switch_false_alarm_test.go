package rollout

import (
	"context"
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
)

// A worker calls a Service for 15 seconds of every minute. No request fails. The
// switch starts in each of the minute's 20 rounds, and the rollout takes 4 rounds.
func TestPeriodicClientIsNoRegression(t *testing.T) {
	w := newTestWorkload(t, "a/ours", "a/ours", readyStatus)
	restored := 0
	for round := range 20 {
		plan := newSwitchRun(t).Switch
		r := &switchRun{
			Switch:        plan,
			traffic:       plan.newWatch(io.Discard),
			SwitchOptions: SwitchOptions{Watch: DefaultVerifyTime, Log: io.Discard},
			workload:      func(context.Context) (*waypointWorkload, error) { return w, nil },
			status:        func(context.Context, bool) (*StatusReport, error) { return &StatusReport{}, nil },
			sample: func(context.Context, bool) (trafficdiff.Sample, error) {
				queue := routeTraffic{service: "queue"}
				if round%20 < 5 {
					queue.ok = 60
				}
				round++
				return newSample([]routeTraffic{{service: "cart", ok: 60}, queue}), nil
			},
		}
		testutil.NoError(t, r.readOldState(t.Context()))
		round += 4
		if _, _, err := r.watchTraffic(t.Context()); err != nil {
			restored++
		}
	}
	if restored > 0 {
		t.Errorf("unchanged traffic was restored for %d of 20 starting times, want 0", restored)
	}
}

// judgeTwice gives w two rounds with the same traffic, because only a regression that
// repeats undoes a switch.
func judgeTwice(w *trafficdiff.Watch, routes []routeTraffic) error {
	round := trafficdiff.Round{Sample: newSample(routes), IsComplete: true}
	if err := w.Judge(round); err != nil {
		return err
	}
	return w.Judge(round)
}

// The pooled connections to cart return to whichever waypoint ztunnel chooses.
func TestClientsOfCanaryMayReconnectElsewhere(t *testing.T) {
	type routes = []routeTraffic
	cart := routeTraffic{service: "cart", client: "shop/web", ok: 300}
	for _, c := range []struct {
		name          string
		before, after routes
		isUndone      bool
	}{
		{"the only client leaves", routes{cart}, nil, false},
		{"a denied client replaces it", routes{cart}, routes{{service: "cart", client: "shop/job", denied: 300}}, false},
		{"the client is now denied", routes{cart}, routes{{service: "cart", client: "shop/web", denied: 300}}, true},
		{"a Service without a canary stops", routes{cart, {service: "web", ok: 300}}, nil, true},
	} {
		for _, waypoint := range []string{"own", "waypoint"} {
			shop := newShop(t, byHand, byHand, "namespace")
			shop.mustRun("apply own cart 10")
			sn := (&scenario{t: t, objects: shop.live}).snapshot("shop")
			r := sn.PlanSwitch(waypoint, "a/next", false).newRun(sn.kubectl, SwitchOptions{Log: io.Discard})
			r.traffic.Before = newSample(c.before)
			if err := judgeTwice(r.traffic, c.after); (err != nil) != c.isUndone {
				t.Errorf("%s, at %s: got %v, want undone = %v", c.name, waypoint, err, c.isUndone)
			}
		}
	}
}

func TestStoppedTrafficIsUndoneIfClientsMustReturn(t *testing.T) {
	for _, c := range []struct {
		canary, weight, switched string
		isUndone                 bool
	}{
		{"own", "0", "waypoint", true},
		{"own", "0", "own", false}, // its connections date from another weight
		{"own", "100", "own", true},
		{"own", "100", "waypoint", false},
		{"deleted", "10", "waypoint", true},
	} {
		shop := newShop(t, byHand, byHand, "namespace")
		shop.writeGateway(byHand, "own")
		shop.write(byHand, "label Service shop/cart %s=%s", canaryLabel, c.canary)
		shop.write(byHand, "annotate Service shop/cart %s=%s", canaryWeightAnnotation, c.weight)
		sn := (&scenario{t: t, objects: shop.sync().live, version: "1.31.0"}).snapshot("shop")
		r := sn.PlanSwitch(c.switched, "a/next", false).newRun(sn.kubectl, SwitchOptions{Log: io.Discard})
		r.traffic.Before = newSample([]routeTraffic{{service: "cart", client: "shop/web", ok: 300}})
		if err := judgeTwice(r.traffic, nil); (err != nil) != c.isUndone {
			t.Errorf("%s%% to %s, at %s: got %v, want undone = %v", c.weight, c.canary, c.switched, err, c.isUndone)
		}
	}
}
