// Package proxy has what filters take from the rest of the program.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package deps

import (
	"log/slog"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// Parts are for filters that need more than counters. Each uses those that concern it.
type Deps struct {
	Stats *metrics.Stats
	// Routes are for what routes have in their configuration, too: formats, expressions, and the node's name.
	Routes route.Options
	// Clusters lead to the services that filters ask, and Services is told when one begins to fail, and when it is well again. nil: nobody is.
	Clusters *cluster.Manager
	Services *callout.OutageTracker
	// Decisions and Denials are told what authorization services decide. nil: nobody is.
	Decisions *metrics.Decisions
	Denials   *rbac.DenialLogger
	// Budget accounts for memory that outlives a request, such as the state of a
	// script. Memory of a single request is reserved with Exchange.Hold, which
	// draws on the same budget. A nil Budget is unlimited.
	Budget *h2.Budget
	// Log gets what scripts log, their mistakes, and what few need to know. nil: silence.
	Log *slog.Logger
}

// WithDefaults returns a copy for the filters of one compiler to share, in which Log and Denials are there.
func (p Deps) WithDefaults() *Deps {
	if p.Log == nil {
		p.Log = slog.New(slog.DiscardHandler)
	}
	if p.Denials == nil {
		p.Denials = rbac.NewDenialLogger(nil)
	}
	return &p
}
