// Package machineload measures the scheduling delay that other load on the
// machine causes. A test that puts a time limit on a real process adds that
// delay to the limit, so that a busy machine is not blamed on the proxy. On an
// idle machine the delay is a few milliseconds, and the limit stays strict.
package machineload

import (
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A Monitor records scheduling delays. The zero value is ready to start, and
// its methods are safe for concurrent use.
type Monitor struct {
	mu         sync.Mutex
	delays     []delaySample
	sleepStart time.Time // start of the current pause, or zero
	probeStart time.Time // start of the current round trip, or zero
}

type delaySample struct {
	endTime               time.Time
	estimatedRequestDelay time.Duration
}

// schedulerWakeupsPerRequest is the number of scheduling delays in one request:
// the client, the proxy and the pod, in both directions.
const schedulerWakeupsPerRequest = 6

// probeInterval is how long the monitor sleeps between probes.
const probeInterval = 20 * time.Millisecond

// Start returns a new Monitor that runs until the test ends.
func Start(t testing.TB) *Monitor {
	t.Helper()
	m := &Monitor{}
	m.Start(t)
	return m
}

// Start measures delays by sending a byte over a loopback connection and back
// until the test ends.
func (m *Monitor) Start(t testing.TB) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	client, err := net.Dial("tcp", l.Addr().String())
	testutil.NoError(t, err)
	server, err := l.Accept()
	testutil.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() {
		_, _ = io.Copy(server, struct{ io.Reader }{server}) // returns when the client closes
		_ = server.Close()
	})
	wg.Go(func() {
		for m.probe(client) == nil {
			m.sleepAndRecordWakeupDelay()
		}
	})
	t.Cleanup(func() {
		_ = client.Close()
		wg.Wait()
	})
}

// probe records the duration of one round trip on c.
func (m *Monitor) probe(c net.Conn) error {
	m.mu.Lock()
	m.probeStart = time.Now()
	m.mu.Unlock()
	b := make([]byte, 1)
	_, err := c.Write(b)
	if err == nil {
		_, err = io.ReadFull(c, b)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delays = append(m.delays, delaySample{time.Now(), schedulerWakeupsPerRequest * time.Since(m.probeStart)})
	m.probeStart = time.Time{}
	return err
}

// sleepAndRecordWakeupDelay sleeps for probeInterval and records how much
// longer than that the sleep took. The monitor is asleep nearly all the time,
// so a stall of the whole process usually appears as a late wake-up.
func (m *Monitor) sleepAndRecordWakeupDelay() {
	m.mu.Lock()
	m.sleepStart = time.Now()
	m.mu.Unlock()
	time.Sleep(probeInterval)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delays = append(m.delays, delaySample{time.Now(), time.Since(m.sleepStart) - probeInterval})
	m.sleepStart = time.Time{}
}

// MaxDelaySince returns the longest delay that machine load may have added to a
// request since the given time.
func (m *Monitor) MaxDelaySince(began time.Time) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	var longest time.Duration
	// After a stall, the caller may run before the monitor does.
	if !m.sleepStart.IsZero() {
		longest = max(longest, time.Since(m.sleepStart)-probeInterval)
	}
	if !m.probeStart.IsZero() {
		longest = max(longest, time.Since(m.probeStart))
	}
	for i := len(m.delays) - 1; i >= 0 && m.delays[i].endTime.After(began.Add(-time.Second)); i-- {
		longest = max(longest, m.delays[i].estimatedRequestDelay)
	}
	return longest
}
