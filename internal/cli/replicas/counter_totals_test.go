package replicas

import (
	"reflect"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// topSample returns a /top response with n requests that each took micros
// microseconds.
func topSample(since int64, n, micros uint64) *admin.TopSnapshot {
	return &admin.TopSnapshot{
		CountingSince: time.Unix(since, 0),
		Routes: []metrics.RouteCounts{{
			RouteKey: metrics.RouteKey{Service: "cart"}, Requests: n,
			Durations: []metrics.DurationCount{{Micros: micros, Count: n}},
		}},
		Policies: []admin.PolicyDecisionCount{{Policy: "shop/read", Decisions: n}},
		Failures: []diagnosis.FailureCount{{GroupID: "x", Count: n}},
	}
}

func TestTotalsAddHistograms(t *testing.T) {
	totals := newCounterTotals()
	// Another client was already watching.
	totals.addIncrease(&admin.TopSnapshot{}, topSample(1, 500, 9000))
	totals.baselineTaken = true
	totals.addIncrease(topSample(1, 500, 9000), topSample(1, 502, 9000))
	totals.addIncrease(&admin.TopSnapshot{}, topSample(2, 98, 1000)) // A new pod.

	got := totals.snapshot()
	want := []metrics.DurationCount{{Micros: 1000, Count: 98}, {Micros: 9000, Count: 2}}
	if len(got.Routes) != 1 || got.Routes[0].Requests != 100 || !reflect.DeepEqual(got.Routes[0].Durations, want) {
		t.Errorf("routes = %+v, want 100 requests with durations %v", got.Routes, want)
	}
	if len(got.Policies) != 1 || got.Policies[0].Decisions != 600 || len(got.Failures) != 1 ||
		got.Failures[0].Count != 600 {
		t.Errorf("policies = %+v, failures = %+v; want 600 since the pods started", got.Policies, got.Failures)
	}
}

func TestTotalsSurviveCounterReset(t *testing.T) {
	totals := newCounterTotals()
	totals.baselineTaken = true
	totals.addIncrease(&admin.TopSnapshot{}, topSample(1, 10, 1000))
	totals.addIncrease(topSample(1, 10, 1000), topSample(2, 15, 1000))
	if got := totals.snapshot().Routes[0].Requests; got != 25 {
		t.Errorf("requests = %d, want 25", got)
	}
}
