package collectors

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// tracingConfigWithLongTimeout configures tracing providers with a timeout of
// one minute. That is longer than any test, so a request that blocked on its
// collector would be noticed.
const tracingConfigWithLongTimeout = `
extensionProviders:
- name: zipkin
  zipkin: {service: zipkin.obs.svc.cluster.local, port: 9411, timeout: 60s}
- name: grpc
  opentelemetry: {service: otel.obs.svc.cluster.local, port: 4317, grpc: {timeout: 60s}}
- name: http
  opentelemetry: {service: otel.obs.svc.cluster.local, port: 4318, http: {path: /v1/traces, timeout: 60s}}
`

// spanCounts holds the waypoint's counters of sent, dropped and failed spans.
type spanCounts struct{ sent, dropped, failed int }

var spanMetricRegexp = regexp.MustCompile(`(?m)^\S*_spans_(sent|dropped|failed)_total(?:\{\S*\})? (\d+)$`)

func readSpanCounts(t *testing.T, m *fake.Mesh) (c spanCounts) {
	t.Helper()
	var text strings.Builder
	testutil.NoError(t, m.Waypoint.MetricsRegistry().WriteProxy(&text))
	found := spanMetricRegexp.FindAllStringSubmatch(text.String(), -1)
	if len(found) != 3 {
		t.Fatalf("span metrics = %q, want three", found)
	}
	for _, s := range found {
		n, err := strconv.Atoi(s[2])
		testutil.NoError(t, err)
		*map[string]*int{"sent": &c.sent, "dropped": &c.dropped, "failed": &c.failed}[s[1]] = n
	}
	return c
}

func (c spanCounts) sub(earlier spanCounts) spanCounts {
	return spanCounts{c.sent - earlier.sent, c.dropped - earlier.dropped, c.failed - earlier.failed}
}

// TestRequestsSurviveCollectorFaults verifies that requests are served however
// a collector misbehaves, and that the waypoint's metrics account for every
// span.
func TestRequestsSurviveCollectorFaults(t *testing.T) {
	t.Parallel()
	collectors := map[string]*collectorProcess{}
	images, telemetry := map[string]fake.Image{
		"otlp-tls": tcpForwarderPodImage(portalloc.ClaimLoopbackAddress(t)),
		"als":      tcpForwarderPodImage(portalloc.ClaimLoopbackAddress(t)),
	}, ""
	protocols := []string{"zipkin", "grpc", "http"}
	for i, kind := range protocols {
		p := &collectorProcess{
			protocol:      kind,
			address:       portalloc.ClaimLoopbackAddress(t),
			receivedSpans: map[string]bool{},
		}
		collectors[kind] = p
		images[map[string]string{
			"zipkin": "zipkin", "grpc": "otlp-grpc", "http": "otlp-http",
		}[kind]] = tcpForwarderPodImage(p.address)
		name := "app-" + kind
		telemetry += replaceAll(serviceTemplate, "NAME", name, "ADDRESS", fmt.Sprint("10.96.8.", i+1), "POD",
			fmt.Sprint("10.244.8.", i+1)) + tracingTelemetry(name, kind)
		images[name] = func(_ *fake.Pod, l net.Listener) {
			_ = http.Serve(l,
				http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		}
	}
	m := fake.Start(t, fake.Options{
		Manifests:  collectorManifests + telemetry,
		MeshConfig: tracingConfigWithLongTimeout,
		Images:     images,
	})
	// The unresponsive collectors run last. The spans queued for them would
	// otherwise be counted in the later cases.
	for _, fault := range []func(*testing.T, *fake.Mesh, *collectorProcess, func(int)){
		testCollectorKilled, testCollectorBusy, testCollectorSlow, testCollectorUnresponsive,
	} {
		for i, kind := range protocols {
			client := m.ClientPod("sleep").HTTPClient(fmt.Sprintf("10.96.8.%d:80", i+1), false)
			fault(t, m, collectors[kind], func(n int) {
				t.Helper()
				for range n {
					resp, err := client.Get("http://app/")
					testutil.NoError(t, err)
					_, err = io.Copy(io.Discard, resp.Body)
					testutil.NoError(t, err)
					testutil.NoError(t, resp.Body.Close())
					if resp.StatusCode != http.StatusOK {
						t.Fatalf("%s: status = %d, want 200", kind, resp.StatusCode)
					}
				}
			})
		}
	}
}

// testCollectorKilled kills and restarts the collector. It verifies that the
// collector receives all spans, including those that were in flight or were
// created during the outage.
func testCollectorKilled(t *testing.T, m *fake.Mesh, p *collectorProcess, sendRequests func(int)) {
	before := readSpanCounts(t, m)
	p.start(t, behaviorAccept)
	sendRequests(150)
	testutil.Eventually(t, p.protocol+" spans", func() error { return checkEqual(p.spanCount(), 150) })
	sendRequests(50) // some of these spans may be in flight
	p.killCurrentProcess()
	sendRequests(50)
	p.start(t, behaviorAccept)
	sendRequests(50)
	testutil.Eventually(t, p.protocol+" to deliver all spans", func() error {
		return checkEqual(readSpanCounts(t, m).sub(before), spanCounts{sent: 300})
	})
	p.killCurrentProcess() // also reads the collector's remaining output
	if err := checkEqual(p.spanCount(), 300); err != nil {
		t.Errorf("%s: span count: %v", p.protocol, err)
	}
}

// testCollectorBusy verifies that spans rejected with a retryable error are
// delivered to the next collector at the same address, and that permanently
// rejected spans are counted as failed.
func testCollectorBusy(t *testing.T, m *fake.Mesh, p *collectorProcess, sendRequests func(int)) {
	for _, behavior := range []string{behaviorReject, behaviorResourceExhausted} {
		before, received := readSpanCounts(t, m), p.spanCount()
		p.start(t, behavior)
		sendRequests(30)
		// Status 500 and RESOURCE_EXHAUSTED without RetryInfo are permanent
		// errors.
		if p.protocol == "zipkin" || (p.protocol == "grpc" && behavior == behaviorResourceExhausted) {
			testutil.Eventually(t, p.protocol+" export to a collector that "+behavior, func() error {
				return checkEqual(readSpanCounts(t, m).sub(before), spanCounts{failed: 30})
			})
			p.killCurrentProcess()
			continue
		}
		testutil.Eventually(t, p.protocol+" to retry the export", func() error {
			if n := p.rejectionCount(); n < 2 {
				return fmt.Errorf("the collector rejected %d exports, want at least 2", n)
			}
			return nil
		})
		p.killCurrentProcess()
		p.start(t, behaviorAccept)
		testutil.Eventually(t, p.protocol+" to recover from a collector that "+behavior, func() error {
			return checkEqual(readSpanCounts(t, m).sub(before), spanCounts{sent: 30})
		})
		p.killCurrentProcess()
		if err := checkEqual(p.spanCount()-received, 30); err != nil {
			t.Errorf("%s: span count: %v", p.protocol, err)
		}
	}
}

// testCollectorSlow verifies that a trace collector that responds slowly still
// receives all spans, because the waypoint then sends more spans per batch.
func testCollectorSlow(t *testing.T, m *fake.Mesh, p *collectorProcess, sendRequests func(int)) {
	before, received := readSpanCounts(t, m), p.spanCount()
	p.start(t, behaviorSlow)
	sendRequests(900)
	testutil.Eventually(t, p.protocol+" export to a collector that "+behaviorSlow, func() error {
		return checkEqual(readSpanCounts(t, m).sub(before), spanCounts{sent: 900})
	})
	p.killCurrentProcess()
	if err := checkEqual(p.spanCount()-received, 900); err != nil {
		t.Error(err)
	}
}

// testCollectorUnresponsive verifies that no request blocks on a collector that
// never responds, and that the waypoint keeps at most 1024 spans, including the
// batch in flight.
func testCollectorUnresponsive(t *testing.T, m *fake.Mesh, p *collectorProcess, sendRequests func(int)) {
	before := readSpanCounts(t, m)
	p.start(t, behaviorUnresponsive)
	const n = 2000
	sendRequests(n)
	testutil.Eventually(t, p.protocol+" export to a collector that "+behaviorUnresponsive, func() error {
		return checkEqual(readSpanCounts(t, m).sub(before), spanCounts{dropped: n - 1024})
	})
}

func checkEqual[T comparable](got, want T) error {
	if got != want {
		return fmt.Errorf("got %+v, want %+v", got, want)
	}
	return nil
}
