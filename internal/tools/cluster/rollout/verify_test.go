package rollout

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

func TestJudgeMove(t *testing.T) {
	const denied, unreachable = failures.EndpointDenied, failures.EndpointUnreachable
	type routes = []routeTraffic
	for name, tc := range map[string]struct {
		alsoMoved     []string
		direct        []string
		before, after routes
		want          string
	}{
		"healthy": {
			after: routes{{service: "cart", ok: 7, denied: 3}, {service: "other", ok: 50}},
			want:  "verified: waypoint shop/new handled 7 ",
		},
		"application errors": {
			after: routes{{service: "cart", failed: 9, cause: failures.EndpointError}},
			want:  "verified",
		},
		"one pod stops": {
			after: routes{{service: "cart", ok: 99, failed: 1, cause: unreachable}},
			want:  "partly verified",
		},
		"failures during the move have stopped": {
			after: routes{{service: "cart", ok: 9, earlier: 17, cause: failures.NoDestination, age: 5 * time.Second}},
			want:  "partly verified",
		},
		"another Service fails": {
			after: routes{{service: "cart", ok: 9}, {service: "other", failed: 9, cause: denied}},
			want:  "verified",
		},
		"past failures of two Services": {
			after: routes{
				{service: "cart", ok: 9, earlier: 50, cause: denied, age: time.Hour},
				{service: "other", earlier: 1, cause: denied},
			},
			want: "verified",
		},
		"only another Service has traffic": {
			after: routes{{service: "other", ok: 9}},
			want:  "nothing was verified",
		},
		"only denied requests": {
			after: routes{{service: "cart", denied: 9}},
			want:  "nothing was verified",
		},
		"no endpoints": {
			after: routes{{service: "cart", failed: 9, cause: failures.NoEndpoints}},
			want:  "nothing was verified",
		},
		"one of two Services is idle": {
			alsoMoved: []string{"idle.shop.svc"},
			after:     routes{{service: "cart", ok: 9}},
			want:      "partly verified",
		},
		"failing before and after": {
			before: routes{{service: "cart", ok: 5, failed: 5, cause: unreachable}},
			after:  routes{{service: "cart", ok: 4, failed: 6, cause: unreachable}},
			want:   "not verified",
		},
		"the old waypoint had recovered": {
			before: routes{{service: "cart", ok: 9, earlier: 50, cause: denied}},
			after:  routes{{service: "cart", failed: 9, cause: denied}},
			want:   "restore",
		},
		"a rare failure becomes an outage": {
			before: routes{{service: "cart", ok: 8, failed: 2, cause: unreachable}},
			after:  routes{{service: "cart", failed: 9, cause: unreachable}},
			want:   "restore",
		},
		"another Service failed more in the past": {
			after: routes{{service: "cart", failed: 9, cause: denied}, {service: "other", earlier: 50, cause: denied}},
			want:  "restore",
		},
		"failures on several routes": {
			after: routes{
				{service: "cart", ok: 42, failed: 8, cause: unreachable},
				{service: "cart", ok: 42, failed: 8, cause: unreachable},
			},
			want: "restore",
		},
		"a first waypoint rejects HTTP/1.0": {
			direct: []string{"cart.shop.svc"},
			after:  routes{{service: "cart", failed: 9, cause: failures.BadRequest}},
			want:   "restore",
		},
		"a first waypoint expects the wrong protocol": {
			direct: []string{"cart.shop.svc"},
			after:  routes{{service: "cart", failed: 9, cause: failures.WrongProtocol}},
			want:   "restore",
		},
		"a first waypoint rejects a rare request": {
			direct: []string{"cart.shop.svc"},
			after:  routes{{service: "cart", ok: 99, failed: 1, cause: failures.BadRequest}},
			want:   "partly verified",
		},
		"the old waypoint has rejected HTTP/1.0 too": {
			direct: []string{"cart-admin.shop.svc"},
			after:  routes{{service: "cart", ok: 9, failed: 9, cause: failures.BadRequest}},
			want:   "verified",
		},
		"mostly denied requests": {
			after: routes{{service: "cart", denied: 99, failed: 5, cause: unreachable}},
			want:  "restore",
		},
	} {
		m := movedTraffic{
			services: append(tc.alsoMoved, "cart.shop.svc"),
			direct:   tc.direct,
			before:   newSample(tc.before),
			start:    time.Now().Add(-10 * time.Second),
		}
		verdict, caused := m.judge(newSample(tc.after), waypointRef{"shop", "new"}, time.Second)
		got := verdict.String()
		if caused != nil {
			got = "restore"
		}
		if !strings.HasPrefix(got, tc.want) {
			t.Errorf("%s: judge = %q, want prefix %q", name, got, tc.want)
		}
	}
}

func TestRestoreSurvivesInterrupt(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "all", TrafficPercent: 100})
	testutil.NoError(t, err)
	w := waypointRef{"shop", "cart-waypoint"}
	m := sn.findMovedTraffic(w, steps)
	if got := stateAfterSteps(t, sn, append(steps, m.undo...)).formatWaypointsOfTestService(); got != "waypoint" {
		t.Errorf("the move and its undo lead to %q, want waypoint", got)
	}
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	for failing, want := range map[string]string{"nothing": "The labels were restored", "service": `run "waypoint canary 0%"`} {
		log := filepath.Join(t.TempDir(), "calls")
		k := recordingKubectl(t, log, failing)
		err := m.restore(interrupted, k, errors.New("requests fail"), io.Discard)
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with %s failing: got error %v, want %q", failing, err, want)
		}
		calls, _ := os.ReadFile(log)
		if !strings.HasPrefix(string(calls), "patch deployment cart") || !strings.Contains(string(calls), "patch service cart") {
			t.Errorf("with %s failing: kubectl was called with %q, want patches of the Deployment and the Service", failing, calls)
		}
	}
}

func TestFindMove(t *testing.T) {
	for percent, want := range map[int]string{0: "[] []", 40: "[] []", 50: "[] []", 51: "[cart.shop.svc] [shop/waypoint]"} {
		sn := twoWaypoints(t, nil, halfCanary)
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: percent})
		testutil.NoError(t, err)
		m := sn.findMovedTraffic(waypointRef{"shop", "second"}, steps)
		got := fmt.Sprint(m.services, " [")
		for _, w := range m.from {
			got += w.String()
		}
		if got += "]"; got != want {
			t.Errorf("from 50%% to %d%%: the moved Services and their waypoints are %s, want %s", percent, got, want)
		}
	}
}

func TestBaselineOfFailingWaypoint(t *testing.T) {
	t.Parallel()
	for cause, want := range map[string]int{"endpoint_error": 0, "endpoint_denied": 1} {
		k, _ := (&fakeCluster{top: traffic("#0", "#0", cause)}).kubectl(t)
		m := movedTraffic{from: []waypointRef{{"shop", "waypoint"}}}
		m.sampleBefore(t.Context(), k, 1, io.Discard)
		if got := len(m.before.Faults(trafficdiff.HasWaypointCause)); got != want {
			t.Errorf("with %s: the baseline has %d faults, want %d", cause, got, want)
		}
	}
}

func TestFirstWaypointIsNotVerified(t *testing.T) {
	for _, c := range []struct {
		verdict Verdict
		want    string
	}{
		{Verdict{confidence: verified, observed: "it handled 7"}, "not verified: it handled 7; restart"},
		{Verdict{confidence: partlyVerified, observed: "it handled 7"}, "not verified: it handled 7; restart"},
		{Verdict{confidence: nothingVerified, observed: "it is idle"}, "nothing was verified: it is idle; restart"},
		{Verdict{}, "not verified; restart"},
	} {
		c.verdict.limit(notVerified, "restart")
		if got := c.verdict.String(); got != c.want {
			t.Errorf("got the verdict %q, want %q", got, c.want)
		}
	}
	for _, c := range []struct{ labeled, command, want string }{
		{"nothing", "apply own cart 100", "restart the clients, or run: kubectl rollout restart deployment cart -n shop"},
		{"nothing", "apply own cart 100 all", ""}, // the pods restart
		{"nothing", "apply own cart 0", ""},
		{"namespace", "apply own cart 100", ""},
		{"services", "apply own cart 10", ""},
	} {
		r := newShop(t, byHand, byHand, c.labeled)
		sn := (&scenario{t: t, objects: r.live}).snapshot("shop")
		got := sn.OpenConnectionAdvice("own", r.plan(c.command).steps)
		if (got == "") != (c.want == "") || !strings.HasSuffix(got, c.want) {
			t.Errorf("%s with %s labeled: got the advice %q, want one that ends with %q", c.command, c.labeled, got, c.want)
		}
	}
}
