package metrics

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// The indexes of Istio's standard metrics, in the order in which the metrics
// are written.
const (
	metricRequestsTotal = iota
	metricRequestDuration
	metricRequestBytes
	metricResponseBytes
	metricRequestMessages
	metricResponseMessages
	metricTCPConnsOpened
	metricTCPConnsClosed
	metricTCPSentBytes
	metricTCPReceivedBytes
	numStandardMetrics
)

var metricNames = [numStandardMetrics]string{
	"istio_requests_total",
	"istio_request_duration_milliseconds",
	"istio_request_bytes",
	"istio_response_bytes",
	"istio_request_messages_total",
	"istio_response_messages_total",
	"istio_tcp_connections_opened_total",
	"istio_tcp_connections_closed_total",
	"istio_tcp_sent_bytes_total",
	"istio_tcp_received_bytes_total",
}

func isHistogram(metric int) bool {
	return metric == metricRequestDuration || metric == metricRequestBytes || metric == metricResponseBytes
}

// defaultReportingInterval is how often the bytes of open TCP connections and
// the messages of open gRPC streams are reported if
// PluginConfig.tcp_reporting_duration is not set. It is Istio's default, one
// third of the usual scrape interval.
const defaultReportingInterval = 5 * time.Second

// A statsConfig is the compiled configuration of an istio.stats filter. Equal
// configurations share one statsConfig, because its pointer is part of the key
// under which time series are cached.
type statsConfig struct {
	deduplicationKey string // canonical form, to find equal configs
	// overrideRules[i] holds the overrides for standard metric i, in
	// configuration order.
	overrideRules [numStandardMetrics][]metricOverrideRule
	// firstMetricWithSameLabels[i] is the first metric that has the same
	// default labels and the same rules as metric i. Most metrics have no
	// rules.
	firstMetricWithSameLabels [numStandardMetrics]int
	// expressions holds the CEL expressions that are evaluated for each record.
	expressions   celExpressionList
	customMetrics []*customMetric
	// hostFallback enables the use of the Host header for destination_service
	// if the control plane names no service.
	hostFallback      bool
	seriesIdleTimeout time.Duration // 0 means MeshOptions.Idle
}

// A metricOverrideRule is the compiled form of one MetricConfig, which drops a
// metric or changes its labels.
type metricOverrideRule struct {
	celConditionIndex int // expression index, or noMatchCondition
	dropsMetric       bool
	removeLabels      []string
	setLabels         []labelOverride // labels to replace or add
}

const noMatchCondition = -1

// A labelOverride sets a label to a constant or to the value of a CEL
// expression.
type labelOverride struct {
	name, value string
	// celValueExprIndex is the index of the expression in the
	// celExpressionList. If it is noLabelExpression, the label is set to value.
	celValueExprIndex int
}

const noLabelExpression = -1

// histogramBucketLabel is the label that identifies a histogram's buckets.
// Configuration must not add it, because a duplicate label makes Prometheus
// reject the whole scrape.
const histogramBucketLabel = "le"

type labelPair struct{ name, value string }

// compileStatsConfig compiles an istio.stats PluginConfig. It also returns the
// reporting interval for open streams, and a description of each unsupported
// setting.
func compileStatsConfig(
	c *stats.PluginConfig, env *cel.Env,
) (p *statsConfig, interval time.Duration, unsupported []string) {
	p = &statsConfig{hostFallback: !c.GetDisableHostHeaderFallback()}
	report := func(f string, args ...any) { unsupported = append(unsupported, fmt.Sprintf(f, args...)) }

	interval = defaultReportingInterval
	if d := c.GetTcpReportingDuration(); d != nil {
		interval = max(d.AsDuration(), 0)
	}
	if d := c.GetRotationInterval().AsDuration(); d > 0 {
		// Envoy drops all series at each rotation and keeps the old ones for
		// the graceful interval. This proxy drops only the series that have
		// been idle for that long, so the counters of a busy series never reset
		// to zero.
		graceful := c.GetGracefulDeletionInterval().AsDuration()
		if graceful <= 0 {
			graceful = 5 * time.Minute // Envoy's default
		}
		p.seriesIdleTimeout = d + graceful
	}
	if r := c.GetReporter(); r != stats.Reporter_SERVER_GATEWAY {
		report("reporter: %v is ignored; a waypoint always reports as SERVER_GATEWAY", r)
	}
	if prefix := c.GetStatPrefix(); prefix != "" && prefix != "istio_" && prefix != "istio" {
		report("stat_prefix: %q is deprecated and ignored; metrics are always named istio_*", prefix)
	}
	compileCustomMetrics(p, c, env, report)
	for _, m := range c.GetMetrics() {
		compileMetricConfig(p, m, env, report)
	}
	p.groupMetricsByLabelSet()
	p.deduplicationKey = fmt.Sprintf("%#v %q %v %v %v", p.overrideRules, p.expressions.sourceStrings(), p.customMetrics,
		p.hostFallback, p.seriesIdleTimeout)
	return p, interval, unsupported
}

// defaultStatsConfig is a configuration without any overrides.
var defaultStatsConfig = func() *statsConfig {
	p := &statsConfig{}
	p.groupMetricsByLabelSet()
	return p
}()

// groupMetricsByLabelSet finds the metrics that always have identical labels
// because they have the same override rules. For each metric, it stores the
// first such metric in c.firstMetricWithSameLabels. Labels then need to be
// formatted only once per group.
func (c *statsConfig) groupMetricsByLabelSet() {
	for _, metrics := range metricsByTrafficType {
		for _, metric := range metrics {
			i := slices.IndexFunc(metrics, func(other int) bool {
				return reflect.DeepEqual(c.overrideRules[other], c.overrideRules[metric])
			})
			c.firstMetricWithSameLabels[metric] = metrics[i]
		}
	}
}

func compileMetricConfig(c *statsConfig, m *stats.MetricConfig, env *cel.Env, report func(string, ...any)) {
	first, last := 0, numStandardMetrics-1
	if name := m.GetName(); name != "" {
		i := slices.Index(metricNames[:], "istio_"+strings.TrimPrefix(name, "istio_"))
		if i < 0 {
			if !slices.ContainsFunc(c.customMetrics, func(d *customMetric) bool {
				return d.name == "istio_"+sanitizePromName(name)
			}) {
				report("metrics[%s]: unknown metric", name)
			}
			return
		}
		first = i
		last = i
	}
	r, ok := compileOverrideRule(m, &c.expressions, env, report)
	if !ok {
		return
	}
	for i := first; i <= last; i++ {
		c.overrideRules[i] = append(c.overrideRules[i], r)
	}
}

// compileOverrideRule compiles one MetricConfig and adds its CEL expressions to
// the given expression list. ok is false if the rule must be skipped because
// its condition is invalid.
func compileOverrideRule(
	m *stats.MetricConfig, all *celExpressionList, env *cel.Env, report func(string, ...any),
) (r metricOverrideRule, ok bool) {
	where := "metrics[" + m.GetName() + "]"
	add := func(field, source string, condition bool) (int, bool) {
		i, unavailable, err := all.add(source, condition, env)
		if err != nil {
			report("%s.%s: %v", where, field, err)
			return 0, false
		}
		for _, name := range unavailable {
			report("%s.%s: attribute %s is not supported and is always unset", where, field, name)
		}
		return i, true
	}
	r = metricOverrideRule{celConditionIndex: noMatchCondition, dropsMetric: m.GetDrop()}
	for _, name := range m.GetTagsToRemove() {
		r.removeLabels = append(r.removeLabels, sanitizeLabelName(name))
	}
	if m.GetMatch() != "" {
		// Istio's proxy parses match but never evaluates it. This proxy follows
		// the documentation and applies the override only to records for which
		// match is true. If match is invalid, the override is skipped, because
		// without its condition it would drop or relabel more than intended.
		if r.celConditionIndex, ok = add("match", m.GetMatch(), true); !ok {
			return r, false
		}
	}
	for _, name := range slices.Sorted(maps.Keys(m.GetDimensions())) {
		source := m.GetDimensions()[name]
		a := labelOverride{name: sanitizeLabelName(name), celValueExprIndex: noLabelExpression}
		if a.name == "" || a.name == histogramBucketLabel || strings.HasPrefix(a.name, "__") {
			report("%s.dimensions[%s]: the label name is invalid or reserved in Prometheus", where, name)
			continue
		}
		var ok bool
		if a.value, ok = parseCELStringLiteral(source); !ok {
			if a.celValueExprIndex, ok = add("dimensions["+name+"]", source, false); !ok {
				// Istio's value for a failed expression.
				a.value = unknownLabelValue
				a.celValueExprIndex = noLabelExpression
			}
		}
		r.setLabels = append(r.setLabels, a)
	}
	return r, true
}

// parseCELStringLiteral returns the value of expr if it is a CEL string literal
// without escapes, and false otherwise. Most label expressions are such
// literals and need no CEL evaluation.
func parseCELStringLiteral(expr string) (string, bool) {
	expr = strings.TrimSpace(expr)
	if len(expr) < 2 {
		return "", false
	}
	q := expr[0]
	body := expr[1 : len(expr)-1]
	if (q != '"' && q != '\'') || expr[len(expr)-1] != q || strings.ContainsAny(body, string(q)+`\`) {
		return "", false
	}
	return body, true
}

// conditionMatches reports whether the metric override r applies to a request
// or connection. It does if r has no CEL match condition, or if the condition
// is true. values holds the precomputed results of all CEL expressions in the
// stats configuration.
func (r *metricOverrideRule) conditionMatches(values []string) bool {
	return r.celConditionIndex == noMatchCondition ||
		(r.celConditionIndex < len(values) && values[r.celConditionIndex] == celTrueAsString)
}

// isMetricDropped reports whether a metric must not be recorded for a request
// or connection. That is the case if one of the metric's overrides in rules
// drops the metric and its match condition is met. values holds the precomputed
// results of the CEL expressions in the stats configuration.
func isMetricDropped(rules []metricOverrideRule, values []string) bool {
	return slices.ContainsFunc(rules, func(r metricOverrideRule) bool {
		return r.dropsMetric && r.conditionMatches(values)
	})
}

// applyLabelOverrides applies the rules of one metric to its default labels and
// returns the rendered result. Rules are applied in order, so a later rule's
// change to a label replaces an earlier one.
func applyLabelOverrides(rules []metricOverrideRule, labels []labelPair, values []string) string {
	if len(rules) == 0 {
		return renderLabels(labels)
	}
	var changes []metricLabelChange
	addChange := func(c metricLabelChange) {
		if i := slices.IndexFunc(changes, func(of metricLabelChange) bool { return of.name == c.name }); i >= 0 {
			changes[i] = c
			return
		}
		changes = append(changes, c)
	}
	for i := range rules {
		if !rules[i].conditionMatches(values) {
			continue
		}
		for _, name := range rules[i].removeLabels {
			addChange(metricLabelChange{labelPair: labelPair{name: name}, isRemoval: true})
		}
		for _, a := range rules[i].setLabels {
			v := a.value
			if a.celValueExprIndex != noLabelExpression && a.celValueExprIndex < len(values) {
				v = values[a.celValueExprIndex]
			}
			addChange(metricLabelChange{labelPair: labelPair{a.name, v}})
		}
	}
	out := make([]labelPair, 0, len(labels)+len(changes))
	for _, l := range labels {
		i := slices.IndexFunc(changes, func(c metricLabelChange) bool { return c.name == l.name })
		switch {
		case i < 0:
			out = append(out, l)
		case !changes[i].isRemoval:
			out = append(out, changes[i].labelPair)
		}
	}
	numDefault := len(out)
	for _, c := range changes {
		exists := slices.ContainsFunc(labels, func(l labelPair) bool { return l.name == c.name })
		// As in Istio, an override of a standard label applies only to the
		// metrics that have that label. For example, TCP metrics do not gain a
		// response_code.
		if !c.isRemoval && !exists && (len(labels) == 0 || !standardLabelNames[c.name]) {
			out = append(out, c.labelPair)
		}
	}
	// Sort the added labels. Otherwise two configurations that add the same
	// labels in a different order would export the same series twice.
	slices.SortFunc(out[numDefault:], func(a, b labelPair) int { return strings.Compare(a.name, b.name) })
	return renderLabels(out)
}

// A metricLabelChange is the combined effect of a metric's rules on one label.
type metricLabelChange struct {
	labelPair
	isRemoval bool
}

// sanitizeLabelName converts name to a valid Prometheus label name. It replaces
// invalid characters as Envoy does, and adds an underscore before a leading
// digit. A single invalid name would make Prometheus reject the whole scrape.
func sanitizeLabelName(name string) string {
	name = sanitizePromName(name)
	if name != "" && name[0] >= '0' && name[0] <= '9' {
		name = "_" + name
	}
	return name
}

// renderLabels formats labels as comma-separated name="value" pairs without
// braces, escaped for the Prometheus text format. It replaces invalid UTF-8,
// which would make Prometheus reject the whole scrape.
func renderLabels(labels []labelPair) string {
	var b strings.Builder
	size := 0
	for _, l := range labels {
		size += len(l.name) + len(l.value) + len(`="",`)
	}
	// Allocate the exact size, because thousands of these strings are kept for
	// a long time.
	b.Grow(size)
	for i, l := range labels {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(l.name)
		b.WriteString(`="`)
		// A strings.Builder never fails.
		_, _ = labelEscaper.WriteString(&b, strings.ToValidUTF8(l.value, "\uFFFD"))
		b.WriteByte('"')
	}
	return b.String()
}

var labelEscaper = strings.NewReplacer(`\`, `\\`, "\n", `\n`, `"`, `\"`)
