package cluster

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// tunnel opens one to h.
func (f *farm) tunnel(h *Host) message.Conn {
	conn, err := h.Connect(context.Background(), nil)
	if err != nil {
		f.t.Error(err)
	}
	return conn
}

// wantNodes wants so many connections to have been made to the node, so many of them to be open, and so many to take tunnels.
func (f *farm) wantNodes(made, open, pooled int) {
	f.t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for _, c := range f.nodes {
		select {
		case <-c.Done():
		default:
			n++
		}
	}
	if len(f.nodes) != made || n != open || f.m.TunnelConns() != pooled {
		f.t.Errorf("%d connections were made, %d are open, %d in the pool; want %d, %d, %d", len(f.nodes), n, f.m.TunnelConns(), made, open, pooled)
	}
	if f.m.tunnels.mu.Lock(); pooled == 0 && len(f.m.tunnels.groups) > 0 {
		f.t.Error("a group without connections is remembered")
	}
	f.m.tunnels.mu.Unlock()
}

// The tunnels to all pods of a node share a connection, a hundred of them.
func TestTunnelsShareAConnection(t *testing.T) {
	onFarm(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{pod(1), pod(2)}}, func(f *farm, _ *Host) {
		for i := range maxStreams {
			f.tunnel(f.c.Hosts()[i%2])
		}
		f.wantNodes(1, 1, 1)
		f.tunnel(f.c.Hosts()[0])
		f.wantNodes(2, 2, 2)
		f.m.Close()
		f.wantNodes(2, 0, 0)
		if _, err := f.c.m.connect(context.Background(), pod(1).Hops, purpose{}); err == nil {
			f.t.Error("a tunnel after the end")
		}
		f.wantNodes(2, 0, 0)
	})
}

// A connection ends with its last tunnel, when it has been idle, and when the node says so. The next tunnel has another one.
func TestWhenConnectionsOfTunnelsEnd(t *testing.T) {
	limited := pod(1)
	limited.Hops[1].MaxRequests, limited.Hops[1].IdleTimeout = 2, 5*time.Minute
	onFarm(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{limited}}, func(f *farm, h *Host) {
		first, second := f.tunnel(h), f.tunnel(h)
		time.Sleep(time.Minute)
		f.wantNodes(1, 1, 0)
		_, _ = first.Close(), second.Close()
		_ = f.tunnel(h).Close()
		time.Sleep(4 * time.Minute)
		f.wantNodes(2, 1, 1)
		time.Sleep(7 * time.Minute)
		f.wantNodes(2, 0, 0)
	})
	onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
		old := f.tunnel(h)
		go f.nodes[0].Shutdown(0)
		time.Sleep(time.Minute)
		f.wantNodes(1, 1, 0)
		f.tunnel(h)
		_ = old.Close()
		time.Sleep(time.Minute)
		f.wantNodes(2, 1, 1)
	})
}

// A client that gives up all the time wears a connection out before its peer would close it under the others.
func TestConnectionIsWornByResets(t *testing.T) {
	onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
		lasting := f.tunnel(h)
		reset := func(n int) {
			for range n {
				f.tunnel(h).Reset(message.Cancel)
				synctest.Wait()
			}
		}
		reset(maxWear + 1)
		f.wantNodes(1, 1, 1)
		reset(1)
		time.Sleep(time.Minute)
		f.wantNodes(2, 2, 1)
		_ = lasting.Close()
		time.Sleep(time.Minute)
		f.wantNodes(2, 1, 1)
	})
}

// slowDial is a way to the farm's node that takes a second, and fails the first so many times.
func (f *farm) slowDial(failures int) (dial func(context.Context) (message.Conn, error), count func() int) {
	var mu sync.Mutex
	n := 0
	count = func() int { mu.Lock(); defer mu.Unlock(); return n }
	return func(ctx context.Context) (message.Conn, error) {
		mu.Lock()
		n++
		fails := n <= failures
		mu.Unlock()
		if time.Sleep(time.Second); fails {
			return nil, errors.New("refused")
		}
		return f.m.connect(ctx, pod(1).Hops[:1], purpose{})
	}, count
}

// Those who come while a connection is being made wait for it, as many as it has room for. When it fails, that is its maker's failure alone.
func TestWaitingForAConnectionThatIsBeingMade(t *testing.T) {
	for _, c := range []struct {
		callers, failures int
		maxRequests       uint32
		atOnce, inAll     int
	}{{maxStreams, 0, 0, 1, 1}, {maxStreams + 1, 0, 0, 2, 2}, {3, 1, 0, 1, 2}, {3, 0, 1, 3, 3}} {
		onFarm(t, compiled.Cluster{}, func(f *farm, _ *Host) {
			dial, count := f.slowDial(c.failures)
			results := make(chan error, c.callers)
			for range c.callers {
				go func() {
					_, _, err := f.m.tunnels.open(context.Background(), "k", dial, poolConfig{maxRequests: c.maxRequests})
					results <- err
				}()
			}
			synctest.Wait()
			atOnce, failed := count(), 0
			for range c.callers {
				if <-results != nil {
					failed++
				}
			}
			if atOnce != c.atOnce || count() != c.inAll || failed != c.failures {
				f.t.Errorf("%+v: %d dial at once, %d in all, %d fail", c, atOnce, count(), failed)
			}
		})
	}
	onFarm(t, compiled.Cluster{}, func(f *farm, _ *Host) {
		dial, _ := f.slowDial(1)
		go func() { _, _, _ = f.m.tunnels.open(context.Background(), "k", dial, poolConfig{}) }()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second/2)
		defer cancel()
		_, _, err := f.m.tunnels.open(ctx, "k", dial, poolConfig{})
		if ce, ok := errors.AsType[*ConnectError](err); !ok || !ce.Timeout {
			f.t.Errorf("one who cannot wait: %v", err)
		}
		time.Sleep(time.Second)
		f.wantNodes(0, 0, 0)
	})
}

// A connection that is ready when its pool has been closed is closed, too.
func TestPoolClosesWhileConnecting(t *testing.T) {
	onFarm(t, compiled.Cluster{}, func(f *farm, _ *Host) {
		dial, _ := f.slowDial(0)
		time.AfterFunc(time.Second/2, f.m.tunnels.close)
		if _, _, err := f.m.tunnels.open(context.Background(), "k", dial, poolConfig{}); err == nil {
			f.t.Error("a stream of a pool that is closed")
		}
		f.wantNodes(1, 0, 0)
	})
}

// A connection that does not answer PING takes no tunnels after a second, and ends after twenty. Whatever comes on it meanwhile saves it.
func TestConnectionThatIsAsked(t *testing.T) {
	for _, answers := range []bool{true, false} {
		onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
			f.tunnel(h)
			time.Sleep(time.Minute) // until the rounds rest: this test makes them itself
			p, key := f.m.tunnels, hopsKey(pod(1).Hops[:1])
			rounds := func(n int) {
				for range n {
					synctest.Wait()
					p.listen()
				}
			}
			f.paths[0].lost.Store(!answers)
			if p.ask("other") || p.silent("other") || p.ask(key) || p.ask(key) || len(p.pinged) != 1 {
				f.t.Errorf("silent before it was waited for; %d are asked", len(p.pinged))
			}
			if rounds(second - 1); p.silent(key) {
				f.t.Error("silent before a second")
			}
			if rounds(1); p.silent(key) == answers {
				f.t.Errorf("it answers: %v, and is silent: %v", answers, answers)
			}
			if !answers && !p.ask(key) {
				f.t.Error("asked again, it is not known to be silent")
			}
			rounds(tooLong - second)
			f.wantNodes(1, 1, 1)
			rounds(1)
			if answers {
				f.wantNodes(1, 1, 1)
			} else {
				f.wantNodes(1, 0, 0)
			}
			if len(p.pinged) > 0 {
				f.t.Error("it is still waited for")
			}
		})
	}
}
