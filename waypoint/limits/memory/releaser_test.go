package memory

import (
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestNoteReleased(t *testing.T) {
	for _, tt := range []struct {
		name    string
		changes []int
		want    bool
	}{
		{"a few tunnels", []int{releaseAfterTunnels - 1}, false},
		{"many tunnels in steps", []int{releaseAfterTunnels - 1, 1}, true},
		{"the same tunnels again and again", slices.Repeat([]int{300, -300}, 10), false},
		{"many tunnels after a burst", []int{-10_000, releaseAfterTunnels}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var r Releaser
			for _, n := range tt.changes {
				r.NoteReleased(n)
			}
			time.Sleep(maxReleaseDelay)
			r.mu.Lock()
			defer r.mu.Unlock()
			if got := !r.lastReleaseAt.IsZero(); got != tt.want {
				t.Errorf("%s: released memory = %v, want %v", tt.name, got, tt.want)
			}
		})
	}
}

func TestCloseCancelsCollections(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	for closed, want := range map[bool]uint32{false: 3, true: 0} {
		synctest.Test(t, func(t *testing.T) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			var r Releaser
			r.OnXDSConfigApplied(0, 0)
			r.OnXDSConfigApplied(slowCompileThreshold, 0)
			if closed {
				r.Close()
			}
			time.Sleep(2 * maxReleaseDelay)
			runtime.ReadMemStats(&after)
			if got := after.NumForcedGC - before.NumForcedGC; got != want {
				t.Errorf("with closed = %t: %d collections were forced, want %d", closed, got, want)
			}
		})
	}
}
