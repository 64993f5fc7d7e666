package testutil

import (
	"strings"
	"testing"
)

func TestTrackGoroutinesReportsOnlyDescendants(t *testing.T) {
	ignoreNone := func(string) bool { return false }
	TrackGoroutines(func() { go func() { <-t.Context().Done() }() }, ignoreNone)
	release := make(chan struct{})
	checkExited := TrackGoroutines(func() { go func() { <-release }() }, ignoreNone)
	if err := checkExited(); err == nil || !strings.Contains(err.Error(), t.Name()) {
		t.Errorf("checkExited() = %v, want the stack of the blocked goroutine", err)
	}
	close(release)
	Eventually(t, "the goroutine to exit", checkExited)
}
