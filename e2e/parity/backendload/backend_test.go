//go:build envoy

package backendload

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// A backend is a server that counts what it receives. It acts as an application,
// a forward proxy, a key server, or a gRPC service that allows everything.
type backend struct {
	port                        int
	conns, handshakes, requests atomic.Int64
	held                        atomic.Int64 // requests that wait for release
	reported                    sync.Map     // the requests that were reported to a collector

	mu   sync.Mutex
	gate chan struct{}
}

// startBackend starts a backend for u at the address of the side's pod.
func startBackend(t *testing.T, side *sidebyside.ProxyUnderTest, u upstream) *backend {
	l := side.Listen()
	b := &backend{port: l.Addr().(*net.TCPAddr).Port, gate: make(chan struct{})}
	l = countingListener{l, &b.conns, u.proxyProtocol}
	server := &http.Server{Handler: b, Protocols: new(http.Protocols), ErrorLog: log.New(io.Discard, "", 0)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	server.HTTP2 = &http.HTTP2Config{MaxConcurrentStreams: 1000}
	if u.tls != "" {
		l = tls.NewListener(l, &tls.Config{
			Certificates: side.PodTLSConfig().Certificates,
			NextProtos:   []string{"h2", "http/1.1"},
			VerifyConnection: func(s tls.ConnectionState) error {
				if !s.DidResume {
					b.handshakes.Add(1)
				}
				return nil
			},
		})
	}
	go func() { _ = server.Serve(l) }() // ends with the server
	t.Cleanup(func() { _ = server.Close() })
	return b
}

// release lets the held requests continue. If forever is true, later requests
// are not held either.
func (b *backend) release(forever bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.gate)
	if !forever {
		b.gate = make(chan struct{})
	}
	b.held.Store(0)
}

// holdAgain undoes a release that was to last forever.
func (b *backend) holdAgain() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.gate = make(chan struct{})
	b.held.Store(0)
}

func (b *backend) hold(r *http.Request) {
	b.mu.Lock()
	gate := b.gate
	b.held.Add(1)
	b.mu.Unlock()
	select {
	case <-gate:
	case <-r.Context().Done():
	}
}

var requestName = regexp.MustCompile(`/request-\d+/`)

// ServeHTTP responds as the request's x-do header says.
func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.requests.Add(1)
	if r.Method == http.MethodConnect {
		serveForwardProxy(w, r)
		return
	}
	do := func(word string) bool { return strings.Contains(r.Header.Get("x-do"), word) }
	if !do("early") {
		b.readBody(r.Body)
	}
	firstAttempt := r.Header.Get("x-envoy-attempt-count") == "1"
	if do("hold") && (!do("fail-first") || !firstAttempt) {
		b.hold(r)
	}
	status, _ := strconv.Atoi(r.Header.Get("x-status"))
	if do("fail-first") && firstAttempt {
		status = http.StatusServiceUnavailable
	}
	switch {
	case do("crash"):
		panic(http.ErrAbortHandler)
	case r.Header.Get("content-type") == "application/grpc":
		message := "\x00\x00\x00\x00\x00"
		if strings.Contains(r.URL.Path, "RateLimit") {
			message = "\x00\x00\x00\x00\x02\x08\x01" // overall_code: OK
		}
		w.Header().Set("content-type", "application/grpc")
		_, _ = io.WriteString(w, message)
		w.Header().Set(http.TrailerPrefix+"grpc-status", "0")
		return
	case r.URL.Path == "/keys":
		_, _ = io.WriteString(w, jwks)
		return
	case r.URL.Path == "/spans":
		status = http.StatusAccepted
	case do("close"):
		w.Header().Set("connection", "close")
	case do("hints"):
		w.WriteHeader(http.StatusEarlyHints)
	}
	w.WriteHeader(cmp.Or(status, http.StatusOK))
	if do("chunked") {
		_ = http.NewResponseController(w).Flush()
	}
	if !do("empty") {
		_, _ = io.WriteString(w, "hello") // fails if the status allows no body
	}
}

// readBody reads a body to its end, and records the requests that it mentions as
// they arrive, because a stream of log entries does not end.
func (b *backend) readBody(body io.Reader) {
	var tail []byte
	buf := make([]byte, 4096)
	for err := error(nil); err == nil; {
		var n int
		n, err = body.Read(buf)
		tail = append(tail[max(len(tail)-32, 0):], buf[:n]...)
		for _, name := range requestName.FindAll(tail, -1) {
			b.reported.Store(string(name), true)
		}
	}
}

// serveForwardProxy accepts a CONNECT request, and responds to the requests in
// the tunnel by itself.
func serveForwardProxy(w http.ResponseWriter, r *http.Request) {
	const response = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
	serve := func(in *bufio.Reader, out io.Writer, flush func() error) {
		for flush() == nil {
			if _, err := http.ReadRequest(in); err != nil {
				return
			}
			_, _ = io.WriteString(out, response) // the next read fails too
		}
	}
	if r.ProtoMajor == 2 {
		serve(bufio.NewReader(r.Body), w, http.NewResponseController(w).Flush)
		return
	}
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }()
	_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n") // the next read fails too
	serve(buffered.Reader, buffered, buffered.Flush)
}

// A countingListener counts connections, and can skip their PROXY header.
type countingListener struct {
	net.Listener
	count         *atomic.Int64
	proxyProtocol bool
}

func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	l.count.Add(1)
	if l.proxyProtocol {
		c = &proxyProtocolConn{Conn: c}
	}
	return c, nil
}

// A proxyProtocolConn skips a version 1 header, which is one line.
type proxyProtocolConn struct {
	net.Conn
	skipped bool
}

func (c *proxyProtocolConn) Read(p []byte) (int, error) {
	for b := []byte{0}; !c.skipped; c.skipped = b[0] == '\n' {
		if _, err := c.Conn.Read(b); err != nil {
			return 0, err
		}
	}
	return c.Conn.Read(p)
}

// startZtunnel serves HBONE at addr, and relays each tunnel to the same port at
// the address of the side's pod. It counts the HBONE connections in conns.
func startZtunnel(t *testing.T, side *sidebyside.ProxyUnderTest, addr string, conns *atomic.Int64) {
	l, err := net.Listen("tcp", addr+":15008")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	config := side.PodTLSConfig()
	config.NextProtos = []string{"h2"}
	relay := func(s *hbonepeer.Stream, authority string) {
		_, port, _ := net.SplitHostPort(authority)
		app, err := net.Dial("tcp", net.JoinHostPort(podAddr(side), port))
		if err != nil {
			_ = s.Respond(http.StatusServiceUnavailable)
			return
		}
		_ = s.Respond(http.StatusOK) // an error ends the relay
		hbonepeer.Tunnel{Stream: s}.Relay(app)
	}
	go hbonepeer.Serve(tls.NewListener(countingListener{Listener: l, count: conns}, config), relay)
}

// podAddr returns the address at which the side's backends listen.
func podAddr(side *sidebyside.ProxyUnderTest) string { return side.LoopbackNetworkPrefix + ".2" }
