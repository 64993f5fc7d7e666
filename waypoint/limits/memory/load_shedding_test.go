package memory

import "testing"

// TestMonitorHandlesExceededLimitBeforeAnyLimiterIsAdded verifies that a
// Monitor does not start load shedding if memory is over the limit before any
// type of traffic, such as HTTP requests or TCP sessions, has been registered
// with it.
func TestMonitorHandlesExceededLimitBeforeAnyLimiterIsAdded(t *testing.T) {
	m := NewMonitor(Options{LimitBytes: 1, Evictor: NewEvictor(func() []Conn { return nil })})
	m.mu.Lock()
	defer m.mu.Unlock()
	m.shedLoadLocked(1<<20, 0)
	if m.isSheddingLoad {
		t.Error("the monitor sheds load although no work is in flight")
	}
}
