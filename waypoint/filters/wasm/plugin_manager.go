package wasm

import (
	"crypto/sha256"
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
)

// Options holds the parts of the proxy that plugins depend on.
type Options struct {
	// Extensions lists the Go filters that are compiled into the binary.
	Extensions []extend.Extension
	// RateLimits provides the built-in extension "ratelimit", unless Extensions
	// has an extension with that name. It may be nil.
	RateLimits *callerlimit.RateLimiterStore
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
	Budget filter.ProcessBudget
	// If ReplacePluginsWithNoops is true, no modules are fetched, and each Wasm
	// plugin compiles to a no-op filter as if it had loaded.
	ReplacePluginsWithNoops bool
	// OnRecompileNeeded, if non-nil, is called from any goroutine when a filter
	// that was waiting for its module must be compiled again.
	OnRecompileNeeded func()
	// Log receives the plugins' log messages. If it is nil, they are discarded.
	Log *slog.Logger
}

// A pluginManager holds the state that all plugins of a proxy share.
type pluginManager struct {
	Options
	// moduleFetchesBySource holds the fetches by source and pull secret.
	// loadedModules holds the successful ones by source alone, and invalidModules
	// holds each source's moduleLoadState.lastInvalid.
	moduleFetchesBySource filter.WeakMap[string, moduleLoadState]
	loadedModules         filter.WeakMap[string, moduleLoadState]
	invalidModules        filter.WeakMap[string, atomic.Pointer[loadResult]]
	modulesByContent      filter.WeakMap[[sha256.Size]byte, module]
	sharedData            crossPluginStore
	customMetrics         metricRegistry
	fetchRetryDelay       time.Duration // initial delay before retrying a fetch

	memory *memoryBudget

	// Running plugins, by name and configuration.
	runningPluginCache   filter.WeakMap[string, httpFilter]
	startupStateByPlugin filter.WeakMap[pluginStartupKey, startup]
	startingPluginCount  atomic.Int32 // startups in their first attempt
}

func newPluginManager(o Options) *pluginManager {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Stats == nil {
		o.Stats = metrics.NewStats()
	}
	if o.Budget == nil {
		o.Budget = filter.UnlimitedBudget{}
	}
	if o.Fetcher == nil {
		o.Fetcher = &fetch.Fetcher{}
	}
	return &pluginManager{Options: o, fetchRetryDelay: minRetryDelay, memory: newMemoryPool(o.MemoryLimit)}
}

func (pm *pluginManager) notifyChange() {
	if pm.OnRecompileNeeded != nil {
		go pm.OnRecompileNeeded() // the caller may hold a lock that it needs
	}
}
