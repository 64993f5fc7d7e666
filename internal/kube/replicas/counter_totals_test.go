package replicas

import (
	"reflect"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// newTopSnapshot returns a /top response with n requests that each took micros
// microseconds.
func newTopSnapshot(since int64, n, micros uint64) *admin.TopResponse {
	return &admin.TopResponse{
		CountingSince: time.Unix(since, 0),
		RouteCounts: []metrics.RouteCounts{{
			RouteKey:  metrics.RouteKey{Service: "cart"},
			Requests:  n,
			Durations: []metrics.DurationCount{{Micros: micros, Count: n}},
		}},
		Decisions:     []admin.DecisionCount{{Policy: "shop/read", Decisions: n}},
		FailureCounts: []diagnosis.FailureCount{{FailureGroupID: "x", Count: n}},
	}
}

func TestTotalsAddHistograms(t *testing.T) {
	totals := newCounterTotals()
	// Another client was already watching.
	totals.addIncreaseBetweenSamples(&admin.TopResponse{}, newTopSnapshot(1, 500, 9000))
	totals.hasBaselineSample = true
	totals.addIncreaseBetweenSamples(newTopSnapshot(1, 500, 9000), newTopSnapshot(1, 502, 9000))
	// A new pod.
	totals.addIncreaseBetweenSamples(&admin.TopResponse{}, newTopSnapshot(2, 98, 1000))

	got := totals.snapshot()
	want := []metrics.DurationCount{{Micros: 1000, Count: 98}, {Micros: 9000, Count: 2}}
	if len(got.RouteCounts) != 1 {
		t.Fatalf("RouteCounts = %+v, want one route", got.RouteCounts)
	}
	if got.RouteCounts[0].Requests != 100 {
		t.Errorf("Requests = %d, want 100", got.RouteCounts[0].Requests)
	}
	if !reflect.DeepEqual(got.RouteCounts[0].Durations, want) {
		t.Errorf("Durations = %v, want %v", got.RouteCounts[0].Durations, want)
	}
	if len(got.Decisions) != 1 {
		t.Fatalf("Decisions = %+v, want one policy", got.Decisions)
	}
	if got.Decisions[0].Decisions != 600 {
		t.Errorf("decisions since the pods started = %d, want 600", got.Decisions[0].Decisions)
	}
	if len(got.FailureCounts) != 1 {
		t.Fatalf("FailureCounts = %+v, want one entry", got.FailureCounts)
	}
	if got.FailureCounts[0].Count != 600 {
		t.Errorf("failures since the pods started = %d, want 600", got.FailureCounts[0].Count)
	}
}

func TestTotalsSurviveCounterReset(t *testing.T) {
	totals := newCounterTotals()
	totals.hasBaselineSample = true
	totals.addIncreaseBetweenSamples(&admin.TopResponse{}, newTopSnapshot(1, 10, 1000))
	totals.addIncreaseBetweenSamples(newTopSnapshot(1, 10, 1000), newTopSnapshot(2, 15, 1000))
	if got := totals.snapshot().RouteCounts[0].Requests; got != 25 {
		t.Errorf("requests = %d, want 25", got)
	}
}
