package grpcstats

import (
	"testing"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// The counter of one request begins the next one at nothing, in the middle of a message or not.
func TestCounterIsClean(t *testing.T) {
	f := &httpFilter{Named: "stats"}
	x := New("POST", "/s/m", "content-type: application/grpc")
	f.Request(x)
	c := x.Local(f).(*counter)
	pass := func(piece string) {
		if _, err := Pass(x, nil, piece); err != nil {
			t.Error(err)
		}
	}
	pass("\x00\x00\x00\x00\x01a\x00\x00\x00\x00\x09half")
	x.Response = &message.Head{Status: 200}
	x.Response.Fields.Append("content-type", "application/grpc")
	f.Response(x)
	pass("\x00\x00\x00")
	f.Finish(x)
	if x.Record.RequestMessages != 2 || x.Messages != nil || x.Local(f) != nil {
		t.Errorf("%d messages; left in the exchange: %v, %v", x.Record.RequestMessages, x.Messages, x.Local(f))
	}
	c.messages.Use.Store(0) // it tells one use from the next
	for _, direction := range []*frames{&c.request, &c.response} {
		if left := Left(direction, "begun", "head"); len(left) > 0 { // have tells how much of head counts
			t.Errorf("the next request finds %v", left)
		}
	}
	if left := Left(&c.messages); len(left) > 0 {
		t.Errorf("the next request finds %v", left)
	}
}
