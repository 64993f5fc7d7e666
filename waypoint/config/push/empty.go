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
			Resource:       "every " + removed,
			Reason:         "istiod removed every " + removed,
			ServesLastGood: true,
			TypeURL:        url,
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
func (d *emptyConfigDelayer) computeRemainingDelay(
	activeConfig, nextConfig *compiled.Config, stream uint64,
) time.Duration {
	removed, empty := emptiesConfig(activeConfig, nextConfig)
	d.mu.Lock()
	defer d.mu.Unlock()
	began := d.delayed.Resource != ""
	switch {
	case !empty:
		d.delayed = config.UnappliedResource{}
		return 0
	case !began:
		d.applyEmptyConfigAt = time.Now().Add(d.delay)
		d.receivedOnXDSStreamID = stream
		d.resent = false
	case d.resent || !time.Now().Before(d.applyEmptyConfigAt):
		d.log.Error("applied an empty configuration; no traffic is being served", "why", removed.Reason,
			"confirmed", d.resent)
		d.delayed = config.UnappliedResource{}
		return 0
	}
	d.delayed = removed
	return max(time.Until(d.applyEmptyConfigAt), time.Millisecond)
}

// confirmEmptyConfig reports whether an xDS response of type typeURL confirms a
// postponed removal of all listeners or all clusters. istiod confirms the
// removal by repeating it on a new xDS stream. Only the first confirmation
// returns true.
//
// nextConfig is the configuration that results from the response, and stream is
// the sequence number of the xDS stream that delivered it.
func (d *emptyConfigDelayer) confirmEmptyConfig(
	typeURL string, activeConfig, nextConfig *compiled.Config, stream uint64,
) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.delayed.TypeURL != typeURL || d.delayed.Resource == "" ||
		d.resent ||
		stream == d.receivedOnXDSStreamID {
		return false
	}
	removed, empty := emptiesConfig(activeConfig, nextConfig)
	d.resent = empty && removed.TypeURL == typeURL
	return d.resent
}

// describeDelayedConfig returns one entry if the proxy is postponing a push
// that removes all listeners or all clusters. The entry explains when the push
// will be applied. If no push is being postponed, the result is nil.
func (d *emptyConfigDelayer) describeDelayedConfig() []config.UnappliedResource {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.delayed.Resource == "" {
		return nil
	}
	held := d.delayed
	held.Reason = fmt.Sprintf("%s; the proxy will apply this change at %s, or earlier if istiod sends it again after a reconnect",
		held.Reason, d.applyEmptyConfigAt.Format(time.RFC3339))
	return []config.UnappliedResource{held}
}
