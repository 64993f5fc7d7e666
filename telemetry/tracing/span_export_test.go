package tracing

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"github.com/openzipkin/zipkin-go/model"
	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestZipkinExport verifies that a request with a B3 parent produces one SERVER
// span with all tags, and that the span is posted with the configured path and
// Host header.
func TestZipkinExport(t *testing.T) {
	z := startZipkin(t)
	p := NewProvider(testOptions(collectorDialerTo(z.Listener.Addr().String())))
	tr := newTracer(t, p, zipkinTracingJSON(`,"collector_hostname":"zipkin.istio-system"`))

	in := headerMap{
		"x-b3-traceid": "463ac35c9f6413ad48485a3953bb6124", "x-b3-spanid": "a2fb4a1d1a96d312",
		"x-b3-sampled": "1", "b3": "",
	}
	span := tr.Start(in, NotTraced) // the caller's decision takes precedence
	out := headerMap{}
	span.Inject(out)
	for name, want := range map[string]string{
		"x-b3-traceid":      "463ac35c9f6413ad48485a3953bb6124",
		"x-b3-parentspanid": "a2fb4a1d1a96d312",
		"x-b3-sampled":      "1",
		"traceparent":       "",
	} {
		if got := out[name]; got != want {
			t.Errorf("injected %s = %q, want %q", name, got, want)
		}
	}
	if id := out["x-b3-spanid"]; len(id) != 16 || id == "a2fb4a1d1a96d312" {
		t.Errorf("injected x-b3-spanid = %q, want a new ID of 16 digits", id)
	}
	span.Finish(sampleTelemetryRecord(), "reviews.default.svc.cluster.local:8000/*")
	r := sampleTelemetryRecord()
	r.ResponseCode = 503
	rootSpan := tr.Start(headerMap{}, Sampled)
	rootSpan.Finish(r, "")
	notSampled := tr.Start(headerMap{"x-b3-sampled": "0"}, Sampled)
	notSampled.Finish(sampleTelemetryRecord(), "x")
	closeProvider(t, p)

	if len(z.spans) != 2 {
		t.Fatalf("%d spans, want 2", len(z.spans))
	}
	s := z.spans[0]
	if got, want := s.TraceID.String(), "463ac35c9f6413ad48485a3953bb6124"; got != want {
		t.Errorf("TraceID = %q, want %q", got, want)
	}
	if got := s.ID.String(); got != out["x-b3-spanid"] {
		t.Errorf("ID = %q, want %q", got, out["x-b3-spanid"])
	}
	if got := s.ParentID.String(); got != "a2fb4a1d1a96d312" {
		t.Errorf(`ParentID = %q, want "a2fb4a1d1a96d312"`, got)
	}
	if s.Kind != model.Server {
		t.Errorf("Kind = %v, want %v", s.Kind, model.Server)
	}
	if want := "reviews.default.svc.cluster.local:8000/*"; s.Name != want {
		t.Errorf("Name = %q, want %q", s.Name, want)
	}
	if s.Shared {
		t.Error("Shared = true, want false")
	}
	if s.Duration != 15*time.Millisecond {
		t.Errorf("Duration = %v, want 15ms", s.Duration)
	}
	if s.LocalEndpoint.ServiceName != "waypoint.default" {
		t.Errorf(`LocalEndpoint.ServiceName = %q, want "waypoint.default"`, s.LocalEndpoint.ServiceName)
	}
	if got := s.LocalEndpoint.IPv4.String(); got != "10.1.1.1" {
		t.Errorf(`LocalEndpoint.IPv4 = %q, want "10.1.1.1"`, got)
	}
	compareTags(t, s.Tags, wantSpanTags)
	var events []string
	for _, a := range s.Annotations {
		name, took, _ := strings.Cut(a.Value, " ")
		events = append(events, fmt.Sprint(name, " ", a.Timestamp.Sub(s.Timestamp).Round(time.Microsecond), " ", took))
	}
	if got := strings.Join(events, "|"); got != wantSpanTimingEvents {
		t.Errorf("events = %s, want %v", got, wantSpanTimingEvents)
	}
	s = z.spans[1]
	if s.ParentID != nil {
		t.Errorf("span of a failed request: ParentID = %v, want nil", s.ParentID)
	}
	if s.Tags["error"] != "true" {
		t.Errorf(`span of a failed request: error tag = %q, want "true"`, s.Tags["error"])
	}
	if s.Name != "reviews:8000" {
		t.Errorf(`span of a failed request: Name = %q, want "reviews:8000"`, s.Name)
	}
	if s.TraceID.High == 0 {
		t.Errorf("span of a failed request: TraceID = %v, want 128 bits", s.TraceID)
	}
	q := z.requests[0]
	if q.Host != "zipkin.istio-system" {
		t.Errorf(`export request: Host = %q, want "zipkin.istio-system"`, q.Host)
	}
	if q.URL.Path != "/api/v2/spans" {
		t.Errorf(`export request: path = %q, want "/api/v2/spans"`, q.URL.Path)
	}
	if got := q.Header.Get("Content-Type"); got != "application/json" {
		t.Errorf(`export request: Content-Type = %q, want "application/json"`, got)
	}
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Errorf("Counts() = %+v, want 2 sent", c)
	}
}

// TestZipkinExportUsesCollectorServiceConfig covers collector_service, which
// istiod has sent since 1.29, with a full URI, headers and a custom path. It
// also checks that the default Host header is a host name instead of the
// cluster's name.
func TestZipkinExportUsesCollectorServiceConfig(t *testing.T) {
	z := startZipkin(t)
	p := NewProvider(testOptions(collectorDialerTo(z.Listener.Addr().String())))
	tr := newTracer(t, p, zipkinTracingJSON(
		`,"collector_service":{"http_uri":{"uri":"https://zipkin.example.com/custom?x=1","cluster":"c","timeout":"2s"},
		"request_headers_to_add":[{"header":{"key":"X-Token","value":"%ENVIRONMENT(POD)%"}}]}`))
	plain := newTracer(t, p, zipkinTracingJSON(""))
	for _, tracer := range []*Tracer{tr, plain} {
		span := tracer.Start(headerMap{}, Sampled)
		span.Finish(sampleTelemetryRecord(), "op")
	}
	closeProvider(t, p)
	got := map[string]string{}
	for _, q := range z.requests {
		got[q.Host+q.URL.String()] = q.Header.Get("X-Token")
	}
	if v, ok := got["zipkin.example.com/custom?x=1"]; !ok || v != "w-1" {
		t.Errorf("requests = %v, want one to zipkin.example.com/custom?x=1 with w-1", got)
	}
	if _, ok := got["zipkin.istio-system.svc.cluster.local:9411/api/v2/spans"]; !ok {
		t.Errorf("requests = %v, want one to the default Zipkin address", got)
	}
}

func otelTracingJSON(service string) string {
	return `{` + fullSamplingJSON +
		`,"provider":{"name":"envoy.tracers.opentelemetry","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig",
	"service_name":"waypoint.default","resource_detectors":[{"name":"envoy.tracers.opentelemetry.resource_detectors.environment"}],` + service + `}}` + istioCustomTagsJSON + `}`
}

func checkOTLPRequest(t *testing.T, req *coltracepb.ExportTraceServiceRequest, out headerMap) {
	t.Helper()
	if req == nil {
		t.Fatal("export request = nil, want one with two spans")
	}
	if len(req.ResourceSpans) != 1 {
		t.Fatalf("number of resources = %d, want 1", len(req.ResourceSpans))
	}
	if n := len(req.ResourceSpans[0].ScopeSpans); n != 1 {
		t.Fatalf("number of scopes = %d, want 1", n)
	}
	if n := len(req.ResourceSpans[0].ScopeSpans[0].Spans); n != 2 {
		t.Fatalf("number of spans = %d, want 2", n)
	}
	res := map[string]string{}
	for _, a := range req.ResourceSpans[0].Resource.Attributes {
		res[a.Key] = a.Value.GetStringValue()
	}
	for key, want := range map[string]string{
		"service.name": "waypoint.default", "team": "blue", "tier": "gold", "telemetry.sdk.language": "go",
	} {
		if got := res[key]; got != want {
			t.Errorf("resource attribute %s = %q, want %q", key, got, want)
		}
	}
	s := req.ResourceSpans[0].ScopeSpans[0].Spans[0]
	if got := fmt.Sprintf("00-%x-%x-01", s.TraceId, s.SpanId); got != out["traceparent"] {
		t.Errorf("exported span = %s, want the injected %s", got, out["traceparent"])
	}
	if s.Kind != tracepb.Span_SPAN_KIND_SERVER {
		t.Errorf("Kind = %v, want %v", s.Kind, tracepb.Span_SPAN_KIND_SERVER)
	}
	if s.Name != "op" {
		t.Errorf(`Name = %q, want "op"`, s.Name)
	}
	if got := fmt.Sprintf("%x", s.ParentSpanId); got != "00f067aa0ba902b7" {
		t.Errorf(`ParentSpanId = %q, want "00f067aa0ba902b7"`, got)
	}
	if s.TraceState != "a=1" {
		t.Errorf(`TraceState = %q, want "a=1"`, s.TraceState)
	}
	if got := s.EndTimeUnixNano - s.StartTimeUnixNano; got != 15e6 {
		t.Errorf("duration = %dns, want 15ms", got)
	}
	if got := s.Status.GetCode(); got != tracepb.Status_STATUS_CODE_UNSET {
		t.Errorf("status code = %v, want %v", got, tracepb.Status_STATUS_CODE_UNSET)
	}
	tags := map[string]string{}
	for _, a := range s.Attributes {
		if tags[a.Key] = a.Value.GetStringValue(); a.Key == "code" {
			tags[a.Key] = fmt.Sprint(a.Value.GetIntValue()) // configured with value_type INT
		}
	}
	compareTags(t, tags, wantSpanTags)
	var events []string
	for _, e := range s.Events {
		at, took := time.Duration(e.TimeUnixNano-s.StartTimeUnixNano),
			time.Duration(e.Attributes[0].Value.GetIntValue())*time.Microsecond
		if len(e.Attributes) != 1 || e.Attributes[0].Key != "duration_us" {
			t.Errorf("event = %v, want only the attribute duration_us", e)
		}
		events = append(events, fmt.Sprint(e.Name, " ", at.Round(time.Microsecond), " ", took))
	}
	if got := strings.Join(events, "|"); got != wantSpanTimingEvents {
		t.Errorf("events = %s, want %v", got, wantSpanTimingEvents)
	}
	bad := req.ResourceSpans[0].ScopeSpans[0].Spans[1]
	if bad.Status.GetCode() != tracepb.Status_STATUS_CODE_ERROR || len(bad.ParentSpanId) != 0 {
		t.Errorf("span of a failed request = %v, want a root span with an error", bad)
	}
}

func emitChildAndRootSpans(t *testing.T, tr *Tracer) headerMap {
	t.Helper()
	span := tr.Start(headerMap{
		"traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "tracestate": "a=1",
	}, NotTraced)
	out := headerMap{}
	span.Inject(out)
	if !strings.HasPrefix(out["traceparent"], "00-4bf92f3577b34da6a3ce929d0e0e4736-") ||
		out["tracestate"] != "a=1" {
		t.Errorf("injected headers = %v, want the caller's trace ID and trace state", out)
	} else if span.TraceID() != "4bf92f3577b34da6a3ce929d0e0e4736" {
		t.Errorf("TraceID() = %s, want the caller's", span.TraceID())
	}
	span.Finish(sampleTelemetryRecord(), "op")
	failed := sampleTelemetryRecord()
	failed.ResponseCode = 500
	root := tr.Start(headerMap{}, Sampled)
	root.Finish(failed, "op2")
	return out
}

// serveOTLP starts an OTLP/gRPC collector that runs until the test ends.
func serveOTLP(t *testing.T) (addr string, s *otlpServer) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	srv := grpc.NewServer()
	s = &otlpServer{
		requests:        make(chan *coltracepb.ExportTraceServiceRequest, 4),
		requestMetadata: make(chan metadata.MD, 4),
	}
	coltracepb.RegisterTraceServiceServer(srv, s)
	go func() { _ = srv.Serve(l) }()
	t.Cleanup(srv.Stop)
	return l.Addr().String(), s
}

type otlpServer struct {
	coltracepb.UnimplementedTraceServiceServer
	requests        chan *coltracepb.ExportTraceServiceRequest
	requestMetadata chan metadata.MD
}

func (s *otlpServer) Export(
	ctx context.Context, r *coltracepb.ExportTraceServiceRequest,
) (*coltracepb.ExportTraceServiceResponse, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	s.requestMetadata <- md
	s.requests <- r
	return &coltracepb.ExportTraceServiceResponse{}, nil
}

// TestOTLPExportOverGRPC exports spans to a real gRPC server. It also checks
// that OpenTelemetry limits in the environment, which are meant for
// applications, have no effect.
func TestOTLPExportOverGRPC(t *testing.T) {
	t.Setenv("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "3")
	addr, recv := serveOTLP(t)

	p := newSingleBatchProvider(addr)
	tr := newTracer(t, p,
		otelTracingJSON(
			`"grpc_service":{"envoy_grpc":{"cluster_name":"outbound|4317||otel.obs.svc.cluster.local"},"initial_metadata":[{"key":"X-Key","value":"k"}]}`))
	out := emitChildAndRootSpans(t, tr)
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Fatalf("Counts() = %+v, want 2 sent", c)
	}
	md := <-recv.requestMetadata
	a := md.Get(":authority")
	if want := "otel.obs.svc.cluster.local:4317"; len(a) != 1 || a[0] != want {
		t.Errorf(":authority = %q, want only %q", a, want)
	}
	if got := md.Get("x-key"); len(got) != 1 {
		t.Errorf("x-key = %q, want one value", got)
	}
	checkOTLPRequest(t, <-recv.requests, out)
}

// TestOTLPExportOverHTTP exports spans to a real HTTP server.
func TestOTLPExportOverHTTP(t *testing.T) {
	got := make(chan *coltracepb.ExportTraceServiceRequest, 4)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		msg := &coltracepb.ExportTraceServiceRequest{}
		if err == nil {
			err = proto.Unmarshal(body, msg)
		}
		// Do not return early: the test waits for a message on got.
		if err != nil {
			t.Errorf("reading the export request: %v", err)
		}
		if r.URL.Path != "/v1/traces" {
			t.Errorf(`path = %q, want "/v1/traces"`, r.URL.Path)
		}
		if r.Host != "otel.example.com" {
			t.Errorf(`Host = %q, want "otel.example.com"`, r.Host)
		}
		if key := r.Header.Get("X-Key"); key != "k" {
			t.Errorf(`X-Key = %q, want "k"`, key)
		}
		got <- msg
		w.Header().Set("Content-Type", "application/x-protobuf")
	}))
	defer srv.Close()
	p := newSingleBatchProvider(srv.Listener.Addr().String())
	tr := newTracer(t, p,
		otelTracingJSON(
			`"http_service":{"http_uri":{"uri":"http://otel.example.com/v1/traces","cluster":"c","timeout":"3s"},"request_headers_to_add":[{"header":{"key":"X-Key","value":"k"}}]}`))
	out := emitChildAndRootSpans(t, tr)
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Fatalf("Counts() = %+v, want 2 sent", c)
	}
	checkOTLPRequest(t, <-got, out)
}

// TestUnresponsiveCollectorDoesNotBlock verifies that an unresponsive collector
// does not delay requests, and that the lost spans are counted.
func TestUnresponsiveCollectorDoesNotBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := testOptions(func(string) (Dialer, error) {
			return func(context.Context) (net.Conn, error) {
				c, _ := net.Pipe() // nothing reads from or writes to the other end
				return c, nil
			}, nil
		})
		o.Queue = 10
		p := NewProvider(o)
		tr := newTracer(t, p, zipkinTracingJSON(""))
		begin := time.Now()
		const spans = 500
		for range spans {
			s := tr.Start(headerMap{}, Sampled)
			s.Finish(sampleTelemetryRecord(), "op")
		}
		if d := time.Since(begin); d != 0 {
			t.Errorf("emitting %d spans took %v, want no waiting", spans, d)
		}
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		defer cancel()
		p.Close(ctx)
		c := p.Counts()
		if c.Sent != 0 {
			t.Errorf("Sent = %d, want 0", c.Sent)
		}
		if c.Dropped == 0 {
			t.Error("Dropped = 0, want at least 1")
		}
		if c.Failed == 0 {
			t.Error("Failed = 0, want at least 1")
		}
		if c.Dropped+c.Failed != spans {
			t.Errorf("Dropped + Failed = %d + %d, want %d in total", c.Dropped, c.Failed, spans)
		}
		late := tr.Start(headerMap{}, Sampled)
		late.Finish(sampleTelemetryRecord(), "op")
		if p.Counts().Dropped != c.Dropped+1 {
			t.Error("a span after Close is not counted as dropped")
		}
	})
}

// TestRejectedSpansAreCounted verifies that spans for which a collector returns
// an error are counted as failed.
func TestRejectedSpansAreCounted(t *testing.T) {
	z := startZipkin(t)
	z.responseStatus = http.StatusServiceUnavailable
	p := NewProvider(testOptions(collectorDialerTo(z.Listener.Addr().String())))
	s := newTracer(t, p, zipkinTracingJSON("")).Start(headerMap{}, Sampled)
	s.Finish(sampleTelemetryRecord(), "op")
	// The exporter retries until Close gives up.
	ctx, giveUp := context.WithCancel(t.Context())
	var closing sync.WaitGroup
	closing.Go(func() { p.Close(ctx) })
	testutil.WaitFor(t, "a retry", func() bool {
		z.mu.Lock()
		defer z.mu.Unlock()
		return len(z.requests) > 1
	})
	giveUp()
	closing.Wait()
	if c := p.Counts(); c != (Counts{Failed: 1}) {
		t.Errorf("Counts() = %+v, want 1 failed", c)
	}
}
