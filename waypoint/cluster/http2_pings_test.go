package cluster

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A blackholeConn is a connection that can be made to silently drop everything
// written to it.
type blackholeConn struct {
	net.Conn
	dropsWrites atomic.Bool
}

func (c *blackholeConn) Write(b []byte) (int, error) {
	if c.dropsWrites.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// A fakeZtunnel is a dialer for an in-memory ztunnel that accepts every tunnel.
type fakeZtunnel struct{ conns []*blackholeConn }

func (z *fakeZtunnel) DialContext(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	c := &blackholeConn{Conn: ours}
	z.conns = append(z.conns, c)
	go func() {
		_ = h2.NewServer(theirs, h2.Options{}, func(s *h2.Stream) {
			var head message.Head
			if _, err := s.ReadHead(&head); err != nil {
				return
			}
			head.Reset()
			head.Status = 200
			_ = s.WriteHead(&head, false) // the client detects a failure
			_ = s.Flush()
			_, _ = s.Read(make([]byte, 1)) // block until the tunnel ends
		}).Serve()
	}()
	return c, nil
}

// TestDeadConnectionIsReplaced simulates a healthy endpoint whose HBONE
// connection dies silently, as when a firewall drops its state. A pending
// tunnel must move to a new connection, and the tunnels on the old connection
// must end after 20 seconds.
func TestDeadConnectionIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := &fakeZtunnel{}
		m := NewManager(Options{Dialer: z})
		defer m.Close()
		ep := newTestEndpoint("10.0.0.1:80", 1, 0, compiled.Healthy)
		ep.Hops = []compiled.Hop{
			{Dial: "10.0.0.1:15008"}, {Connect: &compiled.ConnectRequest{Authority: "10.0.0.1:80"}},
		}
		m.Update(&compiled.Config{
			Clusters: map[string]*compiled.Cluster{
				"c": {Name: "c", ConnectTimeout: 10 * time.Second, Endpoints: []*compiled.Endpoint{ep}},
			},
		})
		h := m.Get("c").Hosts()[0]
		tunnel := func(longest time.Duration) message.TransportConn {
			t.Helper()
			start := time.Now()
			beginRequest(h)
			conn, err := h.Connect(t.Context(), nil)
			if took := time.Since(start); err != nil || took > longest {
				t.Fatalf("the request ended after %v with %v, want success within %v", took, err, longest)
			}
			return conn
		}
		old := tunnel(0)
		ended := make(chan time.Time, 1)
		old.OnReset(func(*message.ResetError) { ended <- time.Now() })

		z.conns[0].dropsWrites.Store(true)
		start := time.Now()
		tunnel(3 * time.Second)
		tunnel(0)
		if len(z.conns) != 2 {
			t.Errorf("%d connections, want 2", len(z.conns))
		}
		if took := (<-ended).Sub(start); took < 20*time.Second || took > 25*time.Second {
			t.Errorf("the old connection was closed after %v, want 20s to 25s", took)
		}
	})
}

// TestDeadDrainingConnectionIsClosed covers connections that accept no more
// tunnels, such as those to another network, which carry one each.
func TestDeadDrainingConnectionIsClosed(t *testing.T) {
	for _, tt := range []struct {
		name          string
		othersRespond bool
		latest        time.Duration
	}{
		{"a request waits", false, 22 * time.Second},
		{"other connections get responses", true, 41 * time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				z := &fakeZtunnel{}
				m := NewManager(Options{Dialer: z})
				defer m.Close()
				ep := newTestEndpoint("10.0.0.1:80", 1, 0, compiled.Healthy)
				ep.Hops = []compiled.Hop{
					{Dial: "10.0.0.1:15008"},
					{Connect: &compiled.ConnectRequest{Authority: "cart:80"}, MaxRequests: 1},
				}
				m.Update(&compiled.Config{
					Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Endpoints: []*compiled.Endpoint{ep}}},
				})
				h := m.Get("c").Hosts()[0]
				open := func() (message.TransportConn, chan time.Time) {
					beginRequest(h)
					conn, err := h.Connect(t.Context(), nil)
					if err != nil {
						t.Fatal(err)
					}
					ended := make(chan time.Time, 1)
					conn.OnReset(func(*message.ResetError) { ended <- time.Now() })
					return conn, ended
				}
				_, deadEnded := open()
				live, liveEnded := open()
				synctest.Wait()
				z.conns[0].dropsWrites.Store(true)
				start := time.Now()
				if tt.othersRespond {
					h.MarkResponsive()
				}
				time.Sleep(5 * time.Minute)
				select {
				case at := <-deadEnded:
					if took := at.Sub(start); took < 20*time.Second || took > tt.latest {
						t.Errorf("the dead connection was closed after %v, want 20s to %v", took, tt.latest)
					}
				default:
					t.Error("the dead connection is still open")
				}
				if len(liveEnded) > 0 {
					t.Error("the idle but healthy connection was closed")
				}
				live.Reset(message.Cancel)
				time.Sleep(5 * time.Second)
				m.hboneConnPool.mu.Lock()
				defer m.hboneConnPool.mu.Unlock()
				if n := len(m.hboneConnPool.draining); n != 0 {
					t.Errorf("the pool still tracks %d draining keys, want 0", n)
				}
			})
		})
	}
}
