package faults

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestFileDescriptorExhaustion opens more connections than the waypoint's file
// descriptor limit allows. It verifies that the admin port keeps responding to
// probes, that the log names the limit, and that the waypoint accepts
// connections again after the clients disconnect.
func TestFileDescriptorExhaustion(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	limitedBinary := filepath.Join(t.TempDir(), "waypoint")
	testutil.NoError(t,
		os.WriteFile(limitedBinary, []byte("#!/bin/sh\nulimit -n 160\nexec "+binary+" \"$@\"\n"), 0o700))
	network := portalloc.ClaimLoopbackNetwork(t)
	proxy := startWaypoint(t, limitedBinary, network, nil)

	var clients []net.Conn
	closeClients := func() {
		for _, c := range clients {
			_ = c.Close()
		}
		clients = nil
	}
	defer closeClients()
	for range 300 {
		c, err := net.DialTimeout("tcp", network+".3:15008", time.Second)
		if err != nil {
			break // the accept queue is full
		}
		clients = append(clients, c)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	admin := proxy.(interface {
		AdminRequest(ctx context.Context, method, path string) ([]byte, error)
	})
	for range 10 {
		if _, err := admin.AdminRequest(ctx, "GET", "/ready"); err != nil {
			t.Fatalf("GET /ready failed: %v", err)
		}
	}
	for log := ""; !strings.Contains(log, "out of file descriptors") ||
		!strings.Contains(log, "limit=160"); log = proxy.Log() {
		if ctx.Err() != nil {
			t.Fatalf("the log does not name the limit:\n%s", log)
		}
		time.Sleep(20 * time.Millisecond)
	}

	closeClients()
	testutil.Eventually(t, "a new connection", func() error { return checkConnStaysOpen(network + ".3:15008") })
}

// checkConnStaysOpen returns an error unless the waypoint keeps a new, idle
// connection to addr open for 200 ms.
func checkConnStaysOpen(addr string) error {
	c, err := net.DialTimeout("tcp", addr, time.Second)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	_ = c.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
	if _, err := c.Read(make([]byte, 1)); !os.IsTimeout(err) {
		return fmt.Errorf("reading from a new connection: got %w, want it to stay open", err)
	}
	return nil
}
