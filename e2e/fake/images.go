package fake

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"
)

// Images are the applications that the manifests may name.
var BuiltinImages = map[string]Image{
	"echo": serveEcho, "greeter": serveGreeter, "ratelimit": serveRateLimit, "extauthz": serveExtAuthz,
	"eastwest": serveEastWestGateway,
	"site":     serveSite, "processor": serveExtProc, "forwardproxy": serveForwardProxy, "frozen": serveUnresponsive,
}

// echo speaks whatever is spoken to it on one port: HTTP/1.1, HTTP/2 without TLS and gRPC over it, WebSocket, HTTP over TLS, and
// for everything else a TCP echo that begins with the pod's name.
func serveEcho(p *Pod, l net.Listener) {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	inner := &connListener{conns: make(chan net.Conn), closed: make(chan struct{}), addr: l.Addr()}
	server := &http.Server{Handler: &echoHandler{pod: p, rememberedCounts: map[string]int{}}, Protocols: protocols}
	server.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, connUsageKey{}, new(connUsage))
	}
	go func() { _ = server.Serve(inner) }()
	for {
		c, err := l.Accept()
		if err != nil {
			_ = server.Close()
			return
		}
		go func() {
			b := &bufferedConn{Conn: c, r: bufio.NewReader(c)}
			if _, err := b.r.Peek(1); err != nil {
				_ = c.Close()
				return
			}
			first, _ := b.r.Peek(min(4, b.r.Buffered())) // what is buffered is there
			switch {
			case first[0] == 0x16:
				inner.enqueue(tls.Server(b, appTLSConfig()))
			case slices.Contains([]string{"GET ", "POST", "PUT ", "DELE", "HEAD", "PRI ", "PATC", "OPTI"},
				string(first)):
				inner.enqueue(b)
			default:
				_, _ = io.WriteString(c, p.Name+":") // a peer that is gone shows in the copy
				_, _ = io.Copy(c, b.r)
				_ = c.Close()
			}
		}()
	}
}

// greeter speaks first, as SMTP and MySQL do, and then echoes lines.
func serveGreeter(p *Pod, l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = c.Close() }()
			fmt.Fprintf(c, "220 %s\n", p.Name)
			_, _ = io.Copy(c, c)
		}()
	}
}

// appTLS is the application's own certificate, of which the mesh knows nothing.
var appTLSConfig = sync.OnceValue(func() *tls.Config {
	s := httptest.NewUnstartedServer(nil)
	s.StartTLS()
	defer s.Close()
	return &tls.Config{Certificates: s.TLS.Certificates, ClientAuth: tls.RequestClientCert}
})

// certificates fills what manifests say of certificates: {ca} is the path of [appCA]'s file, and {client} the data of a Secret with it, and with a
// certificate for clients and its key.
func expandCertificates(manifests string) string {
	return strings.NewReplacer("{ca}", appCAFile(), "{key}", appKeyFile(), "{client}",
		clientSecretData()).Replace(manifests)
}

// appClient is the certificate of the application itself: what counts is that one is shown.
var clientSecretData = sync.OnceValue(func() string {
	c := appTLSConfig().Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		panic(err)
	}
	encode := func(kind string, der []byte) string {
		return base64.StdEncoding.EncodeToString(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	cert := encode("CERTIFICATE", c.Certificate[0])
	return fmt.Sprintf("{tls.crt: %s, tls.key: %s, ca.crt: %s}", cert, encode("PRIVATE KEY", key), cert)
})

// appCA is a file with the certificate that appTLS can be verified with, whose names are example.com and *.example.com. In manifests it is
// called {ca}.
var appCAFile = sync.OnceValue(func() string {
	f, err := os.CreateTemp("", "waypoint-app-ca-*.pem")
	if err != nil {
		panic(err)
	}
	err = pem.Encode(f, &pem.Block{Type: "CERTIFICATE", Bytes: appTLSConfig().Certificates[0].Certificate[0]})
	if err = errors.Join(err, f.Close()); err != nil {
		panic(err)
	}
	return f.Name()
})

// appKey is a file with the private key of the certificate in [appCA]. In
// manifests it is called {key}.
var appKeyFile = sync.OnceValue(func() string {
	key, err := x509.MarshalPKCS8PrivateKey(appTLSConfig().Certificates[0].PrivateKey)
	if err != nil {
		panic(err)
	}
	path := appCAFile() + ".key"
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600); err != nil {
		panic(err)
	}
	return path
})

// frozen is an HTTP/2 server that sends its SETTINGS and then never responds,
// not even to a PING.
func serveUnresponsive(_ *Pod, l net.Listener) {
	const settings, ack = "\x00\x00\x00\x04\x00\x00\x00\x00\x00", "\x00\x00\x00\x04\x01\x00\x00\x00\x00"
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer func() { _ = c.Close() }()
			if _, err := c.Read(make([]byte, 1)); err == nil {
				_, _ = io.WriteString(c, settings+ack)
				_, _ = io.Copy(io.Discard, c)
			}
		}()
	}
}

type bufferedConn struct {
	net.Conn
	r *bufio.Reader
}

func (c *bufferedConn) Read(b []byte) (int, error) { return c.r.Read(b) }

// connListener hands out connections that were accepted elsewhere.
type connListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
	addr   net.Addr
}

func (l *connListener) enqueue(c net.Conn) {
	select {
	case l.conns <- c:
	case <-l.closed:
		_ = c.Close()
	}
}

func (l *connListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}
func (l *connListener) Close() error   { l.once.Do(func() { close(l.closed) }); return nil }
func (l *connListener) Addr() net.Addr { return l.addr }

// echoHandler answers with what it was asked: pod, method, path and host as headers X-*, each header of the request as Saw-*, and
// the body. Request headers steer it:
//
//	do-status: 503     the status to answer with
//	do-fail: 2         the first so many attempts of a request id are answered with 503
//	do-delay: 2s       wait before the answer
//	do-reset: yes      reset instead of an answer
//	do-grpc-status: 5  the trailer of a gRPC answer
//	do-grpc-head-status: 14  an answer that is all head
//	do-fail-at: POD    that pod answers 503
//	do-busy-at: POD    answers report their load: that pod's that it is busy, the others' that they are not; a gRPC answer's trailers do
//	remember: NAME     counts the request; the answer to recall: NAME has the number as X-Seen
type echoHandler struct {
	pod              *Pod
	mu               sync.Mutex
	rememberedCounts map[string]int // by name, in this pod
}

// connUsage counts the requests of one connection. A response reports the counts
// in X-Conn-Requests and X-Conn-Active.
type connUsage struct{ requests, active atomic.Int32 }

type connUsageKey struct{}

// attempts of one request may reach different pods.
var attemptCounts = struct {
	mu   sync.Mutex
	byID map[string]int
}{byID: map[string]int{}}

func (h *echoHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if websocket.IsWebSocketUpgrade(r) {
		h.serveWebSocket(w, r)
		return
	}
	header := w.Header()
	for k, v := range r.Header {
		header["Saw-"+k] = v
	}
	if usage, ok := r.Context().Value(connUsageKey{}).(*connUsage); ok {
		header.Set("X-Conn-Requests", fmt.Sprint(usage.requests.Add(1)))
		header.Set("X-Conn-Active", fmt.Sprint(usage.active.Add(1)))
		defer usage.active.Add(-1)
	}
	id := r.Header.Get("X-Request-Id")
	attemptCounts.mu.Lock()
	attemptCounts.byID[id]++
	n := attemptCounts.byID[id]
	attemptCounts.mu.Unlock()
	h.mu.Lock()
	if name := r.Header.Get("Remember"); name != "" {
		h.rememberedCounts[name]++
	}
	header.Set("X-Seen", strconv.Itoa(h.rememberedCounts[r.Header.Get("Recall")]))
	h.mu.Unlock()
	if r.TLS != nil {
		header.Set("X-Tls", r.TLS.ServerName)
		header.Set("X-Client-Certificates", strconv.Itoa(len(r.TLS.PeerCertificates)))
	}
	header.Set("X-Attempts", strconv.Itoa(n))
	header.Set("X-Pod", h.pod.Name)
	header.Set("X-Method", r.Method)
	header.Set("X-Path", r.RequestURI)
	header.Set("X-Host", r.Host)
	header.Set("X-Proto", r.Proto)
	if d, err := time.ParseDuration(r.Header.Get("Do-Delay")); err == nil {
		select {
		case <-time.After(d):
		case <-r.Context().Done():
		}
	}
	if r.Header.Get("Do-Reset") != "" {
		panic(http.ErrAbortHandler)
	}
	status := http.StatusOK
	if s, err := strconv.Atoi(r.Header.Get("Do-Status")); err == nil {
		status = s
	}
	if f, err := strconv.Atoi(r.Header.Get("Do-Fail")); err == nil && n <= f {
		status = http.StatusServiceUnavailable
	}
	if r.Header.Get("Do-Fail-At") == h.pod.Name {
		status = http.StatusServiceUnavailable
	}
	load := "TEXT rps_fractional=100,cpu_utilization=0.00001"
	if r.Header.Get("Do-Busy-At") == h.pod.Name {
		load = "TEXT rps_fractional=100,cpu_utilization=1"
	}
	if code := r.Header.Get("Do-Grpc-Head-Status"); code != "" {
		header.Set("Content-Type", "application/grpc")
		header.Set("Grpc-Status", code)
		_, _ = io.Copy(io.Discard, r.Body) // whoever counts messages sees all of them, however slow the machine
		w.WriteHeader(status)
		return
	}
	if strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		header.Set("Content-Type", "application/grpc")
		header.Set("Trailer", "Grpc-Status")
		w.WriteHeader(status)
		_, _ = io.Copy(w, r.Body) // a client that is gone needs no answer
		code := "0"
		if c := r.Header.Get("Do-Grpc-Status"); c != "" {
			code = c
		}
		header.Set("Grpc-Status", code)
		if r.Header.Get("Do-Busy-At") != "" {
			header.Set(http.TrailerPrefix+"Endpoint-Load-Metrics", load)
		}
		return
	}
	if r.Header.Get("Do-Busy-At") != "" {
		header.Set("Endpoint-Load-Metrics", load)
	}
	w.WriteHeader(status)
	if r.ContentLength == 0 {
		fmt.Fprintf(w, "hello from %s\n", h.pod.Name)
		return
	}
	_, _ = io.Copy(w, r.Body) // likewise
}

func (h *echoHandler) serveWebSocket(w http.ResponseWriter, r *http.Request) {
	c, err := (&websocket.Upgrader{}).Upgrade(w, r, http.Header{"X-Pod": {h.pod.Name}})
	if err != nil {
		return
	}
	defer func() { _ = c.Close() }()
	for {
		kind, b, err := c.ReadMessage()
		if err != nil || c.WriteMessage(kind, b) != nil {
			return
		}
	}
}

// DialWebSocket opens a WebSocket to a path of authority.
func (p *Pod) DialWebSocket(
	ctx context.Context, authority, host, path string,
) (*websocket.Conn, *http.Response, error) {
	d := websocket.Dialer{
		NetDialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return p.OpenTunnel(ctx, authority)
		},
	}
	return d.DialContext(ctx, "ws://"+host+path, nil)
}
