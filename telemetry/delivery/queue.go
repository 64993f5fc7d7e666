package delivery

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Load is a number of spans or log entries, and the memory that they take.
type Load struct{ Items, Bytes int }

func (l *Load) add(items, bytes int) { l.Items, l.Bytes = l.Items+items, l.Bytes+bytes }

func (l Load) reaches(limit Load) bool { return l.Items >= limit.Items || l.Bytes >= limit.Bytes }

// QueueOptions configure a [Queue].
type QueueOptions[T any] struct {
	// Send makes one attempt to hand a batch over, and Close ends the connection, which the next Send makes again. One goroutine calls them.
	Send  func(ctx context.Context, batch []T) error
	Close func()
	Size  func(T) int // in bytes

	Buffer  Load          // waits at most, or is being sent; more is dropped
	Batch   Load          // is sent at once
	Message Load          // is sent together at most, give or take one item
	Flush   time.Duration // after which less than a batch is sent
	Idle    time.Duration // after which a connection that nobody needs is closed
	Timeout time.Duration // of one attempt
	Keep    time.Duration // how long something waits for a collector that does not take it; 0: [Keep]

	Counts *Counts // nil: nobody counts
	Losses Losses  // the words for the log
}

// Counts tell what became of all that was put into queues.
type Counts struct {
	Sent     atomic.Uint64
	Dropped  atomic.Uint64 // never sent: too much was waiting
	Failed   atomic.Uint64 // sent, and not taken
	Rejected atomic.Uint64 // of these, what a collector rejected of batches that it took otherwise
}

// Queue takes spans or log entries from requests without waiting, and sends them to one collector. A goroutine does that, which is only there while something comes.
// What the collector cannot take now stays in the queue, and is sent again.
type Queue[T any] struct {
	opts   QueueOptions[T]
	sender Sender
	wake   chan struct{}

	mu              sync.Mutex
	pending         []queuedItem[T]
	spare           []queuedItem[T] // has room for what comes next
	pendingLoad     Load            // in waiting
	totalLoad       Load            // what waits, and what is being sent
	unreportedDrops uint64          // what found no place, and Losses does not know of yet
	running         bool
	closed          bool
	cancelSend      context.CancelFunc // ends what is being sent
	done            chan struct{}      // of the goroutine that runs
}

type queuedItem[T any] struct {
	item       T
	size       int
	enqueuedAt time.Time
}

// NewQueue returns an empty queue.
func NewQueue[T any](o QueueOptions[T]) *Queue[T] {
	if o.Counts == nil {
		o.Counts = &Counts{}
	}
	q := &Queue[T]{opts: o, wake: make(chan struct{}, 1)}
	q.sender = Sender{Timeout: o.Timeout, Keep: o.Keep, Waits: q.onRetry}
	return q
}

// Put takes an item over, or drops and counts it. It never waits.
func (q *Queue[T]) Put(item T) {
	size := q.opts.Size(item)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || q.totalLoad.Items >= q.opts.Buffer.Items || q.totalLoad.Bytes+size > q.opts.Buffer.Bytes {
		q.unreportedDrops++
		q.opts.Counts.Dropped.Add(1)
		return
	}
	q.pending = append(q.pending, queuedItem[T]{item, size, time.Now()})
	q.pendingLoad.add(1, size)
	q.totalLoad.add(1, size)
	if !q.running {
		ctx, cancel := context.WithCancel(context.Background())
		q.running, q.cancelSend, q.done = true, cancel, make(chan struct{})
		go q.sendLoop(ctx, q.done)
	}
	if q.pendingLoad.reaches(q.opts.Batch) {
		q.requestFlush()
	}
}

func (q *Queue[T]) requestFlush() {
	select {
	case q.wake <- struct{}{}:
	default: // it is awake
	}
}

func (q *Queue[T]) sendLoop(ctx context.Context, done chan struct{}) {
	defer close(done)
	tick := time.NewTicker(q.opts.Flush)
	defer tick.Stop()
	last := time.Now()
	for {
		select {
		case <-tick.C:
		case <-q.wake:
		}
		list, closed := q.takePending()
		switch {
		case len(list) > 0:
			q.sendAll(ctx, list)
			last = time.Now()
		case closed || time.Since(last) > q.opts.Idle:
			q.opts.Close()
			q.opts.Losses.End()
			if q.stopIfEmpty() {
				return
			}
		}
	}
}

// take returns what waits. It is held until release.
func (q *Queue[T]) takePending() (list []queuedItem[T], closed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	list = q.pending
	q.pending, q.spare, q.pendingLoad = q.spare[:0], nil, Load{}
	return list, q.closed
}

// release makes room for what is not held any more, and returns how much found none since the last time.
func (q *Queue[T]) release(sent Load) (dropped uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.totalLoad.add(-sent.Items, -sent.Bytes)
	dropped, q.unreportedDrops = q.unreportedDrops, 0
	return dropped
}

// ended tells the goroutine to end, unless something came while it closed the connection.
func (q *Queue[T]) stopIfEmpty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.pending) > 0 {
		return false
	}
	q.running, q.pending, q.spare = false, nil, nil
	return true
}

var errCollectorTooSlow = errors.New("the queue is full because the collector is not keeping up")

// sendAll sends a list in messages that are not too large.
func (q *Queue[T]) sendAll(ctx context.Context, list []queuedItem[T]) {
	all := list
	var batch []T
	for len(list) > 0 {
		batch = batch[:0]
		var load Load
		for _, w := range list {
			if load.reaches(q.opts.Message) {
				break
			}
			load.add(1, w.size)
			batch = append(batch, w.item)
		}
		newest := list[len(batch)-1].enqueuedAt
		clear(list[:len(batch)]) // so that memory is free as soon as it counts as free
		list = list[len(batch):]

		err := q.sender.Send(ctx, newest, func(ctx context.Context) error { return q.opts.Send(ctx, batch) })
		lost := uint64(len(batch))
		var rejected *Rejected
		if err == nil {
			lost = 0
		} else if errors.As(err, &rejected) {
			lost = min(lost, uint64(rejected.Items))
			q.opts.Counts.Rejected.Add(lost)
		}
		q.opts.Counts.Sent.Add(uint64(len(batch)) - lost)
		q.opts.Counts.Failed.Add(lost)
		q.opts.Losses.Add(lost, err)
		if dropped := q.release(load); dropped > 0 {
			q.opts.Losses.Add(dropped, errCollectorTooSlow)
		}
		q.opts.Losses.Tell(lost < uint64(len(batch)))
		clear(batch)
	}
	q.mu.Lock()
	q.spare = all
	q.mu.Unlock()
}

// waits is told of each attempt that failed and is to be repeated. Meanwhile the queue may be full.
func (q *Queue[T]) onRetry(err error) {
	q.opts.Losses.Waits(err)
	if dropped := q.release(Load{}); dropped > 0 {
		q.opts.Losses.Add(dropped, fmt.Errorf("the queue is full: %w", err))
	}
	q.opts.Losses.Tell(false)
}

// Stop sends what waits and ends the goroutine. When ctx ends, what is being sent is given up.
func (q *Queue[T]) Stop(ctx context.Context) {
	q.mu.Lock()
	q.closed = true
	running, done, quit := q.running, q.done, q.cancelSend
	q.mu.Unlock()
	if !running {
		return
	}
	defer quit()
	for {
		q.requestFlush() // it takes what waits first, and looks again
		select {
		case <-done:
			return
		case <-ctx.Done():
			quit()
			ctx = context.Background()
		case <-time.After(10 * time.Millisecond):
		}
	}
}
