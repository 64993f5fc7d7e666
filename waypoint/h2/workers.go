package h2

import (
	"slices"
	"sync"
	"time"
)

// Workers are goroutines that run the handlers of streams, one after the other. A goroutine of its own for each stream begins with
// a stack of 2 KiB, and a request needs 8: growing it twice, by copying, was a sixth of what a tunnel with one request cost. A
// worker keeps the stack that it has grown, until the garbage collector finds it idle and halves it.
//
// Any number of streams may be served at once; Workers bounds only how many goroutines wait for the next one. It may be shared by
// all connections of a process. The zero value is ready, a nil *Workers starts a goroutine for each stream.
type WorkerPool struct {
	mu            sync.Mutex
	idle          []chan handlerJob // who became idle last is taken first, so that no more stacks stay grown than are of use
	minIdle       int               // fewest idle since the last trim
	trimScheduled bool              // trim is due
	closed        bool
}

const (
	// maxIdleWorkers bounds what waits: 2 MiB of stacks.
	maxIdleWorkers = 256
	// trimInterval is how long a worker may be of no use: as long as a tunnel may be idle before it gives its goroutine back.
	trimInterval = time.Second
)

// job is a stream's handler, or what goes on after it parked.
type handlerJob struct {
	stream *Stream
	resume func() // nil: the handler
}

func (j handlerJob) run() { j.stream.conn.runHandler(j.stream, j.resume) }

// start runs j in a goroutine, and does not wait.
func (w *WorkerPool) start(j handlerJob) {
	if w == nil {
		go j.run()
		return
	}
	w.mu.Lock()
	n := len(w.idle) - 1
	if n < 0 {
		w.mu.Unlock()
		go w.runWorker(j)
		return
	}
	next := w.idle[n]
	w.idle[n] = nil
	w.idle = w.idle[:n]
	w.minIdle = min(w.minIdle, n)
	w.mu.Unlock()
	next <- j
}

func (w *WorkerPool) runWorker(j handlerJob) {
	self := make(chan handlerJob, 1)
	for ok := true; ok; j, ok = <-self {
		j.run()
		j = handlerJob{} // nothing of the stream is held while waiting
		w.mu.Lock()
		if w.closed || len(w.idle) >= maxIdleWorkers {
			w.mu.Unlock()
			return
		}
		w.idle = append(w.idle, self)
		if !w.trimScheduled {
			w.trimScheduled, w.minIdle = true, 0
			time.AfterFunc(trimInterval, w.trimIdle)
		}
		w.mu.Unlock()
	}
}

// trim ends the workers that were of no use since the last trim, the longest idle, and comes again while there are others.
func (w *WorkerPool) trimIdle() {
	w.mu.Lock()
	n := min(w.minIdle, len(w.idle))
	unused := slices.Clone(w.idle[:n])
	rest := copy(w.idle, w.idle[n:])
	clear(w.idle[rest:])
	w.idle = w.idle[:rest]
	w.minIdle = rest
	if w.trimScheduled = rest > 0; w.trimScheduled {
		time.AfterFunc(trimInterval, w.trimIdle)
	}
	w.mu.Unlock()
	for _, u := range unused {
		close(u)
	}
}

// Close ends the workers that wait; those at work end after it.
func (w *WorkerPool) Close() {
	w.mu.Lock()
	idle := w.idle
	w.idle, w.closed = nil, true
	w.mu.Unlock()
	for _, s := range idle {
		close(s)
	}
}
