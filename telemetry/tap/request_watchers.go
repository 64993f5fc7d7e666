// Package tap streams completed requests to live watchers, such as the admin UI
// and "waypoint tap". It also keeps the latest unsuccessful requests; see
// [Recent].
//
// A watcher never blocks a request. A watcher that is slow, or whose filter
// matches more requests than a person can read, misses requests and can find
// out how many it missed. If there are no watchers, a request costs one atomic
// pointer load.
package tap

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

const (
	// MaxWatchers is the maximum number of concurrent watchers. It allows for a
	// few people with a few windows each.
	MaxWatchers = 8
	// PerSecond is the maximum number of requests that one watcher receives per
	// second. A person cannot read more, and a higher rate would add load to a
	// busy proxy.
	PerSecond = 100
	// watcherQueueSize is the number of requests that are buffered for a
	// watcher that is briefly slow.
	watcherQueueSize = 256
	// maxSummaryFieldBytes is the length in bytes to which client-controlled
	// strings are truncated.
	maxSummaryFieldBytes = 512
)

// ErrTooMany is returned by [Tap.Watch] if [MaxWatchers] watchers are already
// open.
var ErrTooMany = errors.New("too many tap sessions are open: close an admin UI tab or stop a waypoint tap command")

// A Tap is a live feed of completed requests. It sends a summary of each
// request to its subscribers, which are called watchers. The zero value is
// ready to use, and all methods are safe for concurrent use. [Tap.On] and
// [Tap.Observe] may be called on a nil *Tap.
type Tap struct {
	watchers atomic.Pointer[[]*Watcher]
	mu       sync.Mutex // serializes updates of watchers
}

// A Watcher is one subscription to a [Tap], created by [Tap.Watch].
type Watcher struct {
	// Requests delivers the requests that match the watcher's [Filter].
	Requests <-chan *Request

	tap                 *Tap
	filter              Filter
	requestQueue        chan *Request
	droppedRequestCount atomic.Uint64

	mu              sync.Mutex
	rateWindowStart time.Time
	windowCount     int
}

// Watch subscribes to the requests that match f. The caller must close the
// returned watcher. Watch returns [ErrTooMany] if the limit on watchers is
// reached.
func (t *Tap) Watch(f Filter) (*Watcher, error) {
	w := &Watcher{tap: t, filter: f, requestQueue: make(chan *Request, watcherQueueSize)}
	w.Requests = w.requestQueue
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

// Close unsubscribes the watcher. It may be called more than once.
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

// Missed returns the number of matching requests that were not delivered to the
// watcher since the previous call. A request is dropped if the watcher's rate
// limit ([PerSecond]) is exceeded, or if the watcher reads too slowly.
func (w *Watcher) Missed() uint64 { return w.droppedRequestCount.Swap(0) }

// On reports whether t has any watchers.
func (t *Tap) On() bool { return t != nil && t.watchers.Load() != nil }

// Observe sends a summary of the completed request or TCP session r to each
// watcher whose filter matches it. It does not block or retain r.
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
		if !w.allowUnderRateLimit(time.Now()) {
			w.droppedRequestCount.Add(1)
			continue
		}
		if made == nil {
			made = newRequestSummary(r)
		}
		select {
		case w.requestQueue <- made:
		default:
			w.droppedRequestCount.Add(1)
		}
	}
}

// allowUnderRateLimit counts one request against the watcher's rate limit and
// reports whether the request is within the limit for the current second.
func (w *Watcher) allowUnderRateLimit(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.rateWindowStart) >= time.Second {
		w.rateWindowStart = now
		w.windowCount = 0
	}
	w.windowCount++
	return w.windowCount <= PerSecond
}

// truncatedCopy returns a copy of at most maxSummaryFieldBytes of s. It copies
// because s may point into a request's buffers.
func truncatedCopy(s string) string { return copyUpTo(s, maxSummaryFieldBytes) }

// copyUpTo returns a copy of s that has at most limit bytes. If s is longer, the copy
// ends with an ellipsis.
func copyUpTo(s string, limit int) string {
	const mark = "…"
	if len(s) <= limit {
		return strings.Clone(s)
	}
	end := limit - len(mark)
	for end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + mark
}
