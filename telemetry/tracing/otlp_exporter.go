package tracing

import (
	"context"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	tracingv3 "github.com/envoyproxy/go-control-plane/envoy/type/tracing/v3"
	"go.opentelemetry.io/otel/trace"
	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/telemetry/otlp"
)

// reportUnsupportedOTel calls report for each setting in c that has no effect
// in this proxy.
func reportUnsupportedOTel(c *tracev3.OpenTelemetryConfig, report func(string, ...any)) {
	if s := c.GetSampler(); s != nil && dynatraceMaxTracesPerMinute(s) == 0 {
		report("sampler %s: not supported; using random_sampling", s.GetName())
	}
	for _, d := range c.GetResourceDetectors() {
		if lookupResourceDetector(d) == nil {
			report("resource_detectors %s: not supported", d.GetName())
		}
	}
	if c.GetMaxCacheSize() != nil {
		report("max_cache_size: ignored; the span queue has a fixed size")
	}
}

// newOTLPExporter returns an exporter that sends spans to an OpenTelemetry
// collector.
func newOTLPExporter(c *tracev3.OpenTelemetryConfig, o *Options) (*spanExporter, error) {
	resource, err := buildOTelResource(c, o)
	if err != nil {
		return nil, fmt.Errorf("resource_detectors: %w", err)
	}
	to, err := otlp.New(c.GetGrpcService(), c.GetHttpService(), o.clientOptions())
	if err != nil {
		return nil, err
	}
	var scope *commonpb.InstrumentationScope
	if isTrueOrUnset(c.GetSetInstrumentationScope()) {
		scope = &commonpb.InstrumentationScope{Name: "gowaypoint"}
	}
	return &spanExporter{
		exportTimeout: to.Timeout,
		close:         to.Close,
		sendBatch: func(ctx context.Context, batch []finishedSpan) error {
			spans := make([]*tracepb.Span, len(batch))
			for i := range batch {
				spans[i] = toOTLPSpan(&batch[i])
			}
			return otlp.Traces(ctx, to, &coltracepb.ExportTraceServiceRequest{
				ResourceSpans: []*tracepb.ResourceSpans{
					{Resource: resource, ScopeSpans: []*tracepb.ScopeSpans{{Scope: scope, Spans: spans}}},
				},
			})
		},
	}, nil
}

// isTrueOrUnset returns the value of v, or true if v is nil.
func isTrueOrUnset(v *wrapperspb.BoolValue) bool { return v == nil || v.GetValue() }

func toOTLPSpan(f *finishedSpan) *tracepb.Span {
	s := &tracepb.Span{
		TraceId: binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, f.spanContext.traceIDHigh),
			f.spanContext.traceIDLow),
		SpanId:            binary.BigEndian.AppendUint64(nil, f.spanContext.id),
		Flags:             uint32(trace.FlagsSampled) | uint32(tracepb.SpanFlags_SPAN_FLAGS_CONTEXT_HAS_IS_REMOTE_MASK),
		Name:              toValidUTF8(f.name), // tracing.operation may include a header
		Kind:              tracepb.Span_SPAN_KIND_SERVER,
		StartTimeUnixNano: unixNanos(f.start),
		EndTimeUnixNano:   unixNanos(f.start.Add(f.duration)),
		Status:            &tracepb.Status{},
	}
	if f.spanContext.parentID != 0 {
		s.ParentSpanId = binary.BigEndian.AppendUint64(nil, f.spanContext.parentID)
		s.Flags |= uint32(tracepb.SpanFlags_SPAN_FLAGS_CONTEXT_IS_REMOTE_MASK)
		// An invalid tracestate is not exported.
		state, _ := trace.ParseTraceState(f.spanContext.traceState)
		s.TraceState = state.String()
	}
	for _, t := range f.tags {
		s.Attributes = append(s.Attributes, &commonpb.KeyValue{Key: t.name, Value: toOTLPAttributeValue(t)})
	}
	for _, e := range f.events {
		event := &tracepb.Span_Event{Name: e.name, TimeUnixNano: unixNanos(e.timestamp)}
		if e.duration >= 0 {
			event.Attributes = []*commonpb.KeyValue{
				{
					Key: "duration_us",
					Value: &commonpb.AnyValue{
						Value: &commonpb.AnyValue_IntValue{IntValue: e.duration.Microseconds()},
					},
				},
			}
		}
		s.Events = append(s.Events, event)
	}
	if f.hasErrorStatus {
		s.Status.Code = tracepb.Status_STATUS_CODE_ERROR
	}
	return s
}

func unixNanos(at time.Time) uint64 { return uint64(max(at.UnixNano(), 0)) }

// toValidUTF8 returns text with invalid UTF-8 sequences replaced, because
// protobuf rejects strings that contain them.
func toValidUTF8(text string) string { return strings.ToValidUTF8(text, "\uFFFD") }

// toOTLPAttributeValue converts the string value of the span tag t to an OTLP
// attribute value of the tag's configured type. It uses Envoy's parsing rules.
// A value that cannot be parsed as that type remains a string.
func toOTLPAttributeValue(t spanTag) *commonpb.AnyValue {
	switch t.valueType {
	case tracingv3.CustomTag_INT:
		if v, err := strconv.ParseInt(strings.TrimSpace(t.value), 10, 64); err == nil {
			return &commonpb.AnyValue{Value: &commonpb.AnyValue_IntValue{IntValue: v}}
		}
	case tracingv3.CustomTag_DOUBLE:
		if v, err := strconv.ParseFloat(strings.TrimSpace(t.value), 64); err == nil {
			return &commonpb.AnyValue{Value: &commonpb.AnyValue_DoubleValue{DoubleValue: v}}
		}
	case tracingv3.CustomTag_BOOL:
		switch strings.ToLower(t.value) {
		case "true", "t", "yes", "y", "1":
			return &commonpb.AnyValue{Value: &commonpb.AnyValue_BoolValue{BoolValue: true}}
		case "false", "f", "no", "n", "0":
			return &commonpb.AnyValue{Value: &commonpb.AnyValue_BoolValue{BoolValue: false}}
		}
	}
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: toValidUTF8(t.value)}}
}
