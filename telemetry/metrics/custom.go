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

// A customMetric is a metric that the configuration defines (MetricDefinition).
// Only an EnvoyFilter can add one to a waypoint. As in Istio, it is recorded at
// the end of each request and TCP session, and it has only the labels that the
// configuration specifies.
type customMetric struct {
	name                string // exported name, including "istio_"
	metricType          stats.MetricType
	valueExpression     string
	compiledValueExpr   *cel.Program
	overrideExpressions celExpressionList // the expressions used by overrideRules
	overrideRules       []metricOverrideRule
}

// compileCustomMetrics compiles the metric definitions in c, with the labels
// that c.Metrics specifies for them, and adds them to p. It reports and skips a
// definition that is invalid or whose name is already in use.
func compileCustomMetrics(p *statsConfig, c *stats.PluginConfig, env *cel.Env, report func(f string, args ...any)) {
	for _, d := range c.GetDefinitions() {
		where := "definitions[" + d.GetName() + "]"
		name := "istio_" + sanitizePromName(d.GetName())
		taken := slices.Contains(metricNames[:], name) || name == buildInfoMetric ||
			slices.ContainsFunc(p.customMetrics, func(o *customMetric) bool { return o.name == name })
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
		out := &customMetric{
			name:              name,
			metricType:        d.GetType(),
			valueExpression:   d.GetValue(),
			compiledValueExpr: program,
		}
		for _, m := range c.GetMetrics() {
			if m.GetName() != "" && m.GetName() != d.GetName() {
				continue
			}
			// Istio's proxy also applies drop only to its standard metrics.
			if m.GetDrop() {
				if m.GetName() != "" {
					report("metrics[%s].drop: only applies to Istio's standard metrics; to disable a custom metric, remove its definition", m.GetName())
				}
				continue
			}
			reportRule := report
			if m.GetName() == "" {
				// Problems in a rule for all metrics are reported by
				// compileMetricConfig.
				reportRule = func(string, ...any) {}
			}
			if r, ok := compileOverrideRule(m, &out.overrideExpressions, env, reportRule); ok {
				out.overrideRules = append(out.overrideRules, r)
			}
		}
		p.customMetrics = append(p.customMetrics, out)
	}
}

// String returns a canonical description of m, which is used to compare
// definitions.
func (m *customMetric) String() string {
	return fmt.Sprintf("%s %v %q %#v %q", m.name, m.metricType, m.valueExpression, m.overrideRules,
		m.overrideExpressions.sourceStrings())
}

// evalValue evaluates the metric's value expression for r. It returns 0 if the
// result is not a non-negative integer.
func (m *customMetric) evalValue(r *telemetry.Record) uint64 {
	text, _ := m.compiledValueExpr.Text(r)
	n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return 0
	}
	return n
}

// A customMetricSeriesStore holds the series of all custom metrics.
type customMetricSeriesStore struct {
	mu     sync.Mutex
	series map[customKey]*customMetricTimeSeries
}

type customKey struct{ metricName, labels string }

type customMetricTimeSeries struct {
	metricType  stats.MetricType
	value       atomic.Uint64
	hist        *histogram // nil unless the metric is a histogram
	lastUsed    time.Time
	idleTimeout time.Duration
}

// observeCustomMetrics records r in the custom metrics that the chain's
// configuration defines.
func (c *Chain) observeCustomMetrics(r *telemetry.Record) {
	for _, m := range c.config.customMetrics {
		id := customKey{
			m.name, applyLabelOverrides(m.overrideRules, nil,
				splitCELResults(m.overrideExpressions.evaluate(r))),
		}
		s, amount := c.meshMetrics.getOrCreateCustomSeries(id, m, c.config.seriesIdleTimeout), m.evalValue(r)
		switch {
		case s.hist != nil:
			s.hist.observe(amount)
		case s.metricType == stats.MetricType_GAUGE:
			s.value.Store(amount)
		default:
			s.value.Add(amount)
		}
	}
}

func (m *Mesh) getOrCreateCustomSeries(id customKey, d *customMetric, idle time.Duration) *customMetricTimeSeries {
	now := m.opts.Now()
	m.customMetricSeries.mu.Lock()
	defer m.customMetricSeries.mu.Unlock()
	if m.customMetricSeries.series == nil {
		m.customMetricSeries.series = map[customKey]*customMetricTimeSeries{}
	}
	s := m.customMetricSeries.series[id]
	if s == nil && len(m.customMetricSeries.series) >= m.opts.MaxSeries {
		m.customMetricSeries.removeIdleSeries(now, highCardinalityIdleTimeout)
	}
	if s == nil && len(m.customMetricSeries.series) >= m.opts.MaxSeries {
		m.seriesOverflowCount.Add(1)
		// Count overflow in one series without labels.
		id.labels = ""
		s = m.customMetricSeries.series[id]
	}
	if s == nil {
		s = &customMetricTimeSeries{metricType: d.metricType, idleTimeout: cmp.Or(idle, m.opts.Idle)}
		if d.metricType == stats.MetricType_HISTOGRAM {
			h := newHistogram(bucketBoundsFor(d.name, m.opts.Buckets))
			s.hist = &h
		}
		m.customMetricSeries.series[id] = s
	}
	s.lastUsed = now
	return s
}

// removeIdleSeries removes the series that have been unused for longer than
// maxIdle or their own idle timeout, whichever is shorter. The caller must hold
// c.mu.
func (c *customMetricSeriesStore) removeIdleSeries(now time.Time, maxIdle time.Duration) {
	for id, s := range c.series {
		if now.Sub(s.lastUsed) > min(s.idleTimeout, maxIdle) {
			delete(c.series, id)
		}
	}
}

// writePrometheus removes expired series and writes the remaining ones to w in
// the Prometheus text format.
func (c *customMetricSeriesStore) writePrometheus(w *promWriter, now time.Time) {
	c.mu.Lock()
	c.removeIdleSeries(now, unlimitedIdleTime)
	all := make([]customKey, 0, len(c.series))
	series := make(map[customKey]*customMetricTimeSeries, len(c.series))
	for id, s := range c.series {
		all = append(all, id)
		series[id] = s
	}
	c.mu.Unlock()
	slices.SortFunc(all, func(a, b customKey) int {
		return cmp.Or(strings.Compare(a.metricName, b.metricName), strings.Compare(a.labels, b.labels))
	})
	var kind stats.MetricType
	for i, id := range all {
		s := series[id]
		if i == 0 || all[i-1].metricName != id.metricName {
			kind = s.metricType
			w.writeStrings("# TYPE ", id.metricName, " ", strings.ToLower(kind.String()), "\n")
		}
		switch {
		case s.metricType != kind:
			// Two configurations define this name with different types.
			// Prometheus accepts only one type, so skip the series.
		case s.hist != nil:
			w.writeHistogram(id.metricName, id.labels, s.hist, nil)
		default:
			w.writeStrings(id.metricName, "{", id.labels, "} ")
			w.writeValueLine(s.value.Load())
		}
	}
}
