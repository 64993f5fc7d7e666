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

// TestOpenLoopMeasuresSaturatedProxy verifies that a proxy that falls far behind
// gets a result, which the report shows as saturated, instead of ending the run.
func TestOpenLoopMeasuresSaturatedProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := openLoop(t.Context(), make([]*Tunnel, 2), 2000,
			MeasurementWindow{Warmup: 3 * time.Second, Duration: 10 * time.Second}, time.Sleep,
			func(*Tunnel) error {
				time.Sleep(100 * time.Millisecond)
				return nil
			})
		testutil.NoError(t, err)
		if rate := r.RequestsPerSecond(); rate < 19 || rate > 21 {
			t.Errorf("%.0f requests per second, want 20", rate)
		}
	})
}
