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

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

const (
	// defaultTracesAddr is among Istio's ports, which applications avoid.
	defaultTracesAddr = "127.0.0.1:15411"
	// keptSpans lets a user find their own request among generated traffic.
	keptSpans = 2000
	// shownSpans is small because one span fills most of a screen.
	shownSpans = 5
	// maxSpanDelay is how long after a request /traces waits for its span. The
	// waypoint exports once a second, and a request on a TCP port has no span.
	maxSpanDelay = 3 * time.Second
)

// A spanCollector receives the waypoint's spans over OTLP/gRPC, and shows the
// latest ones as text at /traces.
type spanCollector struct {
	collectorv1.UnimplementedTraceServiceServer
	listener net.Listener

	mu            sync.Mutex
	spanCount     int
	lastSpanName  string
	spans         []string  // oldest first
	lastRequest   time.Time // when the user's latest request started
	lastSpanStart time.Time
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
				s.lastSpanStart = time.Unix(0, int64(span.GetStartTimeUnixNano()))
				s.lastSpanName = span.GetName()
				s.spans = append(s.spans, formatSpan(span))
			}
		}
	}
	s.spans = s.spans[max(0, len(s.spans)-keptSpans):]
	return &collectorv1.ExportTraceServiceResponse{}, nil
}

// expectSpan records that a request is about to be sent to the waypoint.
func (s *spanCollector) expectSpan() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastRequest = time.Now()
}

// awaitSpans returns the spans once that of the latest request has arrived or
// is overdue, so that a script can send a request and then read its span.
func (s *spanCollector) awaitSpans() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	request := s.lastRequest
	for s.lastSpanStart.Before(request) && time.Since(request) < maxSpanDelay {
		s.mu.Unlock()
		time.Sleep(logPollInterval)
		s.mu.Lock()
	}
	return slices.Clone(s.spans)
}

// serveSpans writes the latest spans that contain the query parameter q.
func (s *spanCollector) serveSpans(w http.ResponseWriter, r *http.Request) {
	spans := s.awaitSpans()
	search := r.FormValue("q")
	spans = slices.DeleteFunc(spans, func(span string) bool { return !strings.Contains(span, search) })
	shown := spans[max(0, len(spans)-shownSpans):]
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	fmt.Fprintf(w, "%s%d of %s, newest last. To search, add ?q=TEXT.\n",
		strings.Join(shown, ""), len(shown), plural.Count(len(spans), "span", "spans"))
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
