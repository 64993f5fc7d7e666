package hbone

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A testAcceptor is an acceptor together with its in-memory listener. It runs
// on a simulated clock that advances only when all goroutines are blocked.
type testAcceptor struct {
	*Acceptor
	t             *testing.T
	acceptResults chan any // a net.Conn or an error for Accept
	closed        chan struct{}
	once          sync.Once
	stop          context.CancelFunc
	serveErr      chan error
	clients       []net.Conn

	mu             sync.Mutex
	callbackEvents []string
}

func (a *testAcceptor) Accept() (net.Conn, error) {
	select {
	case v := <-a.acceptResults:
		if err, ok := v.(error); ok {
			return nil, err
		}
		return v.(net.Conn), nil
	case <-a.closed:
		return nil, net.ErrClosed
	}
}

func (a *testAcceptor) Close() error {
	a.once.Do(func() { close(a.closed) })
	return nil
}

func (a *testAcceptor) Addr() net.Addr { return &net.TCPAddr{Port: 15008} }

// withTestAcceptor runs f with an acceptor that accepts every CONNECT. It then
// checks that no connection is still counted and no goroutine has leaked.
func withTestAcceptor(t *testing.T, set func(*testAcceptor), f func(*testAcceptor)) {
	t.Helper()
	cfg := newServerTLSConfig()
	cfg.SessionTicketsDisabled = true // the client would not read the tickets
	synctest.Test(t, func(t *testing.T) {
		a := &testAcceptor{
			t:             t,
			acceptResults: make(chan any),
			closed:        make(chan struct{}),
			serveErr:      make(chan error, 1),
		}
		a.Acceptor = &Acceptor{
			TLSConfig:    func() (*tls.Config, error) { return cfg, nil },
			H2Options:    func() h2.Options { return h2.Options{} },
			Logger:       slog.New(slog.DiscardHandler),
			ConnLimit:    &ConnLimit{Max: 100},
			PendingConns: &PendingConnLimiter{MaxPendingConns: 100},
			Handler: func(s *h2.Stream, _ *Conn) {
				_ = s.WriteHead(&message.Head{Status: 200}, false)
				s.AsTunnelConn().(interface {
					WaitOrSuspend(h2.SuspendableStreamHandler) bool
				}).WaitOrSuspend(noopTunnelHandler{})
			},
		}
		set(a)
		var ctx context.Context
		ctx, a.stop = context.WithCancel(t.Context())
		go func() { a.serveErr <- a.Serve(ctx, a) }()
		f(a)
		a.stop()
		for _, c := range a.clients {
			_ = c.Close()
		}
		time.Sleep(time.Minute)
		if err := <-a.serveErr; err != nil {
			t.Error(err)
		}
		cl := a.PendingConns
		if got := a.Stats.Active.Load(); got != 0 {
			t.Errorf("at the end of the test: active connections = %d, want 0", got)
		}
		if got := len(a.Conns()); got != 0 {
			t.Errorf("at the end of the test: tracked connections = %d, want 0", got)
		}
		if got := a.ConnLimit.openConns.Load(); got != 0 {
			t.Errorf("at the end of the test: connections counted toward the limit = %d, want 0", got)
		}
		if cl.pendingCount != 0 {
			t.Errorf("at the end of the test: pending connections = %d, want 0", cl.pendingCount)
		}
		if got := len(cl.clients); got != 0 {
			t.Errorf("at the end of the test: clients with pending connections = %d, want 0", got)
		}
	})
}

type connWithRemoteIP struct {
	net.Conn
	ip string
}

func (c connWithRemoteIP) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.ip), Port: 1} }

// dial opens a connection from ip without sending any data.
func (a *testAcceptor) dial(ip string) net.Conn {
	local, remote := net.Pipe()
	a.clients = append(a.clients, remote)
	a.acceptResults <- connWithRemoteIP{local, ip}
	synctest.Wait()
	return remote
}

func (a *testAcceptor) newClient() *h2.Conn {
	c := h2.NewClient(tls.Client(a.dial("10.0.0.1"), &tls.Config{InsecureSkipVerify: true}), h2.Options{})
	go func() { _ = c.Serve() }()
	synctest.Wait()
	return c
}

func (a *testAcceptor) openTunnel(c *h2.Conn) (message.TransportConn, error) {
	defer synctest.Wait()
	s, err := c.Open()
	if err != nil {
		return nil, err
	}
	return Connect(a.t.Context(), s, "10.0.0.2:80", nil, false)
}

func (a *testAcceptor) mustOpenTunnel(c *h2.Conn) message.TransportConn {
	a.t.Helper()
	conn, err := a.openTunnel(c)
	if err != nil {
		a.t.Fatal(err)
	}
	return conn
}

func (a *testAcceptor) recordEvent(words ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.callbackEvents = append(a.callbackEvents, fmt.Sprint(words...))
}

// checkEvents verifies the callback events that were recorded since the last
// call.
func (a *testAcceptor) checkEvents(want ...string) {
	a.t.Helper()
	synctest.Wait()
	a.mu.Lock()
	defer a.mu.Unlock()
	if !slices.Equal(a.callbackEvents, want) {
		a.t.Errorf("heard %q, want %q", a.callbackEvents, want)
	}
	a.callbackEvents = nil
}

func isClosed(c net.Conn) bool {
	synctest.Wait()
	return c.SetDeadline(time.Time{}) != nil // a pipe reports a close of either end
}

func TestAcceptorTracksConnections(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) {
		a.OnOpen = func(c *Conn) {
			a.recordEvent("opened ", c.ID, " from ", c.RemoteAddr, " at ", c.LocalAddr, " ", c.TLS.HandshakeComplete)
		}
	}, func(p *testAcceptor) {
		first, second := p.newClient(), p.newClient()
		p.checkEvents("opened 1 from 10.0.0.1:1 at pipe true", "opened 2 from 10.0.0.1:1 at pipe true")
		p.mustOpenTunnel(first)
		p.mustOpenTunnel(first)
		tunnel := p.mustOpenTunnel(second)
		if got := p.ActiveStreams(); got != 3 {
			p.t.Errorf("ActiveStreams() = %v, want 3", got)
		}
		if got := p.Stats.Active.Load(); got != 2 {
			p.t.Errorf("Stats.Active = %v, want 2", got)
		}
		if got := p.Stats.Accepted.Load(); got != 2 {
			p.t.Errorf("Stats.Accepted = %v, want 2", got)
		}
		if got := p.Stats.HandshakeFailed.Load(); got != 0 {
			p.t.Errorf("Stats.HandshakeFailed = %v, want 0", got)
		}
		first.Close(nil)
		time.Sleep(time.Minute)
		if conns := p.Conns(); len(conns) != 1 {
			p.t.Errorf("got %d connections after one ended, want 1", len(conns))
		} else if conns[0].ID != 2 {
			p.t.Errorf("remaining connection = %d, want 2", conns[0].ID)
		} else if conns[0].HTTP2Conn().ActiveStreams() != 1 {
			p.t.Errorf("ActiveStreams() = %d, want 1", conns[0].HTTP2Conn().ActiveStreams())
		} else if p.Stats.Active.Load() != 1 {
			p.t.Errorf("Stats.Active = %d, want 1", p.Stats.Active.Load())
		}
		p.Acceptor.Close()
		if _, err := io.ReadAll(tunnel); err == nil {
			p.t.Error("ReadAll() on a tunnel after Close succeeded, want an error")
		}
	})
}

func TestFailedHandshakesAreReported(t *testing.T) {
	failed := func(a *testAcceptor) {
		a.OnHandshakeError = func(from net.Addr, err error) {
			a.recordEvent(from, " ", errors.Is(err, context.DeadlineExceeded))
		}
		a.OnOpen = func(*Conn) { a.recordEvent("opened") }
	}
	check := func(p *testAcceptor, c net.Conn, events ...string) {
		p.t.Helper()
		p.checkEvents(events...)
		if !isClosed(c) || p.Stats.HandshakeFailed.Load() != 1 {
			p.t.Errorf("closed = %v with %d failed handshakes, want true and 1",
				isClosed(c), p.Stats.HandshakeFailed.Load())
		}
	}
	t.Run("the client speaks no TLS", func(t *testing.T) {
		withTestAcceptor(t, failed, func(p *testAcceptor) {
			c := p.dial("10.0.0.1")
			_, _ = io.WriteString(c, "GET / HTTP/1.1\r\n")
			check(p, c, "10.0.0.1:1 false")
		})
	})
	t.Run("it says nothing for ten seconds", func(t *testing.T) {
		withTestAcceptor(t, failed, func(p *testAcceptor) {
			c := p.dial("10.0.0.1")
			time.Sleep(10*time.Second - 1)
			if isClosed(c) {
				p.t.Error("the connection closed before the timeout, want it open")
			}
			time.Sleep(time.Nanosecond)
			check(p, c, "10.0.0.1:1 true")
		})
	})
	t.Run("there is no certificate", func(t *testing.T) {
		withTestAcceptor(t, func(p *testAcceptor) {
			failed(p)
			p.TLSConfig = func() (*tls.Config, error) { return nil, errors.New("none yet") }
		}, func(p *testAcceptor) { check(p, p.dial("10.0.0.1")) })
	})
}

// TestAcceptErrorBackoff verifies that the pause after an Accept error doubles
// from 5 ms up to one second, and is reset by a successful accept.
func TestAcceptErrorBackoff(t *testing.T) {
	withTestAcceptor(t, func(*testAcceptor) {}, func(a *testAcceptor) {
		for _, pauses := range [][]time.Duration{{0, 5, 10, 20, 40, 80, 160, 320, 640, 1000, 1000}, {0, 5, 10}} {
			for _, ms := range pauses {
				began := time.Now()
				if a.acceptResults <- syscall.EMFILE; time.Since(began) != ms*time.Millisecond {
					a.t.Errorf("a pause of %v, want %v", time.Since(began), ms*time.Millisecond)
				}
			}
			a.dial("10.0.0.1")
		}
	})
}

func TestServeReturnsWhenListenerCloses(t *testing.T) {
	withTestAcceptor(t, func(*testAcceptor) {}, func(a *testAcceptor) {
		_ = a.Close()
		time.Sleep(time.Second)
		if len(a.serveErr) == 0 {
			a.t.Error("Serve() is still running after the listener closed, want it to return")
		}
	})
}

func TestConnLimitCountsFromAcceptToClose(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) { a.ConnLimit.Max = 2 }, func(p *testAcceptor) {
		for round := range uint64(2) {
			first, second := p.dial("10.0.0.1"), p.dial("10.0.0.1")
			if isClosed(first) {
				p.t.Errorf("round %d: isClosed(first) = true, want false", round)
			}
			if isClosed(second) {
				p.t.Errorf("round %d: isClosed(second) = true, want false", round)
			}
			if !isClosed(p.dial("10.0.0.1")) {
				p.t.Errorf(`round %d: isClosed(p.dial("10.0.0.1")) = false, want true`, round)
			}
			if got := p.ConnLimit.Rejected.Load(); got != round+1 {
				p.t.Errorf("round %d: ConnLimit.Rejected = %v, want %v", round, got, round+1)
			}
			if got := p.Stats.Accepted.Load(); got != 2*round+2 {
				p.t.Errorf("round %d: Stats.Accepted = %v, want %v", round, got, 2*round+2)
			}
			_, _ = first.Close(), second.Close()
			synctest.Wait()
		}
	})
}

func TestPendingConnEvictionOrder(t *testing.T) {
	for _, c := range []struct {
		name   string
		limit  int
		from   []int // last byte of each client's address
		closed []int
	}{
		{"no limit", 0, []int{1, 1, 1}, nil},
		{"one", 1, []int{1, 1, 1}, []int{1, 2}},
		{"the oldest of the client with the most", 3, []int{1, 2, 2, 3}, []int{1}},
	} {
		withTestAcceptor(t, func(a *testAcceptor) { a.PendingConns.MaxPendingConns = c.limit }, func(p *testAcceptor) {
			p.mustOpenTunnel(p.newClient()) // this connection is no longer pending
			for _, from := range c.from {
				p.dial(fmt.Sprint("10.0.0.", from))
			}
			time.Sleep(silentClientDelay + time.Second)
			var closed []int
			for i, conn := range p.clients {
				if isClosed(conn) {
					closed = append(closed, i-1)
				}
			}
			if !slices.Equal(closed, c.closed) || p.PendingConns.EvictedCount.Load() != uint64(len(closed)) {
				p.t.Errorf("%s: %d were closed and %d counted, want %d", c.name, closed,
					p.PendingConns.EvictedCount.Load(), c.closed)
			}
		})
	}
}

func TestCallbackRejectsStreamsUnderOverload(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) {
		// Exhausted from the start.
		a.H2Options = func() h2.Options { return h2.Options{Budget: h2.NewBudget(-1)} }
		a.ShouldRejectStream = func(c *Conn) bool { return c.ID == 1 }
	}, func(p *testAcceptor) {
		_, err := p.openTunnel(p.newClient())
		if e, ok := errors.AsType[*message.ResetError](err); !ok || !e.IsRefusedStream() {
			p.t.Errorf("error of the first client = %v, want REFUSED_STREAM", err)
		}
		p.mustOpenTunnel(p.newClient())
	})
}

// TestIdleTunnelsReleaseGoroutines verifies that a tunnel's goroutine exits
// after the tunnel has been idle for one to two seconds. The Acceptor must
// report each such tunnel to its OnTunnelsReleased callback. It must also
// report the tunnels of a connection that closes.
func TestIdleTunnelsReleaseGoroutines(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) {
		a.OnTunnelsReleased = func(n int) { a.recordEvent(n) }
	}, func(p *testAcceptor) {
		first, second := p.newClient(), p.newClient()
		p.mustOpenTunnel(first)
		time.Sleep(2*time.Second - 1)
		p.checkEvents()
		time.Sleep(time.Nanosecond)
		p.checkEvents("1")
		p.mustOpenTunnel(first)
		p.mustOpenTunnel(second)
		time.Sleep(time.Minute)
		p.checkEvents("2")
		_ = p.clients[0].Close()
		time.Sleep(time.Minute)
		p.checkEvents("3")
	})
}

// TestResumedTunnelsAreSubtracted verifies that a tunnel with occasional requests
// is not reported as more and more released memory.
func TestResumedTunnelsAreSubtracted(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) {
		a.OnTunnelsReleased = func(n int) { a.recordEvent(n) }
		a.Handler = func(s *h2.Stream, _ *Conn) {
			_ = s.WriteHead(&message.Head{Status: 200}, false)
			tunnel := s.AsTunnelConn()
			var serve tunnelResumeCallback
			serve = func() {
				if _, err := tunnel.Read(make([]byte, 1)); err == nil {
					tunnel.(idleTunnel).WaitOrSuspend(serve)
				}
			}
			tunnel.(idleTunnel).WaitOrSuspend(serve)
		}
	}, func(p *testAcceptor) {
		tunnel := p.mustOpenTunnel(p.newClient())
		time.Sleep(time.Minute)
		p.checkEvents("1")
		if _, err := tunnel.Write([]byte{0}); err != nil {
			p.t.Fatal(err)
		}
		time.Sleep(time.Minute)
		p.checkEvents("-1", "1")
	})
}

func TestIdleTunnelsSuspendSoonerUnderLoad(t *testing.T) {
	withTestAcceptor(t, func(a *testAcceptor) {
		a.OnTunnelsReleased = func(n int) { a.recordEvent(n) }
	}, func(p *testAcceptor) {
		for range highLoadGoroutineThreshold {
			go time.Sleep(time.Second)
		}
		p.mustOpenTunnel(p.newClient())
		time.Sleep(time.Second / 2)
		p.checkEvents("1")
	})
}

// TestDrainSendsGoAwayToBusyConnsFirst verifies when a draining Acceptor sends
// GOAWAY. A connection that has opened a stream gets it immediately. Other
// connections get it after NewConnGoAwayDelay. On each connection, open streams
// then have StreamGracePeriod to finish.
func TestDrainSendsGoAwayToBusyConnsFirst(t *testing.T) {
	withTestAcceptor(t, func(*testAcceptor) {}, func(a *testAcceptor) {
		used, unused := a.newClient(), a.newClient()
		tunnels := []message.TransportConn{a.mustOpenTunnel(used)}
		began := time.Now()
		a.Drain(DrainOptions{StreamGracePeriod: 20 * time.Second, NewConnGoAwayDelay: 7 * time.Second})
		time.Sleep(time.Second)
		late := a.newClient()
		if used.CanOpenStream() {
			a.t.Error("the used connection can still open streams, want a GOAWAY")
		}
		tunnels = append(tunnels, a.mustOpenTunnel(unused), a.mustOpenTunnel(late))
		for i, want := range []time.Duration{20 * time.Second, 27 * time.Second, 28 * time.Second} {
			if _, err := io.ReadAll(tunnels[i]); err == nil || time.Since(began) != want {
				a.t.Errorf("tunnel %d ends after %v with %v, want %v", i, time.Since(began), err, want)
			}
		}
	})
}

// noopTunnelHandler is an [h2.SuspendableStreamHandler] that does nothing when
// its idle tunnel is resumed.
type noopTunnelHandler struct{}

func (noopTunnelHandler) Suspend() func() { return func() {} }
