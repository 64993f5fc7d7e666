package rollout

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// A fifth of the gRPC calls have an expired token, on both proxies. Istio's filter
// labels such a call as HTTP with status 200, because the call never reaches it.
func TestRefusedGRPCCallsAreNoRegression(t *testing.T) {
	read := func(envoy bool, refusedStatus string) sample {
		const series = "istio_requests_total{destination_service=%q,response_code=\"200\",grpc_response_status=%q,response_flags=\"-\"} %d\n"
		responses := map[string]string{
			"clusters": `{"cluster_statuses":[{"name":"inbound-vip|81|http|` + cartHost +
				`","host_statuses":[{"stats":[{"name":"rq_success","value":"400"}]}]}]}`,
			"stats/prometheus": fmt.Sprintf(series+series, cartHost, "0", 400, cartHost, refusedStatus, 100),
			"top":              `{"routes":[{"service":"` + cartHost + `","requests":500,"errors":100}]}`,
		}
		ts, err := readTallies(func(path string) ([]byte, error) {
			path, _, _ = strings.Cut(path, "?")
			return []byte(responses[path]), nil
		}, &admin.TopResponse{}, envoy)
		testutil.NoError(t, err)
		return sample{{tallies: ts, length: DefaultVerifyTime}}
	}
	change := trafficChange{before: read(true, ""), after: read(false, "16")}
	testutil.NoError(t, change.regression(true))
}

// A worker calls a Service for 15 seconds of every minute. No request fails. The
// switch starts in each of the minute's 20 rounds, and the rollout takes 4 rounds.
func TestPeriodicClientIsNoRegression(t *testing.T) {
	w := newTestWorkload(t, "a/ours", "a/ours", readyStatus)
	restored := 0
	for round := range 20 {
		r := &switchRun{
			Switch:        newSwitchRun(t).Switch,
			SwitchOptions: SwitchOptions{Watch: DefaultVerifyTime, Log: io.Discard},
			workload:      func(context.Context) (*waypointWorkload, error) { return w, nil },
			status:        func(context.Context, bool) (*StatusReport, error) { return &StatusReport{}, nil },
			sample: func(context.Context, bool) (sample, error) {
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
			r := sn.PlanSwitch(waypoint, "a/next", false).newRun(sn.kubectl, SwitchOptions{})
			r.before, r.after = newSample(c.before), newSample(c.after)
			if err := r.regression(true); (err != nil) != c.isUndone {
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
		r := sn.PlanSwitch(c.switched, "a/next", false).newRun(sn.kubectl, SwitchOptions{})
		r.before = newSample([]routeTraffic{{service: "cart", client: "shop/web", ok: 300}})
		r.after = newSample(nil)
		if err := r.regression(true); (err != nil) != c.isUndone {
			t.Errorf("%s%% to %s, at %s: got %v, want undone = %v", c.weight, c.canary, c.switched, err, c.isUndone)
		}
	}
}
