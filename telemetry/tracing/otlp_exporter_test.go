package tracing

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A partialSuccessCollector rejects one span of each batch.
type partialSuccessCollector struct {
	coltracepb.UnimplementedTraceServiceServer
	t *testing.T
}

var oneSpanRejectedResponse = &coltracepb.ExportTraceServiceResponse{
	PartialSuccess: &coltracepb.ExportTracePartialSuccess{RejectedSpans: 1, ErrorMessage: "too old"},
}

func (p *partialSuccessCollector) Export(
	context.Context, *coltracepb.ExportTraceServiceRequest,
) (*coltracepb.ExportTraceServiceResponse, error) {
	return oneSpanRejectedResponse, nil
}

func (p *partialSuccessCollector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.String() != "/v1/traces?key=a%20b&c" {
		p.t.Errorf("request URL = %s, want %q", r.URL, "/v1/traces?key=a%20b&c")
	}
	w.Header().Set("Content-Type", "application/x-protobuf")
	b, err := proto.Marshal(oneSpanRejectedResponse)
	if err != nil {
		p.t.Error(err)
	}
	_, _ = w.Write(b) // the client may have disconnected
}

// TestOTLPPartialSuccessIsCounted verifies that the accepted and rejected spans
// of a partly accepted batch are counted separately. It also checks that the
// query string in the collector's URI is sent.
func TestOTLPPartialSuccessIsCounted(t *testing.T) {
	for name, c := range map[string]struct {
		start  func(*partialSuccessCollector) string
		config string
	}{
		"http": {func(p *partialSuccessCollector) string {
			s := httptest.NewServer(p)
			p.t.Cleanup(s.Close)
			return s.Listener.Addr().String()
		}, `"http_service":{"http_uri":{"uri":"otel.example.com/v1/traces?key=a%20b&c","cluster":"c","timeout":"3s"}}`},
		"grpc": {func(p *partialSuccessCollector) string {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			testutil.NoError(p.t, err)
			s := grpc.NewServer()
			coltracepb.RegisterTraceServiceServer(s, p)
			go func() { _ = s.Serve(l) }() // returns on Stop
			p.t.Cleanup(s.Stop)
			return l.Addr().String()
		}, `"grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`},
	} {
		t.Run(name, func(t *testing.T) {
			p := newSingleBatchProvider(c.start(&partialSuccessCollector{t: t}))
			tr := newTracer(t, p, otelTracingJSON(c.config))
			for range 10 {
				s := tr.Start(headerMap{}, Sampled)
				s.Finish(sampleTelemetryRecord(), "op")
			}
			closeProvider(t, p)
			if got := p.Counts(); got != (Counts{Sent: 9, Failed: 1}) {
				t.Errorf("Counts() = %+v, want 9 sent and 1 failed", got)
			}
		})
	}
}

// TestSpansDeliveredToLateCollector verifies, for each protocol, that a
// collector that is unreachable at first receives the batch once it is up.
func TestSpansDeliveredToLateCollector(t *testing.T) {
	for name, config := range map[string]string{
		"Zipkin": zipkinTracingJSON(""),
		"OTLP over HTTP": otelTracingJSON(
			`"http_service":{"http_uri":{"uri":"otel.example.com/v1/traces","cluster":"c","timeout":"3s"}}`),
		"OTLP over gRPC": otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			collector := &restartingCollector{}
			collector.requestCount.Store(1) // skip the initial failure
			web, rpc := httptest.NewServer(collector), grpc.NewServer()
			defer web.Close()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			testutil.NoError(t, err)
			coltracepb.RegisterTraceServiceServer(rpc, collector)
			go func() { _ = rpc.Serve(l) }() // returns on Stop
			defer rpc.Stop()
			addr, dials := web.Listener.Addr().String(), 0
			if name == "OTLP over gRPC" {
				addr = l.Addr().String()
			}
			p := NewProvider(testOptions(func(string) (Dialer, error) {
				return func(ctx context.Context) (net.Conn, error) {
					if dials++; dials < 3 {
						return nil, syscall.ECONNREFUSED
					}
					return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
				}, nil
			}))
			s := newTracer(t, p, config).Start(headerMap{}, Sampled)
			s.Finish(sampleTelemetryRecord(), "op")
			closeProvider(t, p)
			if got := p.Counts(); got != (Counts{Sent: 1}) {
				t.Errorf("Counts() = %+v after %d dials, want 1 sent", got, dials)
			}
		})
	}
}

// TestUnresponsiveConnectionIsReplaced verifies that the exporter opens a new
// connection if it gets no response on the current one.
func TestUnresponsiveConnectionIsReplaced(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	collector, rpc := &restartingCollector{}, grpc.NewServer()
	collector.requestCount.Store(1)
	coltracepb.RegisterTraceServiceServer(rpc, collector)
	go func() { _ = rpc.Serve(l) }() // returns on Stop
	defer rpc.Stop()
	dials := 0
	p := NewProvider(testOptions(func(string) (Dialer, error) {
		return func(ctx context.Context) (net.Conn, error) {
			c, err := (&net.Dialer{}).DialContext(ctx, "tcp", l.Addr().String())
			if dials++; dials == 1 {
				c = blackholeConn{c}
			}
			return c, err
		}, nil
	}))
	tr := newTracer(t, p, otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"},"timeout":"0.5s"}`))
	testutil.Eventually(t, "the export", func() error {
		if p.Counts().Sent > 0 {
			return nil
		}
		s := tr.Start(headerMap{}, Sampled)
		s.Finish(sampleTelemetryRecord(), "op")
		return fmt.Errorf("Counts() = %+v", p.Counts())
	})
	closeProvider(t, p)
}

// A blackholeConn lets the HTTP/2 handshake through and silently discards
// larger writes.
type blackholeConn struct{ net.Conn }

func (c blackholeConn) Write(b []byte) (int, error) {
	if len(b) > 200 { // larger than the preface and SETTINGS
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// TestResourceDetectors verifies that resource attributes are parsed as in
// Envoy, and that later detectors override earlier ones.
func TestResourceDetectors(t *testing.T) {
	files := map[string]string{
		dynatraceMetadataFiles[0]: "/run/dynatrace/1\n",
		"/run/dynatrace/1":        "dt.entity.host=HOST-1\nodd\nteam=dynatrace\n",
		dynatraceMetadataFiles[2]: "dt.zone=a=b\ndt.smartscape.host=H\n",
	}
	o := testOptions(nil)
	o.ReadFile = func(name string) ([]byte, error) {
		if text, ok := files[name]; ok {
			return []byte(text), nil
		}
		return nil, fs.ErrNotExist
	}
	o.Format.Env = func(name string) (string, bool) {
		return "team=blue, tier = gold,code=a%20b,double=a=b,nothing=,=value,word,service.name=mine",
			name == "OTEL_RESOURCE_ATTRIBUTES"
	}
	c := &tracev3.OpenTelemetryConfig{}
	const kind = `{"typed_config":{"@type":"type.googleapis.com/envoy.extensions.tracers.opentelemetry.resource_detectors.v3.`
	err := protojson.Unmarshal(
		[]byte(`{"service_name":"waypoint","set_telemetry_sdk_resource_attributes":false,"resource_detectors":[
		`+kind+`StaticConfigResourceDetectorConfig","attributes":{"team":"static","static":"yes"}}},
		`+kind+`DynatraceResourceDetectorConfig"}},`+kind+`EnvironmentResourceDetectorConfig"}}]}`), c)
	testutil.NoError(t, err)
	res, err := buildOTelResource(c, &o)
	testutil.NoError(t, err)
	got := map[string]string{}
	for _, a := range res.Attributes {
		got[a.Key] = a.Value.GetStringValue()
	}
	if want := map[string]string{
		"service.name": "mine", "team": "blue", "tier": "gold", "code": "a%20b", "static": "yes",
		"dt.entity.host": "HOST-1", "dt.smartscape.host": "H",
	}; !maps.Equal(got, want) {
		t.Errorf("resource %v, want %v", got, want)
	}
}

// TestDynatraceSamplerLimitsRootSpans verifies that the Dynatrace sampler
// limits the number of new traces even though istiod configures 100% sampling.
// Traces that a caller started are not limited.
func TestDynatraceSamplerLimitsRootSpans(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	sampler := `{"name":"envoy.tracers.opentelemetry.samplers.dynatrace","typed_config":{"@type":"type.googleapis.com/envoy.extensions.tracers.opentelemetry.samplers.v3.DynatraceSamplerConfig","tenant":"a","root_spans_per_minute":100}}`
	tr := newTracer(t, p, otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"}},"sampler":`+sampler))
	begun, continued := 0, 0
	for range 5000 {
		if s := tr.Start(headerMap{}, Sampled); s.Sampled() {
			begun++
		}
		s := tr.Start(headerMap{"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}, Sampled)
		if s.Sampled() {
			continued++
		}
	}
	if begun < 50 || begun > 300 { // the loop may cross a minute boundary
		t.Errorf("sampled %d root spans, want 50 to 300", begun)
	}
	if continued != 5000 {
		t.Errorf("sampled %d child spans, want 5000", continued)
	}

	var r rootSpanLimiter
	count := func(at time.Time, requests int) (n int) {
		for range requests {
			if r.shouldSample(1000, at, randomNonZeroID()) {
				n++
			}
		}
		return n
	}
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	if n := count(noon, 500); n != 500 {
		t.Errorf("sampled %d requests in a quiet minute, want all 500", n)
	}
	if n := count(noon.Add(59*time.Second), 1_000_000); n < 350 || n > 650 {
		t.Errorf("sampled %d more requests in a busy minute, want 350 to 650", n)
	}
	if n := count(noon.Add(time.Minute), 500); n != 500 {
		t.Errorf("sampled %d requests in the next minute, want all 500", n)
	}
}
