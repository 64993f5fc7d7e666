// Package backend is the destination node of a measurement: it answers HBONE tunnels and HTTP/1.1 inside them, as a ztunnel and
// an application behind it would, at the lowest cost that Go allows: the load and the backend share a processor, and what they
// do not use is what the proxy's clients can offer.
//
//	GET /           200 with 500 bytes
//	GET /shop/…     200 with 500 bytes
//	GET /bytes/<n>  200 with n bytes
//	POST /upload    200 with 500 bytes, when the body has come
//
// A tunnel whose first bytes are HTTP/2's preface carries HTTP/2, with GET / and gRPC; one whose first byte is 0 is echoed
// (http2.go, echo.go). It is not a server for anything else: a request that it does not know ends the tunnel with a reset.
package backend

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// BodyLength is the length of the usual answer in bytes.
const BodyLength = 500

// Options of an HBONE server as ztunnel sets them (observed). A stream beyond the limit is refused and counts as reset; ztunnel
// refuses any number of them, and Envoy does send many in a burst before it has seen the SETTINGS.
func H2Options() h2.Options {
	return h2.Options{
		MaxConcurrentStreams: 200, InitialWindow: 4 << 20, ConnWindow: 16 << 20, MaxFrameSize: 1 << 20,
		MaxHeaderListSize: 64 << 10,
		KeepaliveInterval: 10 * time.Second, Limits: h2.Limits{ResetBurst: 1 << 30},
	}
}

// Server is the destination node.
type Server struct {
	listener  net.Listener
	acceptor  *hbone.Acceptor
	authority string
	cancel    context.CancelFunc
	done      chan struct{}

	requests, tunnels, conns atomic.Int64
	firstErr                 atomic.Pointer[error]
	requiredHeader           atomic.Pointer[[]byte]
}

// Start listens on addr (ip:15008). authority is the only one that CONNECT may name: ztunnel refuses any other.
func Start(addr, authority string, config *tls.Config) (*Server, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{listener: l, authority: authority, cancel: cancel, done: make(chan struct{})}
	s.acceptor = &hbone.Acceptor{
		TLSConfig: func() (*tls.Config, error) { return config, nil }, H2Options: H2Options,
		Handler: func(st *h2.Stream, _ *hbone.Conn) { s.serveConnect(st) },
		OnOpen:  func(*hbone.Conn) { s.conns.Add(1) },
		Logger:  slog.Default(),
	}
	go func() {
		defer close(s.done)
		_ = s.acceptor.Serve(ctx, l) // ends with Close
	}()
	return s, nil
}

// Close ends all connections and waits for the listener.
func (s *Server) Close() {
	s.cancel()
	<-s.done
	s.acceptor.Close()
}

// Requests is the number of requests inside tunnels since Start.
func (s *Server) Requests() int64 { return s.requests.Load() }

// Tunnels is the number of CONNECTs that were answered with 200.
func (s *Server) Tunnels() int64 { return s.tunnels.Load() }

// Connections is the number of HBONE connections that were accepted.
func (s *Server) Connections() int64 { return s.conns.Load() }

// Err is the first request that was not what the proxy should have sent; nil if there was none.
func (s *Server) Err() error {
	if e := s.firstErr.Load(); e != nil {
		return *e
	}
	return nil
}

// Want makes every request over HTTP/1.1 whose head is without this field, "name: value", an unexpected one: a filter of the proxy has to add it.
func (s *Server) RequireHeader(field string) {
	line := []byte("\r\n" + field)
	s.requiredHeader.Store(&line)
}

func (s *Server) fail(st *h2.Stream, err error) {
	s.firstErr.CompareAndSwap(nil, &err)
	st.Reset(message.ProtocolError)
}

func (s *Server) serveConnect(st *h2.Stream) {
	var h message.Head
	if _, err := st.ReadHead(&h); err != nil {
		return // the client has gone
	}
	if h.Method != http.MethodConnect || h.Authority != s.authority {
		s.fail(st, fmt.Errorf("%s %s: want CONNECT %s", h.Method, h.Authority, s.authority))
		return
	}
	if st.WriteHead(&message.Head{Status: 200}, false) != nil {
		return
	}
	s.tunnels.Add(1)
	s.serveTunnel(st)
}

// requestLimit is more than any proxy makes of the load's requests.
const maxRequestHeaderBytes = 2048

// answer serves one request after the other until the client ends.
func (s *Server) serveTunnel(st *h2.Stream) {
	buf := make([]byte, maxRequestHeaderBytes)
	have := 0
	for {
		if isEcho(buf[:have]) {
			s.echo(st, buf[:have])
			return
		}
		end := bytes.Index(buf[:have], crlfcrlf)
		if end < 0 {
			if have == len(buf) {
				s.fail(st, errors.New("a request head of more than 2 KiB"))
				return
			}
			n, err := st.Read(buf[have:])
			have += n
			if err != nil {
				if errors.Is(err, io.EOF) && have > 0 {
					s.fail(st, fmt.Errorf("a tunnel ended within a request: %q", buf[:have]))
				} else if errors.Is(err, io.EOF) {
					_ = st.CloseWrite(nil) // the peer may have gone
				} else {
					slog.Debug("a tunnel ended", "error", err)
				}
				return
			}
			continue
		}
		if isHTTP2(buf[:end]) {
			s.serveHTTP2(st, buf[:have])
			return
		}
		rest := buf[end+len(crlfcrlf) : have]
		read, err := s.respond(st, buf[:end], rest)
		if err != nil {
			return
		}
		have = copy(buf, rest[read:])
	}
}

var (
	crlfcrlf        = []byte("\r\n\r\n")
	getRootPrefix   = []byte("GET / HTTP/1.1\r\n")
	getShopPrefix   = []byte("GET /shop/")
	getBytesPrefix  = []byte("GET /bytes/")
	uploadPrefix    = []byte("POST /upload HTTP/1.1\r\n")
	defaultResponse = append(responseHeader(BodyLength), bytes.Repeat([]byte("x"), BodyLength)...)
	bodyChunk       = bytes.Repeat([]byte("x"), 64<<10)
)

func responseHeader(length int64) []byte {
	return fmt.Appendf(nil, "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: %d\r\n\r\n", length)
}

// respond answers a request whose head has come. rest is what has come after the head; read is how much of it was the body.
func (s *Server) respond(st *h2.Stream, request, rest []byte) (read int, err error) {
	s.requests.Add(1)
	if w := s.requiredHeader.Load(); w != nil && !bytes.Contains(request, *w) {
		err := fmt.Errorf("a request without %q: %q", *w, request)
		s.fail(st, err)
		return 0, err
	}
	if bytes.HasPrefix(request, getRootPrefix) || bytes.HasPrefix(request, getShopPrefix) {
		_, err := st.Write(defaultResponse)
		return 0, err
	}
	if rest, ok := bytes.CutPrefix(request, getBytesPrefix); ok {
		digits, _, _ := bytes.Cut(rest, []byte(" "))
		if n, err := strconv.ParseInt(string(digits), 10, 64); err == nil && n >= 0 {
			return 0, writeSizedResponse(st, n)
		}
	}
	if bytes.HasPrefix(request, uploadPrefix) {
		return s.serveUpload(st, request, rest)
	}
	err = fmt.Errorf("unexpected request %q", request)
	s.fail(st, err)
	return 0, err
}

func writeSizedResponse(st *h2.Stream, n int64) error {
	if _, err := st.Write(responseHeader(n)); err != nil {
		return err
	}
	for n > 0 {
		k, err := st.Write(bodyChunk[:min(n, int64(len(bodyChunk)))])
		if err != nil {
			return err
		}
		n -= int64(k)
	}
	return nil
}

// Addr is the address that it listens on.
func (s *Server) Addr() string { return s.listener.Addr().String() }
