// Package backend is the destination of the benchmark's traffic. It accepts
// HBONE tunnels and serves HTTP/1.1 inside them, like a ztunnel with an
// application behind it. It uses as little CPU as Go allows, because it shares
// a CPU with the load generator, and the remaining capacity limits the load
// that can be offered to the proxy. That is why it does not use hbonepeer.
//
// It serves these requests:
//
//	GET /           200 with 500 bytes
//	GET /shop/…     200 with 500 bytes
//	GET /bytes/<n>  200 with n bytes
//	POST /upload    200 with 500 bytes, after the whole body has arrived
//
// A tunnel that begins with the HTTP/2 preface carries HTTP/2, which supports
// GET / and gRPC (see http2.go). A tunnel whose first byte is 0 is echoed (see
// tcp_echo.go). The backend is not a general-purpose server: it resets the
// tunnel on any other request. [Server.SetService] selects other responses.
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

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// DefaultBodyLength is the length of the default response body, in bytes.
const DefaultBodyLength = 500

// ZtunnelHTTP2Options returns the HTTP/2 options that ztunnel's HBONE server
// was observed to use. The reset limit is effectively disabled. A stream beyond
// the concurrency limit gets REFUSED_STREAM and counts as a reset, ztunnel
// tolerates any number of those, and Envoy sends many in a burst before it has
// received the SETTINGS frame.
func ZtunnelHTTP2Options() h2.Options {
	return h2.Options{
		MaxConcurrentStreams: 200,
		InitialWindow:        4 << 20,
		ConnWindow:           16 << 20,
		MaxFrameSize:         1 << 20,
		MaxHeaderListSize:    64 << 10,
		KeepaliveInterval:    10 * time.Second,
		AbuseLimits:          h2.Limits{MaxStreamResetBurst: 1 << 30},
	}
}

// A Server is the backend for proxy benchmarks. It simulates both the
// destination ztunnel, which accepts HBONE tunnels, and the application that
// responds inside them.
type Server struct {
	listener              net.Listener
	acceptor              *hbone.Acceptor
	expectedCONNECTTarget string
	cancel                context.CancelFunc
	done                  chan struct{}

	requestCount, tunnelCount, connCount atomic.Int64
	firstUnexpectedRequestErr            atomic.Pointer[error]
	applicationTLS                       atomic.Pointer[tls.Config] // nil for plaintext
	requiredHeader                       atomic.Pointer[[]byte]
	service                              atomic.Pointer[string]
}

// Start starts a Server on addr, which is normally ip:15008. Like ztunnel, the
// server rejects a CONNECT for any address other than authority.
func Start(addr, authority string, config *tls.Config) (*Server, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{listener: l, expectedCONNECTTarget: authority, cancel: cancel, done: make(chan struct{})}
	s.acceptor = &hbone.Acceptor{
		TLSConfig: func() (*tls.Config, error) { return config, nil },
		H2Options: ZtunnelHTTP2Options,
		Handler:   func(st *h2.Stream, _ *hbone.Conn) { s.serveConnect(st) },
		OnOpen:    func(*hbone.Conn) { s.connCount.Add(1) },
		Logger:    slog.Default(),
	}
	go func() {
		defer close(s.done)
		_ = s.acceptor.Serve(ctx, l) // stopped by Close
	}()
	return s, nil
}

// Close stops the listener, waits for it to finish, and closes all connections.
func (s *Server) Close() {
	s.cancel()
	<-s.done
	s.acceptor.Close()
}

// RequestCount returns the number of requests received inside tunnels since
// Start.
func (s *Server) RequestCount() int64 { return s.requestCount.Load() }

// TunnelCount returns the number of CONNECT requests that were accepted with
// status 200.
func (s *Server) TunnelCount() int64 { return s.tunnelCount.Load() }

// ConnectionCount returns the number of accepted HBONE connections.
func (s *Server) ConnectionCount() int64 { return s.connCount.Load() }

// Err returns an error that describes the first unexpected request from the
// proxy, or nil if there was none.
func (s *Server) Err() error {
	if e := s.firstUnexpectedRequestErr.Load(); e != nil {
		return *e
	}
	return nil
}

// RequireHeader makes the server treat every HTTP/1.1 request that lacks the
// header field, given as "name: value", as unexpected. Use it to verify that a
// filter of the proxy adds the header.
func (s *Server) RequireHeader(field string) {
	line := []byte("\r\n" + field)
	s.requiredHeader.Store(&line)
}

func (s *Server) failStream(st *h2.Stream, err error) {
	s.firstUnexpectedRequestErr.CompareAndSwap(nil, &err)
	st.Reset(message.ProtocolError)
}

func (s *Server) serveConnect(st *h2.Stream) {
	var h message.Head
	if _, err := st.ReadHead(&h); err != nil {
		return // the client disconnected
	}
	if h.Method != http.MethodConnect || h.Authority != s.expectedCONNECTTarget {
		s.failStream(st, fmt.Errorf("%s %s: want CONNECT %s", h.Method, h.Authority, s.expectedCONNECTTarget))
		return
	}
	if st.WriteHead(&message.Head{Status: 200}, false) != nil {
		return
	}
	s.tunnelCount.Add(1)
	if config := s.applicationTLS.Load(); config != nil {
		s.serveTLS(st, config)
		return
	}
	s.serveTunnel(st)
}

// maxRequestHeaderBytes is larger than the headers of any request that a proxy
// forwards from the load generator.
const maxRequestHeaderBytes = 2048

// serveTunnel serves the requests in a tunnel sequentially until the client
// closes it.
func (s *Server) serveTunnel(st *h2.Stream) {
	buf := make([]byte, maxRequestHeaderBytes)
	have := 0
	var scratch []byte
	for {
		if isEchoMessage(buf[:have]) {
			s.echo(st, buf[:have])
			return
		}
		end := bytes.Index(buf[:have], crlfcrlf)
		if end < 0 {
			if have == len(buf) {
				s.failStream(st, errors.New("request headers exceed 2 KiB"))
				return
			}
			n, err := st.Read(buf[have:])
			have += n
			if err != nil {
				if errors.Is(err, io.EOF) && have > 0 {
					s.failStream(st, fmt.Errorf("tunnel closed in the middle of a request: %q", buf[:have]))
				} else if errors.Is(err, io.EOF) {
					_ = st.CloseWrite(nil) // the peer may have disconnected
				} else {
					slog.Debug("tunnel closed", "error", err)
				}
				return
			}
			continue
		}
		if isHTTP2(buf[:end]) {
			s.serveHTTP2(st, buf[:have])
			return
		}
		extraBytes := buf[end+len(crlfcrlf) : have]
		read, err := s.respond(st, buf[:end], extraBytes, &scratch)
		if err != nil {
			return
		}
		have = copy(buf, extraBytes[read:])
	}
}

var (
	crlfcrlf              = []byte("\r\n\r\n")
	getRootRequestPrefix  = []byte("GET / HTTP/1.1\r\n")
	getShopRequestPrefix  = []byte("GET /shop/")
	getBytesRequestPrefix = []byte("GET /bytes/")
	uploadRequestPrefix   = []byte("POST /upload HTTP/1.1\r\n")
	defaultResponse       = append(responseHeader(DefaultBodyLength), bytes.Repeat([]byte("x"), DefaultBodyLength)...)
	bodyChunk             = bytes.Repeat([]byte("x"), 64<<10)
)

func responseHeader(length int64) []byte {
	return fmt.Appendf(nil, "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: %d\r\n\r\n", length)
}

// respond sends the response to a request whose header block has been read.
// extraBytes holds the bytes received after the header block. respond returns
// the number of those bytes that belonged to the request body.
func (s *Server) respond(st *h2.Stream, request, extraBytes []byte, scratch *[]byte) (read int, err error) {
	s.requestCount.Add(1)
	if service := s.service.Load(); service != nil {
		read, err := respondAsService(st, *service, request, extraBytes, scratch)
		if errors.Is(err, errUnexpectedRequest) {
			s.failStream(st, err)
		}
		return read, err
	}
	if w := s.requiredHeader.Load(); w != nil && !bytes.Contains(request, *w) {
		err := fmt.Errorf("request lacks the header %q: %q", *w, request)
		s.failStream(st, err)
		return 0, err
	}
	if bytes.HasPrefix(request, getRootRequestPrefix) || bytes.HasPrefix(request, getShopRequestPrefix) {
		_, err := st.Write(defaultResponse)
		return 0, err
	}
	if extraBytes, ok := bytes.CutPrefix(request, getBytesRequestPrefix); ok {
		digits, _, _ := bytes.Cut(extraBytes, []byte(" "))
		if n, err := strconv.ParseInt(string(digits), 10, 64); err == nil && n >= 0 {
			return 0, writeSizedResponse(st, n)
		}
	}
	if bytes.HasPrefix(request, uploadRequestPrefix) {
		return s.serveUpload(st, request, extraBytes)
	}
	err = fmt.Errorf("unexpected request %q", request)
	s.failStream(st, err)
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

// Addr returns the address that the server listens on.
func (s *Server) Addr() string { return s.listener.Addr().String() }
