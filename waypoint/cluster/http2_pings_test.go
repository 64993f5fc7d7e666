package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestDeadConnectionIsReplaced simulates a healthy endpoint whose HBONE
// connection dies silently, as when a firewall drops its state. A pending
// tunnel must move to a new connection, and the tunnels on the old connection
// must end after 20 seconds.
func TestDeadConnectionIsReplaced(t *testing.T) {
	cfg := compiled.Cluster{ConnectTimeout: 10 * time.Second}
	runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		t := f.t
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

		f.clientConns[0].dropsAll.Store(true)
		start := time.Now()
		tunnel(3 * time.Second)
		tunnel(0)
		if len(f.clientConns) != 2 {
			t.Errorf("%d connections, want 2", len(f.clientConns))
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
			ep := podEndpoint(1)
			ep.Hops[1].MaxRequests = 1
			cfg := compiled.Cluster{Endpoints: []*compiled.Endpoint{ep}}
			runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
				t := f.t
				open := func() (message.TransportConn, chan time.Time) {
					beginRequest(h)
					conn, err := h.Connect(t.Context(), nil)
					testutil.NoError(t, err)
					ended := make(chan time.Time, 1)
					conn.OnReset(func(*message.ResetError) { ended <- time.Now() })
					return conn, ended
				}
				_, deadEnded := open()
				live, liveEnded := open()
				synctest.Wait()
				f.clientConns[0].dropsAll.Store(true)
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
				f.manager.hboneConnPool.mu.Lock()
				defer f.manager.hboneConnPool.mu.Unlock()
				if n := len(f.manager.hboneConnPool.draining); n != 0 {
					t.Errorf("the pool still tracks %d draining keys, want 0", n)
				}
			})
		})
	}
}
