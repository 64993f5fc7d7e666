package metrics

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// These are the Accept headers of a scraper that supports only the text format
// and of a Prometheus with default settings.
const (
	textFormatAcceptHeader  = "text/plain;version=0.0.4"
	openMetricsAcceptHeader = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,application/openmetrics-text;version=0.0.1;q=0.5," +
		"text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
)

// statsURLs returns the metrics URLs of the admin server a, keyed by the
// standard port number.
func statsURLs(a *admin.Server) map[string]string {
	return map[string]string{
		"15090": "http://" + a.PrometheusAddr().String() + "/stats/prometheus",
		"15020": "http://" + a.StatusAddr().String() + "/stats/prometheus",
	}
}

// scrapeAndParse scrapes url with the given Accept header and parses the
// response with Prometheus's parser. It returns the value of each series and
// the exemplars.
func scrapeAndParse(t *testing.T, url, accept string) (samples map[string]float64, exemplars []string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	testutil.NoError(t, err)
	req.Header.Set("Accept", accept)
	resp, err := http.DefaultClient.Do(req)
	testutil.NoError(t, err)
	body, err := io.ReadAll(resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	kind := resp.Header.Get("Content-Type")
	if want, _, _ := strings.Cut(accept, ";"); !strings.HasPrefix(kind, want) {
		t.Fatalf("Content-Type for Accept %q = %s, want %v", accept, kind, want)
	}
	p, err := textparse.New(body, kind, nil, textparse.ParserOptions{})
	testutil.NoError(t, err)
	samples = map[string]float64{}
	for {
		entry, err := p.Next()
		if errors.Is(err, io.EOF) {
			return samples, exemplars
		}
		if err != nil {
			t.Fatalf("parsing the scrape as %s: %v", kind, err)
		}
		if entry != textparse.EntrySeries {
			continue
		}
		var l labels.Labels
		p.Labels(&l)
		_, _, samples[l.String()] = p.Series()
		var x exemplar.Exemplar
		if p.Exemplar(&x) {
			exemplars = append(exemplars,
				fmt.Sprint(l.Get("__name__"), " of ", l.Get("destination_service_name"), " ", x.Labels.String()))
			if le := l.Get("le"); !x.HasTs || x.Value < 0 {
				t.Errorf("exemplar of le %s: value = %v, has timestamp = %v, want a nonnegative value and a timestamp",
					le, x.Value, x.HasTs)
			}
		}
	}
}

// TestOpenMetricsHasTheSameSeries verifies that the OpenMetrics format, which
// Prometheus requests by default, has the same series as the text format.
func TestOpenMetricsHasTheSameSeries(t *testing.T) {
	m := startMeshAndSendTraffic(t)
	a := startAdmin(t, m)
	scrapeMergedMetrics(t, a) // create the metrics that count scrapes
	for port, url := range statsURLs(a) {
		text, _ := scrapeAndParse(t, url, textFormatAcceptHeader)
		open, _ := scrapeAndParse(t, url, openMetricsAcceptHeader)
		for series := range text {
			if _, ok := open[series]; !ok {
				t.Errorf("%s: OpenMetrics lacks %s", port, series)
			}
		}
		for series := range open {
			if _, ok := text[series]; !ok {
				t.Errorf("%s: only OpenMetrics has %s", port, series)
			}
		}
	}
}

// TestPrometheusRecognizesCounterTypes verifies that Prometheus's scraper
// records the type "counter" for every counter, even if its name does not end
// in _total.
//
// This matters for the OpenTelemetry Collector, which uses the same scraper.
// The Collector looks up a metric's type by its full name and then by its name
// without _total. If the type is missing or unknown, it imports the metric as a
// gauge.
func TestPrometheusRecognizesCounterTypes(t *testing.T) {
	m := startMeshAndSendTraffic(t)
	a := startAdmin(t, m)
	p := startPrometheus(t, a, istioScrapeJob)
	p.waitForScrapes(1, p.startTime)
	target, checked := p.scraper.TargetsActive()[istioScrapeJob][0], 0
	for name, family := range parseMetrics(t, scrapeMergedMetrics(t, a)) {
		if family.GetType() != dto.MetricType_COUNTER {
			continue
		}
		known, ok := target.GetMetadata(name)
		if !ok {
			known, ok = target.GetMetadata(strings.TrimSuffix(name, "_total"))
		}
		if !ok || known.Type != model.MetricTypeCounter {
			t.Errorf("type of %s = %q, want counter", name, known.Type)
		}
		if !strings.HasSuffix(name, "_total") {
			checked++
		}
	}
	if checked == 0 {
		t.Error("found no counter with an Envoy name, want at least one")
	}
}

// tracedServiceYAML enables tracing for all requests to echo-v1. No collector
// receives the spans, which does not affect the metrics.
const tracedServiceYAML = `
apiVersion: v1
kind: Service
metadata: {name: zipkin}
spec:
  clusterIP: 10.96.0.36
  selector: {app: zipkin}
  ports: [{name: http, port: 9411}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: traced}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  tracing: [{providers: [{name: zipkin}], randomSamplingPercentage: 100}]
`

// TestLatencyBucketHasTraceExemplar verifies that a bucket of the latency
// histogram has an exemplar with the trace ID of a request in that bucket.
func TestLatencyBucketHasTraceExemplar(t *testing.T) {
	m := fake.Start(t, fake.Options{
		Manifests: tracedServiceYAML,
		MeshConfig: "extensionProviders: [{name: zipkin, zipkin: {service: zipkin.default.svc.cluster.local, " +
			"port: 9411}}]",
	})
	const trace = "0af7651916cd43dd8448eb211c80319c"
	// The second service is not traced.
	for _, address := range []string{"10.96.0.11:80", "10.96.0.12:80"} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://echo/", nil)
		testutil.NoError(t, err)
		req.Header.Set("b3", trace+"-b7ad6b7169203331-1")
		resp, err := m.ClientPod("sleep").HTTPClient(address, false).Do(req)
		testutil.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
	}
	want := []string{`istio_request_duration_milliseconds_bucket of echo-v1 {trace_id="` + trace + `"}`}
	for port, url := range statsURLs(startAdmin(t, m)) {
		testutil.Eventually(t, port+" to have an exemplar of the trace", func() error {
			if _, got := scrapeAndParse(t, url, openMetricsAcceptHeader); !slices.Equal(got, want) {
				return fmt.Errorf("exemplars = %q, want %q", got, want)
			}
			return nil
		})
		if _, got := scrapeAndParse(t, url, textFormatAcceptHeader); len(got) > 0 {
			t.Errorf("%s: the text format has exemplars %q", port, got)
		}
	}
}
