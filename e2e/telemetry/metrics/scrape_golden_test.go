package metrics

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// startMeshAndSendTraffic starts a mesh and runs testdata/traffic.txt. It then
// sends a request from a pod that has been removed from workload discovery, and
// waits until everything is counted.
func startMeshAndSendTraffic(t *testing.T) *fake.Mesh {
	t.Helper()
	m := fake.RunFixture(t, "testdata/traffic.txt")
	before := recordedRequestCount(t, m)
	sendFromUnknownPod(t, m, m.ClientPod("curl"), "echo-v2", "10.96.0.12:80")
	testutil.Eventually(t, "the last request to be counted", func() error {
		if n := recordedRequestCount(t, m); n <= before {
			return fmt.Errorf("counted %d requests, want more than %d", n, before)
		}
		return nil
	})
	testutil.Eventually(t, "the TCP sessions to be counted as closed", func() error {
		closed := 0.0
		for _, s := range parseMetrics(t, scrapeRegistry(t, m))["istio_tcp_connections_closed_total"].GetMetric() {
			closed += s.GetCounter().GetValue()
		}
		if closed < 3 {
			return fmt.Errorf("counted %v sessions, want at least 3", closed)
		}
		return nil
	})
	return m
}

// recordedRequestCount returns the number of requests that appear in all of
// Istio's request metrics. The metrics can briefly disagree, because the proxy
// updates them one at a time after each response.
func recordedRequestCount(t *testing.T, m *fake.Mesh) uint64 {
	t.Helper()
	families, least := parseMetrics(t, scrapeRegistry(t, m)), uint64(math.MaxUint64)
	for _, name := range []string{
		"istio_requests_total", "istio_request_duration_milliseconds", "istio_request_bytes", "istio_response_bytes",
	} {
		n := uint64(0)
		for _, s := range families[name].GetMetric() {
			n += uint64(s.GetCounter().GetValue()) + s.GetHistogram().GetSampleCount()
		}
		least = min(least, n)
	}
	return least
}

// scrapeRegistry returns the proxy's metrics in the text format, as port 15090
// would serve them.
func scrapeRegistry(t *testing.T, m *fake.Mesh) string {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, m.Waypoint.MetricsRegistry().WriteProxy(&b))
	return b.String()
}

// TestScrapeMatchesGoldenFile checks the metrics on ports 15020 and 15090 after
// the test traffic.
func TestScrapeMatchesGoldenFile(t *testing.T) {
	a := startAdmin(t, startMeshAndSendTraffic(t))
	all := scrapeMergedMetrics(t, a)
	families := parseMetrics(t, all)
	t.Run("golden", func(t *testing.T) { checkGolden(t, families) })
	t.Run("contract", func(t *testing.T) { checkMetricNamesAndLabels(t, all, families) })
	t.Run("15090", func(t *testing.T) {
		// Port 15090 must have the same proxy metrics and none of the agent's.
		proxy := parseMetrics(t, httpGet(t, "http://"+a.PrometheusAddr().String()+"/stats/prometheus"))
		for name := range families {
			if _, present := proxy[name]; present == strings.HasPrefix(name, "istio_agent_") {
				t.Errorf("%s on the proxy port = %v, want %v", name, present, !present)
			}
		}
	})
}

// checkGolden compares every label set of Istio's standard metrics, and the
// names of all other metrics, with testdata/metrics.txt. Any difference is
// visible in dashboards, so run with -update only if the change is intended.
func checkGolden(t *testing.T, families map[string]*dto.MetricFamily) {
	var b strings.Builder
	b.WriteString("The metrics on port 15020 after traffic.txt. Label sets are written one to a paragraph, with the " +
		"metrics that have them; of histograms, the\n" +
		"number of observations. Other metrics that Istio's proxy has are listed by name, type and labels.\n\n")
	writeIstioMetrics(&b, families)
	writeNonStandardMetricNames(&b, families)
	const file = "testdata/metrics.txt"
	if golden.Updating() {
		testutil.WriteFile(t, file, b.String())
	}
	want := testutil.ReadFile(t, file)
	if got := b.String(); got != want {
		t.Errorf("the scrape differs from %s (-want +got):\n%s", file, lineDiff(want, got))
	}
}

// writeIstioMetrics writes each label set of Istio's standard metrics to b,
// with the values of the metrics that have it.
func writeIstioMetrics(b *strings.Builder, families map[string]*dto.MetricFamily) {
	sets := map[string][]string{} // metric lines by label set
	for _, name := range istioMetricFamilyNames(families) {
		f := families[name]
		for _, m := range f.GetMetric() {
			labels := formatLabels(m)
			value := ""
			switch f.GetType() {
			case dto.MetricType_COUNTER:
				value = fmt.Sprint(m.GetCounter().GetValue())
			case dto.MetricType_GAUGE:
				value = fmt.Sprint(m.GetGauge().GetValue())
			case dto.MetricType_HISTOGRAM:
				value = fmt.Sprint(m.GetHistogram().GetSampleCount())
			case dto.MetricType_SUMMARY, dto.MetricType_UNTYPED, dto.MetricType_GAUGE_HISTOGRAM:
				value = f.GetType().String()
			}
			verb := "="
			if f.GetType() == dto.MetricType_HISTOGRAM {
				verb = "observed"
			}
			sets[labels] = append(sets[labels], fmt.Sprintf("  %s %s %s", name, verb, value))
		}
	}
	for _, labels := range slices.Sorted(maps.Keys(sets)) {
		b.WriteString(labels + strings.Join(sets[labels], "\n") + "\n\n")
	}
	for _, name := range istioMetricFamilyNames(families) {
		if f := families[name]; f.GetType() == dto.MetricType_HISTOGRAM {
			var bounds []string
			for _, x := range f.GetMetric()[0].GetHistogram().GetBucket() {
				bounds = append(bounds, fmt.Sprint(x.GetUpperBound()))
			}
			b.WriteString(name + " has buckets up to " + strings.Join(bounds, " ") + "\n")
		}
	}
	b.WriteString("\n")
}

// formatLabels formats the labels of m in up to four lines: the source, the
// destination workload, the destination service, and all other labels.
func formatLabels(m *dto.Metric) string {
	var lines [4][]string
	for _, l := range m.GetLabel() {
		i := 3
		name := l.GetName()
		switch {
		case strings.HasPrefix(name, "source_") || name == "reporter":
			i = 0
		case strings.HasPrefix(name, "destination_service"):
			i = 2
		case strings.HasPrefix(name, "destination_"):
			i = 1
		}
		lines[i] = append(lines[i], fmt.Sprintf("%s=%q", l.GetName(), l.GetValue()))
	}
	out := ""
	for _, l := range lines {
		if len(l) > 0 {
			out += strings.Join(l, " ") + "\n"
		}
	}
	return out
}

// writeNonStandardMetricNames writes to b the names of the metric families that
// Istio's proxy also exports, other than Istio's standard metrics. It omits the
// Go runtime and process metrics, which depend on the Go version. It also omits
// the waypoint_* metrics, which are checked against the chart's dashboard
// instead.
func writeNonStandardMetricNames(b *strings.Builder, families map[string]*dto.MetricFamily) {
	for _, name := range slices.Sorted(maps.Keys(families)) {
		f := families[name]
		runtime := strings.HasPrefix(name, "istio_agent_go_") || strings.HasPrefix(name, "istio_agent_process_")
		if slices.Contains(istioMetricFamilyNames(families), name) || runtime || strings.HasPrefix(name, "waypoint_") {
			continue
		}
		labels := map[string]bool{}
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				labels[l.GetName()] = true
			}
		}
		fmt.Fprintf(b, "%s %s", strings.ToLower(f.GetType().String()), name)
		if len(labels) > 0 {
			b.WriteString("{" + strings.Join(slices.Sorted(maps.Keys(labels)), ", ") + "}")
		}
		b.WriteString("\n")
	}
}

// lineDiff returns the lines that appear in only one of want and got.
func lineDiff(want, got string) string {
	w, g := strings.Split(want, "\n"), strings.Split(got, "\n")
	var out []string
	for _, l := range w {
		if !slices.Contains(g, l) {
			out = append(out, "-"+l)
		}
	}
	for _, l := range g {
		if !slices.Contains(w, l) {
			out = append(out, "+"+l)
		}
	}
	if len(out) == 0 {
		return "the same lines in another order"
	}
	return strings.Join(out, "\n")
}
