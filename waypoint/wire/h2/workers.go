package h2

import (
	"slices"
	"sync"
	"time"
)

// A WorkerPool reuses goroutines to run stream handlers, which avoids growing a
// new stack for each stream. A new goroutine starts with a 2 KiB stack, and a
// request needs 8 KiB. That growth took a sixth of the CPU time for a tunnel
// with one request. A reused goroutine keeps its large stack until the garbage
// collector shrinks it.
//
// The pool does not limit concurrency, only the number of idle goroutines. All
// connections of a process may share one pool. The zero value is ready to use.
// A nil *WorkerPool starts a new goroutine for each stream.
type WorkerPool struct {
	mu sync.Mutex
	// idleWorkers holds the idle workers in LIFO order, so that no more stacks
	// stay grown than are needed.
	idleWorkers   []chan task
	minIdle       int // lowest len(idle) since the last trim
	trimScheduled bool
	closed        bool
}

const (
	// maxIdleWorkers is the maximum number of idle workers, which together hold
	// 2 MiB of stacks.
	maxIdleWorkers = 256
	// workerTrimInterval is how long a worker may stay unused before it exits.
	// It equals the time after which an idle tunnel releases its goroutine.
	workerTrimInterval = time.Second
)

// A task is a job for a [WorkerPool]. It runs a stream's handler, or resumes a
// handler that released its goroutine while the stream was idle.
type task struct {
	stream *Stream
	resume func() // nil to start the handler
}

func (t task) run() {
	t.stream.conn.runHandler(t.stream, t.resume)
}

// start runs t on an idle worker or a new goroutine. It does not block.
func (w *WorkerPool) start(t task) {
	if w == nil {
		go t.run()
		return
	}
	w.mu.Lock()
	n := len(w.idleWorkers) - 1
	if n < 0 {
		w.mu.Unlock()
		go w.runWorker(t)
		return
	}
	next := w.idleWorkers[n]
	w.idleWorkers[n] = nil
	w.idleWorkers = w.idleWorkers[:n]
	w.minIdle = min(w.minIdle, n)
	w.mu.Unlock()
	next <- t
}

func (w *WorkerPool) runWorker(t task) {
	self := make(chan task, 1)
	for ok := true; ok; t, ok = <-self {
		t.run()
		t = task{} // do not retain the stream while idle
		w.mu.Lock()
		if w.closed || len(w.idleWorkers) >= maxIdleWorkers {
			w.mu.Unlock()
			return
		}
		w.idleWorkers = append(w.idleWorkers, self)
		if !w.trimScheduled {
			w.trimScheduled = true
			w.minIdle = 0
			time.AfterFunc(workerTrimInterval, w.trimIdle)
		}
		w.mu.Unlock()
	}
}

// trimIdle stops the workers that have been idle since its previous call. It
// reschedules itself while other idle workers remain.
func (w *WorkerPool) trimIdle() {
	w.mu.Lock()
	n := min(w.minIdle, len(w.idleWorkers))
	unused := slices.Clone(w.idleWorkers[:n])
	rest := copy(w.idleWorkers, w.idleWorkers[n:])
	clear(w.idleWorkers[rest:])
	w.idleWorkers = w.idleWorkers[:rest]
	w.minIdle = rest
	w.trimScheduled = rest > 0
	if w.trimScheduled {
		time.AfterFunc(workerTrimInterval, w.trimIdle)
	}
	w.mu.Unlock()
	for _, u := range unused {
		close(u)
	}
}

// Close stops the idle workers. Busy workers exit when their current job is
// done.
func (w *WorkerPool) Close() {
	w.mu.Lock()
	idle := w.idleWorkers
	w.idleWorkers = nil
	w.closed = true
	w.mu.Unlock()
	for _, s := range idle {
		close(s)
	}
}
