package problems

import (
	"context"
	"time"
)

// A Notifier is a channel that tells a background goroutine, such as
// [Tracker.Run], that there is new work. The goroutine can block on the channel
// instead of polling, so an idle waypoint uses no CPU.
type Notifier chan struct{}

// NewNotifier returns a new Notifier. It is typically passed both to [New] and
// to each [CheckFunc], which uses it to signal a new problem.
func NewNotifier() Notifier { return make(Notifier, 1) }

// Notify wakes the goroutine that waits on n, for example because a problem may
// have begun. It never blocks and may be called from any goroutine. It does
// nothing if n is nil.
func (n Notifier) Notify() {
	select {
	case n <- struct{}{}:
	default: // a notification is already pending
	}
}

const (
	// pollInterval is how often Run polls the sources while a problem is
	// active. It is also the minimum time between polls.
	pollInterval = time.Second
	// notifyDelay is the delay between a notification and the next poll. It
	// avoids contention for the configuration's lock with a push that is being
	// applied.
	notifyDelay = 200 * time.Millisecond
)

// Run logs problems until ctx is canceled. Each problem is logged within a
// second after it begins or ends.
func (t *Tracker) Run(ctx context.Context) error {
	var last time.Time
	for {
		select {
		case <-time.After(max(notifyDelay, time.Until(last.Add(pollInterval)))):
		case <-ctx.Done():
			return nil
		}
		select {
		case <-t.notifier: // this poll also covers the notification
		default:
		}
		last = time.Now()
		all, due := t.pollSources()
		t.logChanges(all)
		if len(all) == 0 {
			t.waitForEvent(ctx, due)
		}
	}
}

// waitForEvent blocks until the list is notified, the given time is reached, or
// ctx is canceled. A zero time is ignored.
func (t *Tracker) waitForEvent(ctx context.Context, due time.Time) {
	var alarm <-chan time.Time
	if !due.IsZero() {
		// Wake up at least once a minute, because certificates expire by the
		// wall clock, which may be changed while a timer runs.
		alarm = time.After(min(time.Until(due), time.Minute))
	}
	select {
	case <-t.notifier:
	case <-alarm:
	case <-ctx.Done():
	}
}
