package metrics

import (
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// traffic carries out testdata/traffic.txt and then a request of a pod that workload discovery does not know (any more).
func runTraffic(t *testing.T) *fake.Mesh {
	t.Helper()
	m := fake.RunFixture(t, "testdata/traffic.txt")
	before := recordedRequestCount(t, m)
	sendFromUnknownPod(t, m, m.Client("curl"), "echo-v2", "10.96.0.12:80")
	fake.Eventually(t, "the last request is counted", func() error {
		if n := recordedRequestCount(t, m); n <= before {
			return fmt.Errorf("%d are", n)
		}
		return nil
	})
	fake.Eventually(t, "the TCP sessions are counted as closed", func() error {
		closed := 0.0
		for _, s := range parseMetrics(t, scrapeRegistry(t, m))["istio_tcp_connections_closed_total"].GetMetric() {
			closed += s.GetCounter().GetValue()
		}
		if closed < 3 {
			return fmt.Errorf("%v are", closed)
		}
		return nil
	})
	return m
}

// requestsIn is how many requests are in all metrics of requests. A request gets there after its answer, and into one after the other.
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

// registry is what the proxy's port would give.
func scrapeRegistry(t *testing.T, m *fake.Mesh) string {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, m.Server.Registry().WriteProxy(&b))
	return b.String()
}

// What ports 15020 and 15090 say after the traffic.
func TestScrape(t *testing.T) {
	a := startAdmin(t, runTraffic(t))
	all := scrapeMerged(t, a)
	families := parseMetrics(t, all)
	t.Run("golden", func(t *testing.T) { checkGolden(t, families) })
	t.Run("contract", func(t *testing.T) { checkContract(t, all, families) })
	t.Run("15090", func(t *testing.T) {
		// The same of the proxy, and nothing of the agent.
		proxy := parseMetrics(t, httpGet(t, "http://"+a.PrometheusAddr().String()+"/stats/prometheus"))
		for name := range families {
			if _, present := proxy[name]; present == strings.HasPrefix(name, "istio_agent_") {
				t.Errorf("%s there: %v", name, present)
			}
		}
	})
}

// golden compares every label set of Istio's standard metrics, and every other metric by name, with testdata/metrics.txt. A
// difference is a difference in what dashboards show: run with -update only if that is meant.
func checkGolden(t *testing.T, families map[string]*dto.MetricFamily) {
	var b strings.Builder
	b.WriteString("What port 15020 says after traffic.txt. Label sets are written one to a paragraph, with the " +
		"metrics that have them; of histograms, the\n" +
		"number of observations. Other metrics that Istio's proxy has are listed by name, type and labels.\n\n")
	writeIstioMetrics(&b, families)
	writeOtherMetrics(&b, families)
	const file = "testdata/metrics.txt"
	if *update {
		testutil.NoError(t, os.WriteFile(file, []byte(b.String()), 0o600))
	}
	want, err := os.ReadFile(file)
	testutil.NoError(t, err)
	if got := b.String(); got != string(want) {
		t.Errorf("not as %s (-want +got):\n%s", file, lineDiff(string(want), got))
	}
}

// goldenIstio writes the label sets of Istio's metrics.
func writeIstioMetrics(b *strings.Builder, families map[string]*dto.MetricFamily) {
	sets := map[string][]string{} // labels → metrics
	for _, name := range istioFamilies(families) {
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
	for _, name := range istioFamilies(families) {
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

// labelText writes labels in four lines: the source, the destination's workload, the service, and the rest.
func formatLabels(m *dto.Metric) string {
	var lines [4][]string
	for _, l := range m.GetLabel() {
		i := 3
		switch name := l.GetName(); {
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

// goldenOthers lists the other families that Istio's proxy has too. Those of the Go runtime and the process are as many as the version
// of Go has; waypoint_* are ours alone, and our dashboard is checked against them.
func writeOtherMetrics(b *strings.Builder, families map[string]*dto.MetricFamily) {
	for _, name := range slices.Sorted(maps.Keys(families)) {
		f := families[name]
		runtime := strings.HasPrefix(name, "istio_agent_go_") || strings.HasPrefix(name, "istio_agent_process_")
		if slices.Contains(istioFamilies(families), name) || runtime || strings.HasPrefix(name, "waypoint_") {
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

// lineDiff names the lines that only one of two texts has.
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
