package filter_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

func TestMemoryReservationStaysWithinBudget(t *testing.T) {
	const kib = 1 << 10
	budget := h2.NewBudget(200 * kib) // Half of it can be held.
	r := filter.NewReservation(budget)
	check := func(step string, ok, wantOK bool, wantHeld int64) {
		t.Helper()
		if ok != wantOK || budget.HeldBytes() != wantHeld {
			t.Errorf("%s: got %t with %d bytes held, want %t with %d", step, ok, budget.HeldBytes(), wantOK, wantHeld)
		}
	}
	check("one piece", r.Resize(32*kib), true, 0)
	check("grow", r.Grow(100*kib), true, 100*kib)
	check("exceed the budget", r.Grow(1), false, 100*kib)
	check("shrink", r.Resize(42*kib), true, 10*kib)
	r.Close()
	check("grow after Close", r.Resize(42*kib), false, 0)
	check("shrink after Close", r.Grow(-42*kib), true, 0)
}
