package demo

import (
	"context"
	"net"
	"sync"

	"google.golang.org/grpc"

	collectorv1 "go.opentelemetry.io/proto/otlp/collector/trace/v1"
)

// A spanCollector is a minimal OTLP/gRPC trace collector. It records the number
// of spans received and the name of the last one.
type spanCollector struct {
	collectorv1.UnimplementedTraceServiceServer
	listener net.Listener
	grpc     *grpc.Server

	mu           sync.Mutex
	spanCount    int
	lastSpanName string
}

func newSpanCollector() (*spanCollector, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &spanCollector{listener: l, grpc: grpc.NewServer()}
	collectorv1.RegisterTraceServiceServer(s.grpc, s)
	go func() { _ = s.grpc.Serve(l) }() // returns when close is called
	return s, nil
}

func (s *spanCollector) addr() string { return s.listener.Addr().String() }

func (s *spanCollector) close() { s.grpc.Stop() }

// Export implements the OTLP trace service by counting the spans in req.
func (s *spanCollector) Export(
	_ context.Context, req *collectorv1.ExportTraceServiceRequest,
) (*collectorv1.ExportTraceServiceResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range req.GetResourceSpans() {
		for _, scope := range r.GetScopeSpans() {
			for _, span := range scope.GetSpans() {
				s.spanCount++
				s.lastSpanName = span.GetName()
			}
		}
	}
	return &collectorv1.ExportTraceServiceResponse{}, nil
}

// receivedSpans returns the number of spans received and the name of the last
// one.
func (s *spanCollector) receivedSpans() (int, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.spanCount, s.lastSpanName
}
