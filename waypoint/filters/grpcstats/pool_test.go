package grpcstats

import (
	"testing"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestPooledCallStateIsReset verifies that a recycled callState starts from
// zero, even if the previous call ended in the middle of a message.
func TestPooledCallStateIsReset(t *testing.T) {
	f := &httpFilter{Named: "stats"}
	x := New("POST", "/s/m", "content-type: application/grpc")
	f.Request(x)
	c := x.PrivateData(f).(*callState)
	pass := func(chunk string) {
		if _, err := RunBodyFilters(x, nil, chunk); err != nil {
			t.Error(err)
		}
	}
	pass("\x00\x00\x00\x00\x01a\x00\x00\x00\x00\x09half")
	x.Response = &message.Head{Status: 200}
	x.Response.Fields.Append("content-type", "application/grpc")
	f.Response(x)
	pass("\x00\x00\x00")
	f.Finish(x)
	if x.Record.RequestMessages != 2 {
		t.Errorf("RequestMessages = %d, want 2", x.Record.RequestMessages)
	}
	if x.GRPCMessages != nil {
		t.Errorf("GRPCMessages after Finish = %v, want nil", x.GRPCMessages)
	}
	if got := x.PrivateData(f); got != nil {
		t.Errorf("PrivateData() after Finish = %v, want nil", got)
	}
	c.messageCounts.ReuseGeneration.Store(0) // changes with each reuse, by design
	for _, direction := range []*frameCounter{&c.requestFrames, &c.responseFrames} {
		// With prefixLen 0, stale bytes are unused.
		if dirty := FindUnclearedStructFields(direction, "grpcMessageCount", "framePrefix"); len(dirty) > 0 {
			t.Errorf("fields not cleared for the next request = %v, want none", dirty)
		}
	}
	if dirty := FindUnclearedStructFields(&c.messageCounts); len(dirty) > 0 {
		t.Errorf("fields not cleared for the next request = %v, want none", dirty)
	}
}
