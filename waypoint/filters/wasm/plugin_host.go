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

// Options holds the parts of the proxy that plugins depend on.
type Options struct {
	// Extensions lists the Go filters that are compiled into the binary.
	Extensions []extend.Extension
	// RateLimits provides the built-in extension "ratelimit", unless Extensions
	// has an extension with that name. It may be nil.
	RateLimits *callerlimit.Registry
	Stats      *metrics.Stats
	// Clusters provides the clusters for the plugins' HTTP and gRPC calls. If
	// it is nil, all such calls fail.
	Clusters *cluster.Manager
	// CEL resolves the attributes that plugins read with proxy_get_property. If
	// it is nil, those attributes are not found.
	CEL *cel.Env
	// PullSecrets holds the pull secrets of the plugins' images.
	PullSecrets *Secrets
	// Fetcher downloads modules. If it is nil, a default Fetcher is used.
	Fetcher *fetch.Fetcher
	// MemoryLimit returns the current memory limit of the process in bytes. If
	// it is nil or returns 0, a limit of 1 GiB is assumed.
	MemoryLimit func() int64
	// Budget limits the memory of the plugins' calls. If it is nil, there is no
	// limit.
	Budget *h2.Budget
	// If SkipModuleFetch is true, no modules are fetched, and each Wasm plugin
	// compiles to a no-op filter as if it had loaded.
	SkipModuleFetch bool
	// OnChange, if non-nil, is called from any goroutine when a filter that was
	// waiting for its module must be compiled again.
	OnChange func()
	// Log receives the plugins' log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// A pluginHost holds the state that all plugins of a proxy share.
type pluginHost struct {
	Options
	moduleLoadsBySource filter.WeakCache[string, moduleLoad] // by source, so each is fetched once
	sharedData          sharedStore
	customMetrics       metricRegistry
	fetchRetryDelay     time.Duration // initial delay before retrying a fetch

	memory *memoryPool

	// Running plugins, by name and configuration.
	runningPluginsByConfig filter.WeakCache[string, httpFilter]
	pluginStartupCache     filter.WeakCache[startupKey, pluginStartup]
	startingPluginCount    atomic.Int32 // startups in their first attempt
}

func newHost(o Options) *pluginHost {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Stats == nil {
		o.Stats = metrics.NewStats()
	}
	if o.Fetcher == nil {
		o.Fetcher = &fetch.Fetcher{}
	}
	return &pluginHost{Options: o, fetchRetryDelay: minRetryDelay, memory: newMemoryPool(o.MemoryLimit)}
}

func (h *pluginHost) notifyChange() {
	if h.OnChange != nil {
		go h.OnChange() // the caller may hold a lock that it needs
	}
}
