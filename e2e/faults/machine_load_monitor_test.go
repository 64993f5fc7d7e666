package faults

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// machineLoad measures the scheduling delay that other load on this machine
// causes. The tests add that delay to their time limits, so that it is not
// blamed on the waypoint.
var machineLoad schedulingDelayMonitor

type schedulingDelayMonitor struct {
	mu                   sync.Mutex
	delays               []delaySample
	sleepStart           time.Time     // start of the current pause, or zero
	maxExtraStartupDelay time.Duration // worst waypoint startup time above normal
}

type delaySample struct {
	endTime               time.Time     // when the sample ended
	estimatedRequestDelay time.Duration // estimated delay for a whole request
}

// schedulingDelaysPerRequest is the number of scheduling delays in one request:
// the client, the waypoint and the pod, in both directions.
const schedulingDelaysPerRequest = 6

// start begins to measure delays by sending a byte to an echo server and back
// until the test ends.
func (m *schedulingDelayMonitor) start(t *testing.T) {
	t.Helper()
	c, err := net.Dial("tcp", startServer(t, serveEcho))
	testutil.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for b := make([]byte, 1); ; m.sleepAndRecordDelay() {
			began := time.Now()
			if _, err := c.Write(b); err != nil {
				return // the test has ended
			}
			if _, err := io.ReadFull(c, b); err != nil {
				return // the test has ended
			}
			m.mu.Lock()
			m.delays = append(m.delays, delaySample{time.Now(), schedulingDelaysPerRequest * time.Since(began)})
			m.mu.Unlock()
		}
	}()
	t.Cleanup(func() { _ = c.Close(); <-done })
}

// probeInterval is how long the monitor sleeps between probes.
const probeInterval = 20 * time.Millisecond

// sleepAndRecordDelay sleeps for probeInterval and records how much longer than
// that the sleep took. The monitor is asleep nearly all the time, so a stall of
// the whole process usually appears as a late wake-up.
func (m *schedulingDelayMonitor) sleepAndRecordDelay() {
	m.mu.Lock()
	m.sleepStart = time.Now()
	m.mu.Unlock()
	time.Sleep(probeInterval)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delays = append(m.delays, delaySample{time.Now(), time.Since(m.sleepStart) - probeInterval})
	m.sleepStart = time.Time{}
}

// maxDelaySince returns the longest delay that machine load may have added to a
// request since the given time.
func (m *schedulingDelayMonitor) maxDelaySince(began time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	longest := m.maxExtraStartupDelay
	if !m.sleepStart.IsZero() { // the caller may have woken first
		longest = max(longest, time.Since(m.sleepStart)-probeInterval)
	}
	for i := len(m.delays) - 1; i >= 0 && m.delays[i].endTime.After(began.Add(-time.Second)); i-- {
		longest = max(longest, m.delays[i].estimatedRequestDelay)
	}
	return longest
}

// normalStartupTime is an upper bound on the time that a waypoint takes to
// start on an idle machine.
const normalStartupTime = time.Second

// recordStartup records how long a waypoint took to become ready without any
// injected fault.
func (m *schedulingDelayMonitor) recordStartup(took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.maxExtraStartupDelay = max(m.maxExtraStartupDelay, took-normalStartupTime)
}
