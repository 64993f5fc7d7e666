package h2

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestWorkerPoolReusesGoroutines verifies that sequential streams share one
// goroutine, that concurrent streams each get one, and that unused goroutines
// exit.
func TestWorkerPoolReusesGoroutines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w WorkerPool
		idle := func() int {
			synctest.Wait()
			w.mu.Lock()
			defer w.mu.Unlock()
			return len(w.idleWorkers)
		}
		c := &Conn{}
		c.opts = Options{}.withDefaults()
		c.writer.init(nil, nil)
		serve := func(f func()) {
			s := newStream(c, 1)
			s.closedStateBits.Store(closedBoth)
			w.start(task{stream: s, resume: f})
		}
		for range 10 {
			var ran atomic.Bool
			serve(func() { ran.Store(true) })
			if n := idle(); n != 1 || !ran.Load() {
				t.Fatalf("got %d idle workers with handler run = %v, want 1 and true", n, ran.Load())
			}
		}
		release := make(chan struct{})
		var running sync.WaitGroup
		running.Add(2 * maxIdleWorkers)
		for range 2 * maxIdleWorkers {
			serve(func() {
				running.Done()
				<-release
			})
		}
		running.Wait()
		if n := idle(); n != 0 {
			t.Errorf("%d workers wait while all should be at work", n)
		}
		serve(func() { panic("a handler's") })
		if n := idle(); n != 1 {
			t.Errorf("%d workers wait after a panic, want 1", n)
		}
		close(release)
		if n := idle(); n != maxIdleWorkers {
			t.Errorf("%d workers wait, want %d", n, maxIdleWorkers)
		}
		time.Sleep(2*workerTrimInterval + 1)
		if n := idle(); n != 0 {
			t.Errorf("got %d idle workers after two idle intervals, want 0", n)
		}
		serve(func() {})
		if n := idle(); n != 1 {
			t.Errorf("%d workers wait, want 1", n)
		}
		w.Close()
		serve(func() {})
		if n := idle(); n != 0 {
			t.Errorf("got %d idle workers after Close, want 0", n)
		}
	})
}

// TestUnusedWorkersExit verifies that a worker exits after being unused for a
// whole trim interval. The most recently idle worker is reused first and
// therefore stays.
func TestUnusedWorkersExit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w WorkerPool
		defer w.Close()
		c := newConn(nil, Options{}, false)
		for i, step := range []struct{ streams, idle int }{{3, 3}, {2, 2}, {1, 1}, {1, 1}, {0, 0}, {2, 2}, {0, 0}} {
			for range step.streams {
				s := newStream(c, 1)
				s.closedStateBits.Store(closedBoth)
				w.start(task{stream: s, resume: func() { time.Sleep(time.Millisecond) }})
			}
			time.Sleep(workerTrimInterval + 2*time.Millisecond)
			w.mu.Lock()
			if len(w.idleWorkers) != step.idle || w.trimScheduled != (step.idle > 0) {
				t.Errorf("step %d: got %d idle workers with trim scheduled = %v, want %d",
					i, len(w.idleWorkers), w.trimScheduled, step.idle)
			}
			w.mu.Unlock()
		}
	})
}
