// Package eventlog writes denied and failed requests to the proxy's log. It
// rate-limits the output, so that the log stays short under any load, and it
// never blocks a request on a write.
//
// Events are grouped by [Key]. The first event of a kind is logged immediately.
// Later events are counted, and every ten seconds one line reports a recent
// example with the count in the "times" attribute. Across all kinds, at most
// two lines per second are written, with a burst of five. A cause or policy
// that has not been logged in the past hour has priority and a separate limit,
// so it never waits behind repeating events.
package eventlog

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// repeatedEventLogInterval is the minimum time between two lines for the
	// same kind.
	repeatedEventLogInterval = 10 * time.Second
	// linesPerSecond and repeatedEventLineBurst limit the lines for known
	// causes. New causes have a separate limit with the same rate and the
	// larger newCauseLineBurst, because one configuration change can break many
	// things in many ways.
	linesPerSecond, repeatedEventLineBurst, newCauseLineBurst = 2, 5, 20
	// maxEventKeys limits the number of distinct kinds. maxReasonsPerCause
	// limits the number of reasons per cause and location, because clients can
	// influence the reason.
	maxEventKeys, maxReasonsPerCause = 500, 10
	// eventKeyTTL is how long a kind is remembered after its last event.
	eventKeyTTL = time.Hour
)

// A Key identifies a kind of event: events with equal keys are counted
// together. ReasonHash is the only field that may depend on text that a client
// chooses.
type Key struct {
	Cause           string // the failure cause, or the policy
	Subject         string // cluster, filter chain or client identity
	FilterChainName string // the filter chain, which separates Services
	Route           string
	ReasonHash      uint64 // from failures.HashReason; 0 if unused
}

// A LoggableEvent is one occurrence, such as a failed or denied request, that
// is kept so that it can be logged later. It must own its strings and not refer
// to the memory of a request.
type LoggableEvent interface {
	// LogLine returns the level, message and attributes of the event's log
	// line.
	LogLine() (level slog.Level, message string, attrs []slog.Attr)
}

// A Log counts events and writes rate-limited lines about them. Its methods may
// be called from any goroutine.
type Log struct {
	log        *slog.Logger
	wakeWriter chan struct{}

	mu         sync.Mutex
	counters   map[Key]*Counter
	lastLogged map[Key]*time.Time // keyed by Cause and ReasonHash only
	// Distinct reasons per cause and location.
	reasons map[Key]int
	// Counters with a line to write, in order.
	pending                  []*Counter
	limiterForRepeatedEvents tokenBucket
	limiterForNewEvents      tokenBucket
	lastCleanupTime          time.Time
}

// A Counter counts the events of one [Key].
type Counter struct {
	log               *Log
	key               Key
	count             uint64
	lastEventAt       time.Time
	latestSampleEvent LoggableEvent // returned by Log.Summaries

	countSinceLastLine int
	nextEventToLog     LoggableEvent // for the next line
	sampled            bool          // until the next line is written
	lastLoggedAt       time.Time
	lastLogged         *time.Time // shared by kinds with this cause and reason
}

// An EventGroupSummary describes all events so far that have the same [Key]. It
// holds their count, the time of the last one, and a recent example.
type EventGroupSummary struct {
	Key               Key
	LatestSampleEvent LoggableEvent
	Count             uint64
	LastEventAt       time.Time
}

// New returns a Log that writes to log. If log is nil, events are only counted.
func New(log *slog.Logger) *Log {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Log{
		log:                      log,
		wakeWriter:               make(chan struct{}, 1),
		counters:                 map[Key]*Counter{},
		lastLogged:               map[Key]*time.Time{},
		reasons:                  map[Key]int{},
		limiterForRepeatedEvents: tokenBucket{capacity: repeatedEventLineBurst},
		limiterForNewEvents:      tokenBucket{capacity: newCauseLineBurst},
	}
}

// CountEvent counts one event with the key k, for a later log line that
// summarizes all such events.
//
// Each line includes one example event. If the next line for k still needs its
// example, CountEvent returns the key's counter, and the caller must call
// [Counter.Enqueue] on it. Otherwise CountEvent returns nil.
func (l *Log) CountEvent(k Key) *Counter {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.getOrCreateCounterLocked(k, now)
	c.count++
	c.countSinceLastLine++
	c.lastEventAt = now
	if c.sampled {
		return nil
	}
	c.sampled = true
	return c
}

// Enqueue sets e as the example event to show in the counter's next log line,
// and queues that line for writing. Call it when [Log.CountEvent] returns a
// counter.
func (c *Counter) Enqueue(e LoggableEvent) {
	l := c.log
	l.mu.Lock()
	c.nextEventToLog = e
	c.latestSampleEvent = e
	l.pending = append(l.pending, c)
	l.mu.Unlock()
	select {
	case l.wakeWriter <- struct{}{}:
	default: // a wakeup is already pending
	}
}

// getOrCreateCounterLocked returns the counter for events with the key k, and
// creates the counter if necessary. The caller must hold l.mu.
//
// To limit the number of counters, it may use a coarser key. Once there are
// maxEventKeys counters, only the field k.Cause is used. Once
// maxReasonsPerCause keys differ only in k.ReasonHash, that field is ignored.
func (l *Log) getOrCreateCounterLocked(k Key, now time.Time) *Counter {
	if c := l.counters[k]; c != nil {
		return c
	}
	// A sweep is costly, so limit its rate.
	if len(l.counters) >= maxEventKeys && now.Sub(l.lastCleanupTime) >= time.Minute {
		l.removeExpiredCountersLocked(now)
	}
	location := k
	location.ReasonHash = 0
	if len(l.counters) >= maxEventKeys {
		k = Key{Cause: k.Cause}
	} else if k.ReasonHash != 0 && l.reasons[location] >= maxReasonsPerCause {
		k = location
	}
	if t := l.counters[k]; t != nil {
		return t
	}
	l.reasons[location]++
	cause := Key{Cause: k.Cause, ReasonHash: k.ReasonHash}
	if l.lastLogged[cause] == nil {
		l.lastLogged[cause] = new(time.Time)
	}
	t := &Counter{log: l, key: k, lastLogged: l.lastLogged[cause]}
	l.counters[k] = t
	return t
}

// removeExpiredCountersLocked removes the counters that have had no event for
// eventKeyTTL. The caller must hold l.mu.
func (l *Log) removeExpiredCountersLocked(now time.Time) {
	l.lastCleanupTime = now
	maps.DeleteFunc(l.counters, func(_ Key, c *Counter) bool {
		return !c.sampled && now.Sub(c.lastEventAt) > eventKeyTTL
	})
	clear(l.reasons)
	used := map[*time.Time]bool{}
	for k, t := range l.counters {
		k.ReasonHash = 0
		l.reasons[k]++
		used[t.lastLogged] = true
	}
	maps.DeleteFunc(l.lastLogged, func(_ Key, at *time.Time) bool { return !used[at] })
}

// Run writes log lines until ctx is canceled.
func (l *Log) Run(ctx context.Context) error {
	timer := time.NewTimer(repeatedEventLogInterval)
	defer timer.Stop()
	for {
		c, times, event, wait := l.dequeueLogLine(time.Now())
		if c != nil {
			l.writeLine(event, times)
			continue
		}
		timer.Reset(wait)
		select {
		case <-l.wakeWriter:
		case <-timer.C:
		case <-ctx.Done():
			for t, times, event, _ := l.dequeueLogLine(time.Now()); t !=
				nil; t, times, event, _ = l.dequeueLogLine(time.Now()) {
				l.writeLine(event, times)
			}
			return nil
		}
	}
}

func (l *Log) writeLine(e LoggableEvent, times int) {
	level, message, attrs := e.LogLine()
	if times > 1 {
		attrs = append(attrs, slog.Int("times", times))
	}
	l.log.LogAttrs(context.Background(), level, message, attrs...)
}

// dequeueLogLine removes the next log line that the rate limits allow from the
// queue. It returns the line's counter c, the number of events that the line
// summarizes, and one example event. If no line may be written now, c is nil,
// and wait is how long the caller should wait before trying again.
func (l *Log) dequeueLogLine(now time.Time) (c *Counter, times int, event LoggableEvent, wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wait = time.Hour
	first, next := -1, -1 // candidates with a new and a known cause
	for i, t := range l.pending {
		left := t.lastLoggedAt.Add(repeatedEventLogInterval).Sub(now)
		switch {
		case left > 0:
			wait = min(wait, left)
		case now.Sub(*t.lastLogged) > eventKeyTTL && first < 0:
			first = i
		case next < 0 || (t.lastLoggedAt.IsZero() && !l.pending[next].lastLoggedAt.IsZero()):
			next = i
		}
	}
	if first < 0 && next < 0 {
		return nil, 0, nil, wait
	}
	i := first
	if first < 0 || !l.limiterForNewEvents.take(now) {
		if next < 0 || !l.limiterForRepeatedEvents.take(now) {
			return nil, 0, nil, time.Second / linesPerSecond
		}
		i = next
	}
	c = l.pending[i]
	l.pending = slices.Delete(l.pending, i, i+1)
	times = c.countSinceLastLine
	event = c.nextEventToLog
	c.nextEventToLog = nil
	c.countSinceLastLine = 0
	c.sampled = false
	c.lastLoggedAt = now
	*c.lastLogged = now
	return c, times, event, 0
}

// Summaries returns one summary for each tracked [Key], most recent first. At
// most 500 keys are tracked. Beyond that limit, further events are merged into
// one extra summary per value of Key.Cause.
func (l *Log) Summaries() []EventGroupSummary {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]EventGroupSummary, 0, len(l.counters))
	for _, c := range l.counters {
		if c.latestSampleEvent != nil {
			all = append(all, EventGroupSummary{c.key, c.latestSampleEvent, c.count, c.lastEventAt})
		}
	}
	slices.SortFunc(all, func(a, b EventGroupSummary) int { return b.LastEventAt.Compare(a.LastEventAt) })
	return all
}

// A tokenBucket limits the rate of log lines. It starts full.
type tokenBucket struct {
	capacity, usedTokens float64
	updatedAt            time.Time
}

func (b *tokenBucket) take(now time.Time) bool {
	b.usedTokens = max(b.usedTokens-now.Sub(b.updatedAt).Seconds()*linesPerSecond, 0)
	b.updatedAt = now
	if b.usedTokens > b.capacity-1 {
		return false
	}
	b.usedTokens++
	return true
}
