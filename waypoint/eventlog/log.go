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
	again = 10 * time.Second
	// linesPerSecond bounds the lines about what is known, and burst those that come at once. What is new has as many again, and more at once: a
	// configuration can break many things in many ways.
	linesPerSecond, burst, burstOfNews = 2, 5, 20
	// maxKinds bounds what is told apart, and maxReasons the reasons of one cause at one place: clients may have a say in them.
	maxKinds, maxReasons = 500, 10
	// forgetAfter is how long a kind is remembered that does not come again.
	forgetAfter = time.Hour
)

// A Kind groups the events that are counted together. Reason is the only field
// that may depend on text that a client chooses.
type Kind struct {
	What   string // the cause of a failure, or the policy
	Where  string // a cluster, a filter chain, or a client's identity
	Chain  string // the filter chain, which separates Services
	Route  string
	Reason uint64 // of [Reason]; 0: there is one reason only
}

// Event is an example of its kind, with strings of its own.
type Event interface {
	// Line is what the log says.
	Line() (level slog.Level, message string, attrs []slog.Attr)
}

// Log counts events and writes lines. All methods may be called from any goroutine.
type Log struct {
	log  *slog.Logger
	wake chan struct{}

	mu      sync.Mutex
	kinds   map[Kind]*Tally
	heard   map[Kind]*time.Time // when something was told last, by what and reason alone
	reasons map[Kind]int        // how many a place has
	waiting []*Tally            // those that have something to tell, the first one first
	old     bucket
	news    bucket
	swept   time.Time
}

// Tally counts the events of a kind.
type Tally struct {
	log   *Log
	kind  Kind
	count uint64
	last  time.Time
	shown Event // the latest example

	times int        // since the last line
	next  Event      // the example that the next line has
	asked bool       // somebody is making it
	told  time.Time  // when the last line was written
	heard *time.Time // likewise, of all kinds with the same cause and reason
}

// Seen is what is known of a kind.
type Seen struct {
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
		log: log, wake: make(chan struct{}, 1), kinds: map[Kind]*Tally{}, heard: map[Kind]*time.Time{}, reasons: map[Kind]int{},
		old: bucket{size: burst}, news: bucket{size: burstOfNews},
	}
}

// Count counts an event. If the next line needs an example, it returns where to [Tally.Show] this one; nil: it does not.
func (l *Log) Count(k Kind) *Tally {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.tally(k, now)
	t.count++
	t.times++
	t.last = now
	if t.asked {
		return nil
	}
	t.asked = true
	return t
}

// Show makes e the example of the kind, and has it written.
func (t *Tally) Show(e Event) {
	l := t.log
	l.mu.Lock()
	t.next, t.shown = e, e
	l.waiting = append(l.waiting, t)
	l.mu.Unlock()
	select {
	case l.wake <- struct{}{}:
	default: // it is awake
	}
}

// tally finds or makes the one of a kind, under the lock.
func (l *Log) tally(k Kind, now time.Time) *Tally {
	if t := l.kinds[k]; t != nil {
		return t
	}
	if len(l.kinds) >= maxKinds && now.Sub(l.swept) >= time.Minute { // not each time: it looks at everything
		l.sweep(now)
	}
	place := k
	place.Reason = 0
	if len(l.kinds) >= maxKinds {
		k = Kind{What: k.What}
	} else if k.Reason != 0 && l.reasons[place] >= maxReasons {
		k = place
	}
	if t := l.kinds[k]; t != nil {
		return t
	}
	l.reasons[place]++
	cause := Kind{What: k.What, Reason: k.Reason}
	if l.heard[cause] == nil {
		l.heard[cause] = new(time.Time)
	}
	t := &Tally{log: l, kind: k, heard: l.heard[cause]}
	l.kinds[k] = t
	return t
}

// sweep forgets what has not come for long.
func (l *Log) sweep(now time.Time) {
	l.swept = now
	maps.DeleteFunc(l.kinds, func(_ Kind, t *Tally) bool { return !t.asked && now.Sub(t.last) > forgetAfter })
	clear(l.reasons)
	used := map[*time.Time]bool{}
	for k, t := range l.kinds {
		k.Reason = 0
		l.reasons[k]++
		used[t.heard] = true
	}
	maps.DeleteFunc(l.heard, func(_ Kind, at *time.Time) bool { return !used[at] })
}

// Run writes lines until ctx ends.
func (l *Log) Run(ctx context.Context) error {
	timer := time.NewTimer(again)
	defer timer.Stop()
	for {
		t, times, event, wait := l.due(time.Now())
		if t != nil {
			l.write(event, times)
			continue
		}
		timer.Reset(wait)
		select {
		case <-l.wake:
		case <-timer.C:
		case <-ctx.Done():
			for t, times, event, _ := l.due(time.Now()); t != nil; t, times, event, _ = l.due(time.Now()) {
				l.write(event, times)
			}
			return nil
		}
	}
}

func (l *Log) write(e Event, times int) {
	level, message, attrs := e.Line()
	if times > 1 {
		attrs = append(attrs, slog.Int("times", times))
	}
	l.log.LogAttrs(context.Background(), level, message, attrs...)
}

// due takes out what may be written now. nil: there is nothing, and wait is when to look again.
func (l *Log) due(now time.Time) (t *Tally, times int, event Event, wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wait = time.Hour
	first, next := -1, -1 // the first one whose cause is new, or that is not
	for i, t := range l.waiting {
		left := t.told.Add(again).Sub(now)
		switch {
		case left > 0:
			wait = min(wait, left)
		case now.Sub(*t.heard) > forgetAfter && first < 0:
			first = i
		case next < 0 || t.told.IsZero() && !l.waiting[next].told.IsZero():
			next = i
		}
	}
	var i int
	switch {
	case first >= 0 && l.news.take(now):
		i = first
	case next >= 0 && l.old.take(now):
		i = next
	case first >= 0 || next >= 0:
		return nil, 0, nil, time.Second / linesPerSecond
	default:
		return nil, 0, nil, wait
	}
	t = l.waiting[i]
	l.waiting = slices.Delete(l.waiting, i, i+1)
	times, event = t.times, t.next
	t.next, t.times, t.asked, t.told, *t.heard = nil, 0, false, now, now
	return t, times, event, 0
}

// All returns the kinds that have come, the latest first: at most 500, and one more for each cause.
func (l *Log) All() []Seen {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]Seen, 0, len(l.kinds))
	for _, t := range l.kinds {
		if t.shown != nil {
			all = append(all, Seen{t.kind, t.shown, t.count, t.last})
		}
	}
	slices.SortFunc(all, func(a, b Seen) int { return b.Last.Compare(a.Last) })
	return all
}

// bucket holds the lines that may be written now. It is full at first.
type bucket struct {
	size, used float64
	at         time.Time
}

func (b *bucket) take(now time.Time) bool {
	b.used = max(b.used-now.Sub(b.at).Seconds()*linesPerSecond, 0)
	b.at = now
	if b.used > b.size-1 {
		return false
	}
	b.used++
	return true
}

// Reason is a number for a sentence that is the same for all that differ in their numbers and quoted parts alone: these are the times, the addresses and what
// clients have said.
func Reason(sentence string) uint64 {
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
