package memory

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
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
