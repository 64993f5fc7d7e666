package faults

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// machine tells how busy this machine is with others: how long something takes that takes no time. What a waypoint seems to wait may be that.
var machineLoad loadMonitor

type loadMonitor struct {
	mu           sync.Mutex
	delays       []delaySample
	sleepStart   time.Time     // since when the watch pauses; zero: it does not
	startupDelay time.Duration // how much longer than usual a waypoint took to start, at worst
}

type delaySample struct {
	at       time.Time     // when it was over
	duration time.Duration // for a whole request
}

// steps are how many such things a request consists of: the client, the waypoint and the pod, on the way there and back.
const hopsPerRequest = 6

// watch sends a byte back and forth until the test ends.
func (m *loadMonitor) start(t *testing.T) {
	t.Helper()
	c, err := net.Dial("tcp", startServer(t, serveEcho))
	testutil.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for b := make([]byte, 1); ; m.pause() {
			began := time.Now()
			if _, err := c.Write(b); err != nil {
				return // the test has ended
			}
			if _, err := io.ReadFull(c, b); err != nil {
				return // likewise
			}
			m.mu.Lock()
			m.delays = append(m.delays, delaySample{time.Now(), hopsPerRequest * time.Since(began)})
			m.mu.Unlock()
		}
	}()
	t.Cleanup(func() { _ = c.Close(); <-done })
}

// between is how long the watch pauses.
const probeInterval = 20 * time.Millisecond

// pause notes by how much it oversleeps: the watch spends nearly all its time here, so this is where it is when the process is held up.
func (m *loadMonitor) pause() {
	m.mu.Lock()
	m.sleepStart = time.Now()
	m.mu.Unlock()
	time.Sleep(probeInterval)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delays = append(m.delays, delaySample{time.Now(), time.Since(m.sleepStart) - probeInterval})
	m.sleepStart = time.Time{}
}

// busy is how much longer than usual a request may have taken at some moment since began.
func (m *loadMonitor) maxDelaySince(began time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	longest := m.startupDelay
	if !m.sleepStart.IsZero() { // who asks may have woken first
		longest = max(longest, time.Since(m.sleepStart)-probeInterval)
	}
	for i := len(m.delays) - 1; i >= 0 && m.delays[i].at.After(began.Add(-time.Second)); i-- {
		longest = max(longest, m.delays[i].duration)
	}
	return longest
}

// usualStart is more than a waypoint takes to start on a machine that has nothing else to do.
const normalStartupTime = time.Second

// started notes how long a waypoint took until it was ready, without any trouble.
func (m *loadMonitor) recordStartup(took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.startupDelay = max(m.startupDelay, took-normalStartupTime)
}
