package collectors

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	zipkingo "github.com/openzipkin/zipkin-go"
	zipkinhttp "github.com/openzipkin/zipkin-go/middleware/http"
	zipkinreporter "github.com/openzipkin/zipkin-go/reporter/http"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// serviceTemplate is the manifest of an application's Service and Pod, with the
// placeholders NAME, ADDRESS and POD.
const serviceTemplate = `
---
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec:
  clusterIP: ADDRESS
  selector: {app: NAME}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata:
  name: NAME
  labels: {app: NAME, version: v1}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  serviceAccountName: NAME
  containers: [{name: app, image: NAME, ports: [{containerPort: 8080}]}]
status: {podIP: POD}
`

// A tracingLibraryAdapter instruments a client and a backend with the libraries
// of one tracing system.
type tracingLibraryAdapter struct {
	wrapTransport func(http.RoundTripper) http.RoundTripper
	wrapHandler   func(http.Handler) http.Handler
	// startRootSpan starts a trace. The end function ends its root span, which
	// the library then exports.
	startRootSpan func() (ctx context.Context, id pcommon.TraceID, end func())
}

func newOpenTelemetryApp(t *testing.T, c *collector) tracingLibraryAdapter {
	provider := func(name string) *sdktrace.TracerProvider {
		exporter, err := otlptracegrpc.New(t.Context(), otlptracegrpc.WithEndpoint(c.otlpGRPCAddr),
			otlptracegrpc.WithInsecure())
		testutil.NoError(t, err)
		return sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter),
			sdktrace.WithResource(resource.NewSchemaless(attribute.String("service.name", name))))
	}
	client, backend := provider("client"), provider("backend")
	w3c := otelhttp.WithPropagators(propagation.TraceContext{})
	return tracingLibraryAdapter{
		wrapTransport: func(rt http.RoundTripper) http.RoundTripper {
			return otelhttp.NewTransport(rt, otelhttp.WithTracerProvider(client), w3c)
		},
		wrapHandler: func(h http.Handler) http.Handler {
			return otelhttp.NewHandler(h, "serve", otelhttp.WithTracerProvider(backend), w3c)
		},
		startRootSpan: func() (context.Context, pcommon.TraceID, func()) {
			ctx, s := client.Tracer("test").Start(t.Context(), "test", trace.WithNewRoot())
			return ctx, pcommon.TraceID(s.SpanContext().TraceID()), func() { s.End() }
		},
	}
}

func newZipkinApp(t *testing.T, c *collector) tracingLibraryAdapter {
	tracer := func(name string) *zipkingo.Tracer {
		reporter := zipkinreporter.NewReporter("http://"+c.zipkinAddr+"/api/v2/spans", zipkinreporter.BatchSize(1))
		t.Cleanup(func() { _ = reporter.Close() }) // unsent spans are no longer needed
		endpoint, err := zipkingo.NewEndpoint(name, "")
		testutil.NoError(t, err)
		tr, err := zipkingo.NewTracer(reporter, zipkingo.WithLocalEndpoint(endpoint), zipkingo.WithTraceID128Bit(true),
			zipkingo.WithSharedSpans(false))
		testutil.NoError(t, err)
		return tr
	}
	client, backend := tracer("client"), tracer("backend")
	return tracingLibraryAdapter{
		wrapTransport: func(rt http.RoundTripper) http.RoundTripper {
			tr, err := zipkinhttp.NewTransport(client, zipkinhttp.RoundTripper(rt))
			testutil.NoError(t, err)
			return tr
		},
		wrapHandler: func(h http.Handler) http.Handler { return zipkinhttp.NewServerMiddleware(backend)(h) },
		startRootSpan: func() (context.Context, pcommon.TraceID, func()) {
			s := client.StartSpan("test")
			var id pcommon.TraceID
			tid := s.Context().TraceID
			for i := range 8 {
				id[i] = byte(tid.High >> (56 - 8*i))
				id[8+i] = byte(tid.Low >> (56 - 8*i))
			}
			return zipkingo.NewContext(t.Context(), s), id, s.Finish
		},
	}
}

// TestClientWaypointAndBackendSpansShareOneTrace verifies that an instrumented
// client, the waypoint and an instrumented backend produce a single trace. The
// waypoint's span must be the child of the client's span and the parent of the
// backend's span. The test covers each export protocol and each transport to a
// collector: HBONE, plaintext and TLS.
func TestClientWaypointAndBackendSpansShareOneTrace(t *testing.T) {
	t.Parallel()
	var handlers sync.Map // image name to http.Handler
	images, telemetry := map[string]fake.Image{}, ""
	kinds := []string{"zipkin", "otel-grpc", "otel-http", "otel-tls"}
	for i, provider := range kinds {
		name := "app-" + provider
		telemetry += replaceAll(serviceTemplate, "NAME", name, "ADDRESS", fmt.Sprint("10.96.8.", i+1), "POD",
			fmt.Sprint("10.244.8.", i+1)) + tracingTelemetry(name, provider)
		images[name] = func(_ *fake.Pod, l net.Listener) {
			_ = http.Serve(l,
				http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					h, ok := handlers.Load(name)
					if !ok {
						t.Errorf("%s received a request before its handler was set", name)
						return
					}
					h.(http.Handler).ServeHTTP(w, r)
				}))
		}
	}
	m, c, _ := startMesh(t, telemetry, images)
	hello := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/broken" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = io.WriteString(w, "hello") // the client may have disconnected
	})
	for i, provider := range kinds {
		t.Run(provider, func(t *testing.T) {
			with := newOpenTelemetryApp
			if provider == "zipkin" {
				with = newZipkinApp
			}
			app := with(t, c)
			handlers.Store("app-"+provider, app.wrapHandler(hello))
			for path, status := range map[string]int{"/hello": 200, "/broken": 503} {
				checkTrace(t, m, c, app, fmt.Sprintf("10.96.8.%d:80", i+1), "app-"+provider, path, status)
			}
		})
	}
	for _, e := range m.Waypoint.ConfigReport().UnsupportedFields {
		if e.Class == xdsfields.FailClosed {
			t.Errorf("%s unexpectedly fails closed: %s", e.Path, e.Reason)
		}
	}
}

// checkTrace sends a request within a new trace and checks the four resulting
// spans: those of the test, the client, the waypoint and the backend.
func checkTrace(
	t *testing.T, m *fake.Mesh, c *collector, app tracingLibraryAdapter, authority, name, path string, status int,
) {
	t.Helper()
	ctx, id, end := app.startRootSpan()
	client := m.ClientPod("sleep").HTTPClient(authority, false)
	client.Transport = app.wrapTransport(client.Transport)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+name+path, nil)
	testutil.NoError(t, err)
	req.Header.Set("X-User", "alice")
	resp, err := client.Do(req)
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	end()
	if resp.StatusCode != status {
		t.Fatalf("status %d, want %d", resp.StatusCode, status)
	}
	spans := c.waitForTrace(t, id, 4)
	by := map[string]receivedSpan{}
	for _, s := range spans {
		by[s.serviceName+" "+s.Kind().String()] = s
	}
	// For OpenTelemetry, istiod attributes a waypoint's span to the Service.
	spanService := name + ".default.svc.cluster.local"
	if name == "app-zipkin" {
		spanService = "waypoint.default"
	}
	outside, waypoint, inside := by["client Client"], by[spanService+" Server"], by["backend Server"]
	if outside.Span == (ptrace.Span{}) || waypoint.Span == (ptrace.Span{}) || inside.Span == (ptrace.Span{}) {
		t.Fatalf("spans = %v, want one each from the client, the waypoint and the backend", by)
	}
	if waypoint.ParentSpanID() != outside.SpanID() || inside.ParentSpanID() != waypoint.SpanID() {
		t.Errorf("client span %s, waypoint span %s with parent %s, backend's parent %s; want a chain", outside.SpanID(),
			waypoint.SpanID(),
			waypoint.ParentSpanID(), inside.ParentSpanID())
	}
	for tag, want := range map[string]string{
		"zone": "blue", "user": "alice", "component": "proxy", "http.method": "GET",
		"http.url": "http://" + name + path, "response_size": "5",
		"istio.source_workload": "sleep", "istio.source_namespace": "default", "istio.destination_workload": name,
		"upstream_cluster.name": "inbound-vip|80|http|" + name + ".default.svc.cluster.local;",
	} {
		if got := waypoint.attribute(tag); got != want {
			t.Errorf("%s: %s is %q, want %q", path, tag, got, want)
		}
	}
	if want := name + ".default.svc.cluster.local:80/*"; waypoint.Name() != want {
		t.Errorf("the span is %q, want %q", waypoint.Name(), want)
	}
	if failed := waypoint.Status().Code() == ptrace.StatusCodeError; failed != (status >= 500) {
		t.Errorf("%s: span status = %v, want an error = %v", path, waypoint.Status().Code(), status >= 500)
	}
	if waypoint.StartTimestamp() < outside.StartTimestamp() || waypoint.EndTimestamp() <= waypoint.StartTimestamp() {
		t.Errorf("the waypoint's span lasts from %v to %v, want an interval after the client's start at %v",
			waypoint.StartTimestamp(), waypoint.EndTimestamp(), outside.StartTimestamp())
	}
}

// TestUnsupportedTracersAreReported verifies that an unsupported tracing
// provider is listed in the configuration report, and that its service still
// serves requests.
func TestUnsupportedTracersAreReported(t *testing.T) {
	m, _, _ := startMesh(t, tracingTelemetry("echo-v1", "datadog")+tracingTelemetry("echo-v2", "skywalking"), nil)
	for _, want := range []string{"DatadogConfig is not supported", "SkyWalkingConfig is not supported"} {
		found := false
		for _, n := range m.Waypoint.ConfigReport().Notes {
			found = found || strings.Contains(n.Text, want)
		}
		if !found {
			t.Errorf("warnings = %v, want one about %s", m.Waypoint.ConfigReport().Notes, want)
		}
	}
	for _, authority := range []string{"10.96.0.11:80", "10.96.0.12:80"} {
		resp, err := m.ClientPod("sleep").HTTPClient(authority, false).Get("http://echo/")
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != http.StatusOK {
			t.Errorf("GET %s = %d, want 200", authority, resp.StatusCode)
		}
	}
}
