package config

import (
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// Options are the parts that compile what this package does not know.
type Options struct {
	// Filters compiles HTTP and network filters. What is neither in it nor known to be inert refuses its chain.
	Filters filter.Registry
	// Routes is what all routes, and the pages for answers of the proxy's own, are compiled with. A chain adds what it knows itself.
	Routes route.Options
	// AccessLog compiles loggers. notes go to the report; an error refuses the chain. nil: a chain with loggers gets none and
	// the report says so.
	CompileAccessLogs func([]*accesslogv3.AccessLog) (logs []filter.AccessLog, notes []string, err error)
	// Tracer compiles tracing and request_id_extension of a manager that has tracing; nil: nothing is traced. An error is
	// reported and the chain serves untraced.
	CompileTracer func(*hcmv3.HttpConnectionManager) (t *tracing.Tracer, notes []string, err error)
	// Secret says why a secret is not there, nil if it is. A cluster whose newest version needs one that is missing stays as it was. nil: all
	// secrets are there.
	CheckSecret func(name string) error
	// WarmChains makes a chain wait for resources that have not arrived yet. If it
	// is false, such a chain fails closed immediately.
	WarmChains bool
	// Baggage is what the proxy says of itself to the endpoints' proxies, if it is asked to; see peermetadata.Baggage.
	Baggage string
}

func (o *Options) compileAccessLogs(logs []*accesslogv3.AccessLog) ([]filter.AccessLog, []string, error) {
	if len(logs) == 0 {
		return nil, nil, nil
	}
	if o.CompileAccessLogs == nil {
		return nil, []string{"access_log: this binary was built without access log support"}, nil
	}
	return o.CompileAccessLogs(logs)
}

// A Compiler turns resources into Programs and keeps their parts, so that the next one costs what has changed. It is for one goroutine; the
// Programs are for all.
type Compiler struct {
	compileCache
	opt     Options
	counter *fieldCounter
	cycles  cycleState
	latest  *compiled.Config
	// report and faults are on that Program; nil until somebody asks.
	report, faults *Report
	// touched are the clusters that the last Compile looked at.
	touchedClusters []string
	// nextWarmingDeadline is when the first warming chain times out, or zero.
	nextWarmingDeadline time.Time

	disableLastGood bool // for tests: nothing serves in the place of what is refused
}

// New returns a compiler without a past.
func New(o Options) *Compiler {
	return &Compiler{
		compileCache: newCompileCache(), opt: o, counter: newFieldCounter(),
		latest: &compiled.Config{Clusters: map[string]*compiled.Cluster{}},
	}
}

// Changes names resources that have come, changed or gone, by type URL.
type Changes map[string][]string

// Len is the number of names, of all types.
func (c Changes) Len() int {
	n := 0
	for _, names := range c {
		n += len(names)
	}
	return n
}

// Compile makes the Program of the resources. It does not fail: what cannot be compiled is refused where it stands.
// It finds out by itself what has changed; [Compiler.CompileChanged] need not look.
func (c *Compiler) Compile(res Resources) (*compiled.Config, *Report) {
	all := Changes{ // what there is, and what there was
		TypeListener: slices.AppendSeq(slices.Collect(maps.Keys(res.Listeners)), maps.Keys(c.listeners)),
		TypeCluster:  slices.AppendSeq(slices.Collect(maps.Keys(res.Clusters)), maps.Keys(c.clusters)),
	}
	return c.CompileChanged(res, all), c.Report()
}

// CompileChanged is [Compiler.Compile] for a caller who knows what may have changed since the last time; what is not in changed
// must be as it was.
func (c *Compiler) CompileChanged(res Resources, changed Changes) *compiled.Config {
	g := c.newGraph(&res)
	if len(changed[TypeListener])+len(changed[TypeRoute])+len(changed[TypeExtension]) > 0 {
		g.compileListeners()
	}
	g.resolveInternalListeners()
	p := &compiled.Config{Version: c.latest.Version + 1, InternalListeners: map[string]*compiled.InternalListener{}}
	p.Clusters = g.compileClusters(changed)
	g.breakCycles(p)
	c.nextWarmingDeadline = time.Time{}
	for _, name := range slices.Sorted(maps.Keys(c.listeners)) {
		ls := c.listeners[name]
		c.updateWarming(ls, p)
		if ls.socket != nil {
			p.Listeners = append(p.Listeners, ls.socket)
		}
		if ls.internal != nil {
			p.InternalListeners[name] = ls.internal
		}
	}
	c.prevTargets, c.latest, c.report, c.faults = g.listenerTargets, p, nil, nil
	return p
}

// Touched returns the clusters that the last Compile made or looked at, those that are gone included: all others are in its
// Program as in the one before.
func (c *Compiler) TouchedClusters() []string { return c.touchedClusters }

// graph is the resources of one Compile, which lead to one another by names, and what has been found out about them.
type resourceGraph struct {
	*Compiler
	res             *Resources
	shared          *sharedParts
	listenerTargets map[string]listenerTarget // of internal listeners, by name
}

func (c *Compiler) newGraph(res *Resources) *resourceGraph {
	return &resourceGraph{Compiler: c, res: res, shared: newSharedParts(), listenerTargets: map[string]listenerTarget{}}
}

// compileListeners compiles the listeners that are not what they were, nor made of the same.
func (g *resourceGraph) compileListeners() {
	maps.DeleteFunc(g.listeners, func(name string, _ *compiledListener) bool {
		_, exists := g.res.Listeners[name]
		return !exists
	})
	for name, r := range g.res.Listeners {
		old := g.listeners[name]
		if old != nil && equalParts(old.rawParts, r.rawParts()) &&
			!slices.ContainsFunc(old.chains, func(ch *compiledChain) bool { return !g.inputsUnchanged(&ch.inputs) }) {
			continue
		}
		g.listeners[name] = g.compileListener(name, r, old)
	}
}

// compileClusters returns the clusters by name. Those that no change touches are what they were.
func (g *resourceGraph) compileClusters(changed Changes) map[string]*compiled.Cluster {
	g.touchedClusters = slices.Collect(maps.Keys(g.affectedClusters(changed)))
	if len(g.touchedClusters) == 0 {
		return g.latest.Clusters
	}
	all := maps.Clone(g.latest.Clusters) // requests read the old ones
	for _, name := range g.touchedClusters {
		if _, ok := g.res.Clusters[name]; ok {
			all[name] = g.compileCluster(name)
		} else {
			delete(all, name)
			g.removeCluster(name)
		}
	}
	return all
}
