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
const delayBeforeApplyingEmptyConfig = 3 * time.Minute

// An emptyConfigDelayer delays a configuration that would leave the waypoint
// with no listeners or no clusters. For a serving pod, such a configuration is
// not intentional; it comes from an istiod that has lost its view of the
// cluster. Envoy would close its port immediately.
//
// The empty configuration is applied after a delay, or as soon as istiod
// repeats it on another xDS stream.
type emptyConfigGuard struct {
	log   *slog.Logger
	delay time.Duration

	mu                       sync.Mutex
	delayedConfigDescription config.UnappliedResource // zero if nothing is delayed
	applyEmptyConfigAt       time.Time
	xdsStreamNumber          uint64 // the stream that delivered it
	repeatedOnNewXDSStream   bool   // repeated on another stream
}

// detectEmptyConfig reports whether nextConfig removes every listener or every
// cluster of activeConfig, and returns a description of the removal.
func removesAllListenersOrClusters(activeConfig, nextConfig *compiled.Config) (config.UnappliedResource, bool) {
	all := func(removed, url string) (config.UnappliedResource, bool) {
		return config.UnappliedResource{
			Resource: "every " + removed, Reason: "istiod removed every " + removed, ServesLastGoodVersion: true, TypeURL: url,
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

// remainingDelay returns how long nextConfig must still wait, or 0 if it may
// replace activeConfig now. It starts the delay when it first sees an empty
// configuration. The argument stream is the number of the current xDS stream.
func (w *emptyConfigGuard) timeUntilConfigMayApply(activeConfig, nextConfig *compiled.Config, stream uint64) time.Duration {
	removed, empty := removesAllListenersOrClusters(activeConfig, nextConfig)
	w.mu.Lock()
	defer w.mu.Unlock()
	began := w.delayedConfigDescription.Resource != ""
	switch {
	case !empty:
		w.delayedConfigDescription = config.UnappliedResource{}
		return 0
	case !began:
		w.applyEmptyConfigAt, w.xdsStreamNumber, w.repeatedOnNewXDSStream = time.Now().Add(w.delay), stream, false
	case w.repeatedOnNewXDSStream || !time.Now().Before(w.applyEmptyConfigAt):
		w.log.Error("applied an empty configuration; no traffic is being served", "why", removed.Reason,
			"confirmed", w.repeatedOnNewXDSStream)
		w.delayedConfigDescription = config.UnappliedResource{}
		return 0
	}
	w.delayedConfigDescription = removed
	return max(time.Until(w.applyEmptyConfigAt), time.Millisecond)
}

// confirmEmptyConfig checks an xDS response while an empty configuration is
// being delayed. It reports whether this response is the first to confirm that
// configuration, which istiod does by sending it again on a new xDS stream.
// nextConfig is the configuration that results from the response, and stream is
// the sequence number of the xDS stream.
func (w *emptyConfigGuard) confirmEmptyConfig(
	typeURL string, activeConfig, nextConfig *compiled.Config, stream uint64,
) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.delayedConfigDescription.TypeURL != typeURL || w.delayedConfigDescription.Resource == "" || w.repeatedOnNewXDSStream ||
		stream == w.xdsStreamNumber {
		return false
	}
	removed, empty := removesAllListenersOrClusters(activeConfig, nextConfig)
	w.repeatedOnNewXDSStream = empty && removed.TypeURL == typeURL
	return w.repeatedOnNewXDSStream
}

// unappliedResources returns a description of the delayed empty configuration,
// or nil if there is none.
func (w *emptyConfigGuard) describeDelayedConfig() []config.UnappliedResource {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.delayedConfigDescription.Resource == "" {
		return nil
	}
	held := w.delayedConfigDescription
	held.Reason = fmt.Sprintf("%s; the proxy will apply this change at %s, or earlier if istiod sends it again "+
		"after a reconnect", held.Reason, w.applyEmptyConfigAt.Format(time.RFC3339))
	return []config.UnappliedResource{held}
}
