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
	o      QueueOptions[T]
	sender Sender
	wake   chan struct{}

	mu      sync.Mutex
	waiting []waiting[T]
	spare   []waiting[T] // has room for what comes next
	fresh   Load         // in waiting
	held    Load         // what waits, and what is being sent
	full    uint64       // what found no place, and Losses does not know of yet
	running bool
	closed  bool
	quit    context.CancelFunc // ends what is being sent
	done    chan struct{}      // of the goroutine that runs
}

type waiting[T any] struct {
	item T
	size int
	came time.Time
}

// NewQueue returns an empty queue.
func NewQueue[T any](o QueueOptions[T]) *Queue[T] {
	if o.Counts == nil {
		o.Counts = &Counts{}
	}
	q := &Queue[T]{o: o, wake: make(chan struct{}, 1)}
	q.sender = Sender{Timeout: o.Timeout, Keep: o.Keep, Waits: q.waits}
	return q
}

// Put takes an item over, or drops and counts it. It never waits.
func (q *Queue[T]) Put(item T) {
	size := q.o.Size(item)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || q.held.Items >= q.o.Buffer.Items || q.held.Bytes+size > q.o.Buffer.Bytes {
		q.full++
		q.o.Counts.Dropped.Add(1)
		return
	}
	q.waiting = append(q.waiting, waiting[T]{item, size, time.Now()})
	q.fresh.add(1, size)
	q.held.add(1, size)
	if !q.running {
		ctx, cancel := context.WithCancel(context.Background())
		q.running, q.quit, q.done = true, cancel, make(chan struct{})
		go q.run(ctx, q.done)
	}
	if q.fresh.reaches(q.o.Batch) {
		q.awaken()
	}
}

func (q *Queue[T]) awaken() {
	select {
	case q.wake <- struct{}{}:
	default: // it is awake
	}
}

func (q *Queue[T]) run(ctx context.Context, done chan struct{}) {
	defer close(done)
	tick := time.NewTicker(q.o.Flush)
	defer tick.Stop()
	last := time.Now()
	for {
		select {
		case <-tick.C:
		case <-q.wake:
		}
		list, closed := q.take()
		switch {
		case len(list) > 0:
			q.sendAll(ctx, list)
			last = time.Now()
		case closed || time.Since(last) > q.o.Idle:
			q.o.Close()
			q.o.Losses.End()
			if q.ended() {
				return
			}
		}
	}
}

// take returns what waits. It is held until release.
func (q *Queue[T]) take() (list []waiting[T], closed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	list = q.waiting
	q.waiting, q.spare, q.fresh = q.spare[:0], nil, Load{}
	return list, q.closed
}

// release makes room for what is not held any more, and returns how much found none since the last time.
func (q *Queue[T]) release(sent Load) (full uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.held.add(-sent.Items, -sent.Bytes)
	full, q.full = q.full, 0
	return full
}

// ended tells the goroutine to end, unless something came while it closed the connection.
func (q *Queue[T]) ended() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) > 0 {
		return false
	}
	q.running, q.waiting, q.spare = false, nil, nil
	return true
}

var errSlow = errors.New("the queue is full because the collector is not keeping up")

// sendAll sends a list in messages that are not too large.
func (q *Queue[T]) sendAll(ctx context.Context, list []waiting[T]) {
	all := list
	var batch []T
	for len(list) > 0 {
		batch = batch[:0]
		var load Load
		for _, w := range list {
			if load.reaches(q.o.Message) {
				break
			}
			load.add(1, w.size)
			batch = append(batch, w.item)
		}
		newest := list[len(batch)-1].came
		clear(list[:len(batch)]) // so that memory is free as soon as it counts as free
		list = list[len(batch):]

		err := q.sender.Send(ctx, newest, func(ctx context.Context) error { return q.o.Send(ctx, batch) })
		lost := uint64(len(batch))
		var some *Rejected
		if err == nil {
			lost = 0
		} else if errors.As(err, &some) {
			lost = min(lost, uint64(some.Items))
			q.o.Counts.Rejected.Add(lost)
		}
		q.o.Counts.Sent.Add(uint64(len(batch)) - lost)
		q.o.Counts.Failed.Add(lost)
		q.o.Losses.Add(lost, err)
		if full := q.release(load); full > 0 {
			q.o.Losses.Add(full, errSlow)
		}
		q.o.Losses.Tell(lost < uint64(len(batch)))
		clear(batch)
	}
	q.mu.Lock()
	q.spare = all
	q.mu.Unlock()
}

// waits is told of each attempt that failed and is to be repeated. Meanwhile the queue may be full.
func (q *Queue[T]) waits(why error) {
	q.o.Losses.Waits(why)
	if full := q.release(Load{}); full > 0 {
		q.o.Losses.Add(full, fmt.Errorf("the queue is full: %w", why))
	}
	q.o.Losses.Tell(false)
}

// Stop sends what waits and ends the goroutine. When ctx ends, what is being sent is given up.
func (q *Queue[T]) Stop(ctx context.Context) {
	q.mu.Lock()
	q.closed = true
	running, done, quit := q.running, q.done, q.quit
	q.mu.Unlock()
	if !running {
		return
	}
	defer quit()
	for {
		q.awaken() // it takes what waits first, and looks again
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
