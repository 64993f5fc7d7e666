package faults

import (
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/machineload"
)

// machineLoadMonitor measures the delay that other load on this machine causes.
// The tests add that delay to their time limits, so that it is not blamed on
// the waypoint.
var machineLoadMonitor schedulingDelayMonitor

// A schedulingDelayMonitor also treats a slow start of a waypoint as a sign of
// a busy machine.
type schedulingDelayMonitor struct {
	machineload.Monitor

	mu                  sync.Mutex
	maxExtraStartupTime time.Duration // worst waypoint startup time above normal
}

// maxDelaySince returns the longest delay that machine load may have added to a
// request since the given time.
func (m *schedulingDelayMonitor) maxDelaySince(began time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(m.maxExtraStartupTime, m.MaxDelaySince(began))
}

// normalStartupTime is an upper bound on the time that a waypoint takes to
// start on an idle machine.
const normalStartupTime = time.Second

// recordWaypointStartupTime records how long a waypoint took to become ready
// without any injected fault.
func (m *schedulingDelayMonitor) recordWaypointStartupTime(took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.maxExtraStartupTime = max(m.maxExtraStartupTime, took-normalStartupTime)
}
