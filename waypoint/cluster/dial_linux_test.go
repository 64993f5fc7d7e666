package cluster

import (
	"context"
	"net"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// keepaliveOptions returns SO_KEEPALIVE and the time, interval and probe count
// of c.
func keepaliveOptions(t *testing.T, c net.Conn) (out [4]int) {
	t.Helper()
	testutil.NoError(t, testutil.Must(c.(syscall.Conn).SyscallConn()).Control(func(fd uintptr) {
		out[0] = testutil.Must(unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE))
		for i, option := range []int{unix.TCP_KEEPIDLE, unix.TCP_KEEPINTVL, unix.TCP_KEEPCNT} {
			out[i+1] = testutil.Must(unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, option))
		}
	}))
	return out
}

func TestKeepaliveReachesSocket(t *testing.T) {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer func() { _ = l.Close() }()
	var socket net.Conn
	var system [4]int
	for _, c := range []struct {
		keepalive *net.KeepAliveConfig
		want      [4]int // -1 is the system's value
	}{
		{nil, [4]int{1, 15, 15, 9}},
		{
			&net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 3},
			[4]int{1, 10, 5, 3},
		},
		{
			&net.KeepAliveConfig{Enable: true, Idle: time.Minute, Interval: -time.Second, Count: -1},
			[4]int{1, 60, -1, -1},
		},
		{&net.KeepAliveConfig{}, [4]int{0, 15, 15, 9}},
	} {
		m := NewManager(Options{})
		dialer := m.opts.Dialer
		m.opts.Dialer = dialerFunc(func(ctx context.Context, address string) (net.Conn, error) {
			socket = testutil.Must(dialer.DialContext(ctx, "tcp", address))
			system = keepaliveOptions(t, socket)
			return socket, nil
		})
		m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {
			TCPKeepalive: c.keepalive,
			Endpoints:    []*compiled.Endpoint{{Key: "e", Weight: 1, Hops: []compiled.Hop{{Dial: l.Addr().String()}}}},
		}}})
		conn, err := m.Get("c").Connect(t.Context())
		testutil.NoError(t, err)
		for i, v := range c.want {
			if v < 0 {
				c.want[i] = system[i]
			}
		}
		if got := keepaliveOptions(t, socket); got != c.want {
			t.Errorf("socket options for %+v: got %v, want %v", c.keepalive, got, c.want)
		}
		conn.Reset(message.Cancel)
		m.Close()
	}
}
