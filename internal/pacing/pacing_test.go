//go:build unix

package pacing

import (
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestStepLetsReaderRun counts pauses, not time: a goroutine whose data has arrived
// must run within two of them, because the poller wakes goroutines in any order.
func TestStepLetsReaderRun(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	r, w, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _ = r.Close() }()
	defer func() { _ = w.Close() }()
	var received atomic.Int64
	go func() {
		for {
			if _, err := r.Read(make([]byte, 1)); err != nil {
				return
			}
			received.Add(1)
		}
	}()
	// The runtime can hand the thread to another goroutine during a slow system call, and
	// then resume this one first. So a few rounds may miss.
	const rounds = 100
	missed := 0
	for sent := range int64(rounds) {
		testutil.Must(w.Write([]byte{0}))
		for range 2 {
			p := Pacer{resumed: time.Now().Add(-slice)}
			p.Step()
		}
		if received.Load() <= sent {
			missed++
		}
	}
	if missed > rounds/4 {
		t.Errorf("the reader did not run in %d of %d rounds", missed, rounds)
	}
}

func TestStepStopsPausingAtLimit(t *testing.T) {
	start := time.Now().Add(-time.Minute)
	for delay, wantPause := range map[time.Duration]bool{0: true, maxDelay - 1: true, maxDelay: false} {
		p := Pacer{resumed: start, delay: delay}
		p.Step()
		if paused := p.resumed.After(start); paused != wantPause {
			t.Errorf("after pauses of %v: paused = %v, want %v", delay, paused, wantPause)
		}
	}
}
