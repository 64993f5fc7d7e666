package delivery

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var errCollectorBusy = errors.New("busy")

// A scriptedCollector records the time of each export attempt and returns the
// result of respond.
type scriptedCollector struct {
	start        time.Time
	attemptTimes []time.Duration
	respond      func(ctx context.Context, n int) error // n is the attempt number, from 1
}

func (c *scriptedCollector) export(ctx context.Context) error {
	c.attemptTimes = append(c.attemptTimes, time.Since(c.start))
	return c.respond(ctx, len(c.attemptTimes))
}

// sendOneBatch sends one new batch with s under a fake clock. respond provides
// the result of each attempt, and check receives the outcome.
func sendOneBatch(
	t *testing.T, s *Sender, respond func(context.Context, int) error,
	check func(t *testing.T, c *scriptedCollector, err error),
) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &scriptedCollector{start: time.Now(), respond: respond}
		check(t, c, s.Send(t.Context(), time.Now(), c.export))
	})
}

// TestBatchWaitsForCollector simulates a collector that is down for most of the
// retry period, [Keep]. It verifies that the collector receives the batch
// within seconds of recovering.
func TestBatchWaitsForCollector(t *testing.T) {
	const downtime = 4 * time.Minute
	waited := 0
	s := &Sender{Timeout: time.Second, Waits: func(error) { waited++ }}
	began := time.Time{}
	sendOneBatch(t, s, func(context.Context, int) error {
		if began.IsZero() {
			began = time.Now()
		}
		if time.Since(began) < downtime {
			return &RetryableError{Err: errCollectorBusy}
		}
		return nil
	}, func(t *testing.T, c *scriptedCollector, err error) {
		last := c.attemptTimes[len(c.attemptTimes)-1]
		testutil.NoError(t, err)
		if limit := downtime + 2*LongestPause; last > limit {
			t.Errorf("delivered after %v, want within %v", last, limit)
		}
		if retries := len(c.attemptTimes) - 1; waited != retries {
			t.Errorf("waited %d times, want %d, once per retry", waited, retries)
		}
		if c.attemptTimes[1] > 2*FirstPause {
			t.Errorf("second attempt after %v, want within %v", c.attemptTimes[1], 2*FirstPause)
		}
		for i := 1; i < len(c.attemptTimes); i++ {
			if d := c.attemptTimes[i] - c.attemptTimes[i-1]; d < FirstPause/2 || d > 2*LongestPause {
				t.Errorf("waited %v between attempts %d and %d, want %v to %v", d, i, i+1, FirstPause/2, 2*LongestPause)
			}
		}
	})
}

// TestBatchIsNotRetriedAfterRetryPeriod verifies that a batch is no longer
// retried once it is older than the retry period, [Keep]. A batch that expired
// while it was queued must still get exactly one attempt.
func TestBatchIsNotRetriedAfterRetryPeriod(t *testing.T) {
	busy := func(context.Context, int) error { return &RetryableError{Err: errCollectorBusy} }
	sendOneBatch(t, &Sender{Timeout: time.Second}, busy, func(t *testing.T, c *scriptedCollector, err error) {
		if took := time.Since(c.start); !errors.Is(err, errCollectorBusy) || took != Keep {
			t.Errorf("Send() = %v after %v, want errCollectorBusy after %v", err, took, Keep)
		}
		n := len(c.attemptTimes)
		s := Sender{Timeout: time.Second}
		if err := s.Send(t.Context(), c.start, c.export); !errors.Is(err, errCollectorBusy) ||
			len(c.attemptTimes) != n+1 {
			t.Errorf("Send() of an expired batch = %v after %d attempts, want errCollectorBusy after 1",
				err, len(c.attemptTimes)-n)
		}
	})
}

// TestSenderRespectsRetryAfter verifies that the retry happens exactly after
// the delay that the collector requested, and not at all if the batch expires
// first.
func TestSenderRespectsRetryAfter(t *testing.T) {
	for after, attempts := range map[time.Duration]int{time.Minute: 2, time.Hour: 1} {
		sendOneBatch(t, &Sender{Timeout: time.Second}, func(_ context.Context, n int) error {
			if n == 1 {
				return &RetryableError{Err: errCollectorBusy, After: after}
			}
			return nil
		}, func(t *testing.T, c *scriptedCollector, err error) {
			if wantErr := attempts != 2; (err != nil) != wantErr {
				t.Errorf("Retry-After %v: error = %v, want an error = %t", after, err, wantErr)
			}
			if len(c.attemptTimes) != attempts {
				t.Errorf("Retry-After %v: attempts at %v, want %d attempts", after, c.attemptTimes, attempts)
				return
			}
			if attempts == 2 && c.attemptTimes[1] != after {
				t.Errorf("Retry-After %v: second attempt after %v, want %v", after, c.attemptTimes[1], after)
			}
		})
	}
}

// TestPermanentErrorIsNotRetried verifies that a batch is not sent again after
// a permanent error or a partial success.
func TestPermanentErrorIsNotRetried(t *testing.T) {
	for _, response := range []error{errCollectorBusy, &Rejected{Items: 1, Why: "too old"}} {
		sendOneBatch(t, &Sender{Timeout: time.Second}, func(context.Context, int) error { return response },
			func(t *testing.T, c *scriptedCollector, err error) {
				if len(c.attemptTimes) != 1 || !errors.Is(err, response) {
					t.Errorf("got %d attempts, error %v, want one attempt and %v", len(c.attemptTimes), err, response)
				}
			})
	}
}

// TestTimeoutGrowsForSlowCollector verifies that the Sender increases its
// timeout after a request times out. The collector needs six seconds per batch,
// and the initial timeout is five. The first batch must therefore be sent
// twice, and each later batch only once.
func TestTimeoutGrowsForSlowCollector(t *testing.T) {
	s := &Sender{Timeout: 5 * time.Second}
	slow := func(ctx context.Context, _ int) error {
		select {
		case <-time.After(6 * time.Second):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	sendOneBatch(t, s, slow, func(t *testing.T, c *scriptedCollector, err error) {
		for range 3 {
			err = errors.Join(err, s.Send(t.Context(), time.Now(), c.export))
		}
		if len(c.attemptTimes) != 5 || err != nil {
			t.Errorf("four batches took %d attempts with error %v, want 5 and nil", len(c.attemptTimes), err)
		}
	})
}

// TestSendReturnsWhenContextEnds verifies that Send returns as soon as its
// context is done, both during a pause and during an attempt.
func TestSendReturnsWhenContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, response := range []time.Duration{0, time.Hour} {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			began := time.Now()
			s := Sender{Timeout: time.Minute}
			err := s.Send(ctx, began, func(ctx context.Context) error {
				select {
				case <-time.After(response):
				case <-ctx.Done():
				}
				return &RetryableError{Err: errCollectorBusy, After: time.Minute}
			})
			if took := time.Since(began); !errors.Is(err, errCollectorBusy) || took != 10*time.Second {
				t.Errorf("Send() = %v after %v, want errCollectorBusy after 10s", err, took)
			}
			cancel()
		}
	})
}
