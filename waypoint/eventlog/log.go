// Package eventlog writes into the proxy's log what becomes of requests that are denied or fail, so that the log stays short whatever happens, and
// nobody waits for it.
//
// Events are told apart by [Kind]. The first of a kind has a line at once. Those that follow are counted, and every ten seconds a line has the latest
// example and their number, times. All kinds together have at most five lines at once, and two in each second that follows. What is new goes first: a cause,
// or a policy, that nobody has heard of for an hour has lines of its own for that, so that it never waits for old ones that repeat.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	// again is how long events of a kind are counted before there is another line about them.
	repeatInterval = 10 * time.Second
	// linesPerSecond bounds the lines about what is known, and burst those that come at once. What is new has as many again, and more at once: a
	// configuration can break many things in many ways.
	linesPerSecond, repeatBurst, newCauseBurst = 2, 5, 20
	// maxKinds bounds what is told apart, and maxReasons the reasons of one cause at one place: clients may have a say in them.
	maxKinds, maxReasons = 500, 10
	// forgetAfter is how long a kind is remembered that does not come again.
	kindTTL = time.Hour
)

// A Kind groups the events that are counted together. Reason is the only field
// that may depend on text that a client chooses.
type Kind struct {
	Cause      string // the cause of a failure, or the policy
	Location   string // a cluster, a filter chain, or a client's identity
	Chain      string // the filter chain, which separates Services
	Route      string
	ReasonHash uint64 // of [Reason]; 0: there is one reason only
}

// Event is an example of its kind, with strings of its own.
type Event interface {
	// Line is what the log says.
	LogLine() (level slog.Level, message string, attrs []slog.Attr)
}

// Log counts events and writes lines. All methods may be called from any goroutine.
type Log struct {
	log  *slog.Logger
	wake chan struct{}

	mu             sync.Mutex
	kinds          map[Kind]*Counter
	causeLoggedAt  map[Kind]*time.Time // when something was told last, by what and reason alone
	reasonCounts   map[Kind]int        // how many a place has
	pending        []*Counter          // those that have something to tell, the first one first
	repeatBucket   tokenBucket
	newCauseBucket tokenBucket
	lastSweep      time.Time
}

// Tally counts the events of a kind.
type Counter struct {
	log           *Log
	kind          Kind
	count         uint64
	lastEventAt   time.Time
	latestExample Event // the latest example

	countSinceLine   int        // since the last line
	pendingExample   Event      // the example that the next line has
	exampleRequested bool       // somebody is making it
	loggedAt         time.Time  // when the last line was written
	causeLoggedAt    *time.Time // likewise, of all kinds with the same cause and reason
}

// Seen is what is known of a kind.
type Summary struct {
	Kind  Kind
	Event Event
	Count uint64 // since the start
	Last  time.Time
}

// New returns a log. log may be nil: then it only counts.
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

// Count counts an event. If the next line needs an example, it returns where to [Tally.Show] this one; nil: it does not.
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

// Show makes e the example of the kind, and has it written.
func (t *Counter) SetExample(e Event) {
	l := t.log
	l.mu.Lock()
	t.pendingExample, t.latestExample = e, e
	l.pending = append(l.pending, t)
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default: // it is awake
	}
}

// tally finds or makes the one of a kind, under the lock.
func (l *Log) counterLocked(k Kind, now time.Time) *Counter {
	if t := l.kinds[k]; t != nil {
		return t
	}
	if len(l.kinds) >= maxKinds && now.Sub(l.lastSweep) >= time.Minute { // not each time: it looks at everything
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

// sweep forgets what has not come for long.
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

// Run writes lines until ctx ends.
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

// due takes out what may be written now. nil: there is nothing, and wait is when to look again.
func (l *Log) nextLine(now time.Time) (t *Counter, times int, event Event, wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wait = time.Hour
	first, next := -1, -1 // the first one whose cause is new, or that is not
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

// All returns the kinds that have come, the latest first: at most 500, and one more for each cause.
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

// bucket holds the lines that may be written now. It is full at first.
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

// Reason is a number for a sentence that is the same for all that differ in their numbers and quoted parts alone: these are the times, the addresses and what
// clients have said.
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
