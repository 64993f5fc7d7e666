// Package tap shows requests as they end, to whoever looks: a page in the browser, or `waypoint tap`.
//
// Nobody is waited for. A watcher that is slow, or that has asked for more than a person can read, misses requests, and is told how many. While nobody
// watches, a request costs one load of a pointer.
package tap

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

const (
	// MaxWatchers is how many may look at the same time: some people, each with a few windows.
	MaxWatchers = 8
	// PerSecond is how many requests a watcher gets in a second. Nobody reads more, and a busy proxy would be busy with this.
	PerSecond = 100
	// queue is how many wait for a watcher that is slow for a moment.
	watcherQueueSize = 256
	// longest is how many bytes are kept of a text that clients choose.
	maxStringBytes = 512
)

// ErrTooMany is returned when MaxWatchers look already.
var ErrTooMany = errors.New("too many tap sessions are open: close an admin UI tab or stop a waypoint tap command")

// Tap hands finished requests on to watchers. The zero value is ready; all methods may be called from any goroutine, and those of a nil *Tap do nothing.
type Tap struct {
	watchers atomic.Pointer[[]*Watcher]
	mu       sync.Mutex // who changes watchers
}

// Watcher is somebody who looks.
type Watcher struct {
	// Requests are those that Filter lets through.
	Requests <-chan *Request

	tap    *Tap
	filter Filter
	ch     chan *Request
	missed atomic.Uint64

	mu          sync.Mutex
	windowStart time.Time
	windowCount int
}

// Watch begins to look. The caller closes the watcher.
func (t *Tap) Watch(f Filter) (*Watcher, error) {
	w := &Watcher{tap: t, filter: f, ch: make(chan *Request, watcherQueueSize)}
	w.Requests = w.ch
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []*Watcher
	if now := t.watchers.Load(); now != nil {
		all = slices.Clone(*now)
	}
	if len(all) >= MaxWatchers {
		return nil, ErrTooMany
	}
	all = append(all, w)
	t.watchers.Store(&all)
	return w, nil
}

// Close ends the looking. It may be called more than once.
func (w *Watcher) Close() {
	t := w.tap
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.watchers.Load()
	if now == nil {
		return
	}
	all := slices.DeleteFunc(slices.Clone(*now), func(o *Watcher) bool { return o == w })
	if len(all) == 0 {
		t.watchers.Store(nil)
		return
	}
	t.watchers.Store(&all)
}

// Missed is how many requests were left out since the last call, because they were too many.
func (w *Watcher) Missed() uint64 { return w.missed.Swap(0) }

// On tells whether anybody looks.
func (t *Tap) On() bool { return t != nil && t.watchers.Load() != nil }

// Observe shows a request, or a TCP session, that is over. Nothing of r is kept.
func (t *Tap) Observe(r *telemetry.Record) {
	if t == nil {
		return
	}
	all := t.watchers.Load()
	if all == nil {
		return
	}
	var made *Request
	for _, w := range *all {
		if !w.filter.Match(r) {
			continue
		}
		if !w.allowRequest(time.Now()) {
			w.missed.Add(1)
			continue
		}
		if made == nil {
			made = newRequest(r)
		}
		select {
		case w.ch <- made:
		default:
			w.missed.Add(1)
		}
	}
}

// take tells whether this second has room for one more.
func (w *Watcher) allowRequest(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.windowStart) >= time.Second {
		w.windowStart, w.windowCount = now, 0
	}
	w.windowCount++
	return w.windowCount <= PerSecond
}

// text is a copy of s, which may be part of the memory of a request.
func truncatedCopy(s string) string { return strings.Clone(s[:min(len(s), maxStringBytes)]) }
