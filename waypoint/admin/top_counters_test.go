package admin

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

func TestEditOfOneDryRunIsNoBurstOfDenials(t *testing.T) {
	response := func(counts ...diagnosis.UnmatchedCount) *TopResponse {
		top := &TopResponse{Decisions: []DecisionCount{
			{Policy: telemetry.NoPolicy, Action: "ALLOW", Result: "denied", EnforcementMode: "dry_run"},
		}}
		top.SetUnmatchedDryRun(counts)
		return top
	}
	before := response(
		diagnosis.UnmatchedCount{Service: "cart", Denials: 60},
		diagnosis.UnmatchedCount{Service: "stock", Denials: 40},
	)
	after := response(diagnosis.UnmatchedCount{Service: "stock", Denials: 42})
	if n := after.Minus(before).Decisions[0].Decisions; n != 2 {
		t.Errorf("the interval has %d would-be denials, want 2", n)
	}
}
