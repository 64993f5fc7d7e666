package node

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// A podApp is the application that runs in a demo pod. For HTTP, with or
// without TLS, it behaves like Istio's helloworld sample. For other protocols
// it echoes lines.
type podApp struct {
	version, instance string
	// userBackendAddr, if not empty, is the address of a user's server that
	// replaces the built-in application.
	userBackendAddr  string
	tlsConfig        *tls.Config
	listener         net.Listener
	httpConnListener *handoffListener
	server           *http.Server
}

func newPodApp(p *manifests.Pod, backend string, tlsConfig *tls.Config) (*podApp, error) {
	if backend != "" {
		_, version := p.CanonicalService()
		return &podApp{instance: p.Name, version: version, userBackendAddr: backend}, nil
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	a := &podApp{
		instance:         p.Name,
		tlsConfig:        tlsConfig,
		listener:         l,
		httpConnListener: &handoffListener{conns: make(chan net.Conn), closed: make(chan struct{}), addr: l.Addr()},
	}
	_, a.version = p.CanonicalService()
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	a.server = &http.Server{Handler: a, Protocols: protocols, ReadHeaderTimeout: time.Minute}
	go func() { _ = a.server.Serve(a.httpConnListener) }() // returns when close is called
	go a.acceptLoop()
	return a, nil
}

// isConfiguredFor reports whether the running application already has the
// settings for the pod p and the given backend address.
func (a *podApp) isConfiguredFor(p *manifests.Pod, backend string) bool {
	_, version := p.CanonicalService()
	return a.userBackendAddr == backend && a.instance == p.Name && a.version == version
}

func (a *podApp) addr() string {
	if a.userBackendAddr != "" {
		return a.userBackendAddr
	}
	return a.listener.Addr().String()
}

func (a *podApp) close() {
	if a.userBackendAddr != "" {
		return
	}
	_ = a.listener.Close()
	_ = a.server.Close()
}

func (a *podApp) acceptLoop() {
	for {
		c, err := a.listener.Accept()
		if err != nil {
			return
		}
		go a.serveConn(c)
	}
}

// tlsHandshakeRecordType is the first byte of a TLS connection (RFC 8446,
// section 5.1).
const tlsHandshakeRecordType = 22

// serveConn passes c to the HTTP server if it starts with a TLS handshake or an
// HTTP method. Otherwise it echoes each line that it reads from c.
func (a *podApp) serveConn(c net.Conn) {
	r := bufio.NewReader(c)
	first, err := r.Peek(3)
	if err != nil {
		_ = c.Close() // closed before sending enough data
		return
	}
	p := &peekedConn{Conn: c, r: r}
	if first[0] == tlsHandshakeRecordType {
		a.httpConnListener.handOff(tls.Server(p, a.tlsConfig))
		return
	}
	for _, m := range []string{"GET", "HEA", "POS", "PUT", "DEL", "CON", "OPT", "TRA", "PAT", "QUE", "PRI"} {
		if string(first) == m {
			a.httpConnListener.handOff(p)
			return
		}
	}
	defer func() { _ = c.Close() }()
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		if _, err := fmt.Fprintf(c, "hello %s", line); err != nil {
			return
		}
	}
}

// RespondingPodHeader is the response header that names the pod that responded.
// The demo prints its value.
const RespondingPodHeader = "X-Hello-Instance"

// ServeHTTP responds like Istio's helloworld sample. For paths other than
// /hello, it also echoes the request line and headers, to show the effect of
// routes.
func (a *podApp) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set(RespondingPodHeader, a.instance)
	fmt.Fprintf(w, "Hello version: %s, instance: %s\n", a.version, a.instance)
	if r.URL.Path == "/hello" {
		return
	}
	fmt.Fprintf(w, "%s %s\nhost: %s\n", r.Method, r.RequestURI, r.Host)
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		for _, v := range r.Header[name] {
			fmt.Fprintf(w, "%s: %s\n", name, v)
		}
	}
}

type peekedConn struct {
	net.Conn
	r *bufio.Reader
}

func (p *peekedConn) Read(b []byte) (int, error) { return p.r.Read(b) }

// A handoffListener is a net.Listener that yields connections that were
// accepted elsewhere and passed to handOff.
type handoffListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
	addr   net.Addr
}

func (h *handoffListener) handOff(c net.Conn) {
	select {
	case h.conns <- c:
	case <-h.closed:
		_ = c.Close()
	}
}

func (h *handoffListener) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *handoffListener) Close() error {
	h.once.Do(func() { close(h.closed) })
	return nil
}

func (h *handoffListener) Addr() net.Addr { return h.addr }
