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

// The metrics of Istio, in the order in which they are rendered.
const (
	requestsTotal = iota
	requestDuration
	requestBytes
	responseBytes
	requestMessages
	responseMessages
	tcpOpened
	tcpClosed
	tcpSent
	tcpReceived
	numMetrics
)

var metricNames = [numMetrics]string{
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
	return metric == requestDuration || metric == requestBytes || metric == responseBytes
}

// defaultReportingInterval is how often TCP bytes and gRPC messages of open streams are reported, when
// PluginConfig.tcp_reporting_duration is not set: Istio's default, a third of the usual scrape interval.
const defaultReportingInterval = 5 * time.Second

// policy is the part of a PluginConfig that changes metrics. Equal policies are one policy: it is part of the series key.
type statsConfig struct {
	id string // its canonical text, by which equal ones are found
	// metrics[i] is what to do to metric i, in the order of the configuration.
	rules [numMetrics][]overrideRule
	// like[i] is the first metric that has the same labels as i, and the same rules: most have none.
	sameLabelsAs [numMetrics]int
	// expressions are what has to be asked of each record.
	expressions   expressionList
	customMetrics []*customMetric
	// hostFallback takes destination_service from the Host header if the control plane names no service.
	hostFallback bool
	idleTimeout  time.Duration // 0: the registry's
}

// rule is one MetricConfig, for one metric.
type overrideRule struct {
	conditionIndex int // the condition, as an index of expressions; always: there is none
	drop           bool
	removeLabels   []string        // labels to leave out
	setLabels      []labelOverride // labels to set, or to add
}

const noCondition = -1

// assignment gives a label a constant, or the value of an expression.
type labelOverride struct {
	name, value string
	exprIndex   int // an index of expressions; constant: value is it
}

const noExpression = -1

// bucketLabel is the label of a histogram's buckets. A second one would make Prometheus refuse all of a scrape.
const bucketLabel = "le"

type labelPair struct{ name, value string }

// compile reads a PluginConfig. It returns the fields that are not honoured, by name, for the field census.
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
		// Envoy drops all series at each rotation and keeps the old ones for the graceful interval. We drop only those
		// that were idle for that long: no counter of a busy series jumps back to zero.
		graceful := c.GetGracefulDeletionInterval().AsDuration()
		if graceful <= 0 {
			graceful = 5 * time.Minute // Envoy's default
		}
		p.idleTimeout = d + graceful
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
	p.groupEquivalentMetrics()
	p.id = fmt.Sprintf("%#v %q %v %v %v", p.rules, p.expressions.sources(), p.customMetrics,
		p.hostFallback, p.idleTimeout)
	return p, interval, unsupported
}

// plain is the policy that changes nothing.
var defaultStatsConfig = func() *statsConfig {
	p := &statsConfig{}
	p.groupEquivalentMetrics()
	return p
}()

// compare finds the metrics that are treated alike, whose labels need to be made only once.
func (p *statsConfig) groupEquivalentMetrics() {
	for _, metrics := range metricsByKind {
		for _, metric := range metrics {
			i := slices.IndexFunc(metrics, func(other int) bool {
				return reflect.DeepEqual(p.rules[other], p.rules[metric])
			})
			p.sameLabelsAs[metric] = metrics[i]
		}
	}
}

func compileMetricConfig(p *statsConfig, m *stats.MetricConfig, env *cel.Env, report func(string, ...any)) {
	first, last := 0, numMetrics-1
	if name := m.GetName(); name != "" {
		i := slices.Index(metricNames[:], "istio_"+strings.TrimPrefix(name, "istio_"))
		if i < 0 {
			if !slices.ContainsFunc(p.customMetrics, func(d *customMetric) bool {
				return d.name == "istio_"+sanitizePromName(name)
			}) {
				report("metrics[%s]: unknown metric", name)
			}
			return
		}
		first, last = i, i
	}
	r, ok := compileRule(m, &p.expressions, env, report)
	if !ok {
		return
	}
	for i := first; i <= last; i++ {
		p.rules[i] = append(p.rules[i], r)
	}
}

// compileRule compiles one MetricConfig, whose expressions it adds to all. ok is false if it is to be left out.
func compileRule(
	m *stats.MetricConfig, all *expressionList, env *cel.Env, report func(string, ...any),
) (r overrideRule, ok bool) {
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
	r = overrideRule{conditionIndex: noCondition, drop: m.GetDrop()}
	for _, name := range m.GetTagsToRemove() {
		r.removeLabels = append(r.removeLabels, sanitizeLabelName(name))
	}
	if m.GetMatch() != "" {
		// Istio's own proxy parses match and never evaluates it. Here it does what its documentation says: the override is for
		// the records for which it is true. If it makes no sense the override is left out, since without its condition it would
		// drop or relabel more than was asked for.
		if r.conditionIndex, ok = add("match", m.GetMatch(), true); !ok {
			return r, false
		}
	}
	for _, name := range slices.Sorted(maps.Keys(m.GetDimensions())) {
		source := m.GetDimensions()[name]
		a := labelOverride{name: sanitizeLabelName(name), exprIndex: noExpression}
		if a.name == "" || a.name == bucketLabel || strings.HasPrefix(a.name, "__") {
			report("%s.dimensions[%s]: the label name is invalid or reserved in Prometheus", where, name)
			continue
		}
		var ok bool
		if a.value, ok = parseCELStringLiteral(source); !ok {
			if a.exprIndex, ok = add("dimensions["+name+"]", source, false); !ok {
				a.value, a.exprIndex = unknownValue, noExpression // what Istio shows for an expression that fails
			}
		}
		r.setLabels = append(r.setLabels, a)
	}
	return r, true
}

// celLiteral evaluates a CEL expression that is a plain string literal: most are, and they need no CEL.
func parseCELStringLiteral(expr string) (string, bool) {
	expr = strings.TrimSpace(expr)
	if len(expr) < 2 {
		return "", false
	}
	q := expr[0]
	body := expr[1 : len(expr)-1]
	if q != '"' && q != '\'' || expr[len(expr)-1] != q || strings.ContainsAny(body, string(q)+`\`) {
		return "", false
	}
	return body, true
}

// applies tells whether a rule is for a record of which the expressions have the given values.
func (r *overrideRule) applies(values []string) bool {
	return r.conditionIndex == noCondition ||
		r.conditionIndex < len(values) && values[r.conditionIndex] == conditionTrue
}

// drops tells whether rules switch a metric off.
func isDropped(rules []overrideRule, values []string) bool {
	return slices.ContainsFunc(rules, func(r overrideRule) bool { return r.drop && r.applies(values) })
}

// relabel applies the rules of one metric to its default labels, in their order, and renders them. What a rule says of a label replaces
// what an earlier one said.
func relabel(rules []overrideRule, labels []labelPair, values []string) string {
	if len(rules) == 0 {
		return renderLabels(labels)
	}
	var changes []labelChange
	addChange := func(c labelChange) {
		if i := slices.IndexFunc(changes, func(of labelChange) bool { return of.name == c.name }); i >= 0 {
			changes[i] = c
			return
		}
		changes = append(changes, c)
	}
	for i := range rules {
		if !rules[i].applies(values) {
			continue
		}
		for _, name := range rules[i].removeLabels {
			addChange(labelChange{labelPair: labelPair{name: name}, remove: true})
		}
		for _, a := range rules[i].setLabels {
			v := a.value
			if a.exprIndex != noExpression && a.exprIndex < len(values) {
				v = values[a.exprIndex]
			}
			addChange(labelChange{labelPair: labelPair{a.name, v}})
		}
	}
	out := make([]labelPair, 0, len(labels)+len(changes))
	for _, l := range labels {
		i := slices.IndexFunc(changes, func(c labelChange) bool { return c.name == l.name })
		switch {
		case i < 0:
			out = append(out, l)
		case !changes[i].remove:
			out = append(out, changes[i].labelPair)
		}
	}
	numDefault := len(out)
	for _, c := range changes {
		exists := slices.ContainsFunc(labels, func(l labelPair) bool { return l.name == c.name })
		// As in Istio, an override of one of its labels is for the metrics that have it: TCP sessions get no response_code.
		if !c.remove && !exists && (len(labels) == 0 || !standardLabelNames[c.name]) {
			out = append(out, c.labelPair)
		}
	}
	// Two configurations that add the same labels in another order must not give Prometheus two series that are one.
	slices.SortFunc(out[numDefault:], func(a, b labelPair) int { return strings.Compare(a.name, b.name) })
	return renderLabels(out)
}

// change is what rules say of one label.
type labelChange struct {
	labelPair
	remove bool
}

// labelName makes a name that Prometheus takes: as Envoy does, and with an underscore before a digit at the beginning. One bad name would
// make Prometheus refuse all of a scrape.
func sanitizeLabelName(name string) string {
	name = sanitizePromName(name)
	if name != "" && name[0] >= '0' && name[0] <= '9' {
		name = "_" + name
	}
	return name
}

// renderLabels writes name="value" pairs, escaped as the text format wants, without the braces. Values that are not UTF-8
// would make Prometheus refuse the whole scrape.
func renderLabels(labels []labelPair) string {
	var b strings.Builder
	size := 0
	for _, l := range labels {
		size += len(l.name) + len(l.value) + len(`="",`)
	}
	b.Grow(size) // there are thousands, for long
	for i, l := range labels {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(l.name)
		b.WriteString(`="`)
		_, _ = labelEscaper.WriteString(&b, strings.ToValidUTF8(l.value, "\uFFFD")) // a strings.Builder does not fail
		b.WriteByte('"')
	}
	return b.String()
}

var labelEscaper = strings.NewReplacer(`\`, `\\`, "\n", `\n`, `"`, `\"`)
