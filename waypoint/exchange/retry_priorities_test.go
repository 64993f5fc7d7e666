package exchange

import "testing"

// TestRetryPriorityHonorsUpdateFrequency verifies that with update_frequency 2,
// which istiod sends for retryRemoteLocalities, the excluded priorities are
// updated after every second attempt.
func TestRetryPriorityHonorsUpdateFrequency(t *testing.T) {
	p := retryPriorityTracker{updateFrequency: 2}
	for i, step := range []struct {
		skip     uint16 // priorities that the attempt excludes
		priority uint32 // priority that the attempt uses
	}{{0, 0}, {0, 0}, {1 << 0, 1}, {1 << 0, 2}, {1<<0 | 1<<1 | 1<<2, 0}} {
		if got := p.nextExcluded(); got != step.skip {
			t.Errorf("attempt %d leaves out %b, want %b", i, got, step.skip)
		}
		p.recordAttempt(step.priority)
	}
	off := retryPriorityTracker{}
	off.recordAttempt(0)
	if off.nextExcluded() != 0 {
		t.Error("nextExcluded() without a retry priority is nonzero, want 0")
	}
}

// TestRetryExcludesAllPreviouslyTriedPriorities verifies that with
// update_frequency 1, a retry avoids every endpoint priority level that earlier
// attempts used. All levels from 15 upward are treated as a single level.
func TestRetryExcludesAllPreviouslyTriedPriorities(t *testing.T) {
	p := retryPriorityTracker{updateFrequency: 1}
	for _, step := range []struct {
		priority uint32
		skip     uint16 // excluded by the next attempt
	}{{0, 1 << 0}, {20, 1<<0 | 1<<15}} {
		p.recordAttempt(step.priority)
		if p.nextExcluded() != step.skip {
			t.Errorf("nextExcluded() after priority %d = %b, want %b",
				step.priority, p.nextExcluded(), step.skip)
		}
	}
}
