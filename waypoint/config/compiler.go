package config

import (
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/pacing"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// Options supplies the compilers and settings that are defined outside this
// package.
type Options struct {
	// FilterRegistry compiles HTTP and network filters. A filter that is
	// neither registered nor known to be safe to skip makes its chain fail
	// closed.
	FilterRegistry filter.CompilerRegistry
	// DryRunProber measures dry-run policies. It may be nil.
	DryRunProber filter.DryRunProber
	// RouteOptions holds the base options for compiling routes and local reply
	// configuration. Each chain adds its own settings to a copy.
	RouteOptions route.Options
	// CompileAccessLogs compiles access loggers. Its notes are added to the
	// report, and an error makes the chain fail closed. If it is nil, chains
	// have no loggers and the report notes this.
	CompileAccessLogs func([]*accesslogv3.AccessLog) (logs []filter.AccessLogger, notes []string, err error)
	// CompileTracer compiles the tracing and request_id_extension fields of a
	// connection manager that enables tracing. An error is reported, and the
	// chain serves without tracing. If it is nil, nothing is traced.
	CompileTracer func(*hcmv3.HttpConnectionManager) (t *tracing.Tracer, notes []string, err error)
	// CheckSecret returns nil if the named secret is available, and the reason
	// if it is not. A cluster whose newest version needs a missing secret keeps
	// its previous version. If CheckSecret is nil, all secrets are assumed to
	// be available.
	CheckSecret func(name string) error
	// EnableFilterChainWarming makes a chain wait for resources that have not
	// arrived yet. If it is false, such a chain fails closed immediately.
	EnableFilterChainWarming bool
	// LocalPeerBaggageHeader describes this proxy to upstream proxies when a
	// filter is configured to send it. See peermetadata.Baggage.
	LocalPeerBaggageHeader string
}

func (o *Options) compileAccessLogs(logs []*accesslogv3.AccessLog) ([]filter.AccessLogger, []string, error) {
	if len(logs) == 0 {
		return nil, nil, nil
	}
	if o.CompileAccessLogs == nil {
		return nil, []string{"access_log: this binary was built without access log support"}, nil
	}
	return o.CompileAccessLogs(logs)
}

// A Compiler compiles xDS resources into Configs. It caches the compiled parts,
// so that the cost of each compilation is proportional to the change. A
// Compiler is not safe for concurrent use, but the Configs that it returns are.
type Compiler struct {
	compileCache
	opt          Options
	fieldCounter *xdsFieldCounter
	loops        routingLoopDetector
	latestConfig *compiled.Config
	// fullReport and problemsOnlyReport describe the latest Config. They are
	// computed on first use.
	fullReport, problemsOnlyReport *Report
	// changedClusterNames names the clusters that the last compilation may have
	// changed.
	changedClusterNames []string
	// nextWarmingDeadline is when the first warming chain times out, or zero.
	nextWarmingDeadline time.Time

	noFallback bool // for tests: never use a last good version
}

// New returns a Compiler with an empty cache.
func New(o Options) *Compiler {
	return &Compiler{
		compileCache: newCompileCache(),
		opt:          o,
		fieldCounter: newFieldCounter(),
		latestConfig: &compiled.Config{Clusters: map[string]*compiled.Cluster{}},
	}
}

// Changes maps a type URL to the names of the resources that were added,
// changed or removed.
type Changes map[string][]string

// Len returns the total number of names of all types.
func (c Changes) Len() int {
	n := 0
	for _, names := range c {
		n += len(names)
	}
	return n
}

// Compile compiles the xDS resources res, and returns the resulting Config and
// a report of unsupported settings. It never fails; a listener, filter chain or
// cluster that cannot be compiled fails closed instead. Compile examines every
// resource to detect changes. [Compiler.CompileIncrementally] avoids that cost.
func (c *Compiler) Compile(res Resources) (*compiled.Config, *Report) {
	all := Changes{ // all current and previous resources
		TypeListener: slices.AppendSeq(slices.Collect(maps.Keys(res.Listeners)), maps.Keys(c.listeners)),
		TypeCluster:  slices.AppendSeq(slices.Collect(maps.Keys(res.Clusters)), maps.Keys(c.clusters)),
	}
	return c.CompileIncrementally(res, all), c.Report()
}

// CompileIncrementally is like [Compiler.Compile], but examines only the
// resources in changed. All other resources must be the same as in the previous
// compilation.
func (c *Compiler) CompileIncrementally(res Resources, changed Changes) *compiled.Config {
	co := c.newResourceGraph(&res)
	if len(changed[TypeListener])+len(changed[TypeRoute])+len(changed[TypeExtension]) > 0 {
		co.compileListeners()
		c.pruneExtensions()
	}
	co.classifyInternalListeners()
	config := &compiled.Config{
		Version:           c.latestConfig.Version + 1,
		InternalListeners: map[string]*compiled.InternalListener{},
	}
	config.Clusters = co.compileClusters(changed)
	co.breakRoutingCycles(config)
	c.nextWarmingDeadline = time.Time{}
	for _, name := range slices.Sorted(maps.Keys(c.listeners)) {
		ls := c.listeners[name]
		c.updateWarmingChains(ls, config)
		if ls.socketListener != nil {
			config.Listeners = append(config.Listeners, ls.socketListener)
		}
		if ls.internalListener != nil {
			config.InternalListeners[name] = ls.internalListener
		}
	}
	c.prevListeners = co.internalListeners
	c.latestConfig = config
	c.fullReport = nil
	c.problemsOnlyReport = nil
	return config
}

// RecompiledClusterNames returns the names of the clusters that the last
// compilation may have added, changed or removed. All other clusters are the
// same as in the previous Config.
func (c *Compiler) RecompiledClusterNames() []string { return c.changedClusterNames }

// A compilation holds the state of one compilation: the resources, which refer
// to one another by name, and the references resolved so far.
type compilation struct {
	*Compiler
	resources           *Resources
	commonSettingsCache *compiledSettingsCache
	internalListeners   map[string]resolvedInternalListener // by internal listener name
	pacer               pacing.Pacer
}

func (c *Compiler) newResourceGraph(res *Resources) *compilation {
	return &compilation{
		Compiler:            c,
		resources:           res,
		commonSettingsCache: newCompiledSettingsCache(),
		internalListeners:   map[string]resolvedInternalListener{},
	}
}

// compileListeners brings the compiled listeners up to date. It drops the
// removed listeners. It recompiles a listener if its resource has changed, or
// if a resource that one of its filter chains depends on has changed.
func (co *compilation) compileListeners() {
	maps.DeleteFunc(co.listeners, func(name string, _ *compiledListener) bool {
		_, exists := co.resources.Listeners[name]
		return !exists
	})
	for name, r := range co.resources.Listeners {
		old := co.listeners[name]
		if old != nil && equalByteSliceLists(old.serializedProtoChunks, r.serializedChunks()) &&
			!slices.ContainsFunc(old.chains, func(ch *compiledChain) bool {
				return !co.depsUnchanged(&ch.dependencies)
			}) {
			old.droppedSettings = r.droppedSettings
			continue
		}
		co.listeners[name] = co.compileListener(name, r, old)
	}
}

// compileClusters returns all clusters by name. It recompiles only the clusters
// that the resources in changed can affect.
func (co *compilation) compileClusters(changed Changes) map[string]*compiled.Cluster {
	co.changedClusterNames = slices.Collect(maps.Keys(co.clustersToRecompile(changed)))
	if len(co.changedClusterNames) == 0 {
		return co.latestConfig.Clusters
	}
	all := maps.Clone(co.latestConfig.Clusters) // requests are reading the old map
	for _, name := range co.changedClusterNames {
		co.pacer.Step()
		if _, ok := co.resources.Clusters[name]; ok {
			all[name] = co.compileCluster(name)
		} else {
			delete(all, name)
			co.removeCluster(name)
		}
	}
	return all
}
