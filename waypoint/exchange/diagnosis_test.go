package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// TestLocalReplyWithErrorStatusCountsAsFailure verifies that a local reply
// counts as a failure if its HTTP or gRPC status is an error, regardless of its
// cause.
func TestLocalReplyWithErrorStatusCountsAsFailure(t *testing.T) {
	for _, c := range []struct {
		reply  filter.Reply
		failed bool
	}{
		{filter.Reply{Status: 503, Cause: failures.NoEndpoints}, true},
		{filter.Reply{Status: 404}, true},
		{filter.Reply{Status: 200, Cause: failures.ConfiguredAnswer}, false},
		{filter.Reply{Status: 301}, false},
		{filter.Reply{Status: 200, GRPCStatus: telemetry.GRPC(14), Cause: failures.FaultInjected}, true},
		{filter.Reply{Status: 200, GRPCStatus: telemetry.GRPC(0)}, false},
	} {
		e := &exchange{requestState: requestState{phase: phaseComplete}}
		e.recordReplyFailure(&c.reply)
		if e.hasFailed() != c.failed {
			t.Errorf("reply %+v: hasFailed() = %v, want %v", c.reply, e.hasFailed(), c.failed)
		}
	}
}
