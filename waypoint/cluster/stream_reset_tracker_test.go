package cluster

import "testing"

func TestTrackerDetectsTooManyStreamResets(t *testing.T) {
	var w excessStreamResetTracker
	if w.recordAndReportTooManyResets(maxExcessStreamResets, 0) {
		t.Error("as many as allowed")
	}
	if w.recordAndReportTooManyResets(maxExcessStreamResets, 500) {
		t.Error("many completed")
	}
	// As on the peer, earlier completions reduce the debt only to zero.
	if w.recordAndReportTooManyResets(2*maxExcessStreamResets, 500) {
		t.Error("as many as allowed, again")
	}
	if !w.recordAndReportTooManyResets(2*maxExcessStreamResets+1, 500) {
		t.Error("one too many is not noticed")
	}
}
