//go:build unix

package pacing

import (
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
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

func TestStepDoesNotWaitForLongQueue(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	// The runtime can also preempt this goroutine, so a few rounds may run the queue.
	const rounds, queue = 100, 100
	waited := 0
	for range rounds {
		var ran atomic.Bool
		var requests sync.WaitGroup
		for range queue {
			requests.Go(func() { ran.Store(true) })
		}
		p := Pacer{resumed: time.Now().Add(-slice)}
		p.Step()
		if ran.Load() {
			waited++
		}
		requests.Wait()
	}
	if waited > rounds/4 {
		t.Errorf("the work waited for %d goroutines in %d of %d rounds", queue, waited, rounds)
	}
}

// TestShortWorkPausesForEveryRequest simulates 4 ms of work beside requests that each
// take longer than the work's share.
func TestShortWorkPausesForEveryRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slices = 20
		p := Pacer{resumed: time.Now()}
		pauses := 0
		for range slices {
			time.Sleep(slice)
			p.step(func() {
				pauses++
				time.Sleep(500 * time.Microsecond)
			})
		}
		if pauses != slices {
			t.Errorf("got %d pauses in %d slices, want one in each", pauses, slices)
		}
	})
}

// TestPausesTakeOnlyTheirShare simulates an update of one second beside queues of
// requests that each pause has to wait for.
func TestPausesTakeOnlyTheirShare(t *testing.T) {
	const work, workPerStep = time.Second, 50 * time.Microsecond
	for _, c := range []struct {
		queue     time.Duration
		minPauses int
	}{
		{10 * time.Microsecond, 5000 - 1}, // after every slice
		{time.Millisecond, 499},
		{40 * time.Millisecond, 12},
	} {
		synctest.Test(t, func(t *testing.T) {
			var p Pacer
			began := time.Now()
			pauses := 0
			for range work / workPerStep {
				p.step(func() {
					pauses++
					time.Sleep(c.queue)
				})
				time.Sleep(workPerStep)
			}
			if took, limit := time.Since(began), work*3/2+20*time.Millisecond+c.queue; took > limit {
				t.Errorf("with pauses of %v, the work took %v, want at most %v", c.queue, took, limit)
			}
			if pauses < c.minPauses {
				t.Errorf("got %d pauses of %v, want at least %d", pauses, c.queue, c.minPauses)
			}
		})
	}
}
