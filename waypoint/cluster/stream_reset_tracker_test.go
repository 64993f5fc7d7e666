package cluster

import "testing"

func TestResetTracker(t *testing.T) {
	var w streamResetTracker
	if w.updateAndCheckResetLimit(maxResetsOverCompletedStreams, 0) {
		t.Error("as many as allowed")
	}
	if w.updateAndCheckResetLimit(maxResetsOverCompletedStreams, 500) {
		t.Error("many completed")
	}
	// As on the peer, earlier completions reduce the debt only to zero.
	if w.updateAndCheckResetLimit(2*maxResetsOverCompletedStreams, 500) {
		t.Error("as many as allowed, again")
	}
	if !w.updateAndCheckResetLimit(2*maxResetsOverCompletedStreams+1, 500) {
		t.Error("one too many is not noticed")
	}
}
