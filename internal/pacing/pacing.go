// Package pacing lets long work share a single thread with requests.
//
// While that thread is busy, Go polls the network only every 10 ms, and a request
// needs several such turns. runtime.Gosched does not help, because it does not poll.
package pacing

import (
	"os"
	"runtime"
	"time"
)

const (
	// slice is how long work runs between pauses. It is less than a request's
	// usual latency.
	slice = 200 * time.Microsecond
	// maxDelay limits the sum of the pauses, so that a busy proxy still applies
	// updates, and answers well within Prometheus's default timeout of 10 s.
	maxDelay = 2 * time.Second
)

// A Pacer paces one piece of work, such as a scrape. The zero value is ready to
// use. A Pacer is not safe for concurrent use.
type Pacer struct {
	resumed time.Time
	delay   time.Duration // the sum of the pauses
}

// Step marks a point at which the work may pause. It pauses only if the process
// has a single thread, and only for as long as other goroutines have work to do.
func (p *Pacer) Step() {
	now := time.Now()
	if p.resumed.IsZero() {
		p.resumed = now
	}
	if now.Sub(p.resumed) < slice || p.delay >= maxDelay {
		return
	}
	if runtime.GOMAXPROCS(0) == 1 {
		awaitPoller()
	}
	p.resumed = time.Now()
	p.delay += p.resumed.Sub(now)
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
