package tracing

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"github.com/openzipkin/zipkin-go/model"
	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// headerMap implements Carrier and telemetry.Headers.
type headerMap map[string]string

func (h headerMap) Get(name string) (string, bool) { v, ok := h[name]; return v, ok }
func (h headerMap) Set(name Header, value string)  { h[name.String()] = value }
func (h headerMap) Del(name Header)                { delete(h, name.String()) }

const testRequestID = "00000001-0b1c-4f3a-8f7e-1c2b3a4d5e6f" // has the sampling value 1 of 10,000

func collectorDialerTo(addr string) func(string) (Dialer, error) {
	return func(cluster string) (Dialer, error) {
		if cluster == "" {
			return nil, fmt.Errorf("no such cluster")
		}
		return func(ctx context.Context) (net.Conn, error) { return (&net.Dialer{}).DialContext(ctx, "tcp", addr) }, nil
	}
}

// unreachableCollectorDialer returns a dialer whose connections are refused.
func unreachableCollectorDialer(cluster string) (Dialer, error) {
	if _, err := collectorDialerTo("")(cluster); err != nil {
		return nil, err
	}
	return func(context.Context) (net.Conn, error) { return nil, syscall.ECONNREFUSED }, nil
}

func testOptions(dial func(string) (Dialer, error)) Options {
	return Options{
		Dial: dial, ServiceName: "waypoint.default", NodeID: "waypoint~10.1.1.1~w.default~default.svc.cluster.local",
		LocalAddress: netip.MustParseAddr("10.1.1.1"),
		Format: format.Options{Env: func(name string) (string, bool) {
			v, ok := map[string]string{"POD": "w-1", "OTEL_RESOURCE_ATTRIBUTES": "team=blue, tier = gold"}[name]
			return v, ok
		}},
	}
}

func parseTracingConfig(t *testing.T, src string) *hcmv3.HttpConnectionManager_Tracing {
	t.Helper()
	c := &hcmv3.HttpConnectionManager_Tracing{}
	if err := protojson.Unmarshal([]byte(src), c); err != nil {
		t.Fatal(err)
	}
	return c
}

func newTracer(t *testing.T, p *Provider, src string) *Tracer {
	t.Helper()
	tr, unsupported, err := p.Tracer(parseTracingConfig(t, src), DefaultRequestID)
	if err != nil || len(unsupported) > 0 {
		t.Fatalf("error %v, not honoured %q", err, unsupported)
	}
	return tr
}

const fullSamplingJSON = `"client_sampling":{"value":100},"random_sampling":{"value":100},"overall_sampling":{"value":100}`

// istioCustomTagsJSON contains a custom tag of each kind, as istiod sends them.
const istioCustomTagsJSON = `,"custom_tags":[
 {"tag":"istio.canonical_revision","literal":{"value":"latest"}},
 {"tag":"istio.source_workload","value":"%FILTER_STATE(downstream_peer_obj:FIELD:workload)%"},
 {"tag":"istio.destination_workload","value":"%FILTER_STATE(upstream_peer_obj:FIELD:workload)%"},
 {"tag":"pod","environment":{"name":"POD"}},{"tag":"nope","environment":{"name":"NOPE","default_value":"dflt"}},
 {"tag":"user","request_header":{"name":"X-User"}},{"tag":"lang","request_header":{"name":"accept-language","default_value":"none"}},{"tag":"gone","request_header":{"name":"x-gone"}},
 {"tag":"istio.authorization.dry_run.allow_policy.result","metadata":{"kind":{"request":{}},"metadata_key":{"key":"envoy.filters.http.rbac","path":[{"key":"istio_dry_run_allow_shadow_engine_result"}]}}},
 {"tag":"code","value":"%RESPONSE_CODE%","value_type":"INT"}]`

func zipkinTracingJSON(extra string) string {
	return `{` + fullSamplingJSON +
		`,"provider":{"name":"envoy.tracers.zipkin","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.ZipkinConfig",
	"collector_cluster":"outbound|9411||zipkin.istio-system.svc.cluster.local","collector_endpoint":"/api/v2/spans","collector_endpoint_version":"HTTP_JSON",
	"trace_id_128bit":true,"shared_span_context":false` + extra + `}}` + istioCustomTagsJSON + `}`
}

type fakeDryRunMetadata struct{}

func (fakeDryRunMetadata) Lookup(s telemetry.MetadataSource, namespace string, path []string) *structpb.Value {
	if s == telemetry.MetadataRequest && namespace == "envoy.filters.http.rbac" &&
		strings.Join(path, ".") == "istio_dry_run_allow_shadow_engine_result" {
		return structpb.NewStringValue("denied")
	}
	return nil
}

func sampleTelemetryRecord() *telemetry.Record {
	return &telemetry.Record{
		Start: time.Now().Add(-time.Second), Duration: telemetry.MillisOf(15 * time.Millisecond),
		Protocol: telemetry.HTTP11,
		Method:   "GET", Scheme: "http", Authority: "reviews:8000", Path: "/reviews/1", RequestID: testRequestID,
		ResponseCode:   200,
		RequestHeaders: headerMap{"user-agent": "curl/8", "x-user": "alice"}, BytesReceived: 3, BytesSent: 357,
		DownstreamRemote: netip.MustParseAddrPort("10.244.0.5:41522"), UpstreamHost: "10.244.1.7:8000",
		UpstreamAddress: netip.MustParseAddrPort("10.244.1.7:8000"),
		UpstreamCluster: "inbound-vip|8000|http|reviews.default.svc.cluster.local", UpstreamClusterAlt: "reviews",
		Source: &telemetry.Peer{Workload: "curl"}, Metadata: fakeDryRunMetadata{},
		Timing: telemetry.Timing{
			TunnelStart: telemetry.Before(250 * time.Microsecond), PolicyStart: telemetry.At(10 * time.Microsecond),
			PolicyEnd: telemetry.At(15 * time.Microsecond),
			PoolWait:  telemetry.At(20 * time.Microsecond), PoolReady: telemetry.At(2 * time.Millisecond),
			ConnectStart: telemetry.At(20 * time.Microsecond),
			ConnectEnd:   telemetry.At(2 * time.Millisecond), UpstreamFirstTx: telemetry.At(2 * time.Millisecond),
			UpstreamFirstRx: telemetry.At(12 * time.Millisecond),
			UpstreamLastRx:  telemetry.At(14 * time.Millisecond),
		},
	}
}

// wantSpanTimingEvents lists the span events expected for
// sampleTelemetryRecord. Each has the name of a phase, its end time and its
// duration.
const wantSpanTimingEvents = "tunnel_wait 0s 250µs|policy 15µs 5µs|pool_wait 20µs 0s|connect 2ms " +
	"1.98ms|first_byte 12ms " +
	"10ms|body 14ms 2ms"

var wantSpanTags = map[string]string{
	"node_id": "waypoint~10.1.1.1~w.default~default.svc.cluster.local", "guid:x-request-id": testRequestID,
	"http.url":    "http://reviews:8000/reviews/1",
	"http.method": "GET", "downstream_cluster": "-", "user_agent": "curl/8", "http.protocol": "HTTP/1.1",
	"peer.address": "10.244.0.5",
	"request_size": "3", "response_size": "357", "component": "proxy",
	"upstream_cluster":      "inbound-vip|8000|http|reviews.default.svc.cluster.local",
	"upstream_cluster.name": "reviews", "upstream_address": "10.244.1.7:8000", "http.status_code": "200",
	"response_flags":           "-",
	"istio.canonical_revision": "latest", "istio.source_workload": "curl", "pod": "w-1", "nope": "dflt",
	"user": "alice", "lang": "none",
	"istio.authorization.dry_run.allow_policy.result": "denied", "code": "200",
}

func compareTags(t *testing.T, got, want map[string]string) {
	t.Helper()
	for k, v := range want {
		if got[k] != v {
			t.Errorf("tag %s = %q, want %q", k, got[k], v)
		}
	}
	for k := range got {
		if _, ok := want[k]; !ok {
			t.Errorf("tag %s = %q is not wanted", k, got[k])
		}
	}
}

// A zipkinServer is an HTTP server that decodes the spans that it receives with
// zipkin-go's model.
type zipkinServer struct {
	*httptest.Server
	mu             sync.Mutex
	spans          []model.SpanModel
	requests       []*http.Request
	responseStatus int
}

func startZipkin(t *testing.T) *zipkinServer {
	z := &zipkinServer{responseStatus: http.StatusAccepted}
	z.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var spans []model.SpanModel
		if err := json.NewDecoder(r.Body).Decode(&spans); err != nil {
			t.Error(err)
		}
		z.mu.Lock()
		defer z.mu.Unlock()
		z.spans = append(z.spans, spans...)
		z.requests = append(z.requests, r)
		w.WriteHeader(z.responseStatus)
	}))
	t.Cleanup(z.Close)
	return z
}

func closeProvider(t *testing.T, p *Provider) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	p.Close(ctx)
}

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
	if out["x-b3-traceid"] != "463ac35c9f6413ad48485a3953bb6124" || out["x-b3-parentspanid"] != "a2fb4a1d1a96d312" ||
		out["x-b3-sampled"] != "1" ||
		len(out["x-b3-spanid"]) != 16 || out["x-b3-spanid"] == "a2fb4a1d1a96d312" || out["traceparent"] != "" {
		t.Errorf("injected %v", out)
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
	if s.TraceID.String() != "463ac35c9f6413ad48485a3953bb6124" || s.ID.String() != out["x-b3-spanid"] ||
		s.ParentID.String() != "a2fb4a1d1a96d312" {
		t.Errorf("ids %v %v %v", s.TraceID, s.ID, s.ParentID)
	}
	if s.Kind != model.Server || s.Name != "reviews.default.svc.cluster.local:8000/*" || s.Shared ||
		s.Duration != 15*time.Millisecond ||
		s.LocalEndpoint.ServiceName != "waypoint.default" || s.LocalEndpoint.IPv4.String() != "10.1.1.1" {
		t.Errorf("span %+v %+v", s, s.LocalEndpoint)
	}
	compareTags(t, s.Tags, wantSpanTags)
	var events []string
	for _, a := range s.Annotations {
		name, took, _ := strings.Cut(a.Value, " ")
		events = append(events, fmt.Sprint(name, " ", a.Timestamp.Sub(s.Timestamp).Round(time.Microsecond), " ", took))
	}
	if got := strings.Join(events, "|"); got != wantSpanTimingEvents {
		t.Errorf("events %s", got)
	}
	if s = z.spans[1]; s.ParentID != nil || s.Tags["error"] != "true" || s.Name != "reviews:8000" ||
		s.TraceID.High == 0 {
		t.Errorf("root span of a failed request: %+v", s)
	}
	if q := z.requests[0]; q.Host != "zipkin.istio-system" || q.URL.Path != "/api/v2/spans" ||
		q.Header.Get("Content-Type") != "application/json" {
		t.Errorf("request to %s%s, %v", q.Host, q.URL, q.Header)
	}
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Errorf("counts %+v", c)
	}
}

// TestZipkinCollectorService covers collector_service, which istiod has sent
// since 1.29, with a full URI, headers and a custom path. It also checks that
// the default Host header is a host name instead of the cluster's name.
func TestZipkinCollectorService(t *testing.T) {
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
		t.Errorf("requests %v", got)
	}
	if _, ok := got["zipkin.istio-system.svc.cluster.local:9411/api/v2/spans"]; !ok {
		t.Errorf("requests %v", got)
	}
}

func otelTracingJSON(service string) string {
	return `{` + fullSamplingJSON +
		`,"provider":{"name":"envoy.tracers.opentelemetry","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig",
	"service_name":"waypoint.default","resource_detectors":[{"name":"envoy.tracers.opentelemetry.resource_detectors.environment"}],` + service + `}}` + istioCustomTagsJSON + `}`
}

func checkOTLPRequest(t *testing.T, req *coltracepb.ExportTraceServiceRequest, out headerMap) {
	t.Helper()
	if req == nil || len(req.ResourceSpans) != 1 || len(req.ResourceSpans[0].ScopeSpans) != 1 ||
		len(req.ResourceSpans[0].ScopeSpans[0].Spans) != 2 {
		t.Fatalf("request %v", req)
	}
	res := map[string]string{}
	for _, a := range req.ResourceSpans[0].Resource.Attributes {
		res[a.Key] = a.Value.GetStringValue()
	}
	if res["service.name"] != "waypoint.default" || res["team"] != "blue" || res["tier"] != "gold" ||
		res["telemetry.sdk.language"] != "go" {
		t.Errorf("resource %v", res)
	}
	s := req.ResourceSpans[0].ScopeSpans[0].Spans[0]
	if got := fmt.Sprintf("00-%x-%x-01", s.TraceId, s.SpanId); got != out["traceparent"] {
		t.Errorf("span %s, but injected was %s", got, out["traceparent"])
	}
	if s.Kind != tracepb.Span_SPAN_KIND_SERVER || s.Name != "op" ||
		fmt.Sprintf("%x", s.ParentSpanId) != "00f067aa0ba902b7" || s.TraceState != "a=1" ||
		s.EndTimeUnixNano-s.StartTimeUnixNano != 15e6 || s.Status.GetCode() != tracepb.Status_STATUS_CODE_UNSET {
		t.Errorf("span %v", s)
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
			t.Errorf("event %v", e)
		}
		events = append(events, fmt.Sprint(e.Name, " ", at.Round(time.Microsecond), " ", took))
	}
	if got := strings.Join(events, "|"); got != wantSpanTimingEvents {
		t.Errorf("events %s", got)
	}
	if bad := req.ResourceSpans[0].ScopeSpans[0].Spans[1]; bad.Status.GetCode() != tracepb.Status_STATUS_CODE_ERROR ||
		len(bad.ParentSpanId) != 0 {
		t.Errorf("root span of a failed request: %v", bad)
	}
}

func traceChildAndRootSpans(t *testing.T, tr *Tracer) headerMap {
	t.Helper()
	span := tr.Start(headerMap{
		"traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", "tracestate": "a=1",
	}, NotTraced)
	out := headerMap{}
	span.Inject(out)
	if !strings.HasPrefix(out["traceparent"], "00-4bf92f3577b34da6a3ce929d0e0e4736-") || out["tracestate"] != "a=1" ||
		span.TraceID() != "4bf92f3577b34da6a3ce929d0e0e4736" {
		t.Errorf("injected %v", out)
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
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer()
	s = &otlpServer{
		requests: make(chan *coltracepb.ExportTraceServiceRequest, 4), requestMetadata: make(chan metadata.MD, 4),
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

	p := NewProvider(testOptions(collectorDialerTo(addr)))
	tr := newTracer(t, p,
		otelTracingJSON(
			`"grpc_service":{"envoy_grpc":{"cluster_name":"outbound|4317||otel.obs.svc.cluster.local"},"initial_metadata":[{"key":"X-Key","value":"k"}]}`))
	out := traceChildAndRootSpans(t, tr)
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Fatalf("counts %+v", c)
	}
	md := <-recv.requestMetadata
	if a := md.Get(":authority"); len(a) != 1 || a[0] != "otel.obs.svc.cluster.local:4317" ||
		len(md.Get("x-key")) != 1 {
		t.Errorf("metadata %v", md)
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
		if err != nil || r.URL.Path != "/v1/traces" || r.Host != "otel.example.com" || r.Header.Get("X-Key") != "k" {
			t.Errorf("request %s %s %v: %v", r.Host, r.URL, r.Header, err)
		}
		got <- msg
		w.Header().Set("Content-Type", "application/x-protobuf")
	}))
	defer srv.Close()
	p := NewProvider(testOptions(collectorDialerTo(srv.Listener.Addr().String())))
	tr := newTracer(t, p,
		otelTracingJSON(
			`"http_service":{"http_uri":{"uri":"http://otel.example.com/v1/traces","cluster":"c","timeout":"3s"},"request_headers_to_add":[{"header":{"key":"X-Key","value":"k"}}]}`))
	out := traceChildAndRootSpans(t, tr)
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Fatalf("counts %+v", c)
	}
	checkOTLPRequest(t, <-got, out)
}

// TestFailingCollectorDoesNotBlock verifies that an unresponsive collector does
// not delay requests, and that the lost spans are counted. Spans for which a
// collector returns an error are counted as failed.
func TestFailingCollectorDoesNotBlock(t *testing.T) {
	// The kernel accepts connections to l, but nothing ever responds.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	o := testOptions(collectorDialerTo(l.Addr().String()))
	o.Queue = 10
	p := NewProvider(o)
	tr := newTracer(t, p, zipkinTracingJSON(""))
	begin := time.Now()
	const spans = 500
	for range spans {
		s := tr.Start(headerMap{}, Sampled)
		s.Finish(sampleTelemetryRecord(), "op")
	}
	if d := time.Since(begin); d > time.Second {
		t.Errorf("%d spans took %v", spans, d)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	p.Close(ctx)
	c := p.Counts()
	if c.Sent != 0 || c.Dropped == 0 || c.Failed == 0 || c.Dropped+c.Failed != spans {
		t.Errorf("counts %+v of %d", c, spans)
	}
	late := tr.Start(headerMap{}, Sampled)
	late.Finish(sampleTelemetryRecord(), "op")
	if p.Counts().Dropped != c.Dropped+1 {
		t.Error("a span after Close is not counted as dropped")
	}

	z := startZipkin(t)
	z.responseStatus = http.StatusServiceUnavailable
	p = NewProvider(testOptions(collectorDialerTo(z.Listener.Addr().String())))
	s := newTracer(t, p, zipkinTracingJSON("")).Start(headerMap{}, Sampled)
	s.Finish(sampleTelemetryRecord(), "op")
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Failed: 1}) {
		t.Errorf("counts %+v", c)
	}
}

// TestNoProviderOnlyMarksRequestID verifies that istiod's default configuration
// makes a sampling decision but creates no span and adds no header.
func TestNoProviderOnlyMarksRequestID(t *testing.T) {
	p := NewProvider(Options{})
	tr := newTracer(t, p, `{`+fullSamplingJSON+`}`)
	newID, reason := tr.Decide(headerMap{}, testRequestID)
	if reason != Sampled || newID[traceReasonDigitIndex] != '9' {
		t.Errorf("%s %v", newID, reason)
	}
	span := tr.Start(headerMap{}, reason)
	out := headerMap{"b3": "1"}
	span.Inject(out)
	span.Finish(sampleTelemetryRecord(), "op")
	if len(out) != 1 || span.TraceID() != "" || p.Counts() != (Counts{}) {
		t.Errorf("headers %v", out)
	}
	var none *Tracer
	if got, r := none.Decide(headerMap{}, testRequestID); got != testRequestID || r != NotTraced {
		t.Error("a nil tracer decides")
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
		if _, _, err := p.Tracer(parseTracingConfig(t, c.config), DefaultRequestID); err == nil ||
			!strings.Contains(err.Error(), c.want) {
			t.Errorf("error %v, want %q in it", err, c.want)
		}
	}
	// Upstream services rely on the request ID, so it is marked even if the
	// provider is not supported.
	datadog, _, _ := p.Tracer(parseTracingConfig(t, `{"provider":{"name":"envoy.tracers.datadog"}}`), DefaultRequestID)
	marked, reason := datadog.Decide(headerMap{}, testRequestID)
	if s := datadog.Start(headerMap{}, reason); ReasonOf(marked) != Sampled || s.Sampled() {
		t.Errorf("without a provider that is supported the request id is %s, sampled %t", marked, s.Sampled())
	}
	_, unsupported, err := p.Tracer(parseTracingConfig(t,
		`{"spawn_upstream_span":true,"custom_tags":[{"tag":"x","value":"%NOPE%"}],"provider":{"name":"otel","typed_config":{"@type":"type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig",
		"grpc_service":{"envoy_grpc":{"cluster_name":"c"}},"sampler":{"name":"dynatrace"},"resource_detectors":[{"name":"custom"}]}}}`), DefaultRequestID)
	if err != nil {
		t.Fatal(err)
	}
	all := strings.Join(unsupported, "\n")
	for _, want := range []string{
		"tracing.spawn_upstream_span", "tracing.provider otel.sampler dynatrace", "resource_detectors custom",
		"tracing.custom_tags[x]: operator %NOPE%",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("%s is not reported: %q", want, unsupported)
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
			t.Error("not shared")
		}
		s := b.Start(headerMap{}, Sampled)
		runtime.GC() // the request outlives its configuration
		s.Finish(sampleTelemetryRecord(), "op")
	}()
	for deadline := time.Now().Add(time.Minute); exporters() > 0; time.Sleep(time.Millisecond) {
		if runtime.GC(); time.Now().After(deadline) {
			t.Fatal("the exporter outlives its users")
		}
	}
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 1}) {
		t.Errorf("counts %+v", c)
	}
}

// TestIstiodConfigIsFullySupported verifies that the tracing configuration from
// a real istiod compiles without any unsupported settings.
func TestIstiodConfigIsFullySupported(t *testing.T) {
	b, err := os.ReadFile("testdata/istiod.json")
	if err != nil {
		t.Fatal(err)
	}
	p := NewProvider(Options{})
	tr := newTracer(t, p, string(bytes.TrimSpace(b)))
	if tr.randomSampling != 100 || tr.clientSampling != 10000 || len(tr.customTags) < 20 {
		t.Errorf("random %d, client %d, %d tags", tr.randomSampling, tr.clientSampling, len(tr.customTags))
	}
}
