package delivery

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A countsSnapshot is a comparable copy of the values in a Counts.
type countsSnapshot struct{ sent, dropped, failed, rejected uint64 }

func snapshotCounts(c *Counts) countsSnapshot {
	return countsSnapshot{c.Sent.Load(), c.Dropped.Load(), c.Failed.Load(), c.Rejected.Load()}
}

// newStringQueue returns a queue of strings with the given limits, which
// delivers batches by calling send.
func newStringQueue(
	buffer, batch, message Load, counts *Counts, log *bytes.Buffer, send func(context.Context, []string) error,
) *Queue[string] {
	return NewQueue(QueueOptions[string]{
		Send:    send,
		Close:   func() {},
		Size:    func(s string) int { return len(s) },
		Buffer:  buffer,
		Batch:   batch,
		Message: message,
		Flush:   time.Second,
		Idle:    time.Minute,
		Timeout: time.Hour,
		Keep:    time.Second,
		Counts:  counts,
		Losses:  LossLogger{Log: slog.New(slog.NewTextHandler(log, nil)), What: "spans", Where: "the trace collector"},
	})
}

// TestBufferIsReleasedForEveryOutcome verifies that a queued item stops
// counting toward the queue's size limit, whether or not its delivery succeeds.
// A queue with capacity for one item must be able to send any number of items
// in sequence.
func TestBufferIsReleasedForEveryOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		sendErr error
		want    countsSnapshot
	}{
		"taken":                           {nil, countsSnapshot{sent: 5}},
		"refused":                         {errors.New("no"), countsSnapshot{failed: 5}},
		"taken, with a warning":           {&Rejected{Why: "old"}, countsSnapshot{sent: 5}},
		"taken, but for what is in it":    {&Rejected{Items: 1}, countsSnapshot{failed: 5, rejected: 5}},
		"not taken until it was too old":  {&RetryableError{Err: errCollectorBusy}, countsSnapshot{failed: 5}},
		"not taken, and not for an hour":  {&RetryableError{Err: errCollectorBusy, After: time.Hour}, countsSnapshot{failed: 5}},
		"given up since the process ends": {context.Canceled, countsSnapshot{failed: 5}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var counts Counts
				one := Load{1, 5}
				q := newStringQueue(one, one, one, &counts, &bytes.Buffer{},
					func(context.Context, []string) error { return c.sendErr })
				for range 5 {
					q.Put("GET /")
					time.Sleep(5 * time.Second)
				}
				q.Stop(t.Context())
				if got := snapshotCounts(&counts); got != c.want {
					t.Errorf("counts = %+v, want %+v", got, c.want)
				}
			})
		})
	}
}

// TestSlowCollectorGetsLargerBatches verifies that batches grow up to the item
// or byte limit while the collector is slow. Items that do not fit in the
// buffer are dropped, and the loss is logged once.
func TestSlowCollectorGetsLargerBatches(t *testing.T) {
	for name, c := range map[string]struct {
		text    string
		batches []int
		want    countsSnapshot
	}{
		"short": {"x", []int{100, 500, 250}, countsSnapshot{sent: 850}},
		"long":  {strings.Repeat("x", 1<<20), []int{2, 2, 2, 2, 2, 2, 2, 2}, countsSnapshot{sent: 16, dropped: 834}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var counts Counts
				var batches []int
				var log bytes.Buffer
				q := newStringQueue(Load{1000, 16 << 20}, Load{100, 2 << 20}, Load{500, 2 << 20}, &counts, &log,
					func(_ context.Context, batch []string) error {
						time.Sleep(10 * time.Second)
						batches = append(batches, len(batch))
						return nil
					})
				for range 850 {
					q.Put(c.text)
					// Let the sender take the first batch as soon as it is full.
					// Otherwise, its size would depend on the scheduler.
					synctest.Wait()
				}
				q.Stop(context.WithoutCancel(t.Context()))
				got := snapshotCounts(&counts)
				if got != c.want {
					t.Errorf("counts = %+v, want %+v", got, c.want)
				}
				if !slices.Equal(batches, c.batches) {
					t.Errorf("batches = %v, want %v", batches, c.batches)
				}
				if q.totalSize != (Load{}) {
					t.Errorf("totalSize after Stop() = %+v, want zero", q.totalSize)
				}
				n := strings.Count(log.String(), "the queue is full because the collector is not keeping up")
				if n > 1 || (n > 0) != (c.want.dropped > 0) {
					t.Errorf("log = %s, want one line about the full queue only if items are dropped", &log)
				}
			})
		})
	}
}

// TestIdleQueueStopsAndRestarts verifies that an idle queue closes its
// connection and stops its goroutine, and still delivers later items.
func TestIdleQueueStopsAndRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closed, sent := 0, 0
		any := Load{math.MaxInt, math.MaxInt}
		q := NewQueue(QueueOptions[int]{
			Send: func(_ context.Context, batch []int) error {
				sent += len(batch)
				return nil
			},
			Close:   func() { closed++ },
			Size:    func(int) int { return 1 },
			Buffer:  any,
			Batch:   any,
			Message: any,
			Flush:   time.Second,
			Idle:    time.Minute,
			Timeout: time.Second,
			Losses:  LossLogger{Log: slog.New(slog.DiscardHandler)},
		})
		for i := range 3 {
			q.Put(i)
			time.Sleep(2 * time.Minute)
			synctest.Wait()
			if q.senderRunning {
				t.Errorf("round %d: senderRunning = true, want false", i)
			}
			if closed != i+1 {
				t.Errorf("round %d: closed = %d, want %d", i, closed, i+1)
			}
			if sent != i+1 {
				t.Errorf("round %d: sent = %d, want %d", i, sent, i+1)
			}
		}
		q.Stop(t.Context())
	})
}
