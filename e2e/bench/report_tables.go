package bench

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// These are the table cells that take the place of a number.
const (
	noValue        = "-"
	saturatedValue = "saturated"
	notMeasured    = "not measured"
	overlapValue   = "overlap"
)

// A printableMetric is a metric together with the rules for printing it.
type printableMetric struct {
	valueFromSample metric
	decimalPlaces   int
	// hideIfProxyOverloaded hides the values of a saturated proxy.
	hideIfProxyOverloaded bool
	// needsCgroup marks a metric that is zero on a machine without cgroups.
	needsCgroup bool
}

// round rounds v to at most three significant digits, because rounds differ by
// several percent. It also returns the number of decimals to print.
func (q printableMetric) round(v float64) (rounded float64, decimals int) {
	decimals = q.decimalPlaces
	for !math.IsInf(v, 0) && math.Round(v*math.Pow10(decimals)) >= 1000 {
		decimals--
	}
	return math.Round(v*math.Pow10(decimals)) / math.Pow10(decimals), max(decimals, 0)
}

func (q printableMetric) format(v float64) string { return formatNumber(q.round(v)) }

// These metrics are printed alike in every table and target, so that their
// ratios agree.
var (
	printedCPU        = printableMetric{valueFromSample: cpuMicros, decimalPlaces: 1}
	printedWorkingSet = printableMetric{valueFromSample: memoryMB, decimalPlaces: 1, needsCgroup: true}
	printedAnonymous  = printableMetric{valueFromSample: anonymousMemoryMB, decimalPlaces: 1}
	printedStartup    = printableMetric{valueFromSample: startupSeconds, decimalPlaces: 2}
)

// newPrintableLatency returns the quantity for a latency metric in
// milliseconds.
func newPrintableLatency(m metric) printableMetric {
	return printableMetric{valueFromSample: m, decimalPlaces: 2, hideIfProxyOverloaded: true}
}

// A resultTable is one table of the report's full results. It has a row for
// each scenario whose samples match its filter.
type resultTable struct {
	heading, intro string
	filter         func(*Sample) bool
	columns        []resultColumn
}

// A resultColumn is one column of a [resultTable].
type resultColumn struct {
	header     string
	formatCell func(scenarioName string) string
}

func (r *Report) resultTables() []resultTable {
	values := func(header string, m metric, decimals int) resultColumn {
		return r.valueColumn(header, printableMetric{valueFromSample: m, decimalPlaces: decimals})
	}
	cpuToEnvoy := r.ratioColumn("CPU ratio to Envoy", ProxyEnvoy, printedCPU)
	cpuToFloor := r.ratioColumn("CPU ratio to floor", ProxyHAProxy, printedCPU)
	memory := r.valueColumn("Working set (MB)", printedWorkingSet)
	anonymous := r.valueColumn("Anonymous memory (MB)", printedAnonymous)
	return []resultTable{
		{
			"Requests", "Allocations are per request. They are counted only for gowaypoint, in closed loops with one Service.",
			func(s *Sample) bool { return s.RequestsPerSec > 0 },
			[]resultColumn{
				r.valueColumn("CPU per request (µs)", printedCPU), cpuToEnvoy, cpuToFloor,
				r.rangeColumn("CPU range (µs)", printedCPU), values("Requests/s", requestsPerSecond, 0),
				values("Allocations", allocationsPerRequest, 2),
				r.valueColumn("Peak working set (MB)", printedWorkingSet),
				r.valueColumn("Peak anonymous memory (MB)", printedAnonymous),
			},
		},
		{
			"Latency", "Only open loops are listed, because in a closed loop each proxy runs at a different rate.",
			func(s *Sample) bool { return s.OfferedRate > 0 },
			[]resultColumn{
				r.valueColumn("P50 (ms)", newPrintableLatency(p50Millis)),
				r.valueColumn("P99 (ms)", newPrintableLatency(p99Millis)),
				r.valueColumn("P99.9 (ms)", newPrintableLatency(p999Millis)),
				r.ratioColumn("P99 ratio to Envoy", ProxyEnvoy, newPrintableLatency(p99Millis)),
				r.ratioColumn("P99.9 ratio to Envoy", ProxyEnvoy, newPrintableLatency(p999Millis)),
				r.rangeColumn("P99 range (ms)", newPrintableLatency(p99Millis)),
				r.rangeColumn("P99.9 range (ms)", newPrintableLatency(p999Millis)),
			},
		},
		{
			"Body throughput", "",
			func(s *Sample) bool { return s.GigabitsPerSecond > 0 },
			[]resultColumn{
				values("Gbit/s", gigabitsPerSecond, 2), values("CPU per MB (µs)", cpuMicrosPerMegabyte, 0),
			},
		},
		{
			"Transfers over a high-latency link",
			"The link is simulated, and has no TCP slow start. It therefore shows the whole cost of growing an " +
				"HTTP/2 window, most of which slow start would hide on a new connection.",
			func(s *Sample) bool { return s.HighLatencyTransferSeconds > 0 },
			[]resultColumn{
				values("Transfer time (s)", transferSeconds, 2),
				values("Without a waypoint (s)", transferSecondsWithoutProxy, 2), memory,
			},
		},
		{
			"Idle proxy", "Idle CPU time includes the responses to the keepalive PINGs that ztunnel sends every 10 s.",
			func(s *Sample) bool {
				return s.RequestsPerSec == 0 && s.HighLatencyTransferSeconds == 0 && s.TimeToReadySeconds == 0
			},
			[]resultColumn{
				r.valueColumn("CPU per second (µs)", printedCPU), cpuToEnvoy, cpuToFloor,
				values("Wake-ups per second", wakeupsPerSecondWhileIdle, 1), memory, anonymous,
			},
		},
		{
			"Configuration", "",
			func(s *Sample) bool { return s.TimeToReadySeconds > 0 && s.AllPoliciesMillis == 0 },
			[]resultColumn{
				r.valueColumn("Startup (s)", printedStartup),
				values("Endpoint change (ms)", millisToApplyEndpointUpdate, 1),
				values("New service (ms)", millisToApplyNewService, 0), memory, anonymous,
			},
		},
		{
			"Policy updates", "An update is timed from its push to the first request that it denies.",
			func(s *Sample) bool { return s.AllPoliciesMillis > 0 },
			[]resultColumn{
				r.valueColumn("Startup (s)", printedStartup),
				values("Policy of one Service (ms)", func(s *Sample) float64 { return s.OnePolicyMillis }, 0),
				values("Policy of all Services (ms)", func(s *Sample) float64 { return s.AllPoliciesMillis }, 0),
				r.valueColumn("Peak working set (MB)", printedWorkingSet),
				r.valueColumn("Peak anonymous memory (MB)", printedAnonymous),
			},
		},
	}
}

// writeResultTables writes every result table that has at least one row.
func (r *Report) writeResultTables(b *strings.Builder) {
	var names []string
	for _, proxyName := range r.reportedProxies() {
		names = append(names, displayName(proxyName))
	}
	fmt.Fprintf(b, "\n## Full results\n\nA cell with several values lists them as **%s**. "+
		"The [scenarios](#scenarios) are described at the end.\n", strings.Join(names, " / "))
	for _, table := range r.resultTables() {
		var rows strings.Builder
		for _, scenario := range Scenarios() {
			matches := func(s *Sample) bool { return s.Scenario == scenario.Name && table.filter(s) }
			if !slices.ContainsFunc(r.Samples, matches) {
				continue
			}
			cells := []string{"`" + scenario.Name + "`"}
			for _, c := range table.columns {
				cells = append(cells, c.formatCell(scenario.Name))
			}
			writeTableRow(&rows, cells...)
		}
		if rows.Len() == 0 {
			continue
		}
		fmt.Fprintf(b, "\n### %s\n\n", table.heading)
		if table.intro != "" {
			b.WriteString(table.intro + "\n\n")
		}
		headers := []string{"Scenario"}
		for _, c := range table.columns {
			headers = append(headers, c.header)
		}
		writeTableRow(b, headers...)
		fmt.Fprintf(b, "|---|%s\n%s", strings.Repeat("--:|", len(table.columns)), rows.String())
	}
}

// writeNetHTTPTable writes the comparison with the standard library's proxy.
func (r *Report) writeNetHTTPTable(b *strings.Builder) {
	const name = ScenarioNetHTTP
	factor := r.printedRatio(name, ProxyNetHTTP, ProxyWaypoint, printedCPU)
	if factor == 0 {
		return
	}
	fmt.Fprintf(b, "\n### The standard library\n\nA minimal HBONE proxy on `net/http`, without telemetry, "+
		"uses %s times the CPU of gowaypoint in `%s`.\n\n", FormatTwoDigits(factor), name)
	b.WriteString("| Proxy | CPU per request (µs) | CPU range (µs) |\n|---|--:|--:|\n")
	for _, proxy := range []string{ProxyWaypoint, ProxyNetHTTP} {
		writeTableRow(b, displayName(proxy), r.formatMedian(name, proxy, printedCPU),
			r.formatRange(name, proxy, printedCPU))
	}
}

// valueColumn returns a column whose cells list the median of q for each proxy.
func (r *Report) valueColumn(header string, q printableMetric) resultColumn {
	return r.proxyColumn(header, q, r.formatMedian)
}

// rangeColumn returns a column whose cells list the range of q for each proxy.
func (r *Report) rangeColumn(header string, q printableMetric) resultColumn {
	return r.proxyColumn(header, q, r.formatRange)
}

// proxyColumn returns a column whose cells list a value for each proxy. Missing
// values at the end of a cell are omitted.
func (r *Report) proxyColumn(
	header string, q printableMetric, format func(scenarioName, proxyName string, q printableMetric) string,
) resultColumn {
	return resultColumn{header, func(scenarioName string) string {
		var values []string
		for _, proxyName := range r.reportedProxies() {
			values = append(values, format(scenarioName, proxyName, q))
		}
		for len(values) > 1 && values[len(values)-1] == noValue {
			values = values[:len(values)-1]
		}
		return strings.Join(values, " / ")
	}}
}

// ratioColumn returns a column with gowaypoint's ratio to the proxy otherProxy.
func (r *Report) ratioColumn(header, otherProxy string, q printableMetric) resultColumn {
	return resultColumn{header, func(scenarioName string) string { return r.formatRatio(scenarioName, otherProxy, q) }}
}

// formatMedian formats the median of q for one scenario and proxy.
func (r *Report) formatMedian(scenarioName, proxyName string, q printableMetric) string {
	v := r.median(scenarioName, proxyName, q.valueFromSample)
	switch {
	case q.hideIfProxyOverloaded && r.wasProxyOverloaded(scenarioName, proxyName):
		return saturatedValue
	case v == 0 && q.needsCgroup && r.RoundCount(scenarioName, proxyName) > 0:
		return notMeasured
	case v == 0:
		return noValue
	}
	return q.format(v)
}

// formatRange formats the lowest and the highest value of q over the rounds, if
// there were several.
func (r *Report) formatRange(scenarioName, proxyName string, q printableMetric) string {
	lowest, highest := r.printedRange(scenarioName, proxyName, q)
	if r.RoundCount(scenarioName, proxyName) < 2 || highest == 0 ||
		(q.hideIfProxyOverloaded && r.wasProxyOverloaded(scenarioName, proxyName)) {
		return noValue
	}
	return q.format(lowest) + "–" + q.format(highest)
}

// printedRange returns the lowest and the highest value of q over the rounds,
// rounded as the report prints them. Both are 0 if there were no rounds.
func (r *Report) printedRange(scenarioName, proxyName string, q printableMetric) (lowest, highest float64) {
	var values []float64
	for _, s := range r.samplesOf(scenarioName, proxyName) {
		v, _ := q.round(q.valueFromSample(s))
		values = append(values, v)
	}
	if len(values) == 0 {
		return 0, 0
	}
	return slices.Min(values), slices.Max(values)
}

// printedMedian returns the median of q, rounded as the report prints it.
func (r *Report) printedMedian(scenarioName, proxyName string, q printableMetric) float64 {
	v, _ := q.round(r.median(scenarioName, proxyName, q.valueFromSample))
	return v
}

// printedRatio returns the ratio of two proxies' printed medians, so that a
// reader can check it. It returns 0 if either was not measured.
func (r *Report) printedRatio(scenarioName, proxyName, otherProxy string, q printableMetric) float64 {
	return ratio(r.printedMedian(scenarioName, proxyName, q), r.printedMedian(scenarioName, otherProxy, q))
}

// formatRatio formats gowaypoint's value of q divided by that of otherProxy.
func (r *Report) formatRatio(scenarioName, otherProxy string, q printableMetric) string {
	v := r.printedRatio(scenarioName, ProxyWaypoint, otherProxy, q)
	switch {
	case v == 0:
		return noValue
	case q.hideIfProxyOverloaded &&
		(r.wasProxyOverloaded(scenarioName, ProxyWaypoint) || r.wasProxyOverloaded(scenarioName, otherProxy)):
		return saturatedValue
	}
	return FormatTwoDigits(v)
}

// FormatTwoDigits formats v with two significant digits, as in "0.48", "2.0" or
// "1,600".
func FormatTwoDigits(v float64) string {
	// Rounding can change the exponent, as for 0.996. Parsing cannot fail.
	scientific := strconv.FormatFloat(v, 'e', 1, 64)
	rounded, _ := strconv.ParseFloat(scientific, 64)
	_, exponentText, _ := strings.Cut(scientific, "e")
	exponent, _ := strconv.Atoi(exponentText)
	return formatNumber(rounded, max(1-exponent, 0))
}

// reportedProxies returns the names of the measured proxies in the order in
// which the Markdown report lists them.
func (r *Report) reportedProxies() []string {
	all := []string{ProxyWaypoint, ProxyEnvoy, ProxyHAProxy, ProxyNetHTTP, ProxyBaseline}
	return slices.DeleteFunc(all, func(name string) bool {
		return !slices.ContainsFunc(r.Samples, func(s *Sample) bool { return s.ProxyName == name })
	})
}

// displayName returns the name by which the Markdown report calls a proxy.
func displayName(proxyName string) string {
	switch proxyName {
	case ProxyWaypoint:
		return "gowaypoint"
	case ProxyEnvoy:
		return "Envoy"
	case ProxyHAProxy:
		return "HAProxy"
	case ProxyNetHTTP:
		return "net/http"
	}
	return proxyName
}

func writeTableRow(b *strings.Builder, cells ...string) {
	b.WriteString("| " + strings.Join(cells, " | ") + " |\n")
}

// formatNumber formats v with the given number of decimals and with commas
// between groups of three digits.
func formatNumber(v float64, decimals int) string {
	text := strconv.FormatFloat(v, 'f', decimals, 64)
	whole, _, _ := strings.Cut(text, ".")
	for i := len(whole) - 3; i > 0 && whole[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

func formatThousands(n int) string { return formatNumber(float64(n), 0) }
