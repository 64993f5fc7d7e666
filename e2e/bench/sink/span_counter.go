package sink

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// SpanCounter is a Zipkin collector that counts the JSON spans posted to
// /api/v2/spans.
type SpanCounter struct {
	server         *http.Server
	addr           string
	count          atomic.Int64
	bodyBufferPool sync.Pool
}

var quotedTraceIDJSONKey = []byte(`"traceId"`)

// NewSpanCounter starts a collector that listens on addr until it is closed.
func NewSpanCounter(addr string) (*SpanCounter, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	s := &SpanCounter{addr: l.Addr().String(), bodyBufferPool: sync.Pool{New: func() any { return new(bytes.Buffer) }}}
	s.server = &http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = s.server.Serve(l) }() // stopped by Close
	return s, nil
}

// ServeHTTP counts the spans in the body of r.
func (s *SpanCounter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost || r.URL.Path != "/api/v2/spans" {
		http.NotFound(w, r)
		return
	}
	b := s.bodyBufferPool.Get().(*bytes.Buffer)
	defer s.bodyBufferPool.Put(b)
	b.Reset()
	if _, err := b.ReadFrom(r.Body); err != nil && !errors.Is(err, io.EOF) {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.count.Add(int64(bytes.Count(b.Bytes(), quotedTraceIDJSONKey)))
	w.WriteHeader(http.StatusAccepted)
}

// Addr returns the address that the collector listens on.
func (s *SpanCounter) Addr() string { return s.addr }

// Count returns the number of spans received so far.
func (s *SpanCounter) Count() int64 { return s.count.Load() }

// Close stops the collector and closes its connections.
func (s *SpanCounter) Close() { _ = s.server.Close() } // only the server uses the listener
