package tracing

import (
	"bytes"
	"os"
	"runtime"
	"strings"
	"testing"

	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestNoSpanWithoutTracingProvider verifies that istiod's default configuration
// makes a sampling decision but creates no span and adds no header.
func TestNoSpanWithoutTracingProvider(t *testing.T) {
	p := NewProvider(Options{})
	tr := newTracer(t, p, `{`+fullSamplingJSON+`}`)
	newID, reason := tr.Decide(headerMap{}, testRequestID)
	if reason != Sampled || newID[traceReasonDigitIndex] != '9' {
		t.Errorf("Decide() = %s, %v, want Sampled and an ID with the reason digit 9", newID, reason)
	}
	span := tr.Start(headerMap{}, reason)
	out := headerMap{"b3": "1"}
	span.Inject(out)
	span.Finish(sampleTelemetryRecord(), "op")
	if got := len(out); got != 1 {
		t.Errorf("without tracing: len(out) = %v, want 1", got)
	}
	if got := span.TraceID(); got != "" {
		t.Errorf(`without tracing: span.TraceID() = %q, want ""`, got)
	}
	if got := p.Counts(); got != (Counts{}) {
		t.Errorf("without tracing: Counts() = %v, want %v", got, Counts{})
	}
	var none *Tracer
	if got, r := none.Decide(headerMap{}, testRequestID); got != testRequestID || r != NotTraced {
		t.Error("Decide() on a nil tracer changed the ID or sampled, want NotTraced")
	}
}

// TestUnsupportedConfigIsRejectedOrReported verifies that each unsupported
// setting is named in an error or a report.
func TestUnsupportedConfigIsRejectedOrReported(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	for _, c := range []struct{ config, want string }{
		{
			`{"provider":{"name":"envoy.tracers.datadog","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.DatadogConfig"}}}`, "envoy.tracers.datadog: type type.googleapis.com/envoy.config.trace.v3.DatadogConfig is not supported",
		},
		{
			`{"provider":{"name":"envoy.tracers.skywalking","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.SkyWalkingConfig"}}}`, "SkyWalkingConfig is not supported",
		},
		{`{"operation":"%NOPE%"}`, "tracing.operation: operator %NOPE%"},
		{otelTracingJSON(`"max_cache_size":null`), "grpc_service or http_service is required"},
		{otelTracingJSON(`"grpc_service":{"google_grpc":{"target_uri":"x"}}`), "google_grpc is not supported"},
		{
			strings.Replace(zipkinTracingJSON(""), "outbound|9411||zipkin.istio-system.svc.cluster.local", "", 1),
			"collector_cluster is empty",
		},
	} {
		_, _, err := p.Tracer(parseTracingConfig(t, c.config), DefaultRequestID)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("error %v, want %q in it", err, c.want)
		}
	}
	// Upstream services rely on the request ID, so it is marked even if the
	// provider is not supported.
	datadog, _, _ := p.Tracer(parseTracingConfig(t, `{"provider":{"name":"envoy.tracers.datadog"}}`), DefaultRequestID)
	marked, reason := datadog.Decide(headerMap{}, testRequestID)
	if s := datadog.Start(headerMap{}, reason); ReasonOf(marked) != Sampled || s.Sampled() {
		t.Errorf("unsupported provider: request ID = %s, sampled = %t, want the ID marked and no sampled span",
			marked, s.Sampled())
	}
	_, unsupported, err := p.Tracer(parseTracingConfig(t,
		`{"spawn_upstream_span":true,"custom_tags":[{"tag":"x","value":"%NOPE%"}],"provider":{"name":"otel","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig",
		"grpc_service":{"envoy_grpc":{"cluster_name":"c"}},"sampler":{"name":"dynatrace"},"resource_detectors":[{"name":"custom"}]}}}`), DefaultRequestID)
	testutil.NoError(t, err)
	all := strings.Join(unsupported, "\n")
	for _, want := range []string{
		"tracing.spawn_upstream_span", "tracing.provider otel.sampler dynatrace", "resource_detectors custom",
		"tracing.custom_tags[x]: operator %NOPE%",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("unsupported settings = %q, want one about %s", unsupported, want)
		}
	}
}

// TestExportersAreShared verifies that tracers with the same configuration
// share an exporter, which sends its remaining spans and stops once the last
// tracer is unreachable.
func TestExportersAreShared(t *testing.T) {
	z := startZipkin(t)
	p := NewProvider(testOptions(collectorDialerTo(z.Listener.Addr().String())))
	exporters := func() int {
		p.mu.Lock()
		defer p.mu.Unlock()
		return len(p.exporters)
	}
	func() {
		a, b := newTracer(t, p, zipkinTracingJSON("")), newTracer(t, p, zipkinTracingJSON(""))
		if a.exporter != b.exporter || exporters() != 1 {
			t.Error("identical tracers have separate exporters, want one shared")
		}
		s := b.Start(headerMap{}, Sampled)
		runtime.GC() // the request outlives its configuration
		s.Finish(sampleTelemetryRecord(), "op")
	}()
	testutil.WaitFor(t, "the unused exporter to stop", func() bool {
		runtime.GC()
		return exporters() == 0
	})
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 1}) {
		t.Errorf("Counts() = %+v, want 1 sent", c)
	}
}

// TestIstiodConfigIsFullySupported verifies that the tracing configuration from
// a real istiod compiles without any unsupported settings.
func TestIstiodConfigIsFullySupported(t *testing.T) {
	b, err := os.ReadFile("testdata/istiod.json")
	testutil.NoError(t, err)
	p := NewProvider(Options{})
	tr := newTracer(t, p, string(bytes.TrimSpace(b)))
	if tr.randomSampling != 100 {
		t.Errorf("randomSampling = %d, want 100", tr.randomSampling)
	}
	if tr.clientSampling != 10000 {
		t.Errorf("clientSampling = %d, want 10000", tr.clientSampling)
	}
	if len(tr.customTags) < 20 {
		t.Errorf("got %d custom tags, want at least 20", len(tr.customTags))
	}
}
