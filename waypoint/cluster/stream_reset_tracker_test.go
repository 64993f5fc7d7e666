package cluster

import "testing"

func TestResetTracker(t *testing.T) {
	var w streamResetTracker
	if w.updateAndCheckLimit(maxExcessResets, 0) {
		t.Error("as many as allowed")
	}
	if w.updateAndCheckLimit(maxExcessResets, 500) {
		t.Error("many completed")
	}
	// As on the peer, earlier completions reduce the debt only to zero.
	if w.updateAndCheckLimit(2*maxExcessResets, 500) {
		t.Error("as many as allowed, again")
	}
	if !w.updateAndCheckLimit(2*maxExcessResets+1, 500) {
		t.Error("one too many is not noticed")
	}
}
