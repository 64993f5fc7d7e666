package memory

import "testing"

// TestSheddingWithoutWorkKinds verifies that a Monitor handles an exceeded
// memory limit even before [Monitor.AddWorkKind] has been called.
func TestMonitorHandlesExceededLimitBeforeAnyLimiterIsAdded(t *testing.T) {
	m := NewMonitor(Options{LimitBytes: 1, TunnelEvictor: NewFairShare(func() []HBONEConnection { return nil })})
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.shedLoadLocked(1<<20, 0); m.isSheddingLoad {
		t.Error("the monitor sheds load although no work is in flight")
	}
}
