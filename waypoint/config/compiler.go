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
	AccessLog func([]*accesslogv3.AccessLog) (logs []filter.AccessLog, notes []string, err error)
	// Tracer compiles tracing and request_id_extension of a manager that has tracing; nil: nothing is traced. An error is
	// reported and the chain serves untraced.
	Tracer func(*hcmv3.HttpConnectionManager) (t *tracing.Tracer, notes []string, err error)
	// Secret says why a secret is not there, nil if it is. A cluster whose newest version needs one that is missing stays as it was. nil: all
	// secrets are there.
	Secret func(name string) error
	// WarmChains makes a chain wait for resources that have not arrived yet. If it
	// is false, such a chain fails closed immediately.
	WarmChains bool
	// Baggage is what the proxy says of itself to the endpoints' proxies, if it is asked to; see peermetadata.Baggage.
	Baggage string
}

func (o *Options) accessLogs(logs []*accesslogv3.AccessLog) ([]filter.AccessLog, []string, error) {
	if len(logs) == 0 {
		return nil, nil, nil
	}
	if o.AccessLog == nil {
		return nil, []string{"access_log: this binary was built without access log support"}, nil
	}
	return o.AccessLog(logs)
}

// A Compiler turns resources into Programs and keeps their parts, so that the next one costs what has changed. It is for one goroutine; the
// Programs are for all.
type Compiler struct {
	memo
	opt     Options
	census  *census
	circles circles
	program *compiled.Program
	// report and faults are on that Program; nil until somebody asks.
	report, faults *Report
	// touched are the clusters that the last Compile looked at.
	touched []string
	// nextWarmingDeadline is when the first warming chain times out, or zero.
	nextWarmingDeadline time.Time

	forgetful bool // for tests: nothing serves in the place of what is refused
}

// New returns a compiler without a past.
func New(o Options) *Compiler {
	return &Compiler{memo: newMemo(), opt: o, census: newCensus(), program: &compiled.Program{Clusters: map[string]*compiled.Cluster{}}}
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
func (c *Compiler) Compile(res Resources) (*compiled.Program, *Report) {
	all := Changes{ // what there is, and what there was
		TypeListener: slices.AppendSeq(slices.Collect(maps.Keys(res.Listeners)), maps.Keys(c.listeners)),
		TypeCluster:  slices.AppendSeq(slices.Collect(maps.Keys(res.Clusters)), maps.Keys(c.clusters)),
	}
	return c.CompileChanged(res, all), c.Report()
}

// CompileChanged is [Compiler.Compile] for a caller who knows what may have changed since the last time; what is not in changed
// must be as it was.
func (c *Compiler) CompileChanged(res Resources, changed Changes) *compiled.Program {
	g := c.graph(&res)
	if len(changed[TypeListener])+len(changed[TypeRoute])+len(changed[TypeExtension]) > 0 {
		g.compileListeners()
	}
	g.followListeners()
	p := &compiled.Program{Version: c.program.Version + 1, Dispatches: map[string]*compiled.Dispatch{}}
	p.Clusters = g.compileClusters(changed)
	g.breakCircles(p)
	c.nextWarmingDeadline = time.Time{}
	for _, name := range slices.Sorted(maps.Keys(c.listeners)) {
		ls := c.listeners[name]
		c.updateWarming(ls, p)
		if ls.socket != nil {
			p.Listeners = append(p.Listeners, ls.socket)
		}
		if ls.dispatch != nil {
			p.Dispatches[name] = ls.dispatch
		}
	}
	c.led, c.program, c.report, c.faults = g.targets, p, nil, nil
	return p
}

// Touched returns the clusters that the last Compile made or looked at, those that are gone included: all others are in its
// Program as in the one before.
func (c *Compiler) Touched() []string { return c.touched }

// graph is the resources of one Compile, which lead to one another by names, and what has been found out about them.
type graph struct {
	*Compiler
	res     *Resources
	common  *common
	targets map[string]target // of internal listeners, by name
}

func (c *Compiler) graph(res *Resources) *graph {
	return &graph{Compiler: c, res: res, common: newCommon(), targets: map[string]target{}}
}

// compileListeners compiles the listeners that are not what they were, nor made of the same.
func (g *graph) compileListeners() {
	maps.DeleteFunc(g.listeners, func(name string, _ *compiledListener) bool { _, there := g.res.Listeners[name]; return !there })
	for name, r := range g.res.Listeners {
		old := g.listeners[name]
		if old != nil && sameParts(old.message, r.parts()) && !slices.ContainsFunc(old.chains, func(ch *compiledChain) bool { return !g.current(&ch.inputs) }) {
			continue
		}
		g.listeners[name] = g.listener(name, r, old)
	}
}

// compileClusters returns the clusters by name. Those that no change touches are what they were.
func (g *graph) compileClusters(changed Changes) map[string]*compiled.Cluster {
	g.touched = slices.Collect(maps.Keys(g.touchedBy(changed)))
	if len(g.touched) == 0 {
		return g.program.Clusters
	}
	all := maps.Clone(g.program.Clusters) // requests read the old ones
	for _, name := range g.touched {
		if _, ok := g.res.Clusters[name]; ok {
			all[name] = g.cluster(name)
		} else {
			delete(all, name)
			g.forget(name)
		}
	}
	return all
}
