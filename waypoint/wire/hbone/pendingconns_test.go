package hbone_test

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestPendingConnFloodEvictsOnlyFlooder verifies that a client that opens many
// idle connections loses its oldest ones. Other clients' connections, and
// connections that have opened a stream, stay open.
func TestPendingConnFloodEvictsOnlyFlooder(t *testing.T) {
	t.Parallel()
	limiter := &hbone.PendingConnLimiter{MaxPendingConns: 10}
	addr, _ := startAcceptor(t, func(s *h2.Stream, _ *message.Head) { serveEcho(s) },
		func(a *hbone.Acceptor) { a.PendingConns = limiter })
	from := func(ip string) net.Conn {
		t.Helper()
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}).DialContext(t.Context(), "tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	open := func(c net.Conn, wanted bool) bool {
		timeout := 5 * time.Second // less than the handshake timeout
		if wanted {
			timeout = 50 * time.Millisecond
		}
		_ = c.SetReadDeadline(time.Now().Add(timeout)) // the Read reports a closed connection
		_, err := c.Read(make([]byte, 1))
		return os.IsTimeout(err)
	}
	served := dialHTTP2(t, addr)
	if _, err := openTunnel(t, served, "10.0.0.1:80"); err != nil {
		t.Fatal(err)
	}
	quiet := []net.Conn{from("127.0.0.2"), from("127.0.0.2"), from("127.0.0.2")}
	var flood []net.Conn
	for i := range 20 {
		flood = append(flood, from("127.0.0.3"))
		// From the eighth connection on, each one evicts another. Wait for
		// that, so that they are accepted in order.
		testutil.WaitFor(t, "an eviction", func() bool { return int(limiter.EvictedCount.Load()) >= i-6 })
	}
	for i, c := range quiet {
		if !open(c, true) {
			t.Errorf("connection %d of the well-behaved client was closed, want it open", i)
		}
	}
	for i, c := range flood {
		want := i >= 13
		if got := open(c, want); got != want {
			t.Errorf("connection %d of the flooding client: open = %v, want %v", i, got, want)
		}
	}
	if _, err := openTunnel(t, served, "10.0.0.1:80"); err != nil {
		t.Errorf("CONNECT on an established connection failed: %v", err)
	}

	// A real request from the flooding address is served, because its
	// connection is the newest.
	c := tls.Client(from("127.0.0.3"), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	h := h2.NewClient(c, h2.Options{})
	go func() { _ = h.Serve() }()
	defer h.Close(nil)
	tunnel, err := openTunnel(t, h, "10.0.0.1:80")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(tunnel, "x"); err != nil {
		t.Error(err)
	}
}
