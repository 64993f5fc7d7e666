package cluster

import "testing"

func TestTrackerDetectsTooManyStreamResets(t *testing.T) {
	var w streamResetTracker
	if w.updateAndCheckResetLimit(maxExcessStreamResets, 0) {
		t.Error("as many as allowed")
	}
	if w.updateAndCheckResetLimit(maxExcessStreamResets, 500) {
		t.Error("many completed")
	}
	// As on the peer, earlier completions reduce the debt only to zero.
	if w.updateAndCheckResetLimit(2*maxExcessStreamResets, 500) {
		t.Error("as many as allowed, again")
	}
	if !w.updateAndCheckResetLimit(2*maxExcessStreamResets+1, 500) {
		t.Error("one too many is not noticed")
	}
}
