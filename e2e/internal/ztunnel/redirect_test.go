package ztunnel

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRedirectKeepsOriginalDestination verifies that a pod's connection to a
// service is redirected to ztunnel's outbound port, where the original
// destination can be read. The test needs root and iptables, but no ztunnel
// binary.
func TestRedirectKeepsOriginalDestination(t *testing.T) {
	if os.Geteuid() != 0 {
		if os.Getenv("CI") == "true" {
			t.Fatal("CI must run this test as root, because it creates network namespaces")
		}
		t.Skip("creating network namespaces requires root")
	}
	testutil.NoError(t, netns.RequireIptables())
	pod, err := netns.New()
	testutil.NoError(t, err)
	defer func() { _ = pod.Close() }()
	if err := pod.Do(func() error {
		return errors.Join(netns.AddIsolatedLink(clientIP), redirectTraffic(istiodIP), redirectTraffic(istiodIP))
	}); err != nil {
		t.Fatal(err)
	}
	l, err := pod.Listen("0.0.0.0:15001")
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	_ = l.(*net.TCPListener).SetDeadline(time.Now().Add(10 * time.Second)) // the listener is open
	c, err := pod.Dial(t.Context(), "10.96.0.1:5000")
	testutil.NoError(t, err)
	defer func() { _ = c.Close() }()
	accepted, err := l.Accept()
	testutil.NoError(t, err)
	defer func() { _ = accepted.Close() }()
	raw, err := accepted.(*net.TCPConn).SyscallConn()
	testutil.NoError(t, err)
	var to *unix.IPv6Mreq // large enough for the returned address
	if err := errors.Join(raw.Control(func(fd uintptr) {
		to, err = unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST)
	}), err); err != nil {
		t.Fatal(err)
	}
	if got := net.IP(to.Multiaddr[4:8]); !got.Equal(net.IPv4(10, 96, 0, 1)) {
		t.Errorf("original destination = %v, want 10.96.0.1", got)
	}
}
