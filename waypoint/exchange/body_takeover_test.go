package exchange

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A fullSource always has one byte buffered, as if the next request had arrived.
type fullSource struct{ filter.BodySource }

func (fullSource) Buffered() (int, bool) { return 1, true }
func (fullSource) Close()                {}

func TestClosedBodyReaderIgnoresItsSource(t *testing.T) {
	r := new(bodyFilterChain).takeBody(fullSource{}, func() {})
	if n, _ := r.Buffered(); n != 1 {
		t.Fatalf("before Close, Buffered returned %d bytes, want 1", n)
	}
	r.Close()
	if n, complete := r.Buffered(); n != 0 || complete {
		t.Errorf("after Close, Buffered returned %d, %t, want 0, false", n, complete)
	}
}
