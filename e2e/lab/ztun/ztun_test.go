package ztun

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"istio.io/istio/pkg/workloadapi"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// A testCA is a root CA that issues workload certificates in place of istiod.
type testCA struct {
	t    *testing.T
	root *testpki.Certificate
}

func newTestCA(t *testing.T) *testCA { return &testCA{t, testpki.NewCA("mesh")} }

func (c *testCA) issue(spiffe string) *Identity {
	return &Identity{
		SPIFFE:      spiffe,
		Roots:       c.root.Pool(),
		Certificate: c.root.Issue(testpki.WorkloadTemplate(spiffe)).TLS(),
	}
}

const (
	clientSPIFFEID = "spiffe://cluster.local/ns/default/sa/client"
	serverSPIFFEID = "spiffe://cluster.local/ns/default/sa/server"
)

// startServer starts an application with a [Server] in front of it. It returns
// the server, the application's address and the HBONE address.
func startServer(t *testing.T, c *testCA, handler http.HandlerFunc) (s *Server, application, hbone string) {
	app := httptest.NewServer(handler)
	t.Cleanup(app.Close)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	s = &Server{
		IP:       "127.0.0.1",
		Identity: c.issue(serverSPIFFEID),
		Dial:     dialTCP,
		MeshConfig: &MeshConfigStore{
			workloads: map[string]*workloadapi.Workload{"pod": {Namespace: "default", Addresses: [][]byte{{127, 0, 0, 1}}}},
		},
	}
	done := make(chan error)
	go func() { done <- s.Serve(listener) }()
	t.Cleanup(func() {
		_ = listener.Close() // makes Serve return
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s, strings.TrimPrefix(app.URL, "http://"), listener.Addr().String()
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

func newTestPool(t *testing.T, id *Identity, peer, hbone string) *Pool {
	p := &Pool{
		Identity:       id,
		PeerIdentity:   peer,
		Dial:           dialTCP,
		ResolveNextHop: func(context.Context) (string, error) { return hbone, nil },
	}
	t.Cleanup(p.Close)
	return p
}

func TestHTTPRequestSucceedsOverHBONETunnel(t *testing.T) {
	c := newTestCA(t)
	s, app, hbone := startServer(t, c, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the response echoes the bytes read
		_, _ = w.Write([]byte(r.Method + " " + string(body)))
	})
	p := newTestPool(t, c.issue(clientSPIFFEID), serverSPIFFEID, hbone)
	for _, keep := range []bool{true, false} {
		client := p.HTTPClient(app, keep)
		for range 3 {
			resp, err := client.Post("http://any.host/x", "text/plain", strings.NewReader("hello"))
			testutil.NoError(t, err)
			body, err := io.ReadAll(resp.Body)
			if err != nil || string(body) != "POST hello" {
				t.Fatalf(`response body = %q, %v, want "POST hello"`, body, err)
			}
			_ = resp.Body.Close() // the body has been read
		}
	}
	// One reused tunnel and three short ones.
	if peers := s.PeerIdentities(); len(peers) != 4 || peers[0] != clientSPIFFEID {
		t.Errorf("PeerIdentities() = %q, want four, starting with the client", peers)
	}
	if _, all := p.ConnCounts(); all != 1 {
		t.Errorf("%d connections for one client, want 1", all)
	}
}

func TestConnectErrorStatuses(t *testing.T) {
	c := newTestCA(t)
	_, _, hbone := startServer(t, c, func(http.ResponseWriter, *http.Request) {})
	p := newTestPool(t, c.issue(clientSPIFFEID), "", hbone)
	for authority, want := range map[string]hbonepeer.StatusError{
		"127.0.0.2:80":            400, // not this workload
		testutil.ClosedAddress(t): 503, // no listener on this port
	} {
		_, err := p.Connect(context.Background(), authority)
		var got hbonepeer.StatusError
		if !errors.As(err, &got) || got != want {
			t.Errorf("CONNECT %s: %v, want %v", authority, err, want)
		}
	}
}

// TestWrongPeerIdentityIsRejected verifies that the client rejects a server
// with the wrong identity, and that both sides reject a peer from another mesh.
func TestWrongPeerIdentityIsRejected(t *testing.T) {
	c := newTestCA(t)
	_, app, hbone := startServer(t, c, func(http.ResponseWriter, *http.Request) {})
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_, err := newTestPool(t, c.issue(clientSPIFFEID), "spiffe://cluster.local/ns/default/sa/other",
		hbone).Connect(ctx,
		app)
	if err == nil {
		t.Error("a server with the wrong identity was accepted")
	}
	stranger := newTestCA(t).issue(clientSPIFFEID)
	if _, err := newTestPool(t, stranger, "", hbone).Connect(ctx, app); err == nil {
		t.Error("Connect() between different meshes succeeded, want an error")
	}
	stranger.Roots = c.issue(clientSPIFFEID).Roots // now only the server can reject its peer
	if _, err := newTestPool(t, stranger, "", hbone).Connect(ctx, app); err == nil {
		t.Error("the server accepted a client of another mesh")
	}
}

// A flushWriter flushes after every write, because a tunnel must not buffer
// data.
type flushWriter struct {
	io.Writer
	flush func() error
}

func (f flushWriter) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	return n, errors.Join(err, f.flush())
}

// TestPoolDialsWhenConnectionIsFull verifies that the pool, like ztunnel, opens
// another connection after every 100 tunnels.
func TestPoolDialsWhenConnectionIsFull(t *testing.T) {
	c := newTestCA(t)
	_, app, hbone := startServer(t, c, func(http.ResponseWriter, *http.Request) {})
	p := newTestPool(t, c.issue(clientSPIFFEID), serverSPIFFEID, hbone)
	for i := range 2*hbonepeer.MaxTunnelsPerConn + 1 {
		conn, err := p.Connect(t.Context(), app)
		testutil.NoError(t, err)
		defer func() { _ = conn.Close() }()
		if _, all := p.ConnCounts(); all != i/hbonepeer.MaxTunnelsPerConn+1 {
			t.Fatalf("got %d connections for %d tunnels, want %v", all, i+1, i/hbonepeer.MaxTunnelsPerConn+1)
		}
	}
}

// TestPoolSwitchesConnectionOnGoAway verifies that new tunnels use a new
// connection after a GOAWAY, and that open tunnels keep working.
func TestPoolSwitchesConnectionOnGoAway(t *testing.T) {
	m := newTestCA(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	id := m.issue(serverSPIFFEID)
	// The server echoes the tunnel's data and sends GOAWAY after its first
	// response.
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusOK)
		flush := http.NewResponseController(w).Flush
		_ = flush() // a failure also stops the copy below
		_, _ = io.Copy(flushWriter{w, flush}, r.Body)
	})
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				secured := tls.Server(conn, id.tlsConfig(""))
				if err := secured.Handshake(); err != nil {
					t.Error(err)
					return
				}
				new(http2.Server).ServeConn(secured, &http2.ServeConnOpts{Handler: echo})
			}()
		}
	}()

	p := newTestPool(t, m.issue(clientSPIFFEID), serverSPIFFEID, listener.Addr().String())
	held, err := p.Connect(context.Background(), "10.0.0.1:80")
	testutil.NoError(t, err)
	testutil.WaitFor(t, "the pool to handle the GOAWAY", func() bool {
		gone, all := p.ConnCounts()
		return gone == 1 && all == 1
	})
	other, err := p.Connect(context.Background(), "10.0.0.1:80")
	testutil.NoError(t, err)
	if _, all := p.ConnCounts(); all != 2 {
		t.Errorf("%d connections, want 2", all)
	}
	for _, c := range []net.Conn{held, other} {
		buffer := make([]byte, 4)
		if _, err := c.Write([]byte("ping")); err != nil {
			t.Error(err)
		}
		if _, err := io.ReadFull(c, buffer); err != nil || string(buffer) != "ping" {
			t.Errorf(`echo = %q, %v, want "ping"`, buffer, err)
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
}
