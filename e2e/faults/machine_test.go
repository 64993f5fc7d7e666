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
var machine stopwatch

type stopwatch struct {
	mu     sync.Mutex
	delays []delay
	asleep time.Time     // since when the watch pauses; zero: it does not
	slow   time.Duration // how much longer than usual a waypoint took to start, at worst
}

type delay struct {
	at   time.Time     // when it was over
	took time.Duration // for a whole request
}

// steps are how many such things a request consists of: the client, the waypoint and the pod, on the way there and back.
const steps = 6

// watch sends a byte back and forth until the test ends.
func (m *stopwatch) watch(t *testing.T) {
	t.Helper()
	c, err := net.Dial("tcp", listen(t, echo))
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
			m.delays = append(m.delays, delay{time.Now(), steps * time.Since(began)})
			m.mu.Unlock()
		}
	}()
	t.Cleanup(func() { _ = c.Close(); <-done })
}

// between is how long the watch pauses.
const between = 20 * time.Millisecond

// pause notes by how much it oversleeps: the watch spends nearly all its time here, so this is where it is when the process is held up.
func (m *stopwatch) pause() {
	m.mu.Lock()
	m.asleep = time.Now()
	m.mu.Unlock()
	time.Sleep(between)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delays = append(m.delays, delay{time.Now(), time.Since(m.asleep) - between})
	m.asleep = time.Time{}
}

// busy is how much longer than usual a request may have taken at some moment since began.
func (m *stopwatch) busy(began time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	longest := m.slow
	if !m.asleep.IsZero() { // who asks may have woken first
		longest = max(longest, time.Since(m.asleep)-between)
	}
	for i := len(m.delays) - 1; i >= 0 && m.delays[i].at.After(began.Add(-time.Second)); i-- {
		longest = max(longest, m.delays[i].took)
	}
	return longest
}

// usualStart is more than a waypoint takes to start on a machine that has nothing else to do.
const usualStart = time.Second

// started notes how long a waypoint took until it was ready, without any trouble.
func (m *stopwatch) started(took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.slow = max(m.slow, took-usualStart)
}
