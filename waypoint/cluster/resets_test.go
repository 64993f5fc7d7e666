package cluster

import "testing"

func TestTrackerDetectsTooManyStreamResets(t *testing.T) {
	var l rstStreamLimiter
	if l.updateCountsAndCheckLimit(maxNetStreamResetsPerConn, 0) {
		t.Error("updateCountsAndCheckLimit() at the limit = true, want false")
	}
	if l.updateCountsAndCheckLimit(maxNetStreamResetsPerConn, 500) {
		t.Error("the reset limit was reached despite completed streams, want them credited")
	}
	// As on the peer, earlier completions reduce the debt only to zero.
	if l.updateCountsAndCheckLimit(2*maxNetStreamResetsPerConn, 500) {
		t.Error("updateCountsAndCheckLimit() at the limit = true, want false")
	}
	if !l.updateCountsAndCheckLimit(2*maxNetStreamResetsPerConn+1, 500) {
		t.Error("updateCountsAndCheckLimit() over the limit = false, want true")
	}
}
