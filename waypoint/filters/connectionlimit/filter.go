// Package connectionlimit bounds how many connections are open at the same time.
//
// What it does: closes a new TCP session when as many as are allowed are open, after a delay if one is configured. One that is open when the filter comes, or
// changes, is not counted, as in Envoy.
//
// Configured by: envoy.extensions.filters.network.connection_limit.v3.ConnectionLimit, before tcp_proxy. Refuses: a chain for HTTP, whose tunnels come and go
// without being sessions; connection pools of a DestinationRule bound those.
//
// Writes: details over_connection_limit; counter connection_limit.<stat_prefix>.limited_connections.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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

// Network returns the compiler.
func Network(stats *metrics.Stats) filter.Compiler[filter.Network] {
	return filter.NewCompiler(func(name filter.Named, c *limitv3.ConnectionLimit) (filter.Network, error) {
		return &networkFilter{
			Named: name, maxConnections: c.GetMaxConnections().GetValue(), delay: c.GetDelay().AsDuration(),
			disabled:  !callout.IsEnabled(c.GetRuntimeEnabled()),
			limited:   stats.EnvoyCounter("connection_limit." + c.GetStatPrefix() + ".limited_connections"),
			openConns: map[uint64]bool{},
		}, nil
	})
}

type networkFilter struct {
	filter.Named
	maxConnections uint64
	delay          time.Duration
	disabled       bool
	limited        *metrics.Counter

	mu        sync.Mutex
	openConns map[uint64]bool // connections, by their numbers
}

// SessionsOnly implements [filter.SessionFilter].
func (f *networkFilter) TCPOnly() {}

func (f *networkFilter) Connect(c *filter.Conn) *filter.Denial {
	if f.disabled || !c.CountOnce(f) {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	full := uint64(len(f.openConns)) >= f.maxConnections
	f.openConns[c.ID] = true // one that is held before it is closed counts too, as in Envoy
	if !full {
		return nil
	}
	f.limited.Inc()
	return &filter.Denial{Details: "over_connection_limit", Delay: f.delay, Cause: failures.RateLimited,
		Reason: fmt.Sprintf("reached the limit of %d open connections set by filter %s", f.maxConnections, f.Name())}
}

// Report hears of the session's end.
func (f *networkFilter) Report(r *telemetry.Record, phase filter.SessionPhase) {
	if phase == filter.SessionClosed {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.openConns, r.ConnectionID)
	}
}

// Interval is that of a filter that needs no reports in between.
func (f *networkFilter) Interval() time.Duration { return 0 }
