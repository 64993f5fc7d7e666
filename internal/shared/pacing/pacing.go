// Package pacing lets long work share a single thread with requests.
//
// While that thread is busy, Go polls the network only every 10 ms, and a request
// needs several such turns. runtime.Gosched does not help, because it does not poll.
package pacing

import (
	"os"
	"runtime"
	"runtime/metrics"
	"time"
)

const (
	// slice is how long work runs between pauses. It is less than a request's
	// usual latency.
	slice = 200 * time.Microsecond
	// workPerPause is how many times longer the work runs than it pauses. On a
	// busy thread, a pause lasts as long as the whole queue of requests. Without
	// this limit, a new DENY policy would wait for seconds.
	workPerPause = 2
	// allowance is how long the work may pause beyond that share. Without it, one
	// request would use up the share, and the next would wait for milliseconds.
	allowance = 20 * time.Millisecond
	// saturatedQueue is the number of runnable goroutines above which the work does
	// not pause. Requests then mostly wait for each other, so they would gain little.
	saturatedQueue = 32
)

// A Pacer paces one piece of work, such as a scrape. The zero value is ready to
// use. A Pacer is not safe for concurrent use.
type Pacer struct {
	resumed        time.Time
	worked, paused time.Duration // until resumed
}

// Step marks a point at which the work may pause. It pauses only if the process
// has a single thread that is not saturated, and only for as long as other
// goroutines have work to do. The pauses take at most a third of the time, plus
// 20 ms and the length of the last one.
func (p *Pacer) Step() {
	p.step(func() {
		if runtime.GOMAXPROCS(0) == 1 && runnableGoroutines() <= saturatedQueue {
			awaitPoller()
		}
	})
}

func (p *Pacer) step(pause func()) {
	now := time.Now()
	if p.resumed.IsZero() {
		p.resumed = now
	}
	running := now.Sub(p.resumed)
	hasUsedShare := p.paused > allowance+(p.worked+running)/workPerPause
	if running < slice || hasUsedShare {
		return
	}
	pause()
	p.worked += running
	p.resumed = time.Now()
	p.paused += p.resumed.Sub(now)
}

// runnableGoroutines returns the number of goroutines that wait for a thread.
func runnableGoroutines() uint64 {
	sample := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// awaitPoller returns once the runtime has polled the network. It waits for a pipe
// that is already readable, because the shortest sleep would take a millisecond even
// in an idle process. If that fails, the work merely continues without a pause.
func awaitPoller() {
	r, w, err := os.Pipe()
	if err != nil {
		return
	}
	defer func() { _ = r.Close() }()
	defer func() { _ = w.Close() }()
	conn, err := r.SyscallConn()
	if err != nil {
		return
	}
	isWritten := false
	_ = conn.Read(func(uintptr) (done bool) {
		if isWritten {
			return true
		}
		isWritten = true
		_, err := w.Write([]byte{0})
		return err != nil
	})
}
