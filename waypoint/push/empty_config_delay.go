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

// emptyConfigDelay is how long an empty configuration is held back. An istiod
// that has lost its view of the cluster usually recovers within a minute or
// two. If the Gateway was really deleted, its pods are deleted too.
const emptyConfigDelay = 3 * time.Minute

// An emptyConfigDelayer postpones a push that would remove all listeners or all
// clusters from a serving waypoint. Such a push is presumably a mistake by an
// istiod that has lost its view of the Kubernetes cluster. Envoy would apply it
// and close its port immediately.
//
// The push is applied after a delay, or earlier if istiod sends the same empty
// configuration after a reconnect.
type emptyConfigDelayer struct {
	log   *slog.Logger
	delay time.Duration

	mu                    sync.Mutex
	delayed               config.UnappliedResource // zero if nothing is delayed
	applyEmptyConfigAt    time.Time
	receivedOnXDSStreamID uint64 // the stream that delivered it
	resent                bool   // repeated on another stream
}

// emptiesConfig reports whether nextConfig removes every listener or every
// cluster of activeConfig, and returns a description of the removal.
func emptiesConfig(activeConfig, nextConfig *compiled.Config) (config.UnappliedResource, bool) {
	all := func(removed, url string) (config.UnappliedResource, bool) {
		return config.UnappliedResource{
			Resource: "every " + removed, Reason: "istiod removed every " + removed,
			ServesLastGood: true, TypeURL: url,
		}, true
	}
	switch {
	case len(activeConfig.Listeners) > 0 && len(nextConfig.Listeners) == 0:
		return all("listener", xdsclient.TypeListener)
	case len(activeConfig.Clusters) > 0 && len(nextConfig.Clusters) == 0:
		return all("cluster", xdsclient.TypeCluster)
	}
	return config.UnappliedResource{}, false
}

// computeRemainingDelay returns how much longer the proxy must wait before it
// replaces activeConfig with nextConfig. The result is 0 unless nextConfig
// removes all listeners or all clusters. The first call with such a
// configuration starts the delay. stream is the sequence number of the current
// xDS stream, for detecting reconnects.
func (w *emptyConfigDelayer) computeRemainingDelay(
	activeConfig, nextConfig *compiled.Config, stream uint64,
) time.Duration {
	removed, empty := emptiesConfig(activeConfig, nextConfig)
	w.mu.Lock()
	defer w.mu.Unlock()
	began := w.delayed.Resource != ""
	switch {
	case !empty:
		w.delayed = config.UnappliedResource{}
		return 0
	case !began:
		w.applyEmptyConfigAt, w.receivedOnXDSStreamID, w.resent = time.Now().Add(w.delay), stream, false
	case w.resent || !time.Now().Before(w.applyEmptyConfigAt):
		w.log.Error("applied an empty configuration; no traffic is being served", "why", removed.Reason,
			"confirmed", w.resent)
		w.delayed = config.UnappliedResource{}
		return 0
	}
	w.delayed = removed
	return max(time.Until(w.applyEmptyConfigAt), time.Millisecond)
}

// confirmEmptyConfig reports whether an xDS response of type typeURL confirms a
// postponed removal of all listeners or all clusters. istiod confirms the
// removal by repeating it on a new xDS stream. Only the first confirmation
// returns true.
//
// nextConfig is the configuration that results from the response, and stream is
// the sequence number of the xDS stream that delivered it.
func (w *emptyConfigDelayer) confirmEmptyConfig(
	typeURL string, activeConfig, nextConfig *compiled.Config, stream uint64,
) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.delayed.TypeURL != typeURL || w.delayed.Resource == "" ||
		w.resent ||
		stream == w.receivedOnXDSStreamID {
		return false
	}
	removed, empty := emptiesConfig(activeConfig, nextConfig)
	w.resent = empty && removed.TypeURL == typeURL
	return w.resent
}

// describeDelayedConfig returns one entry if the proxy is postponing a push
// that removes all listeners or all clusters. The entry explains when the push
// will be applied. If no push is being postponed, the result is nil.
func (w *emptyConfigDelayer) describeDelayedConfig() []config.UnappliedResource {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.delayed.Resource == "" {
		return nil
	}
	held := w.delayed
	held.Reason = fmt.Sprintf("%s; the proxy will apply this change at %s, or earlier if istiod sends it again "+
		"after a reconnect", held.Reason, w.applyEmptyConfigAt.Format(time.RFC3339))
	return []config.UnappliedResource{held}
}
