package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
)

func TestOnlyBusyClientIsRefusedAndCounted(t *testing.T) {
	px := &Proxy{FailureLog: diagnosis.NewLog(eventlog.New(discardLogger))}
	for _, light := range []bool{true, false} {
		px.IsLightClient = func(int64) bool { return light }
		if got := px.refuseUnlessLight(&filter.Conn{}); got == light {
			t.Errorf("refuseUnlessLight() = %t for a client that is light: %t; want %t", got, light, !light)
		}
	}
	if got := px.FailureLog.CountsByCause()[failures.Overload]; got != 1 {
		t.Errorf("%d refusals were counted, want 1", got)
	}
}
