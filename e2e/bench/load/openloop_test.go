package load

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestOpenLoopKeepsItsRate verifies that the request rate depends neither on
// the latency of the responses nor on how late the scheduler wakes up.
func TestOpenLoopKeepsItsRate(t *testing.T) {
	const latency = 5 * time.Millisecond
	for _, oversleep := range []time.Duration{0, 300 * time.Microsecond, 3 * time.Millisecond} {
		t.Run(oversleep.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, err := openLoop(t.Context(), make([]*Tunnel, 20), 1000,
					MeasurementWindow{Warmup: 100 * time.Millisecond, Duration: time.Second},
					func(d time.Duration) { time.Sleep(d + oversleep) },
					func(*Tunnel) error {
						time.Sleep(latency)
						return nil
					})
				testutil.NoError(t, err)
				if rate := r.RequestsPerSecond(); rate < 995 || rate > 1005 {
					t.Errorf("%.0f requests per second, want 1000", rate)
				}
			})
		})
	}
}
