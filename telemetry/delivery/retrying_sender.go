package delivery

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// These constants control how the delivery of a batch to a collector is
// retried. The pause between attempts starts at FirstPause and doubles up to
// LongestPause, with jitter. The first retries are quick because a collector
// behind a Service restarts in a second or two.
const (
	FirstPause   = 250 * time.Millisecond
	LongestPause = 2 * time.Second

	// Keep is the default time for which a batch is retried. It matches the
	// OpenTelemetry Collector's own exporters, and exceeds the time that a pod
	// needs to move to another node and pull its image. A longer interruption
	// is an outage, during which new data is worth more than old data.
	Keep = 5 * time.Minute

	// LongestTimeout is the limit to which the per-attempt timeout grows for a
	// collector that keeps timing out.
	LongestTimeout = time.Minute
)

// A RetryableError means that the collector is unreachable or busy and may
// accept the same batch later.
type RetryableError struct {
	Err error
	// After is the retry delay that the collector requested, or 0 if it
	// requested none.
	After time.Duration
}

func (e *RetryableError) Error() string { return e.Err.Error() }
func (e *RetryableError) Unwrap() error { return e.Err }

// Rejected is the error for a batch that the collector accepted only in part
// (partial_success in OTLP). The batch is not retried, because the result would
// be the same.
type Rejected struct {
	// Items is the number of rejected items. It is 0 if the collector accepted
	// all items but returned a warning.
	Items int
	Why   string // the collector's message
}

func (r *Rejected) Error() string {
	if r.Items == 0 {
		return r.Why
	}
	return fmt.Sprintf("the collector rejected %d items in a batch: %s", r.Items, r.Why)
}

// A Sender sends the batches of one queue sequentially and retries them on
// temporary failures. It is not safe for concurrent use.
type Sender struct {
	Timeout time.Duration // time limit for one attempt
	// Keep is how long a batch is retried. If it is zero, the constant [Keep]
	// is used.
	Keep time.Duration
	// Waits, if non-nil, is called with the error of each attempt after which
	// the batch waits for a retry.
	Waits func(error)

	currentTimeout time.Duration // 0 means Timeout
}

// Send delivers one batch by calling the function attempt. It retries if the
// call times out or returns a [RetryableError], until ctx is done or the batch
// is older than s.Keep. The batch's age is measured from since, which is the
// time at which its newest item was queued.
//
// Send always makes at least one attempt, however old the batch is. It returns
// the error of the last attempt.
func (s *Sender) Send(ctx context.Context, since time.Time, attempt func(context.Context) error) error {
	keep := s.Keep
	if keep == 0 {
		keep = Keep
	}
	for pause := FirstPause; ; pause = min(2*pause, LongestPause) {
		err := s.attemptOnce(ctx, attempt)
		var later *RetryableError
		if ctx.Err() != nil || !errors.As(err, &later) {
			return err
		}
		wait, left := max(later.After, pause/2+rand.N(pause)), time.Until(since.Add(keep))
		if left > 0 && s.Waits != nil {
			s.Waits(err)
		}
		select {
		case <-time.After(min(wait, left)):
			// If the collector requested a delay beyond the batch's deadline,
			// no further attempt is made and the batch is lost.
		case <-ctx.Done():
			return err
		}
		if wait > left {
			return err
		}
	}
}

// attemptOnce tries once to send a batch, by calling the function attempt with
// the current timeout. It returns a [RetryableError] if the call times out.
//
// A collector that timed out may still have received the batch, so a slow
// collector would receive every batch repeatedly. To avoid that, the timeout
// doubles after each timeout and is reset once the collector responds quickly
// again.
func (s *Sender) attemptOnce(ctx context.Context, attempt func(context.Context) error) error {
	if s.currentTimeout == 0 {
		s.currentTimeout = s.Timeout
	}
	begun := time.Now()
	limited, cancel := context.WithTimeout(ctx, s.currentTimeout)
	defer cancel()
	err := attempt(limited)
	switch {
	case err != nil && limited.Err() != nil:
		s.currentTimeout = max(s.Timeout, min(2*s.currentTimeout, LongestTimeout))
		return &RetryableError{Err: err}
	case err == nil && time.Since(begun) < s.Timeout/2:
		s.currentTimeout = s.Timeout
	}
	return err
}
