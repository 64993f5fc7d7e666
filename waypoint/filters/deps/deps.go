// Package deps holds the dependencies that filters need from the rest of the
// proxy.
package deps

import (
	"log/slog"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// Deps holds the parts of the proxy that filters use, such as metrics, clusters
// and the log. Each filter uses only some of them.
type Deps struct {
	Stats *metrics.Stats
	// RouteOptions holds the options for settings that filters have in common
	// with routes: format strings, expressions and the node's name.
	RouteOptions route.Options
	// Clusters provides connections to the external services that filters call.
	// Outages tracks when those services fail and recover, and may be nil.
	Clusters *cluster.Manager
	Outages  *callout.OutageTracker
	// AuthzDecisionMetrics and DenialLogger record the decisions of
	// authorization services. Both may be nil.
	AuthzDecisionMetrics *metrics.Decisions
	DenialLogger         *rbac.DenialLogger
	// MemoryBudget accounts for memory that outlives a request, such as the
	// state of a script. Memory of a single request is reserved with
	// Callbacks.NewReservation, which draws on the same budget. It may be nil.
	MemoryBudget filter.ProcessBudget
	// Log receives script output, script errors and other rarely needed
	// messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// WithDefaults returns a copy of d in which a nil Log or DenialLogger is
// replaced by one that logs nothing, and a nil MemoryBudget is unlimited. All
// filters that one filter.ConfigCompiler
// creates share the returned copy.
func (d Deps) WithDefaults() *Deps {
	if d.MemoryBudget == nil {
		d.MemoryBudget = filter.UnlimitedBudget{}
	}
	if d.Log == nil {
		d.Log = slog.New(slog.DiscardHandler)
	}
	if d.DenialLogger == nil {
		d.DenialLogger = rbac.NewDenialLogger(nil)
	}
	return &d
}
