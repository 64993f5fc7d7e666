package cluster

import "testing"

func TestResetTracker(t *testing.T) {
	var w resetTracker
	if w.updateAndCheck(maxResetDebt, 0) {
		t.Error("as many as allowed")
	}
	if w.updateAndCheck(maxResetDebt, 500) {
		t.Error("many completed")
	}
	// As on the peer, earlier completions reduce the debt only to zero.
	if w.updateAndCheck(2*maxResetDebt, 500) {
		t.Error("as many as allowed, again")
	}
	if !w.updateAndCheck(2*maxResetDebt+1, 500) {
		t.Error("one too many is not noticed")
	}
}
