package exchange

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A timer's function can run after Stop has been called. The tests in this file
// reproduce each such order of events by not stopping the timer.

// A resetCountingStream is an upstream stream that counts its resets.
type resetCountingStream struct {
	message.Stream
	resetCount atomic.Int32
}

func (s *resetCountingStream) Reset(message.ResetCode) { s.resetCount.Add(1) }

// advanceClock advances simulated time by d and waits for the timers that fire.
func advanceClock(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// TestLatePerTryTimerDoesNotCancelRetry verifies that a late per-try timer does
// not cancel the retry that follows its attempt.
func TestLatePerTryTimerDoesNotCancelRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, up := &deadlines{}, &resetCountingStream{}
		d.attachUpstream(up)
		d.startTimer(time.Second, endReasonPerTryTimeout)
		d.detachUpstream()
		if !d.sleep(2 * time.Second) {
			t.Error("the timer interrupted the backoff before the retry")
		}
		if _, expired := d.attachUpstream(&resetCountingStream{}); expired != nil || up.resetCount.Load() != 0 {
			t.Errorf("expired = %v with %d resets, want neither", expired, up.resetCount.Load())
		}
	})
}

// TestPerTryTimersDoNotResetNextRetry verifies that the timers of one attempt
// do not reset the stream of the next. Both attempts use the same stream value,
// as they do when an HTTP/1 connection is reused.
func TestPerTryTimersDoNotResetNextRetry(t *testing.T) {
	for name, start := range map[string]func(*deadlines){
		"timeout":      func(d *deadlines) { d.startTimer(time.Second, endReasonPerTryTimeout) },
		"idle timeout": func(d *deadlines) { d.startIdleTimer(time.Second, endReasonPerTryIdleTimeout) },
		"max duration": func(d *deadlines) { d.startTimer(time.Second, endReasonUpstreamMaxDuration) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, up := &deadlines{}, &resetCountingStream{}
				d.markRequestComplete(1)
				d.attachUpstream(up)
				start(d)
				d.detachUpstream()
				d.attachUpstream(up)
				advanceClock(time.Minute)
				if expired := d.expiredTimeout(); expired != nil || up.resetCount.Load() != 0 {
					t.Fatalf("expired = %v with %d resets, want neither", expired, up.resetCount.Load())
				}
				start(d)
				advanceClock(time.Minute)
				if d.expiredTimeout() == nil || up.resetCount.Load() != 1 {
					t.Errorf("the retry's own timer caused %d resets, want 1", up.resetCount.Load())
				}
			})
		})
	}
}

// TestEndingAttemptClearsPerTryButNotRouteTimeout verifies that the end of an
// attempt clears a per-try timeout but not the route timeout, even if both have
// expired.
func TestEndingAttemptClearsPerTryButNotRouteTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		order []*endReason
		want  *endReason
	}{
		"per-try":             {[]*endReason{endReasonPerTryTimeout}, nil},
		"route":               {[]*endReason{endReasonRouteTimeout}, endReasonRouteTimeout},
		"route, then per-try": {[]*endReason{endReasonRouteTimeout, endReasonPerTryTimeout}, endReasonRouteTimeout},
		"per-try, then route": {[]*endReason{endReasonPerTryTimeout, endReasonRouteTimeout}, endReasonRouteTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &deadlines{}
				d.attachUpstream(&resetCountingStream{})
				for _, reason := range c.order {
					d.startTimer(time.Second, reason)
					advanceClock(time.Second)
				}
				d.detachUpstream()
				if _, got := d.attachUpstream(&resetCountingStream{}); got != c.want {
					t.Errorf("the next attempt sees %v, want %v", got, c.want)
				}
			})
		})
	}
}

// TestAbortedStreamIsResetBeforeReuse tests a race in which an upstream attempt
// ends just as a timeout or client reset aborts it. The upstream stream must be
// reset before its connection returns to the pool. A later reset would hit the
// next request on that connection.
func TestAbortedStreamIsResetBeforeReuse(t *testing.T) {
	for name, c := range map[string]struct {
		abort      func(*deadlines)
		wantResets int32
	}{
		"not aborted":     {func(*deadlines) {}, 0},
		"per-try timeout": {func(d *deadlines) { d.startTimer(time.Second, endReasonPerTryTimeout) }, 1},
		"route timeout":   {func(d *deadlines) { d.startTimer(time.Second, endReasonRouteTimeout) }, 1},
		"client reset":    {func(d *deadlines) { go d.onDownstreamReset(&message.ResetError{}) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, up := &deadlines{}, &resetCountingStream{}
				d.attachUpstream(up)
				// The callback stalls the aborting goroutine just before it
				// resets the stream.
				resume := make(chan struct{})
				defer close(resume)
				d.onAbort(func() { <-resume })
				c.abort(d)
				advanceClock(time.Second)
				d.detachUpstream()
				if got := up.resetCount.Load(); got != c.wantResets {
					t.Errorf("%d resets when the attempt ended, want %d", got, c.wantResets)
				}
			})
		})
	}
}

// TestRouteTimeoutDoesNotStartAfterResponse verifies that a request body that
// completes after the response does not start the route timeout.
func TestRouteTimeoutDoesNotStartAfterResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &deadlines{routeLimit: time.Second}
		d.stopRouteTimeout()
		d.markRequestComplete(1)
		advanceClock(time.Minute)
		if expired := d.expiredTimeout(); expired != nil {
			t.Errorf("expired = %v, want nil", expired)
		}
	})
}
