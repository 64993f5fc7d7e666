package extension

import (
	"context"
	"fmt"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/trace"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

// withSpan returns a context in which the waypoint's span is the current span.
// It returns ctx if the request has no span.
func withSpan(ctx context.Context, r *telemetry.Record) context.Context {
	const traceIDDigits = 32 // Zipkin's IDs may be shorter.
	if r.TraceID == "" {
		return ctx
	}
	traceID, err := trace.TraceIDFromHex(strings.Repeat("0", max(traceIDDigits-len(r.TraceID), 0)) + r.TraceID)
	if err != nil {
		return ctx
	}
	spanID, err := trace.SpanIDFromHex(r.SpanID)
	if err != nil {
		return ctx
	}
	parent := trace.ContextWithSpanContext(ctx, trace.NewSpanContext(trace.SpanContextConfig{
		TraceID:    traceID,
		SpanID:     spanID,
		TraceFlags: trace.TraceFlags(0).WithSampled(r.Sampled),
	}))
	return trace.ContextWithSpan(ctx, placeholderForProxySpan{trace.SpanFromContext(parent)})
}

// A placeholderForProxySpan is the OpenTelemetry span in a middleware's request
// context. It represents the proxy's span for the request, and records nothing
// itself.
//
// It differs from a plain non-recording span only in that TracerProvider
// returns the global provider. Libraries such as otelhttp create child spans
// with the parent's provider. With a plain non-recording parent, those spans
// would be discarded.
type placeholderForProxySpan struct{ trace.Span }

func (placeholderForProxySpan) TracerProvider() trace.TracerProvider { return otel.GetTracerProvider() }

// RegisterCollectors registers the Prometheus collectors of an extension.
func RegisterCollectors(r prometheus.Registerer, e extend.Extension) error {
	for _, c := range e.Collectors() {
		if err := r.Register(panicSafeCollector{c}); err != nil {
			return fmt.Errorf("failed to register the metrics of extension %s: %w", e.Name(), err)
		}
	}
	return nil
}

// panicSafeCollector turns the panics of a collector into errors. This is
// needed because the registry calls collectors on separate goroutines.
type panicSafeCollector struct{ prometheus.Collector }

func (c panicSafeCollector) Describe(out chan<- *prometheus.Desc) {
	defer func() {
		if v := recover(); v != nil {
			out <- prometheus.NewInvalidDesc(fmt.Errorf("collector panicked: %v", v))
		}
	}()
	c.Collector.Describe(out)
}

func (c panicSafeCollector) Collect(out chan<- prometheus.Metric) {
	defer func() {
		if v := recover(); v != nil {
			err := fmt.Errorf("collector of an extension panicked: %v", v)
			out <- prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(err), err)
		}
	}()
	c.Collector.Collect(out)
}
