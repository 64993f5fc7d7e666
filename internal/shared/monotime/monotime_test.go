package monotime

import (
	"testing"
	"testing/synctest"
	"time"
)

// The clock of a bubble starts long before the process did.
func TestIntervalFollowsSimulatedClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := Nanos()
		if start <= 0 {
			t.Errorf("Nanos() = %d, want a positive value", start)
		}
		time.Sleep(time.Hour)
		if got := Since(start); got != time.Hour {
			t.Errorf("Since(start) = %v, want 1h", got)
		}
	})
}
