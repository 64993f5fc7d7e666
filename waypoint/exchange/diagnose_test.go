package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// An answer of our own is a failure by its status, or by that for gRPC, whoever gives it.
func TestLocalReplyFailureDependsOnStatus(t *testing.T) {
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
		e := &exchange{responseComplete: true}
		e.recordReplyFailure(&c.reply)
		if e.hasFailed() != c.failed {
			t.Errorf("%+v: failed is %v", c.reply, e.hasFailed())
		}
	}
}
