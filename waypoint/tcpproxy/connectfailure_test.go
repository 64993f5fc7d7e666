package tcpproxy

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// refusingDialer fails every dial with "connection refused".
type refusingDialer struct{}

func (refusingDialer) DialContext(context.Context, string, string) (net.Conn, error) {
	return nil, errors.New("connection refused")
}

// TestFailedConnectReleasesConnSlot verifies that a session that could not
// connect does not count against max_connections.
func TestFailedConnectReleasesConnSlot(t *testing.T) {
	m := cluster.NewManager(cluster.Options{Dialer: refusingDialer{}, Logger: slog.New(slog.DiscardHandler)})
	t.Cleanup(m.Close)
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {
		Name:            "c",
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 1, MaxRequests: 1},
		Endpoints: []*compiled.Endpoint{
			{
				Key:     "e",
				Address: netip.MustParseAddrPort("10.0.0.1:80"),
				Weight:  1,
				Hops:    []compiled.Hop{{Dial: "10.0.0.1:80"}},
			},
		},
	}}})
	env := &Proxy{
		Clusters:   m,
		LookupPeer: func(*compiled.Endpoint, *hbone.PeerInfo) *telemetry.Peer { return nil },
	}
	c := m.Get("c")
	for range 3 {
		local, remote := net.Pipe()
		s := env.NewSession(hbone.FromNetConn(local), &filter.Conn{}, nil)
		s.telemetryRecord.Start = time.Now()
		_, _, _, err := s.connect(&compiled.TCPProxy{ConnectAttempts: 2}, c)
		if err == nil || errors.Is(err, cluster.ErrOverflow) {
			t.Errorf("connect error = %v, want a refused connection", err)
		}
		_ = remote.Close()
	}
	if n := c.Stats.ConnectionsActive.Load(); n != 0 {
		t.Errorf("ConnectionsActive = %d, want 0", n)
	}
}
