package accesslog

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	otelv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/open_telemetry/v3"
	logspb "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	otlppb "go.opentelemetry.io/proto/otlp/logs/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/customtag"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/otlp"
)

// An otlpSink sends log records to an OpenTelemetry collector.
type otlpSink struct {
	queue           *entryQueue
	body            otlpValueFunc // nil if no body is configured
	attributes      []otlpAttribute
	customTags      []customtag.Tag // sent as additional attributes
	filterStateKeys []string        // sent as additional attributes
}

type otlpAttribute struct {
	key   string
	value otlpValueFunc
}

// An otlpValueFunc computes the body or an attribute value of an OTLP log
// record.
type otlpValueFunc func(*telemetry.Record) *commonpb.AnyValue

func (o *otlpSink) log(r *telemetry.Record) {
	rec := &otlppb.LogRecord{TimeUnixNano: uint64(r.Start.UnixNano())}
	if o.body != nil {
		rec.Body = o.body(r)
	}
	for i := range o.attributes {
		rec.Attributes = append(rec.Attributes,
			&commonpb.KeyValue{Key: o.attributes[i].key, Value: o.attributes[i].value(r)})
	}
	for i := range o.customTags {
		if v, ok := o.customTags[i].Value(r); ok {
			rec.Attributes = append(rec.Attributes, &commonpb.KeyValue{Key: o.customTags[i].Name, Value: otlpString(v)})
		}
	}
	for _, key := range o.filterStateKeys {
		if m := filterStateObject(r, key); m != nil {
			if text, err := protojson.Marshal(m); err == nil {
				rec.Attributes = append(rec.Attributes, &commonpb.KeyValue{Key: key, Value: otlpString(string(text))})
			}
		}
	}
	rec.TraceId = decodeID(r.TraceID, 16)
	rec.SpanId = decodeID(r.SpanID, 8)
	o.queue.Put(rec)
}

// decodeID decodes a hexadecimal trace or span ID to exactly size bytes. It
// returns nil if id is empty, invalid or too long. A shorter ID, such as a
// 64-bit Zipkin trace ID, is padded with leading zeros, because a collector
// rejects a whole batch that contains an ID of another length.
func decodeID(id string, size int) []byte {
	b, err := hex.DecodeString(id)
	if err != nil || len(b) == 0 || len(b) > size {
		return nil
	}
	return append(make([]byte, size-len(b), size), b...)
}

func otlpString(s string) *commonpb.AnyValue {
	return &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: cloneValidUTF8(s)}}
}

// compileOTLPSink compiles an open_telemetry logger.
func (s *Services) compileOTLPSink(
	c *otelv3.OpenTelemetryAccessLogConfig, o format.Options, report func(string, ...any),
) (logSink, error) {
	service := c.GetGrpcService()
	common := c.GetCommonConfig() //nolint:staticcheck // deprecated, but istiod sends it
	if service == nil {
		service = common.GetGrpcService()
	}
	for _, d := range c.GetResourceDetectors() {
		if d.GetName() != envResourceDetectorName {
			report("resource_detectors %s has no effect", d.GetName())
		}
	}
	out := &otlpSink{
		filterStateKeys: append(append([]string(nil), common.GetFilterStateObjectsToLog()...),
			c.GetFilterStateObjectsToLog()...),
	}
	var err error
	out.customTags, err = customtag.Compile(slices.Concat(common.GetCustomTags(), c.GetCustomTags()), o, report)
	if err != nil {
		return nil, err
	}
	if c.GetBody() != nil {
		if out.body, err = compileAnyValue(c.GetBody(), o); err != nil {
			return nil, fmt.Errorf("body: %w", err)
		}
	}
	for _, kv := range c.GetAttributes().GetValues() {
		v, err := compileAnyValue(kv.GetValue(), o)
		if err != nil {
			return nil, fmt.Errorf("attributes %q: %w", kv.GetKey(), err)
		}
		out.attributes = append(out.attributes, otlpAttribute{kv.GetKey(), v})
	}
	to, err := otlp.New(service, c.GetHttpService(), s.clientOptions(o))
	if err != nil {
		return nil, err
	}
	// The connection to the collector does not depend on the formats, so
	// loggers that differ only in their formats share one.
	shared := proto.Clone(c).(*otelv3.OpenTelemetryAccessLogConfig)
	shared.Body = nil
	shared.Attributes = nil
	shared.FilterStateObjectsToLog = nil
	shared.Formatters = nil
	shared.CustomTags = nil
	out.queue, err = s.ensureQueue(shared, func() *entryQueue {
		flush, size := c.GetBufferFlushInterval(), c.GetBufferSizeBytes()
		if flush == nil {
			flush = common.GetBufferFlushInterval()
		}
		if size == nil {
			size = common.GetBufferSizeBytes()
		}
		cluster := cmp.Or(c.GetHttpService().GetHttpUri().GetCluster(),
			service.GetEnvoyGrpc().GetClusterName())
		resource := s.otlpResource(c, o)
		return s.newQueue(cluster, to.Timeout, flush, size, func(ctx context.Context, batch []proto.Message) error {
			scope := &otlppb.ScopeLogs{}
			for _, m := range batch {
				scope.LogRecords = append(scope.LogRecords, m.(*otlppb.LogRecord))
			}
			return otlp.Logs(ctx, to, &logspb.ExportLogsServiceRequest{
				ResourceLogs: []*otlppb.ResourceLogs{{Resource: resource, ScopeLogs: []*otlppb.ScopeLogs{scope}}},
			})
		}, to.Close)
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// envResourceDetectorName is the name of the resource detector that adds the
// attributes in OTEL_RESOURCE_ATTRIBUTES to the OTLP resource.
const envResourceDetectorName = "envoy.tracers.opentelemetry.resource_detectors.environment"

// otlpResource returns the OTLP resource that identifies this proxy to the
// collector. Its attributes are:
//   - log_name, zone_name, cluster_name and node_name, unless the built-in
//     labels are disabled
//   - those in OTEL_RESOURCE_ATTRIBUTES, if the environment detector is
//     configured
//   - the configured resource_attributes
func (s *Services) otlpResource(c *otelv3.OpenTelemetryAccessLogConfig, o format.Options) *resourcepb.Resource {
	r := &resourcepb.Resource{}
	if !c.GetDisableBuiltinLabels() {
		name := c.GetLogName()
		if name == "" {
			name = c.GetCommonConfig().GetLogName() //nolint:staticcheck // deprecated, but istiod sends it
		}
		n := s.opts.Node
		for _, l := range [][2]string{
			{"log_name", name}, {"zone_name", n.GetLocality().GetZone()}, {"cluster_name", n.GetCluster()},
			{"node_name", n.GetId()},
		} {
			r.Attributes = append(r.Attributes, &commonpb.KeyValue{Key: l[0], Value: otlpString(l[1])})
		}
	}
	for _, d := range c.GetResourceDetectors() {
		if d.GetName() != envResourceDetectorName || o.Env == nil {
			continue
		}
		list, _ := o.Env("OTEL_RESOURCE_ATTRIBUTES")
		for pair := range strings.SplitSeq(list, ",") {
			if k, v, ok := strings.Cut(pair, "="); ok {
				r.Attributes = append(r.Attributes,
					&commonpb.KeyValue{Key: strings.TrimSpace(k), Value: otlpString(strings.TrimSpace(v))})
			}
		}
	}
	r.Attributes = append(r.Attributes, c.GetResourceAttributes().GetValues()...)
	return r
}

// compileAnyValue compiles the format strings in an OTLP value. As in Envoy, a
// string is treated as a format, lists and maps are compiled recursively, and
// any other value is sent unchanged.
func compileAnyValue(v *commonpb.AnyValue, o format.Options) (otlpValueFunc, error) {
	switch v.GetValue().(type) {
	case *commonpb.AnyValue_StringValue:
		f, err := format.Compile(v.GetStringValue(), o)
		if err != nil {
			return nil, err
		}
		return func(r *telemetry.Record) *commonpb.AnyValue { return otlpString(string(f.Append(nil, r))) }, nil
	case *commonpb.AnyValue_KvlistValue:
		var list []otlpAttribute
		for _, kv := range v.GetKvlistValue().GetValues() {
			inner, err := compileAnyValue(kv.GetValue(), o)
			if err != nil {
				return nil, fmt.Errorf("%q: %w", kv.GetKey(), err)
			}
			list = append(list, otlpAttribute{kv.GetKey(), inner})
		}
		return func(r *telemetry.Record) *commonpb.AnyValue {
			out := &commonpb.KeyValueList{}
			for i := range list {
				out.Values = append(out.Values, &commonpb.KeyValue{Key: list[i].key, Value: list[i].value(r)})
			}
			return &commonpb.AnyValue{Value: &commonpb.AnyValue_KvlistValue{KvlistValue: out}}
		}, nil
	case *commonpb.AnyValue_ArrayValue:
		var list []otlpValueFunc
		for i, e := range v.GetArrayValue().GetValues() {
			inner, err := compileAnyValue(e, o)
			if err != nil {
				return nil, fmt.Errorf("[%d]: %w", i, err)
			}
			list = append(list, inner)
		}
		return func(r *telemetry.Record) *commonpb.AnyValue {
			out := &commonpb.ArrayValue{}
			for _, v := range list {
				out.Values = append(out.Values, v(r))
			}
			return &commonpb.AnyValue{Value: &commonpb.AnyValue_ArrayValue{ArrayValue: out}}
		}, nil
	case nil:
		return nil, errors.New("the value is empty")
	}
	return func(*telemetry.Record) *commonpb.AnyValue { return v }, nil
}
