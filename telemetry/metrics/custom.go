package metrics

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// definition is a metric that the configuration defines (MetricDefinition), which only an EnvoyFilter can bring to a waypoint. As in Istio it
// is recorded at the end of each request and TCP session, and has no labels but those that the configuration gives it.
type definition struct {
	name        string // as it is exported: istio_ and the configured name
	kind        stats.MetricType
	source      string
	value       *cel.Program
	expressions expressions // of rules
	rules       []rule
}

// define compiles the definitions, with the labels that c.Metrics have for them.
func define(p *policy, c *stats.PluginConfig, env *cel.Env, report func(f string, args ...any)) {
	for _, d := range c.GetDefinitions() {
		where := "definitions[" + d.GetName() + "]"
		name := "istio_" + promName(d.GetName())
		taken := slices.Contains(metricNames[:], name) || name == buildInfo ||
			slices.ContainsFunc(p.custom, func(o *definition) bool { return o.name == name })
		if taken {
			report("%s: a metric with this name already exists; the new definition is ignored", where)
			continue
		}
		program, err := env.Compile(d.GetValue())
		if err != nil {
			report("%s.value: %v", where, err)
			continue
		}
		for _, attribute := range program.Unavailable() {
			report("%s.value: attribute %s is not supported and is always unset", where, attribute)
		}
		out := &definition{name: name, kind: d.GetType(), source: d.GetValue(), value: program}
		for _, m := range c.GetMetrics() {
			if m.GetName() != "" && m.GetName() != d.GetName() {
				continue
			}
			if m.GetDrop() { // as in Istio's proxy, which only drops its own metrics
				if m.GetName() != "" {
					report("metrics[%s].drop: only applies to Istio's standard metrics; to disable a custom metric, remove its definition", m.GetName())
				}
				continue
			}
			tell := report
			if m.GetName() == "" {
				tell = func(string, ...any) {} // it is told for all metrics
			}
			if r, ok := compileRule(m, &out.expressions, env, tell); ok {
				out.rules = append(out.rules, r)
			}
		}
		p.custom = append(p.custom, out)
	}
}

// String is what tells definitions apart.
func (d *definition) String() string {
	return fmt.Sprintf("%s %v %q %#v %q", d.name, d.kind, d.source, d.rules, d.expressions.sources())
}

// amount is the value of a record. What is no whole number counts as 0.
func (d *definition) amount(r *telemetry.Record) uint64 {
	text, _ := d.value.Text(r)
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// customs are the series of all definitions.
type customs struct {
	mu     sync.Mutex
	series map[customID]*custom
}

type customID struct{ name, labels string }

type custom struct {
	kind  stats.MetricType
	value atomic.Uint64
	hist  *histogram // of a histogram
	used  time.Time
	idle  time.Duration
}

// observeCustom records the metrics that the configuration defines.
func (c *Chain) observeCustom(r *telemetry.Record) {
	for _, d := range c.policy.custom {
		id := customID{d.name, relabel(d.rules, nil, splitValues(d.expressions.evaluate(r)))}
		s, amount := c.mesh.customSeries(id, d, c.policy.idle), d.amount(r)
		switch {
		case s.hist != nil:
			s.hist.observe(amount)
		case s.kind == stats.MetricType_GAUGE:
			s.value.Store(amount)
		default:
			s.value.Add(amount)
		}
	}
}

func (m *Mesh) customSeries(id customID, d *definition, idle time.Duration) *custom {
	now := m.opts.Now()
	m.custom.mu.Lock()
	defer m.custom.mu.Unlock()
	if m.custom.series == nil {
		m.custom.series = map[customID]*custom{}
	}
	s := m.custom.series[id]
	if s == nil && len(m.custom.series) >= m.opts.MaxSeries {
		m.custom.expire(now, crowded)
	}
	if s == nil && len(m.custom.series) >= m.opts.MaxSeries {
		m.overflow.Add(1)
		id.labels = "" // what does not fit is counted together
		s = m.custom.series[id]
	}
	if s == nil {
		s = &custom{kind: d.kind, idle: cmp.Or(idle, m.opts.Idle)}
		if d.kind == stats.MetricType_HISTOGRAM {
			h := newHistogram(boundsOf(d.name, m.opts.Buckets))
			s.hist = &h
		}
		m.custom.series[id] = s
	}
	s.used = now
	return s
}

// expire forgets what nobody has used for longer than longest, or than its configuration says.
func (c *customs) expire(now time.Time, longest time.Duration) {
	for id, s := range c.series {
		if now.Sub(s.used) > min(s.idle, longest) {
			delete(c.series, id)
		}
	}
}

// write writes all series.
func (c *customs) write(e *emitter, now time.Time) {
	c.mu.Lock()
	c.expire(now, forever)
	all := make([]customID, 0, len(c.series))
	series := make(map[customID]*custom, len(c.series))
	for id, s := range c.series {
		all, series[id] = append(all, id), s
	}
	c.mu.Unlock()
	slices.SortFunc(all, func(a, b customID) int {
		return cmp.Or(strings.Compare(a.name, b.name), strings.Compare(a.labels, b.labels))
	})
	var kind stats.MetricType
	for i, id := range all {
		s := series[id]
		if i == 0 || all[i-1].name != id.name {
			kind = s.kind
			e.str("# TYPE ", id.name, " ", strings.ToLower(kind.String()), "\n")
		}
		switch {
		case s.kind != kind: // two configurations define one name in two ways; Prometheus takes one
		case s.hist != nil:
			e.buckets(id.name, id.labels, s.hist, nil)
		default:
			e.str(id.name, "{", id.labels, "} ")
			e.line(s.value.Load())
		}
	}
}
