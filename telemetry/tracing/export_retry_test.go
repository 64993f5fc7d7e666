package tracing

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	coltracepb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A restartingCollector fails the first export as unavailable and accepts later
// ones.
type restartingCollector struct {
	coltracepb.UnimplementedTraceServiceServer
	requestCount atomic.Int32
}

func (r *restartingCollector) Export(
	context.Context, *coltracepb.ExportTraceServiceRequest,
) (*coltracepb.ExportTraceServiceResponse, error) {
	if r.requestCount.Add(1) == 1 {
		return nil, status.Error(codes.Unavailable, "starting")
	}
	return &coltracepb.ExportTraceServiceResponse{}, nil
}

func (r *restartingCollector) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if r.requestCount.Add(1) == 1 {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

// TestBatchIsRetriedAfterCollectorRestart verifies, for each protocol, that a
// restarting collector receives the batch again and no span is lost.
func TestBatchIsRetriedAfterCollectorRestart(t *testing.T) {
	overHTTP := func(t *testing.T) (*restartingCollector, string) {
		r := &restartingCollector{}
		s := httptest.NewServer(r)
		t.Cleanup(s.Close)
		return r, s.Listener.Addr().String()
	}
	overGRPC := func(t *testing.T) (*restartingCollector, string) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		testutil.NoError(t, err)
		r, s := &restartingCollector{}, grpc.NewServer()
		coltracepb.RegisterTraceServiceServer(s, r)
		go func() { _ = s.Serve(l) }() // returns on Stop
		t.Cleanup(s.Stop)
		return r, l.Addr().String()
	}
	for name, c := range map[string]struct {
		start  func(*testing.T) (*restartingCollector, string)
		config string
	}{
		"Zipkin": {overHTTP, zipkinTracingJSON("")},
		"OTLP over HTTP": {
			overHTTP, otelTracingJSON(
				`"http_service":{"http_uri":{"uri":"otel.example.com/v1/traces","cluster":"c","timeout":"3s"}}`),
		},
		"OTLP over gRPC": {overGRPC, otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, addr := c.start(t)
			p := NewProvider(testOptions(collectorDialerTo(addr)))
			span := newTracer(t, p, c.config).Start(headerMap{}, Sampled)
			span.Finish(sampleTelemetryRecord(), "op")
			closeProvider(t, p)
			if got := p.Counts(); got != (Counts{Sent: 1}) || r.requestCount.Load() != 2 {
				t.Errorf("Counts() = %+v after %d requests, want one span sent in 2 requests",
					got, r.requestCount.Load())
			}
		})
	}
}
