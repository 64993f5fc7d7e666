package cluster

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// oneConnection allows one HTTP/2 connection, and one request to wait for it.
var oneConnection = compiled.Cluster{
	Protocol:        compiled.UpstreamHTTP2,
	CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 1},
}

// acquireWithin returns a stream, or an error if none is free within a second.
func acquireWithin(h *Host) (Lease, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return h.AcquireStream(ctx, message.HTTP2, nil)
}

func TestRetiredConnectionDoesNotBlockItsReplacement(t *testing.T) {
	edit := func(change func(*compiled.Cluster)) func(*fakeKubernetesNode, *Host) {
		return func(f *fakeKubernetesNode, _ *Host) { f.pushConfig(change) }
	}
	cfg := oneConnection
	cfg.MaxConnectionDuration = time.Hour
	for name, retire := range map[string]func(*fakeKubernetesNode, *Host){
		"streams":      edit(func(c *compiled.Cluster) { c.HTTP2.MaxConcurrentStreams = 5 }),
		"idle timeout": edit(func(c *compiled.Cluster) { c.IdleTimeout = time.Minute }),
		"requests":     edit(func(c *compiled.Cluster) { c.MaxRequests = 5 }),
		"keepalive":    edit(func(c *compiled.Cluster) { c.TCPKeepalive = &net.KeepAliveConfig{Enable: true} }),
		"age":          func(*fakeKubernetesNode, *Host) { time.Sleep(time.Hour + time.Second) },
		"resets": func(f *fakeKubernetesNode, h *Host) {
			for range maxNetStreamResetsPerConn + 1 {
				l := f.acquireUpstreamStream(h, nil)
				head := &message.Head{Method: "GET", Scheme: "http", Authority: "a", Path: "/slow"}
				testutil.NoError(f.t, errors.Join(l.Stream.WriteHead(head, true), l.Stream.Flush()))
				l.releaseUnused()
				time.Sleep(20 * time.Millisecond) // an early reset is delayed
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
				long := f.acquireUpstreamStream(h, nil)
				retire(f, h)
				l, err := acquireWithin(h)
				testutil.NoError(f.t, err)
				if got := sendRequestAndReleaseStream(&l, "/"); got != "2" {
					f.t.Errorf("the request used connection %s, want 2", got)
				}
				long.releaseUnused()
				time.Sleep(time.Minute)
				if n := f.cluster.retiredConns.Load(); n != 0 {
					f.t.Errorf("%d retired connections are left, want 0", n)
				}
			})
		})
	}
}

// After an edit, the pool has exactly the capacity of a new one.
func TestPoolCapacityAfterEdit(t *testing.T) {
	cfg := oneConnection
	cfg.MaxRequests = 1
	runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		defer f.acquireUpstreamStream(h, nil).releaseUnused()
		for _, limits := range []struct{ conns, streams uint32 }{{2, 1}, {2, 3}, {1, 3}} {
			f.pushConfig(func(c *compiled.Cluster) {
				c.MaxRequests = 0
				c.CircuitBreakers.MaxConnections = limits.conns
				c.HTTP2.MaxConcurrentStreams = limits.streams
			})
			var got uint32
			for ; got < 20; got++ {
				l, err := acquireWithin(h)
				if err != nil {
					break
				}
				defer l.releaseUnused()
			}
			if want := limits.conns * limits.streams; got != want {
				f.t.Errorf("with %+v, opened %d streams, want %d", limits, got, want)
			}
		}
	})
}

func TestEditOfTunnelSettingsReachesNewRequests(t *testing.T) {
	withBothHTTPVersions(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		f.checkRequestUsesConn(h, nil, "1")
		edited := podEndpoint(1)
		edited.Hops[1].HTTP2.InitialStreamWindow = 1 << 17
		f.pushConfig(func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{edited} })
		f.checkRequestUsesConn(h, nil, "2")
		f.checkHBONEConnCounts(2, 2, 2)
	})
}
