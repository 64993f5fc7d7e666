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

// patient are providers that wait for a minute: longer than any test, so that a request which waited for its collector would show.
const patient = `
extensionProviders:
- name: zipkin
  zipkin: {service: zipkin.obs.svc.cluster.local, port: 9411, timeout: 60s}
- name: grpc
  opentelemetry: {service: otel.obs.svc.cluster.local, port: 4317, grpc: {timeout: 60s}}
- name: http
  opentelemetry: {service: otel.obs.svc.cluster.local, port: 4318, http: {path: /v1/traces, timeout: 60s}}
`

// fates are the waypoint's metrics of spans.
type fates struct{ sent, dropped, failed int }

var spanMetric = regexp.MustCompile(`(?m)^\S*_spans_(sent|dropped|failed)_total(?:\{\S*\})? (\d+)$`)

func fatesOf(t *testing.T, m *fake.Mesh) (f fates) {
	t.Helper()
	var text strings.Builder
	testutil.NoError(t, m.Server.Registry().WriteProxy(&text))
	found := spanMetric.FindAllStringSubmatch(text.String(), -1)
	if len(found) != 3 {
		t.Fatalf("metrics of spans: %q", found)
	}
	for _, s := range found {
		n, err := strconv.Atoi(s[2])
		testutil.NoError(t, err)
		*map[string]*int{"sent": &f.sent, "dropped": &f.dropped, "failed": &f.failed}[s[1]] = n
	}
	return f
}

func (f fates) since(earlier fates) fates {
	return fates{f.sent - earlier.sent, f.dropped - earlier.dropped, f.failed - earlier.failed}
}

// Whatever a collector does, requests are served, and the waypoint's metrics say what became of each span.
func TestCollectorFaults(t *testing.T) {
	t.Parallel()
	places := map[string]*process{}
	images, telemetry := map[string]fake.Image{"otlp-tls": forward(portalloc.Address(t)), "als": forward(portalloc.Address(t))}, ""
	speaks := []string{"zipkin", "grpc", "http"}
	for i, kind := range speaks {
		p := &process{speaks: kind, address: portalloc.Address(t), spans: map[string]bool{}}
		places[kind] = p
		images[map[string]string{"zipkin": "zipkin", "grpc": "otlp-grpc", "http": "otlp-http"}[kind]] = forward(p.address)
		name := "app-" + kind
		telemetry += replace(service, "NAME", name, "ADDRESS", fmt.Sprint("10.96.8.", i+1), "POD", fmt.Sprint("10.244.8.", i+1)) + tracing(name, kind)
		images[name] = func(_ *fake.Pod, l net.Listener) {
			_ = http.Serve(l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) //nolint:gosec // of this test
		}
	}
	m := fake.Start(t, fake.Options{Manifests: observability + telemetry, MeshConfig: patient, Images: images})
	// Those that never answer come last: what waits for them would be counted with what others do.
	for _, fault := range []func(*testing.T, *fake.Mesh, *process, func(int)){killed, busy, slow, silent} {
		for i, kind := range speaks {
			client := m.Client("sleep").HTTP(fmt.Sprintf("10.96.8.%d:80", i+1), false)
			fault(t, m, places[kind], func(n int) {
				t.Helper()
				for range n {
					resp, err := client.Get("http://app/")
					testutil.NoError(t, err)
					_, err = io.Copy(io.Discard, resp.Body)
					testutil.NoError(t, err)
					testutil.NoError(t, resp.Body.Close())
					if resp.StatusCode != http.StatusOK {
						t.Fatalf("%s: status %d", kind, resp.StatusCode)
					}
				}
			})
		}
	}
}

// killed: a collector dies and is started again. It gets all spans, those that were on their way or came meanwhile included.
func killed(t *testing.T, m *fake.Mesh, p *process, ask func(int)) {
	before := fatesOf(t, m)
	p.start(t, takes)
	ask(150)
	fake.Eventually(t, p.speaks+": the spans arrive", func() error { return want(p.taken(), 150) })
	ask(50) // of which some may be on their way
	p.kill()
	ask(50)
	p.start(t, takes)
	ask(50)
	fake.Eventually(t, p.speaks+": all spans arrive", func() error { return want(fatesOf(t, m).since(before), fates{sent: 300}) })
	p.kill() // all that it has told is read then
	if err := want(p.taken(), 300); err != nil {
		t.Errorf("%s: %v", p.speaks, err)
	}
}

// busy: what a collector does not take now waits for the next one at its address. What it refuses for good is counted as failed.
func busy(t *testing.T, m *fake.Mesh, p *process, ask func(int)) {
	for _, does := range []string{refuses, exhausted} {
		before, taken := fatesOf(t, m), p.taken()
		p.start(t, does)
		ask(30)
		if p.speaks == "zipkin" || p.speaks == "grpc" && does == exhausted { // 500, and RESOURCE_EXHAUSTED without RetryInfo
			fake.Eventually(t, p.speaks+": a collector that "+does, func() error { return want(fatesOf(t, m).since(before), fates{failed: 30}) })
			p.kill()
			continue
		}
		fake.Eventually(t, p.speaks+": it is asked twice", func() error {
			if n := p.refused(); n < 2 {
				return fmt.Errorf("%d times", n)
			}
			return nil
		})
		p.kill()
		p.start(t, takes)
		fake.Eventually(t, p.speaks+": after a collector that "+does, func() error { return want(fatesOf(t, m).since(before), fates{sent: 30}) })
		p.kill()
		if err := want(p.taken()-taken, 30); err != nil {
			t.Errorf("%s: %v", p.speaks, err)
		}
	}
}

// slow: batches grow, and all spans arrive.
func slow(t *testing.T, m *fake.Mesh, p *process, ask func(int)) {
	before, taken := fatesOf(t, m), p.taken()
	p.start(t, isSlow)
	ask(900)
	fake.Eventually(t, p.speaks+": a collector that "+isSlow, func() error { return want(fatesOf(t, m).since(before), fates{sent: 900}) })
	p.kill()
	if err := want(p.taken()-taken, 900); err != nil {
		t.Error(err)
	}
}

// silent: no request waits for a collector that never answers, and no more spans are kept than the queue holds, 1024, with the batch that is on its way.
func silent(t *testing.T, m *fake.Mesh, p *process, ask func(int)) {
	before := fatesOf(t, m)
	p.start(t, isSilent)
	const n = 2000
	ask(n)
	fake.Eventually(t, p.speaks+": a collector that "+isSilent, func() error { return want(fatesOf(t, m).since(before), fates{dropped: n - 1024}) })
}

func want[T comparable](got, want T) error {
	if got != want {
		return fmt.Errorf("%+v, want %+v", got, want)
	}
	return nil
}
