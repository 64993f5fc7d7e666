package push

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPacer(t *testing.T) {
	for _, tt := range []struct {
		name    string
		started bool
		credit  time.Duration // after the first call
		steps   int
		step    time.Duration
		want    time.Duration
	}{
		{"before the first configuration", false, 0, 30, updateSlice / 3, 0},
		{"a small update", true, 0, 2, updateSlice / 3, 0},
		{"a large update", true, 0, 30, updateSlice / 3, 10 * updatePause},
		{"separate updates", true, 0, 30, updateGap, 0},
		{"after a long pause", true, -10 * updateSlice, 30, updateSlice / 3, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := &Pacer{started: tt.started}
			start := time.Now()
			p.Yield()
			p.credit = tt.credit
			for range tt.steps {
				time.Sleep(tt.step)
				p.Yield()
			}
			if got := time.Since(start) - time.Duration(tt.steps)*tt.step; got != tt.want {
				t.Errorf("%s: paused for %v, want %v", tt.name, got, tt.want)
			}
		})
	}
}
