// Package eventlog writes denied and failed requests to the proxy's log. It
// rate-limits the output, so that the log stays short under any load, and it
// never blocks a request on a write.
//
// Events are grouped by [Kind]. The first event of a kind is logged
// immediately. Later events are counted, and every ten seconds one line reports
// a recent example with the count in the "times" attribute. Across all kinds,
// at most two lines per second are written, with a burst of five. A cause or
// policy that has not been logged in the past hour has priority and a separate
// limit, so it never waits behind repeating events.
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
	// repeatInterval is the minimum time between two lines for the same kind.
	repeatInterval = 10 * time.Second
	// linesPerSecond and repeatBurst limit the lines for known causes. New
	// causes have a separate limit with the same rate and the larger
	// newCauseBurst, because one configuration change can break many things in
	// many ways.
	linesPerSecond, repeatBurst, newCauseBurst = 2, 5, 20
	// maxKinds limits the number of distinct kinds. maxReasons limits the
	// number of reasons per cause and location, because clients can influence
	// the reason.
	maxKinds, maxReasons = 500, 10
	// kindTTL is how long a kind is remembered after its last event.
	kindTTL = time.Hour
)

// A Kind groups the events that are counted together. Reason is the only field
// that may depend on text that a client chooses.
type Kind struct {
	Cause      string // the failure cause, or the policy
	Location   string // cluster, filter chain or client identity
	Chain      string // the filter chain, which separates Services
	Route      string
	ReasonHash uint64 // from [HashReason]; 0 if unused
}

// An Event is an example of its [Kind] that can be logged later. It must own
// its strings and not refer to the memory of a request.
type Event interface {
	// LogLine returns the level, message and attributes of the event's log
	// line.
	LogLine() (level slog.Level, message string, attrs []slog.Attr)
}

// A Log counts events and writes rate-limited lines about them. Its methods may
// be called from any goroutine.
type Log struct {
	log  *slog.Logger
	wake chan struct{}

	mu             sync.Mutex
	kinds          map[Kind]*Counter
	causeLoggedAt  map[Kind]*time.Time // keyed by Cause and ReasonHash only
	reasonCounts   map[Kind]int        // distinct reasons per cause and location
	pending        []*Counter          // counters with a line to write, in order
	repeatBucket   tokenBucket
	newCauseBucket tokenBucket
	lastSweep      time.Time
}

// A Counter counts the events of one [Kind].
type Counter struct {
	log           *Log
	kind          Kind
	count         uint64
	lastEventAt   time.Time
	latestExample Event // returned by Log.All

	countSinceLine   int
	pendingExample   Event      // for the next line
	exampleRequested bool       // until the next line is written
	loggedAt         time.Time  // time of the last line
	causeLoggedAt    *time.Time // shared by kinds with this cause and reason
}

// A Summary describes the events of one [Kind] that have occurred so far.
type Summary struct {
	Kind  Kind
	Event Event
	Count uint64 // total number of events
	Last  time.Time
}

// New returns a Log that writes to log. If log is nil, events are only counted.
func New(log *slog.Logger) *Log {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &Log{
		log: log, wake: make(chan struct{}, 1), kinds: map[Kind]*Counter{}, causeLoggedAt: map[Kind]*time.Time{},
		reasonCounts: map[Kind]int{},
		repeatBucket: tokenBucket{size: repeatBurst}, newCauseBucket: tokenBucket{size: newCauseBurst},
	}
}

// Count counts an event of kind k. If the next line for k still needs an
// example, Count returns the kind's Counter, and the caller must pass the event
// to [Counter.SetExample]. Otherwise it returns nil.
func (l *Log) Count(k Kind) *Counter {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.counterLocked(k, now)
	t.count++
	t.countSinceLine++
	t.lastEventAt = now
	if t.exampleRequested {
		return nil
	}
	t.exampleRequested = true
	return t
}

// SetExample stores e as the example for the Counter's kind, and queues a line
// for writing.
func (t *Counter) SetExample(e Event) {
	l := t.log
	l.mu.Lock()
	t.pendingExample, t.latestExample = e, e
	l.pending = append(l.pending, t)
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default: // a wakeup is already pending
	}
}

// counterLocked returns the Counter for k, creating it if necessary. If
// maxKinds or maxReasons is reached, it returns the Counter of a more general
// kind. The caller must hold l.mu.
func (l *Log) counterLocked(k Kind, now time.Time) *Counter {
	if t := l.kinds[k]; t != nil {
		return t
	}
	// A sweep is costly, so limit its rate.
	if len(l.kinds) >= maxKinds && now.Sub(l.lastSweep) >= time.Minute {
		l.sweepLocked(now)
	}
	location := k
	location.ReasonHash = 0
	if len(l.kinds) >= maxKinds {
		k = Kind{Cause: k.Cause}
	} else if k.ReasonHash != 0 && l.reasonCounts[location] >= maxReasons {
		k = location
	}
	if t := l.kinds[k]; t != nil {
		return t
	}
	l.reasonCounts[location]++
	cause := Kind{Cause: k.Cause, ReasonHash: k.ReasonHash}
	if l.causeLoggedAt[cause] == nil {
		l.causeLoggedAt[cause] = new(time.Time)
	}
	t := &Counter{log: l, kind: k, causeLoggedAt: l.causeLoggedAt[cause]}
	l.kinds[k] = t
	return t
}

// sweepLocked removes the kinds that have had no event for kindTTL. The caller
// must hold l.mu.
func (l *Log) sweepLocked(now time.Time) {
	l.lastSweep = now
	maps.DeleteFunc(l.kinds, func(_ Kind, t *Counter) bool {
		return !t.exampleRequested && now.Sub(t.lastEventAt) > kindTTL
	})
	clear(l.reasonCounts)
	used := map[*time.Time]bool{}
	for k, t := range l.kinds {
		k.ReasonHash = 0
		l.reasonCounts[k]++
		used[t.causeLoggedAt] = true
	}
	maps.DeleteFunc(l.causeLoggedAt, func(_ Kind, at *time.Time) bool { return !used[at] })
}

// Run writes log lines until ctx is canceled.
func (l *Log) Run(ctx context.Context) error {
	timer := time.NewTimer(repeatInterval)
	defer timer.Stop()
	for {
		t, times, event, wait := l.nextLine(time.Now())
		if t != nil {
			l.write(event, times)
			continue
		}
		timer.Reset(wait)
		select {
		case <-l.wake:
		case <-timer.C:
		case <-ctx.Done():
			for t, times, event, _ := l.nextLine(time.Now()); t != nil; t, times, event, _ = l.nextLine(time.Now()) {
				l.write(event, times)
			}
			return nil
		}
	}
}

func (l *Log) write(e Event, times int) {
	level, message, attrs := e.LogLine()
	if times > 1 {
		attrs = append(attrs, slog.Int("times", times))
	}
	l.log.LogAttrs(context.Background(), level, message, attrs...)
}

// nextLine dequeues a line that the rate limits allow to be written now. If
// there is none, t is nil and wait is the time until the next check.
func (l *Log) nextLine(now time.Time) (t *Counter, times int, event Event, wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wait = time.Hour
	first, next := -1, -1 // candidates with a new and a known cause
	for i, t := range l.pending {
		left := t.loggedAt.Add(repeatInterval).Sub(now)
		switch {
		case left > 0:
			wait = min(wait, left)
		case now.Sub(*t.causeLoggedAt) > kindTTL && first < 0:
			first = i
		case next < 0 || t.loggedAt.IsZero() && !l.pending[next].loggedAt.IsZero():
			next = i
		}
	}
	var i int
	switch {
	case first >= 0 && l.newCauseBucket.take(now):
		i = first
	case next >= 0 && l.repeatBucket.take(now):
		i = next
	case first >= 0 || next >= 0:
		return nil, 0, nil, time.Second / linesPerSecond
	default:
		return nil, 0, nil, wait
	}
	t = l.pending[i]
	l.pending = slices.Delete(l.pending, i, i+1)
	times, event = t.countSinceLine, t.pendingExample
	t.pendingExample, t.countSinceLine, t.exampleRequested, t.loggedAt, *t.causeLoggedAt = nil, 0, false, now, now
	return t, times, event, 0
}

// All returns a summary of each known kind, most recent first. There are at
// most 500, plus one per cause.
func (l *Log) All() []Summary {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]Summary, 0, len(l.kinds))
	for _, t := range l.kinds {
		if t.latestExample != nil {
			all = append(all, Summary{t.kind, t.latestExample, t.count, t.lastEventAt})
		}
	}
	slices.SortFunc(all, func(a, b Summary) int { return b.Last.Compare(a.Last) })
	return all
}

// A tokenBucket limits the rate of log lines. It starts full.
type tokenBucket struct {
	size, used float64
	updatedAt  time.Time
}

func (b *tokenBucket) take(now time.Time) bool {
	b.used = max(b.used-now.Sub(b.updatedAt).Seconds()*linesPerSecond, 0)
	b.updatedAt = now
	if b.used > b.size-1 {
		return false
	}
	b.used++
	return true
}

// HashReason returns a hash of sentence that ignores digits and quoted strings.
// Messages that differ only in times, addresses or client input therefore have
// the same hash.
func HashReason(sentence string) uint64 {
	const offset, prime = 14695981039346656037, 1099511628211 // FNV-1a
	sum, quoted := uint64(offset), false
	for i := range len(sentence) {
		b := sentence[i]
		switch {
		case b == '"' && (i == 0 || sentence[i-1] != '\\'):
			quoted = !quoted
		case quoted, b >= '0' && b <= '9':
		default:
			sum = (sum ^ uint64(b)) * prime
		}
	}
	return sum
}
