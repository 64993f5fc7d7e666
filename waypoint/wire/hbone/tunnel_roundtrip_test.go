package hbone_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func newTestCertificate() tls.Certificate {
	return testpki.SelfSigned(x509.Certificate{DNSNames: []string{"test"}}).TLS()
}

// startAcceptor runs an acceptor on a loopback port, and calls handler for each
// request.
func startAcceptor(
	t *testing.T, handler func(*h2.Stream, *message.Head), settings ...func(*hbone.Acceptor),
) (addr string, a *hbone.Acceptor) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := &tls.Config{Certificates: []tls.Certificate{newTestCertificate()}, NextProtos: []string{"h2"}}
	a = &hbone.Acceptor{
		TLSConfig: func() (*tls.Config, error) { return cfg, nil },
		H2Options: func() h2.Options { return h2.Options{} },
		Logger:    slog.Default(),
		Handler: func(s *h2.Stream, _ *hbone.Conn) {
			var h message.Head
			if _, err := s.ReadHead(&h); err == nil {
				handler(s, &h)
			}
		},
	}
	for _, set := range settings {
		set(a)
	}
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	go func() { _ = a.Serve(ctx, l) }()
	t.Cleanup(a.Close)
	return l.Addr().String(), a
}

func dialHTTP2(t *testing.T, addr string) *h2.Conn {
	t.Helper()
	raw, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	if err != nil {
		t.Fatal(err)
	}
	c := h2.NewClient(raw, h2.Options{})
	go func() { _ = c.Serve() }()
	t.Cleanup(func() { c.Close(nil) })
	return c
}

func openTunnel(t *testing.T, c *h2.Conn, authority string, fields ...header.Field) (message.TransportConn, error) {
	t.Helper()
	s, err := c.Open()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return hbone.Connect(ctx, s, authority, fields, false)
}

func serveEcho(s *h2.Stream) {
	if s.WriteHead(&message.Head{Status: 200}, false) != nil || s.Flush() != nil {
		return
	}
	t := s.AsTunnelConn()
	_, _ = io.Copy(t, t)
	_ = t.CloseWrite()
}

func TestConnectOpensTunnelOrReportsFailure(t *testing.T) {
	t.Parallel()
	addr, a := startAcceptor(t, func(s *h2.Stream, h *message.Head) {
		switch {
		case h.Method != "CONNECT" || h.Path != "" || h.Scheme != "":
			_ = s.WriteHead(&message.Head{Status: 400}, true)
		case h.Authority == "10.0.0.1:401":
			_ = s.WriteHead(&message.Head{Status: 401}, true)
		case h.Authority == "10.0.0.1:1":
			<-make(chan struct{}) // ztunnel has no timeout either
		case h.Authority == "10.0.0.1:2" && h.Fields.Value(header.Baggage) != "k=v":
			_ = s.WriteHead(&message.Head{Status: 503}, true)
		default:
			serveEcho(s)
		}
	})
	c := dialHTTP2(t, addr)
	conn, err := openTunnel(t, c, "10.0.0.1:80")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	if err := conn.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if b, err := io.ReadAll(conn); string(b) != "hello" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "hello", nil`, b, err)
	}
	if _, err := openTunnel(t, c, "10.0.0.1:2", header.Field{Name: "baggage", Value: "k=v"}); err != nil {
		t.Errorf("CONNECT with a header failed: %v", err)
	}
	var status *hbone.StatusError
	if _, err := openTunnel(t, c, "10.0.0.1:401"); !errors.As(err, &status) || status.Status != 401 {
		t.Errorf("CONNECT error = %v, want status 401", err)
	}
	s, err := c.Open()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := hbone.Connect(ctx, s, "10.0.0.1:1", nil, false); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Connect() without a response = %v, want DeadlineExceeded", err)
	}
	if n := a.Stats.Active.Load(); n != 1 {
		t.Errorf("got %d active connections, want 1", n)
	}
}

// TestTLSInsideATunnel verifies that TLS works inside a tunnel, as a
// DestinationRule may require, and that a handshake with an unresponsive peer
// ends when its context does.
func TestTLSInsideATunnel(t *testing.T) {
	inner := &tls.Config{Certificates: []tls.Certificate{newTestCertificate()}}
	addr, _ := startAcceptor(t, func(s *h2.Stream, h *message.Head) {
		if s.WriteHead(&message.Head{Status: 200}, false) != nil || s.Flush() != nil {
			return
		}
		if h.Authority == "10.0.0.1:1" {
			_, _ = io.Copy(io.Discard, s)
			return
		}
		c := tls.Server(hbone.ToNetConn(s.AsTunnelConn()), inner)
		_, _ = io.Copy(c, c)
		_ = c.Close()
	})
	c := dialHTTP2(t, addr)
	conn, err := openTunnel(t, c, "10.0.0.1:443")
	if err != nil {
		t.Fatal(err)
	}
	secure := tls.Client(hbone.ToNetConn(conn), &tls.Config{InsecureSkipVerify: true})
	if _, err := secure.Write([]byte("secret")); err != nil {
		t.Fatal(err)
	}
	up := hbone.FromNetConn(secure)
	if err := up.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if b, err := io.ReadAll(up); string(b) != "secret" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "secret", nil`, b, err)
	}

	silent, err := openTunnel(t, c, "10.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	err = tls.Client(hbone.ToNetConn(silent), &tls.Config{InsecureSkipVerify: true}).HandshakeContext(ctx)
	if err == nil {
		t.Error("the handshake with a silent peer succeeded, want an error")
	}
}

// TestPeerInfoOfTLSInsideTunnel verifies that the workload metadata from
// ztunnel is also available from a TLS connection inside the tunnel.
func TestPeerInfoOfTLSInsideTunnel(t *testing.T) {
	addr, _ := startAcceptor(t, func(s *h2.Stream, _ *message.Head) {
		response := &message.Head{Status: 200}
		response.Fields.Append("baggage", "service.name=cart")
		if s.WriteHead(response, false) == nil && s.Flush() == nil {
			_, _ = io.Copy(io.Discard, s)
		}
	})
	s, err := dialHTTP2(t, addr).Open()
	if err != nil {
		t.Fatal(err)
	}
	tunnel, err := hbone.ConnectWithPeerInfo(t.Context(), s, "10.0.0.1:443", nil, false)
	if err != nil {
		t.Fatal(err)
	}
	inside := hbone.FromNetConn(hbone.TLSClient(hbone.ToNetConn(tunnel), &tls.Config{InsecureSkipVerify: true}))
	for name, c := range map[string]message.TransportConn{"the tunnel": tunnel, "TLS in it": inside} {
		if info := hbone.PeerInfoOf(c); info == nil || info.Baggage != "service.name=cart" {
			t.Errorf("%s: PeerInfoOf() = %+v, want the baggage service.name=cart", name, info)
		}
	}
	if raw, _ := net.Pipe(); hbone.PeerInfoOf(hbone.FromNetConn(hbone.TLSClient(raw, &tls.Config{}))) != nil {
		t.Error("PeerInfoOf() for TLS outside a tunnel returned a value, want nil")
	}
}

// TestConnLimitRejectsExtraConnection verifies that a connection beyond the
// limit is closed immediately, and that a new one is accepted after another has
// closed.
func TestConnLimitRejectsExtraConnection(t *testing.T) {
	addr, a := startAcceptor(t, func(s *h2.Stream, _ *message.Head) { serveEcho(s) }, func(a *hbone.Acceptor) {
		a.ConnLimit = &hbone.ConnLimit{Max: 1}
	})
	first := dialHTTP2(t, addr)
	if _, err := openTunnel(t, first, "10.0.0.1:80"); err != nil {
		t.Fatal(err)
	}
	if c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}); err == nil {
		_ = c.Close()
		t.Error("a second connection was accepted")
	}
	if n := a.ConnLimit.Rejected.Load(); n != 1 {
		t.Errorf("rejected %d connections, want 1", n)
	}
	first.Close(nil)
	testutil.WaitFor(t, "there is room again", func() bool {
		c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
		if err == nil {
			_ = c.Close()
		}
		return err == nil
	})
}

// TestTCPConnIsReadableAfterDataOrEOF verifies that a TCP connection reports
// itself as readable after it receives unsolicited data or EOF. A connection
// pool must not reuse such a connection.
func TestTCPConnIsReadableAfterDataOrEOF(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	conn := hbone.FromNetConn(client).(interface {
		message.TransportConn
		CanReadWithoutBlocking() bool
	})
	if conn.CanReadWithoutBlocking() {
		t.Error("CanReadWithoutBlocking() without data = true, want false")
	}

	if _, err := server.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	testutil.WaitFor(t, "Readable to report the byte", conn.CanReadWithoutBlocking)
	if _, err := conn.Read(make([]byte, 1)); err != nil || conn.CanReadWithoutBlocking() {
		t.Errorf("Read() = %v, want nil and then nothing readable", err)
	}
	_ = server.Close()
	testutil.WaitFor(t, "Readable to report the close", conn.CanReadWithoutBlocking)
}

// TestDrainLetsStreamsFinish verifies that Drain sends a GOAWAY on existing
// connections, and that in-flight streams can complete.
func TestDrainLetsStreamsFinish(t *testing.T) {
	addr, a := startAcceptor(t, func(s *h2.Stream, _ *message.Head) { serveEcho(s) })
	c := dialHTTP2(t, addr)
	conn, err := openTunnel(t, c, "10.0.0.1:80")
	if err != nil {
		t.Fatal(err)
	}
	a.Drain(hbone.DrainOptions{})
	testutil.WaitFor(t, "GOAWAY", func() bool { return !c.CanOpenStream() })
	if _, err := conn.Write([]byte("still here")); err != nil {
		t.Fatal(err)
	}
	_ = conn.CloseWrite()
	if b, err := io.ReadAll(conn); string(b) != "still here" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "still here", nil`, b, err)
	}
	select {
	case <-c.Done():
	case <-time.After(3 * time.Second):
		t.Error("the connection does not end with its last stream")
	}
}

// TestDrainServesNewConnsDuringGrace verifies that a client that connects
// during a drain, or just before it, is served normally until
// NewConnGoAwayDelay has passed.
func TestDrainServesNewConnsDuringGrace(t *testing.T) {
	addr, a := startAcceptor(t, func(s *h2.Stream, _ *message.Head) { serveEcho(s) })
	const grace = 4 * time.Second
	before := dialHTTP2(t, addr)
	testutil.WaitFor(t, "the connection is there", func() bool { return a.Stats.Active.Load() == 1 })
	began := time.Now()
	a.Drain(hbone.DrainOptions{NewConnGoAwayDelay: grace})
	conns := map[string]*h2.Conn{"just before": before, "during": dialHTTP2(t, addr)}
	for name, c := range conns {
		for range 3 {
			conn, err := openTunnel(t, c, "10.0.0.1:80")
			if err != nil {
				t.Fatalf("connection opened %s: CONNECT failed: %v", name, err)
			}
			_ = conn.CloseWrite()
			if _, err := io.ReadAll(conn); err != nil {
				t.Errorf("connection opened %s: ReadAll() failed: %v", name, err)
			}
		}
	}
	for name, c := range conns {
		testutil.WaitFor(t, "GOAWAY", func() bool { return !c.CanOpenStream() })
		if d := time.Since(began); d < grace {
			t.Errorf("connection opened %s: GOAWAY arrived after %v, want at least %v", name, d, grace)
		}
	}
}

// TestClientDisconnectReportsItsTunnelsAsClosed verifies that when a client
// disconnects, the Acceptor reports the client's open tunnels to the
// OnTunnelsReleased callback. The proxy uses that callback to decide when to
// return free memory to the operating system.
func TestClientDisconnectReportsItsTunnelsAsClosed(t *testing.T) {
	free := make(chan int, 10)
	addr, _ := startAcceptor(t, func(s *h2.Stream, _ *message.Head) { serveEcho(s) }, func(a *hbone.Acceptor) {
		a.OnTunnelsReleased = func(n int) { free <- n }
	})
	c := dialHTTP2(t, addr)
	for range 3 {
		if _, err := openTunnel(t, c, "10.0.0.1:80"); err != nil {
			t.Fatal(err)
		}
	}
	c.Close(nil)
	for n := 0; n < 4; {
		select {
		case more := <-free:
			n += more
		case <-time.After(10 * time.Second):
			t.Fatalf("heard of %d, want three tunnels and a connection", n)
		}
	}
}
