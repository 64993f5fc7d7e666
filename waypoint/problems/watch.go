package problems

import (
	"context"
	"time"
)

// Bell wakes a goroutine that has to look at something, such as the watch over problems. While all is well the watch sleeps, so that a waypoint with nothing to do does nothing.
type Notifier chan struct{}

// NewBell returns one for [New], and for the sources.
func NewNotifier() Notifier { return make(Notifier, 1) }

// Ring says that there is something to look at: a problem may have begun. It never waits, and may be called from any goroutine. Of a nil Bell it does nothing.
func (b Notifier) Notify() {
	select {
	case b <- struct{}{}:
	default: // it has been rung
	}
}

const (
	// every is how often the watch looks while something is wrong, and at most.
	pollInterval = time.Second
	// afterRing keeps the watch out of the way of a push that is taking force: both want the configuration's lock.
	notifyDelay = 200 * time.Millisecond
)

// Run tells of problems until ctx ends, each within a second of its beginning or end.
func (l *List) Run(ctx context.Context) error {
	var last time.Time
	for {
		select {
		case <-time.After(max(notifyDelay, time.Until(last.Add(pollInterval)))):
		case <-ctx.Done():
			return nil
		}
		select {
		case <-l.notifier: // this look is for it, too
		default:
		}
		last = time.Now()
		all, due := l.pollSources()
		l.logChanges(all)
		if len(all) == 0 {
			l.waitForEvent(ctx, due)
		}
	}
}

// sleep returns when the bell rings, a problem is due, or ctx ends.
func (l *List) waitForEvent(ctx context.Context, due time.Time) {
	var alarm <-chan time.Time
	if !due.IsZero() {
		// Certificates end by the wall clock, which may be set while a timer runs.
		alarm = time.After(min(time.Until(due), time.Minute))
	}
	select {
	case <-l.notifier:
	case <-alarm:
	case <-ctx.Done():
	}
}
