package bench

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
)

// These are the dimensions of the chart, in pixels. It has two panels side by
// side, each with a plot area.
const (
	chartPanelWidth, chartHeight = 440, 320
	plotLeft, plotWidth          = 60, 350
	plotTop, plotHeight          = 74, 190
	// plotInset keeps the first and the last point away from the plot's edges.
	plotInset = 16
)

// chartStyle gives the chart its own background, so that it stays readable if
// the page's theme differs from the browser's color scheme. The series differ
// in their dash patterns as well as in their colors.
const chartStyle = `<style>
svg { --background: #fff; --text: #1f2328; --grid: #d8dee4; font: 13px system-ui, sans-serif }
.waypoint { color: #0969da } .envoy { color: #bc4c00 } .haproxy { color: #59636e }
@media (prefers-color-scheme: dark) {
  svg { --background: #0d1117; --text: #e6edf3; --grid: #30363d }
  .waypoint { color: #58a6ff } .envoy { color: #f0883e } .haproxy { color: #9198a1 }
}
rect { fill: var(--background) } text { fill: var(--text) } line { stroke: var(--grid) }
polyline { fill: none; stroke: currentColor; stroke-width: 2 }
.envoy polyline { stroke-dasharray: 8 3 } .haproxy polyline { stroke-dasharray: 2 3 }
circle { fill: currentColor; stroke: currentColor; stroke-width: 2 } circle.saturated { fill: var(--background) }
.note { fill: currentColor }
</style>
`

// HasChart reports whether the report has samples for [Report.WriteChart].
func (r *Report) HasChart() bool {
	return slices.ContainsFunc(fixedRequestRateScenarios(), func(s Scenario) bool {
		return r.RoundCount(s.Name, ProxyWaypoint) > 0
	})
}

// WriteChart writes an SVG image to w that shows CPU time per request and P99
// latency against the request rate. The CPU time of a saturated proxy is drawn
// as a hollow point, and its latency is omitted.
func (r *Report) WriteChart(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintf(&b,
		`<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" role="img">
<title>CPU time per request and P99 latency against the request rate</title>
%[3]s<rect width="100%%" height="100%%" rx="6"/>
`, 2*chartPanelWidth, chartHeight, chartStyle)
	proxies := slices.DeleteFunc(r.reportedProxies(), func(name string) bool {
		return name == ProxyNetHTTP || name == ProxyBaseline
	})
	const legendEntryWidth = 150
	for i, proxyName := range proxies {
		label := displayName(proxyName)
		if proxyName == ProxyHAProxy {
			label += " floor"
		}
		fmt.Fprintf(&b, `<g class="%s" transform="translate(%d 22)"><polyline points="0,0 30,0"/>`+
			`<text x="38" y="4">%s</text></g>`+"\n",
			proxyName, chartPanelWidth+(2*i-len(proxies))*legendEntryWidth/2, label)
	}
	r.writeChartPanel(&b, 0, "CPU per request (µs)", printableMetric{valueFromSample: cpuMicros}, proxies)
	r.writeChartPanel(&b, chartPanelWidth, "P99 latency (ms)", newPrintableLatency(p99Millis), proxies)
	b.WriteString("</svg>\n")
	_, err := io.WriteString(w, b.String())
	return err
}

// A chartPoint is one proxy's result at one request rate.
type chartPoint struct {
	rate            int
	value           float64
	proxyOverloaded bool
}

// chartSeries returns the points to draw for a proxy, and the rates at which it
// was saturated.
func (r *Report) chartSeries(proxyName string, q printableMetric) (points []chartPoint, saturatedRates []string) {
	for _, s := range fixedRequestRateScenarios() {
		p := chartPoint{
			s.OfferedRate, r.median(s.Name, proxyName, q.valueFromSample), r.wasProxyOverloaded(s.Name, proxyName),
		}
		if p.proxyOverloaded {
			saturatedRates = append(saturatedRates, formatThousands(p.rate))
		}
		if p.value > 0 && (!q.hideIfProxyOverloaded || !p.proxyOverloaded) {
			points = append(points, p)
		}
	}
	return points, saturatedRates
}

// writeChartPanel draws q for each of the proxies in a panel whose left edge is
// at the x coordinate left.
func (r *Report) writeChartPanel(b *strings.Builder, left int, title string, q printableMetric, proxies []string) {
	highest := 0.0
	for _, proxyName := range proxies {
		points, _ := r.chartSeries(proxyName, q)
		for _, p := range points {
			highest = max(highest, p.value)
		}
	}
	step := chooseGridLineSpacing(highest)
	// The headroom above the highest point is for the notes about saturation.
	stepCount := int(1.15*highest/step) + 1
	decimals := max(0, -int(math.Floor(math.Log10(step))))
	scenarios := fixedRequestRateScenarios()
	minRate, maxRate := float64(scenarios[0].OfferedRate), float64(scenarios[len(scenarios)-1].OfferedRate)
	x := func(rate int) float64 {
		return plotInset + (plotWidth-2*plotInset)*math.Log(float64(rate)/minRate)/math.Log(maxRate/minRate)
	}
	y := func(v float64) float64 { return plotHeight * (1 - v/(step*float64(stepCount))) }

	fmt.Fprintf(b, `<g transform="translate(%d %d)">`+"\n"+`<text y="-14" font-weight="600">%s</text>`+"\n",
		left+plotLeft, plotTop, title)
	for i := range stepCount + 1 {
		v := step * float64(i)
		fmt.Fprintf(b, `<line x2="%d" y1="%.1f" y2="%.1[2]f"/><text x="-8" y="%.1f" text-anchor="end">%s</text>`+"\n",
			plotWidth, y(v), y(v)+4, formatNumber(v, decimals))
	}
	const centeredText = `<text x="%.1f" y="%d" text-anchor="middle">%s</text>` + "\n"
	for _, s := range scenarios {
		fmt.Fprintf(b, centeredText, x(s.OfferedRate), plotHeight+20, formatThousands(s.OfferedRate))
	}
	fmt.Fprintf(b, centeredText, plotWidth/2.0, plotHeight+42, "Requests per second (log scale)")
	noteY := 16
	for _, proxyName := range proxies {
		points, saturatedRates := r.chartSeries(proxyName, q)
		var coordinates []string
		var markers strings.Builder
		for _, p := range points {
			coordinates = append(coordinates, fmt.Sprintf("%.1f,%.1f", x(p.rate), y(p.value)))
			class := ""
			if p.proxyOverloaded {
				class = ` class="saturated"`
			}
			fmt.Fprintf(&markers, `<circle%s cx="%.1f" cy="%.1f" r="3.5"/>`, class, x(p.rate), y(p.value))
		}
		fmt.Fprintf(b, `<g class="%s"><polyline points="%s"/>%s`, proxyName, strings.Join(coordinates, " "),
			markers.String())
		if len(saturatedRates) > 0 {
			fmt.Fprintf(b, `<text class="note" x="%d" y="%d" text-anchor="end">%s is saturated at %s</text>`,
				plotWidth, noteY, displayName(proxyName), strings.Join(saturatedRates, " and "))
			noteY += 16
		}
		b.WriteString("</g>\n")
	}
	b.WriteString("</g>\n")
}

// chooseGridLineSpacing returns a round distance between grid lines that
// divides an axis from 0 to highest into at most five steps.
func chooseGridLineSpacing(highest float64) float64 {
	if highest <= 0 {
		return 1
	}
	magnitude := math.Pow(10, math.Floor(math.Log10(highest/5)))
	for _, factor := range []float64{1, 2, 5} {
		if 5*factor*magnitude >= highest {
			return factor * magnitude
		}
	}
	return 10 * magnitude
}
