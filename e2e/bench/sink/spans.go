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

// Spans is a Zipkin collector: it takes POST /api/v2/spans with JSON.
type Spans struct {
	server  *http.Server
	addr    string
	count   atomic.Int64
	buffers sync.Pool
}

var traceIDKey = []byte(`"traceId"`)

// NewSpans listens on addr until Close.
func NewSpans(addr string) (*Spans, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	s := &Spans{addr: l.Addr().String(), buffers: sync.Pool{New: func() any { return new(bytes.Buffer) }}}
	s.server = &http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = s.server.Serve(l) }() // ends with Close
	return s, nil
}

// ServeHTTP counts the spans of one request.
func (s *Spans) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost || r.URL.Path != "/api/v2/spans" {
		http.NotFound(w, r)
		return
	}
	b := s.buffers.Get().(*bytes.Buffer)
	defer s.buffers.Put(b)
	b.Reset()
	if _, err := b.ReadFrom(r.Body); err != nil && !errors.Is(err, io.EOF) {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.count.Add(int64(bytes.Count(b.Bytes(), traceIDKey)))
	w.WriteHeader(http.StatusAccepted)
}

// Addr is the address that it listens on.
func (s *Spans) Addr() string { return s.addr }

// Count is the number of spans so far.
func (s *Spans) Count() int64 { return s.count.Load() }

// Close ends it, and its connections.
func (s *Spans) Close() { _ = s.server.Close() } // its listener is no one else's
