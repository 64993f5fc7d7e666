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

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
)

// app is the program of a pod: Istio's helloworld for HTTP, with TLS or without, an echo of lines for anything else.
type podApp struct {
	version, instance string
	backend           string // the address of a program that runs already, in place of ours
	tlsConfig         *tls.Config
	listener          net.Listener
	httpConns         *handoffListener
	server            *http.Server
}

func newPodApp(p *manifests.Pod, backend string, tlsConfig *tls.Config) (*podApp, error) {
	if backend != "" {
		_, version := p.Canonical()
		return &podApp{instance: p.Name, version: version, backend: backend}, nil
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	a := &podApp{
		instance: p.Name, tlsConfig: tlsConfig, listener: l,
		httpConns: &handoffListener{conns: make(chan net.Conn), closed: make(chan struct{}), addr: l.Addr()},
	}
	_, a.version = p.Canonical()
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	a.server = &http.Server{Handler: a, Protocols: protocols, ReadHeaderTimeout: time.Minute}
	go func() { _ = a.server.Serve(a.httpConns) }() // ends with close
	go a.acceptLoop()
	return a, nil
}

// is tells whether the program would be the same for a pod.
func (a *podApp) matches(p *manifests.Pod, backend string) bool {
	_, version := p.Canonical()
	return a.backend == backend && a.instance == p.Name && a.version == version
}

func (a *podApp) addr() string {
	if a.backend != "" {
		return a.backend
	}
	return a.listener.Addr().String()
}

func (a *podApp) close() {
	if a.backend != "" {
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

// tlsHandshake is the first byte of a TLS connection (RFC 8446, 5.1).
const tlsHandshakeRecordType = 22

// serve hands a connection that begins like HTTP to the HTTP server, and echoes the lines of any other.
func (a *podApp) serveConn(c net.Conn) {
	r := bufio.NewReader(c)
	first, err := r.Peek(3)
	if err != nil {
		_ = c.Close() // closed without a word
		return
	}
	p := &peekedConn{Conn: c, r: r}
	if first[0] == tlsHandshakeRecordType {
		a.httpConns.handOff(tls.Server(p, a.tlsConfig))
		return
	}
	for _, m := range []string{"GET", "HEA", "POS", "PUT", "DEL", "CON", "OPT", "TRA", "PAT", "PRI"} {
		if string(first) == m {
			a.httpConns.handOff(p)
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

// InstanceHeader of each answer names the pod; the demo prints it.
const InstanceHeader = "X-Hello-Instance"

// ServeHTTP answers as Istio's helloworld does. On other paths than /hello it also says what it saw, to show what a route did.
func (a *podApp) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set(InstanceHeader, a.instance)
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

// handed is a listener for connections that somebody else accepted.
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
