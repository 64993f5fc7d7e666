package wasm

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callerlimit"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/fetch"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// Options are what plugins take from the program.
type Options struct {
	// Extensions are the filters that are compiled in.
	Extensions []extend.Extension
	// RateLimits provides the built-in extension "ratelimit", unless Extensions has
	// one of that name. It may be nil.
	RateLimits *callerlimit.Registry
	Stats      *metrics.Stats
	// Clusters are for calls; nil: there are none.
	Clusters *cluster.Manager
	// CEL finds what get_property asks for; nil: nothing.
	CEL *cel.Env
	// Secrets has the pull secrets of images.
	Secrets *Secrets
	// Fetch gets modules.
	Fetcher *fetch.Fetcher
	// MemoryLimit returns the current memory limit of the process in bytes. If it
	// is nil or returns 0, a limit of 1 GiB is assumed.
	MemoryLimit func() int64
	// Budget limits the memory of the plugins' calls. If it is nil, there is no limit.
	Budget *h2.Budget
	// Offline: nothing is fetched, and plugins count as being there.
	Offline bool
	// Changed is called, from any goroutine, when a filter that waited for its module is to be compiled again. nil: nobody does that.
	OnChange func()
	// Log is theirs. nil: silence.
	Log *slog.Logger
}

// host is what all plugins of a program have in common.
type host struct {
	Options
	modules       filter.WeakCache[string, moduleLoad] // by their source; each is fetched once
	sharedData    sharedStore
	customMetrics metricRegistry
	retryDelay    time.Duration // before a module is fetched again that could not be had

	memory *memoryPool

	filters       filter.WeakCache[string, httpFilter] // running plugins, by name and configuration
	startups      filter.WeakCache[startupKey, startup]
	startingCount atomic.Int32 // how many startups are in their first attempt
}

func newHost(o Options) *host {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Stats == nil {
		o.Stats = metrics.NewStats()
	}
	if o.Fetcher == nil {
		o.Fetcher = &fetch.Fetcher{}
	}
	return &host{Options: o, retryDelay: minRetryDelay, memory: newMemoryPool(o.MemoryLimit)}
}

func (h *host) notifyChange() {
	if h.OnChange != nil {
		go h.OnChange() // the caller may hold what that needs
	}
}
