package cluster

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// abandonDial asks h for a stream, and cancels the request after a millisecond.
func (f *fakeKubernetesNode) abandonDial(h *Host) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(time.Millisecond, cancel)
	start := time.Now()
	if _, err := h.AcquireStream(ctx, message.HTTP11, nil); err == nil {
		f.t.Fatal("AcquireStream() succeeded, want it canceled")
	}
	if waited := time.Since(start); waited != time.Millisecond {
		f.t.Errorf("AcquireStream() returned after %v, want 1ms", waited)
	}
}

func TestAbandonedDialServesNextRequest(t *testing.T) {
	cfg := compiled.Cluster{Endpoints: []*compiled.Endpoint{podEndpoint(1)}}
	withBothHTTPVersions(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(300*time.Millisecond, false)
		f.abandonDial(h)
		time.Sleep(time.Second)
		l, ok := h.TryAcquireStream(message.HTTP11, nil)
		if !ok {
			f.t.Fatal("the pool has no connection after an abandoned dial")
		}
		if got := sendRequestAndReleaseStream(&l, "/"); got != "1" {
			f.t.Errorf("the request used connection %s, want 1", got)
		}
	})
}

func TestAbandonedDialsAreLimited(t *testing.T) {
	cfg := compiled.Cluster{Endpoints: []*compiled.Endpoint{podEndpoint(1)}}
	runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(900*time.Millisecond, false)
		for range 2 * maxAbandonedDials {
			f.abandonDial(h)
		}
		synctest.Wait()
		if n := h.abandonedDials.Load(); n != maxAbandonedDials {
			f.t.Errorf("%d dials continue, want %d", n, maxAbandonedDials)
		}
		time.Sleep(2 * time.Second)
		if n := h.abandonedDials.Load(); n != 0 {
			f.t.Errorf("%d dials are still counted after they ended, want 0", n)
		}
	})
}

func TestAbandonedTCPDialClosesItsTunnel(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(300*time.Millisecond, false)
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		if _, err := h.Connect(ctx, nil); err == nil {
			f.t.Fatal("Connect() succeeded, want it canceled")
		}
		time.Sleep(time.Second)
		f.mu.Lock()
		defer f.mu.Unlock()
		if got, want := f.tunnels[0].closeDescription, "reset at 300ms"; got != want {
			f.t.Errorf("the tunnel's end = %q, want %q", got, want)
		}
	})
}
