package delivery

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// A Load is a number of spans or log entries together with their total size in
// bytes.
type Load struct{ Items, Bytes int }

func (l *Load) increaseBy(items, bytes int) {
	l.Items += items
	l.Bytes += bytes
}

func (l Load) hasReachedLimit(limit Load) bool {
	return l.Items >= limit.Items || l.Bytes >= limit.Bytes
}

// QueueOptions configures a [Queue].
type QueueOptions[T any] struct {
	// Send makes one attempt to deliver a batch. Close closes the connection to
	// the collector, and the next Send must reopen it. Both are called from a
	// single goroutine.
	Send  func(ctx context.Context, batch []T) error
	Close func()
	Size  func(T) int

	// Buffer limits the items that are queued or being sent. Further items are
	// dropped.
	Buffer Load
	// Batch is the amount of queued items that triggers sending without waiting
	// for Flush.
	Batch Load
	// Message limits the items passed to one call of Send. The byte limit may
	// be exceeded by one item.
	Message Load
	// Flush is the interval at which queued items are sent even if there are
	// fewer than Batch. It must be positive.
	Flush time.Duration
	// Idle is how long the connection stays open while there is nothing to
	// send.
	Idle time.Duration
	// Timeout is the time limit for one attempt to send a batch.
	Timeout time.Duration
	// Keep is how long items are retried while the collector does not accept
	// them. If it is zero, the constant [Keep] is used.
	Keep time.Duration

	// Counts receives the queue's delivery counters. It may be nil.
	Counts *Counts
	// Losses logs the queue's delivery problems. Its Log field must not be nil.
	Losses LossLogger
}

// Counts counts the spans or log entries that were sent, dropped or not
// accepted. Several queues can share one Counts.
type Counts struct {
	Sent    atomic.Uint64
	Dropped atomic.Uint64 // never sent because the queue was full
	Failed  atomic.Uint64 // sent but not accepted
	// Rejected is the part of Failed that a collector rejected from batches
	// that it otherwise accepted.
	Rejected atomic.Uint64
}

// A Queue accepts spans or log entries from requests without blocking and sends
// them to one collector in batches. The sending goroutine is started on demand
// and exits when the queue is idle. Items that the collector cannot accept yet
// stay in the queue and are retried. A Queue is safe for concurrent use.
type Queue[T any] struct {
	opts           QueueOptions[T]
	sender         Sender
	flushRequested chan struct{}

	mu              sync.Mutex
	pendingItems    []queuedItem[T]
	spareItemBuffer []queuedItem[T] // reusable storage for the next pendingItems
	pendingSize     Load            // the size of pendingItems
	totalSize       Load            // the items pending or being sent
	unreportedDrops uint64          // drops not yet passed to LossLogger
	senderRunning   bool
	closed          bool
	cancelSend      context.CancelFunc
	done            chan struct{} // closed when the goroutine exits
}

type queuedItem[T any] struct {
	item       T
	sizeBytes  int
	enqueuedAt time.Time
}

// NewQueue returns an empty queue.
func NewQueue[T any](o QueueOptions[T]) *Queue[T] {
	if o.Counts == nil {
		o.Counts = &Counts{}
	}
	q := &Queue[T]{opts: o, flushRequested: make(chan struct{}, 1)}
	q.sender = Sender{Timeout: o.Timeout, Keep: o.Keep, Waits: q.logFailureBeforeRetry}
	return q
}

// Put adds item to the queue and takes ownership of it. If the queue is full or
// stopped, the item is dropped and counted. Put never blocks.
func (q *Queue[T]) Put(item T) {
	size := q.opts.Size(item)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || q.totalSize.Items >= q.opts.Buffer.Items || q.totalSize.Bytes+size > q.opts.Buffer.Bytes {
		q.unreportedDrops++
		q.opts.Counts.Dropped.Add(1)
		return
	}
	q.pendingItems = append(q.pendingItems, queuedItem[T]{item, size, time.Now()})
	q.pendingSize.increaseBy(1, size)
	q.totalSize.increaseBy(1, size)
	if !q.senderRunning {
		ctx, cancel := context.WithCancel(context.Background())
		q.senderRunning = true
		q.cancelSend = cancel
		q.done = make(chan struct{})
		go q.sendLoop(ctx, q.done)
	}
	if q.pendingSize.hasReachedLimit(q.opts.Batch) {
		q.requestFlush()
	}
}

func (q *Queue[T]) requestFlush() {
	select {
	case q.flushRequested <- struct{}{}:
	default: // a flush is already requested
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
		case <-q.flushRequested:
		}
		list, closed := q.dequeueAllForSending()
		switch {
		case len(list) > 0:
			q.sendAll(ctx, list)
			last = time.Now()
		case closed || time.Since(last) > q.opts.Idle:
			q.opts.Close()
			q.opts.Losses.End()
			if q.stopSenderIfQueueEmpty() {
				return
			}
		}
	}
}

// dequeueAllForSending removes and returns the spans or log entries that are
// waiting to be sent, and reports whether the queue has been stopped. They
// still count toward the queue's size limit until releaseBufferSpace is called.
func (q *Queue[T]) dequeueAllForSending() (list []queuedItem[T], closed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	list = q.pendingItems
	q.pendingItems = q.spareItemBuffer[:0]
	q.spareItemBuffer = nil
	q.pendingSize = Load{}
	return list, q.closed
}

// releaseBufferSpace frees the buffer space of items whose delivery has ended.
// It returns the number of items dropped since the previous call.
func (q *Queue[T]) releaseBufferSpace(sent Load) (dropped uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.totalSize.increaseBy(-sent.Items, -sent.Bytes)
	dropped = q.unreportedDrops
	q.unreportedDrops = 0
	return dropped
}

// stopSenderIfQueueEmpty reports whether the sending goroutine may exit, and if
// so, marks it as stopped. It returns false if new items were queued while the
// goroutine was closing the connection to the collector.
func (q *Queue[T]) stopSenderIfQueueEmpty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.pendingItems) > 0 {
		return false
	}
	q.senderRunning = false
	q.pendingItems = nil
	q.spareItemBuffer = nil
	return true
}

var errCollectorTooSlow = errors.New("the queue is full because the collector is not keeping up")

// sendAll sends the given items to the collector. It splits them into batches
// that stay within the size limit QueueOptions.Message, and counts and logs the
// outcome of each batch.
func (q *Queue[T]) sendAll(ctx context.Context, list []queuedItem[T]) {
	all := list
	var batch []T
	for len(list) > 0 {
		batch = batch[:0]
		var load Load
		for _, w := range list {
			if load.hasReachedLimit(q.opts.Message) {
				break
			}
			load.increaseBy(1, w.sizeBytes)
			batch = append(batch, w.item)
		}
		newest := list[len(batch)-1].enqueuedAt
		// Drop the references, so that the memory can be freed as soon as it is
		// accounted as free.
		clear(list[:len(batch)])
		list = list[len(batch):]

		err := q.sender.Send(ctx, newest, func(ctx context.Context) error { return q.opts.Send(ctx, batch) })
		lost := uint64(len(batch))
		if err == nil {
			lost = 0
		} else if rejected, ok := errors.AsType[*Rejected](err); ok {
			lost = min(lost, uint64(rejected.Items))
			q.opts.Counts.Rejected.Add(lost)
		}
		q.opts.Counts.Sent.Add(uint64(len(batch)) - lost)
		q.opts.Counts.Failed.Add(lost)
		q.opts.Losses.Add(lost, err)
		if dropped := q.releaseBufferSpace(load); dropped > 0 {
			q.opts.Losses.Add(dropped, errCollectorTooSlow)
		}
		q.opts.Losses.Tell(lost < uint64(len(batch)))
		clear(batch)
	}
	q.mu.Lock()
	q.spareItemBuffer = all
	q.mu.Unlock()
}

// logFailureBeforeRetry is called after each failed attempt that will be
// retried. It logs the failure, and any items that were dropped because the
// queue filled up in the meantime.
func (q *Queue[T]) logFailureBeforeRetry(err error) {
	q.opts.Losses.Waits(err)
	if dropped := q.releaseBufferSpace(Load{}); dropped > 0 {
		q.opts.Losses.Add(dropped, fmt.Errorf("the queue is full: %w", err))
	}
	q.opts.Losses.Tell(false)
}

// Stop sends the queued items and waits for the sending goroutine to exit. If
// ctx is done first, the remaining sends are canceled. Items that are put after
// Stop are dropped and counted.
func (q *Queue[T]) Stop(ctx context.Context) {
	q.mu.Lock()
	q.closed = true
	running := q.senderRunning
	done := q.done
	quit := q.cancelSend
	q.mu.Unlock()
	if !running {
		return
	}
	defer quit()
	for {
		// The goroutine sends the pending items first, and exits on a later
		// wakeup.
		q.requestFlush()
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
