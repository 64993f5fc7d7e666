package delivery

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// When a batch is sent again. A collector's restart behind a Service takes a second or two, so the first attempts follow soon.
const (
	FirstPause   = 250 * time.Millisecond
	LongestPause = 2 * time.Second

	// Keep is how long a batch waits for its collector: as long as in the OpenTelemetry collector's own exporters. A pod that moves to another
	// node, and pulls its image there, takes less. What lasts longer is an outage, in which the newest is worth more than the oldest.
	Keep = 5 * time.Minute

	// LongestTimeout bounds how long a collector that was too slow before may take for an answer.
	LongestTimeout = time.Minute
)

// Later is an error after which the same batch may be taken: the collector is not there, or busy.
type Later struct {
	Err   error
	After time.Duration // how long the collector wants to be left alone; 0 if it does not say
}

func (l *Later) Error() string { return l.Err.Error() }
func (l *Later) Unwrap() error { return l.Err }

// Rejected says that a collector has taken a batch, but not all that is in it (partial_success in OTLP). Sending that again would not help.
type Rejected struct {
	Items int    // 0: it took everything, and had something to say
	Why   string // in the collector's words
}

func (r *Rejected) Error() string {
	if r.Items == 0 {
		return r.Why
	}
	return fmt.Sprintf("the collector rejected %d items in a batch: %s", r.Items, r.Why)
}

// Sender sends the batches of one queue, one after the other. It belongs to the queue's goroutine.
type Sender struct {
	Timeout time.Duration // of one attempt
	Keep    time.Duration // 0: [Keep]
	Waits   func(error)   // is told of each attempt after which the batch waits for another; may be nil

	currentTimeout time.Duration // the timeout in force; 0: Timeout
}

// Send calls attempt until the collector takes the batch or refuses it, ctx ends, or the batch is too old. since is when the newest of the
// batch came. There is one attempt however old it is. The error is that of the last attempt.
func (s *Sender) Send(ctx context.Context, since time.Time, attempt func(context.Context) error) error {
	keep := s.Keep
	if keep == 0 {
		keep = Keep
	}
	for pause := FirstPause; ; pause = min(2*pause, LongestPause) {
		err := s.attemptOnce(ctx, attempt)
		var later *Later
		if ctx.Err() != nil || !errors.As(err, &later) {
			return err
		}
		wait, left := max(later.After, pause/2+rand.N(pause)), time.Until(since.Add(keep))
		if left > 0 && s.Waits != nil {
			s.Waits(err)
		}
		select {
		case <-time.After(min(wait, left)): // a collector that wants to be left alone for longer is, and this batch is lost
		case <-ctx.Done():
			return err
		}
		if wait > left {
			return err
		}
	}
}

// try makes one attempt. A collector that did not answer in time may have the batch all the same. If it is merely slow, it would get each
// batch over and over: so it has twice the time for the next answer, until it is quick again.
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
		return &Later{Err: err}
	case err == nil && time.Since(begun) < s.Timeout/2:
		s.currentTimeout = s.Timeout
	}
	return err
}
