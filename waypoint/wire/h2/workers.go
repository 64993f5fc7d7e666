package h2

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A WorkerPool reuses goroutines to run stream handlers, which avoids growing a
// new stack for each stream. A new goroutine starts with a 2 KiB stack, and a
// request needs 8 KiB. That growth took a sixth of the CPU time for a tunnel
// with one request. A reused goroutine keeps its large stack until the garbage
// collector shrinks it.
//
// All connections of a process may share one pool. The zero value is ready to
// use, and does not limit concurrency; see [WorkerPool.Allow].
// A nil *WorkerPool starts a new goroutine for each stream.
type WorkerPool struct {
	mu sync.Mutex
	// idleWorkers holds the idle workers in LIFO order, so that no more stacks
	// stay grown than are needed.
	idleWorkers   []chan task
	minIdle       int // lowest len(idleWorkers) since the last trim
	trimScheduled bool
	closed        bool

	allowed    int         // further workers that may start
	askMore    func()      // nil if their number is unlimited
	waiting    []task      // for a worker, oldest first
	progressed bool        // a worker has taken a waiting task since the last call of Allow
	crowded    atomic.Bool // more than maxWaitingTasks are waiting
}

const (
	// maxIdleWorkers is the maximum number of idle workers, which together hold
	// 2 MiB of stacks.
	maxIdleWorkers = 256
	// workerTrimInterval is how long a worker may stay unused before it exits.
	// It equals the time after which an idle tunnel releases its goroutine.
	workerTrimInterval = time.Second
	// minAllowance lets a proxy without free memory respond, even if all of its
	// running handlers last for hours.
	minAllowance = 4
	// maxWaitingTasks keeps the workers busy for longer than crowdedDelay, after
	// which a connection checks again whether it may read more requests.
	maxWaitingTasks = 512
	crowdedDelay    = 20 * time.Millisecond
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

// Allow lets the pool start n more goroutines, in place of any earlier allowance.
// A handler takes memory before it can reject its request, so this bounds what a
// burst can take. Further handlers wait for a running one to return, or for the
// next call. The pool calls askMore, which must not block, when they begin to wait.
// If n is not positive and no handler has returned, it still starts a few.
//
// Allow reports whether handlers are still waiting. The caller must then call it
// again soon.
func (w *WorkerPool) Allow(n int, askMore func()) (waiting bool) {
	if w == nil {
		return false
	}
	w.mu.Lock()
	if n <= 0 && !w.progressed {
		n = minAllowance
	}
	tasks := w.takeLocked(min(max(n, 0), len(w.waiting)))
	w.allowed = n - len(tasks)
	w.askMore = askMore
	w.progressed = false
	waiting = len(w.waiting) > 0
	w.mu.Unlock()
	// Starting a goroutine can wait for the garbage collector, so it is done
	// without the lock.
	for _, t := range tasks {
		go w.runWorker(t)
	}
	clear(tasks)
	return waiting
}

// awaitRoom blocks while many handlers are waiting for a worker. Requests take
// less memory in the socket than once they have been parsed.
func (w *WorkerPool) awaitRoom() {
	for w != nil && w.crowded.Load() {
		time.Sleep(crowdedDelay)
	}
}

// takeLocked removes the n tasks that have waited longest. The caller must clear
// the result, so that the queue does not retain their streams.
func (w *WorkerPool) takeLocked(n int) []task {
	tasks := w.waiting[:n]
	w.waiting = w.waiting[n:]
	w.crowded.Store(len(w.waiting) > maxWaitingTasks)
	return tasks
}

// growAndUnlock runs t on a new worker, or queues it if none is allowed. The
// caller must hold w.mu, which growAndUnlock releases.
func (w *WorkerPool) growAndUnlock(t task) {
	askMore := w.askMore
	if askMore == nil || w.allowed > 0 {
		w.allowed--
		w.mu.Unlock()
		go w.runWorker(t)
		return
	}
	w.waiting = append(w.waiting, t)
	w.crowded.Store(len(w.waiting) > maxWaitingTasks)
	first := len(w.waiting) == 1
	w.mu.Unlock()
	if first {
		askMore()
	}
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
		w.growAndUnlock(t)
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
		if len(w.waiting) > 0 {
			next := w.takeLocked(1)
			w.progressed = true
			w.mu.Unlock()
			self <- next[0]
			clear(next)
			continue
		}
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
