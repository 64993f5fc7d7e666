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
	if w.updateAndCheck(2*maxResetDebt, 500) { // what completed before counts no further than to zero, as with the peer
		t.Error("as many as allowed, again")
	}
	if !w.updateAndCheck(2*maxResetDebt+1, 500) {
		t.Error("one too many is not noticed")
	}
}
