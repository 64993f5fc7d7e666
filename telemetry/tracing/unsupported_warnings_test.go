package tracing

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestWarningsIncludeProviderAndCluster verifies that each tracing warning
// names the provider, the collector's cluster and the error.
func TestWarningsIncludeProviderAndCluster(t *testing.T) {
	log := &testutil.Buffer{}
	z := startZipkin(t)
	z.responseStatus = http.StatusForbidden
	o := testOptions(collectorDialerTo(z.Listener.Addr().String()))
	o.Log = log.Logger()
	p := NewProvider(o)
	span := newTracer(t, p, zipkinTracingJSON("")).Start(headerMap{}, Sampled)
	span.Finish(sampleTelemetryRecord(), "op")
	closeProvider(t, p)
	const zipkin = `provider=envoy.tracers.zipkin cluster=outbound|9411||zipkin.istio-system.svc.cluster.local error="`
	want := `level=WARN msg="dropped spans that could not be delivered to the trace collector" ` + zipkin +
		`collector responded with 403 Forbidden" lost=1`
	if strings.TrimSpace(log.Take()) != want {
		t.Errorf("the log lacks the line %s", want)
	}

	datadog := parseTracingConfig(t,
		`{"provider":{"name":"envoy.tracers.datadog","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.DatadogConfig",
		"collector_cluster":"outbound|8126||agent.obs.svc.cluster.local"}}}`)
	for range 400 { // simulate 400 services
		if _, _, err := p.Tracer(datadog, DefaultRequestID); err == nil {
			t.Fatal("Tracer() for Datadog succeeded, want an error")
		}
	}
	if got, want := log.Take(),
		`level=WARN msg="tracing is disabled because its configuration is not supported" provider=envoy.tracers.datadog `+
			`cluster=outbound|8126||agent.obs.svc.cluster.local error="type type.googleapis.com/envoy.config.trace.v3.DatadogConfig is not supported; use zipkin or opentelemetry"`; strings.TrimSpace(got) != want {
		t.Errorf("logged %s, want %s", got, want)
	}
	_, _, err := p.Tracer(parseTracingConfig(t, strings.Replace(zipkinTracingJSON(""), `"client_sampling"`,
		`"spawn_upstream_span":true,"client_sampling"`, 1)), DefaultRequestID)
	testutil.NoError(t, err)
	if got, want := log.Take(),
		`level=WARN msg="tracing is enabled, but some of its settings are not supported" `+
			zipkin+`tracing.spawn_upstream_span: ignored; only one span is created per request"`; strings.TrimSpace(
		got) !=
		want {
		t.Errorf("logged %s, want %s", got, want)
	}
	closeProvider(t, p)
}
