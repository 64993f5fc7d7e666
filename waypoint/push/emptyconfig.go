package push

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// withdrawalWait is how long an empty configuration is held back. An istiod that has lost its view of the cluster mostly finds it again
// within a minute or two; a Gateway that was really deleted takes its pods with it.
const emptyConfigDelay = 3 * time.Minute

// withdrawal holds back a configuration that would leave a waypoint without any listener or any cluster. Nobody configures that for a pod
// that serves: it comes of an istiod that has lost its own view. Envoy closes its port at once.
//
// The empty configuration is taken after a while, or as soon as istiod says the same on another stream.
type emptyConfigGuard struct {
	log   *slog.Logger
	delay time.Duration

	mu           sync.Mutex
	delayed      config.UnappliedResource // what is held back; the zero value: nothing
	deadline     time.Time
	streamNumber uint64 // on which it came
	confirmed    bool   // on another one
}

// withdrawn tells what istiod has taken away altogether.
func detectEmptyConfig(active, next *compiled.Config) (config.UnappliedResource, bool) {
	all := func(removed, url string) (config.UnappliedResource, bool) {
		return config.UnappliedResource{
			Resource: "every " + removed, Reason: "istiod removed every " + removed, UsesLastGood: true, TypeURL: url,
		}, true
	}
	switch {
	case len(active.Listeners) > 0 && len(next.Listeners) == 0:
		return all("listener", xdsclient.TypeListener)
	case len(active.Clusters) > 0 && len(next.Clusters) == 0:
		return all("cluster", xdsclient.TypeCluster)
	}
	return config.UnappliedResource{}, false
}

// hold returns for how long next has to wait, 0 if it may take force now. stream is the number of the present stream to istiod.
func (w *emptyConfigGuard) remainingDelay(active, next *compiled.Config, stream uint64) time.Duration {
	removed, empty := detectEmptyConfig(active, next)
	w.mu.Lock()
	defer w.mu.Unlock()
	began := w.delayed.Resource != ""
	switch {
	case !empty:
		w.delayed = config.UnappliedResource{}
		return 0
	case !began:
		w.deadline, w.streamNumber, w.confirmed = time.Now().Add(w.delay), stream, false
	case w.confirmed || !time.Now().Before(w.deadline):
		w.log.Error("applied an empty configuration; no traffic is being served", "why", removed.Reason,
			"confirmed", w.confirmed)
		w.delayed = config.UnappliedResource{}
		return 0
	}
	w.delayed = removed
	return max(time.Until(w.deadline), time.Millisecond)
}

// confirm notes an answer of istiod about a type, after which next is still what it wants. It tells whether that changes anything.
func (w *emptyConfigGuard) confirm(typeURL string, active, next *compiled.Config, stream uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.delayed.TypeURL != typeURL || w.delayed.Resource == "" || w.confirmed || stream == w.streamNumber {
		return false
	}
	removed, empty := detectEmptyConfig(active, next)
	w.confirmed = empty && removed.TypeURL == typeURL
	return w.confirmed
}

// behind returns what is held back.
func (w *emptyConfigGuard) unapplied() []config.UnappliedResource {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.delayed.Resource == "" {
		return nil
	}
	held := w.delayed
	held.Reason = fmt.Sprintf("%s; the proxy will apply this change at %s, or earlier if istiod sends it again "+
		"after a reconnect", held.Reason, w.deadline.Format(time.RFC3339))
	return []config.UnappliedResource{held}
}
