// Package connectionlimit implements Envoy's connection limit filter, which
// limits the number of concurrent TCP sessions.
//
// When the limit has been reached, the filter closes new sessions, after a
// delay if one is configured. As in Envoy, it does not count sessions that were
// already open when the filter was added or changed.
//
// The filter is configured by
// envoy.extensions.filters.network.connection_limit.v3.ConnectionLimit and must
// precede tcp_proxy. In an HTTP chain the proxy fails closed, because HTTP
// tunnels are not tracked as sessions. Use the connection pool settings of a
// DestinationRule to limit HTTP traffic.
//
// A rejected session has the details over_connection_limit and is counted in
// connection_limit.<stat_prefix>.limited_connections.
package connectionlimit

import (
	"fmt"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/connection_limit/v3"
)

// NewNetworkFilterCompiler returns the filter's compiler. The filter registers
// its counter in stats.
func NewNetworkFilterCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.NetworkFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *limitv3.ConnectionLimit) (filter.NetworkFilter, error) {
			return &networkFilter{
				Named:          name,
				maxConnections: c.GetMaxConnections().GetValue(),
				closeDelay:     c.GetDelay().AsDuration(),
				disabled:       !callout.FeatureEnabled(c.GetRuntimeEnabled()),
				limitedConns:   stats.EnvoyCounter("connection_limit." + c.GetStatPrefix() + ".limited_connections"),
				openConns:      map[uint64]bool{},
			}, nil
		})
}

type networkFilter struct {
	filter.Named
	maxConnections uint64
	closeDelay     time.Duration
	disabled       bool
	limitedConns   *metrics.Counter

	mu        sync.Mutex
	openConns map[uint64]bool // keyed by connection ID
}

// TCPOnly implements [filter.TCPOnlyFilter].
func (f *networkFilter) TCPOnly() {}

func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.disabled || !c.MarkCounted(f) {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	full := uint64(len(f.openConns)) >= f.maxConnections
	// As in Envoy, a rejected connection also counts until it is closed.
	f.openConns[c.ID] = true
	if !full {
		return nil
	}
	f.limitedConns.Inc()
	return &filter.Denial{
		TerminationDetails: "over_connection_limit",
		CloseDelay:         f.closeDelay,
		Cause:              failures.RateLimited,
		Reason:             fmt.Sprintf("reached the limit of %d open connections set by filter %s", f.maxConnections, f.Name()),
	}
}

// ReportTCPSession is called with telemetry for a TCP connection. When the
// connection closes, the method removes it from the count of open connections.
func (f *networkFilter) ReportTCPSession(r *telemetry.Record, phase filter.TCPSessionPhase) {
	if phase == filter.SessionClosed {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.openConns, r.ConnectionID)
	}
}

// ReportInterval returns 0, because the filter needs no periodic reports.
func (f *networkFilter) ReportInterval() time.Duration { return 0 }
