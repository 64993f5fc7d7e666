package demo

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	collectorv1 "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracev1 "go.opentelemetry.io/proto/otlp/trace/v1"
)

const (
	// defaultTracesAddr is among Istio's ports, which applications avoid.
	defaultTracesAddr = "127.0.0.1:15411"
	// keptSpans lets a user find their own request among generated traffic.
	keptSpans = 2000
	// shownSpans is small because one span fills most of a screen.
	shownSpans = 5
)

// A spanCollector receives the waypoint's spans over OTLP/gRPC, and shows the
// latest ones as text at /traces.
type spanCollector struct {
	collectorv1.UnimplementedTraceServiceServer
	listener net.Listener

	mu           sync.Mutex
	spanCount    int
	lastSpanName string
	spans        []string // oldest first
}

// startCollector starts the server to which the waypoint sends its spans.
func (d *runningDemo) startCollector() error {
	l, err := d.listen("", defaultTracesAddr)
	if err != nil {
		return err
	}
	s := &spanCollector{listener: l}
	mux := http.NewServeMux()
	if d.opts.Zipkin != nil {
		mux.Handle("POST "+zipkinSpansPath, newZipkinRelay(d.opts.Zipkin, d.warnings))
	} else {
		otlp := grpc.NewServer()
		collectorv1.RegisterTraceServiceServer(otlp, s)
		mux.Handle("POST /", otlp)
		mux.HandleFunc("GET /traces", s.serveSpans)
	}
	server := &http.Server{Handler: mux, ReadHeaderTimeout: time.Minute, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() { _ = server.Serve(l) }() // returns when the demo closes
	d.traceCollector = s
	d.closers = append(d.closers, func() { _ = server.Close() })
	return nil
}

func (s *spanCollector) addr() string { return s.listener.Addr().String() }

// Export implements the OTLP trace service.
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
				s.spans = append(s.spans, formatSpan(span))
			}
		}
	}
	s.spans = s.spans[max(0, len(s.spans)-keptSpans):]
	return &collectorv1.ExportTraceServiceResponse{}, nil
}

// serveSpans writes the latest spans that contain the query parameter q.
func (s *spanCollector) serveSpans(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	spans := slices.Clone(s.spans)
	s.mu.Unlock()
	search := r.FormValue("q")
	spans = slices.DeleteFunc(spans, func(span string) bool { return !strings.Contains(span, search) })
	shown := spans[max(0, len(spans)-shownSpans):]
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	fmt.Fprintf(w, "%s%d of %d spans, newest last. A span arrives up to a second after its request. To search, add ?q=TEXT.\n",
		strings.Join(shown, ""), len(shown), len(spans))
}

func formatSpan(span *tracev1.Span) string {
	offset := func(nanos uint64) time.Duration {
		return time.Duration(nanos - span.GetStartTimeUnixNano()).Round(time.Microsecond)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "trace %x  span %x", span.GetTraceId(), span.GetSpanId())
	if parent := span.GetParentSpanId(); len(parent) > 0 {
		fmt.Fprintf(&b, "  parent %x", parent)
	}
	fmt.Fprintf(&b, "  %s  %s\n", span.GetName(), offset(span.GetEndTimeUnixNano()))
	for _, tag := range span.GetAttributes() {
		value := tag.GetValue().ProtoReflect()
		if field := value.WhichOneof(value.Descriptor().Oneofs().Get(0)); field != nil {
			fmt.Fprintf(&b, "  %s: %v\n", tag.GetKey(), value.Get(field))
		}
	}
	for _, event := range span.GetEvents() {
		fmt.Fprintf(&b, "  +%s %s\n", offset(event.GetTimeUnixNano()), event.GetName())
	}
	return b.String() + "\n"
}

// receivedSpans returns the number of spans received and the name of the last
// one.
func (s *spanCollector) receivedSpans() (int, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.spanCount, s.lastSpanName
}
