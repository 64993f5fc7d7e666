package admin

import (
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

func TestEditOfOneDryRunIsNoBurstOfDenials(t *testing.T) {
	response := func(counts ...diagnosis.DenialCount) *TopResponse {
		top := &TopResponse{Decisions: []DecisionCount{
			{Policy: telemetry.NoPolicy, Action: "ALLOW", Result: "denied", EnforcementMode: "dry_run"},
		}}
		top.SetUnmatchedDryRun(counts)
		return top
	}
	before := response(
		diagnosis.DenialCount{Service: "cart", Denials: 60},
		diagnosis.DenialCount{Service: "stock", Denials: 40},
	)
	after := response(diagnosis.DenialCount{Service: "stock", Denials: 42})
	if n := after.Minus(before).Decisions[0].Decisions; n != 2 {
		t.Errorf("the interval has %d would-be denials, want 2", n)
	}
}

func TestSumWithMixedFailuresIsMixed(t *testing.T) {
	mixed := TopResponse{AppClientErrors: []diagnosis.FailureCount{{Count: 7, IsMixed: true}}}
	later := TopResponse{AppClientErrors: []diagnosis.FailureCount{{Count: 1, LastFailureAt: time.Now()}}}
	sum := mixed.Plus(&later).AppClientErrors
	if len(sum) != 1 || !sum[0].IsMixed {
		t.Errorf("the sum is %+v, want one mixed entry", sum)
	}
}
