//go:build !race

package grpcstats_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestCountingMessagesDoesNotAllocate verifies that counting gRPC messages
// allocates no memory. It is excluded from race builds, because the race
// detector makes sync.Pool drop items on purpose.
func TestCountingMessagesDoesNotAllocate(t *testing.T) {
	f := compileFilter(t, `{"emit_filter_state":true}`)
	x := New("POST", "/s/m", "content-type: application/grpc")
	b := grpcFrames(10)
	if n := testing.AllocsPerRun(1000, func() {
		f.Request(x)
		callbacks := GetFakeCallbacks(x)
		if _, err := callbacks.BodyFilters[0].Data(b, nil); err != nil {
			t.Error(err)
		}
		callbacks.BodyFilters = callbacks.BodyFilters[:0]
		f.(filter.RequestEndObserver).Finish(x)
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}
