package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A connection is kept for the next request, and a lease says all that a record wants to know of it.
func TestConnectionsAreKept(t *testing.T) {
	told := pod(1)
	told.Hops[1].Connect.Told = true
	inBothVersions(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{told}}, func(f *farm, h *Host) {
		if _, ok := h.TryAcquire(message.HTTP11, nil); ok || !h.Connected().IsZero() {
			f.t.Error("a connection before the first request")
		}
		for i, fresh := range []bool{true, false, false} {
			l := f.lease(h, nil)
			if l.Fresh != fresh || l.Host != h || l.Link.ID != 1 || l.Link.LocalText != internalClient || l.Link.TLS != nil || !l.Way().current() {
				f.t.Errorf("request %d: %+v on %+v", i, l, l.Link)
			}
			if said := l.Told(); said == nil || said.Baggage != "pod at 10.0.0.1:80" {
				f.t.Errorf("request %d: the node has told %+v", i, said)
			}
			use(l, "/")
			time.Sleep(time.Second)
		}
		f.wantConnections(h, "open")
		if !h.Connected().Equal(f.began) || h.Stats.ConnectTotal.Load() != 1 || f.c.Stats.ConnectionsTotal.Load() != 1 || f.m.TunnelConns() != 1 {
			f.t.Errorf("connected at %v, %d times, over %d connections", h.Connected(), h.Stats.ConnectTotal.Load(), f.m.TunnelConns())
		}
	})
}

// The connection that was used last is used next, so that the others run out. One that the endpoint has closed is passed over.
func TestWhichIdleConnectionIsUsed(t *testing.T) {
	onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
		for _, l := range []*Lease{f.lease(h, nil), f.lease(h, nil), f.lease(h, nil)} {
			use(l, "/")
		}
		f.goesOn(h, nil, "3")
		_ = f.visits[2].CloseWrite()
		synctest.Wait()
		f.goesOn(h, nil, "2")
		f.wantConnections(h, "open", "open", "closed at 0s")
		_ = f.visits[0].CloseWrite()
		time.Sleep(15 * time.Second)
		f.wantConnections(h, "closed at 10s", "open", "closed at 0s")
		f.goesOn(h, nil, "2")
	})
}

// An answer that nobody waits for must not become that of the next request.
func TestUnfinishedRequestEndsItsConnection(t *testing.T) {
	onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
		l := f.lease(h, nil)
		if err := l.Stream.WriteHead(&message.Head{Method: "GET", Authority: "a", Path: "/"}, true); err != nil {
			f.t.Error(err)
		}
		l.Release()
		f.wantConnections(h, "reset at 0s")
	})
}

// Idle connections are closed rather too early than too late: endpoints close their side, too.
func TestIdleConnectionsAreClosed(t *testing.T) {
	for _, c := range []struct {
		idle time.Duration
		want string
	}{
		{5 * time.Second, "5s"},
		{35 * time.Second, "35s"},
		{2 * time.Minute, "2m0s"},
		{125 * time.Second, "2m0s"},
		{0, "1h0m0s"},
	} {
		onFarm(t, compiled.Cluster{IdleTimeout: c.idle}, func(f *farm, h *Host) {
			time.Sleep(time.Second / 2)
			f.goesOn(h, nil, "1")
			time.Sleep(61 * time.Minute)
			f.wantConnections(h, "closed at "+c.want)
		})
	}
	inBothVersions(t, compiled.Cluster{IdleTimeout: 5 * time.Second}, func(f *farm, h *Host) {
		for range 4 { // each request begins the time anew
			f.goesOn(h, nil, "1")
			time.Sleep(3100 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		f.goesOn(h, nil, "2")
	})
}

// A cluster whose idle timeout has become long is not looked at each second any more, nor is one that has gone.
func TestOnlyShortTimeoutsAreLookedAtOften(t *testing.T) {
	onFarm(t, compiled.Cluster{IdleTimeout: time.Second}, func(f *farm, _ *Host) {
		for _, idle := range []time.Duration{0, shortIdle, shortIdle + 1, 1} {
			f.push(func(c *compiled.Cluster) { c.IdleTimeout = idle })
			if want := idle == shortIdle || idle == 1; f.m.hasty[f.c] != want || len(f.m.hasty) > 0 != want {
				f.t.Errorf("idle timeout %v: looked at each second: %v", idle, !want)
			}
		}
		f.m.Update(&compiled.Program{})
		if f.m.Prune(); len(f.m.hasty) > 0 {
			f.t.Error("a cluster that has gone is looked at")
		}
	})
}

// grown is a tunnel whose window has grown for a long body.
type grown struct{ message.Conn }

func (grown) Grown() int64 { return 1 }

// An idle tunnel does not keep a large window from others for long.
func TestIdleConnectionGivesItsWindowBack(t *testing.T) {
	onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
		large, usual := f.lease(h, nil), f.lease(h, nil)
		large.c.conn = grown{large.c.conn}
		use(large, "/")
		use(usual, "/")
		time.Sleep(time.Minute)
		f.wantConnections(h, "closed at 20s", "open")
	})
}

func TestMaxConnectionDuration(t *testing.T) {
	inBothVersions(t, compiled.Cluster{MaxConnectionDuration: 5 * time.Second}, func(f *farm, h *Host) {
		f.goesOn(h, nil, "1")
		time.Sleep(4 * time.Second)
		f.goesOn(h, nil, "1")
		l := f.lease(h, nil)
		if l.c != nil { // in HTTP/1.1 it ends with a request
			time.Sleep(time.Second)
		}
		use(l, "/")
		time.Sleep(2 * time.Second)
		f.goesOn(h, nil, "2")
	})
}

// What a push changes of the way to an endpoint holds for the next request, whether the connection was idle or busy. All else leaves them alone.
func TestConnectionsAndPushes(t *testing.T) {
	otherWay := pod(1)
	otherWay.Hops[1].Connect.Authority = "10.0.0.1:81"
	heavier := pod(1)
	heavier.Weight = 2
	for name, c := range map[string]struct {
		change func(*compiled.Cluster)
		kept   bool
	}{
		"another weight":    {func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{heavier} }, true},
		"another endpoint":  {func(c *compiled.Cluster) { c.Endpoints = append(c.Endpoints, pod(2)) }, true},
		"another way":       {func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{otherWay} }, false},
		"names are checked": {func(c *compiled.Cluster) { c.AutoSANValidation = true }, false},
		"other heads":       {func(c *compiled.Cluster) { c.Heads.MaxFields = 50 }, false},
	} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
				busy := f.lease(h, nil)
				f.goesOn(h, nil, "2")
				f.push(c.change)
				if got := use(busy, "/"); got != "1" || !busy.Way().Holds() {
					f.t.Errorf("the request that was under way: %s", got)
				}
				if c.kept {
					f.wantConnections(h, "open", "open")
					return
				}
				f.wantConnections(h, "closed at 0s", "closed at 0s")
				f.goesOn(h, nil, "3")
				f.push(func(*compiled.Cluster) {})
				f.goesOn(h, nil, "3")
			})
			onFarm(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2}, func(f *farm, h *Host) {
				f.goesOn(h, nil, "1")
				f.push(c.change)
				f.goesOn(h, nil, map[bool]string{true: "1", false: "2"}[c.kept])
				time.Sleep(time.Minute)
				if n := h.Stats.ConnectActive.Load(); n != 1 {
					f.t.Errorf("%d connections of HTTP/2", n)
				}
			})
		})
	}
}

// A connection that is being made in the old way carries no request.
func TestWayChangesWhileConnecting(t *testing.T) {
	inBothVersions(t, compiled.Cluster{}, func(f *farm, h *Host) {
		f.opens(500*time.Millisecond, false)
		time.AfterFunc(100*time.Millisecond, func() {
			f.push(func(c *compiled.Cluster) {
				c.Endpoints = []*compiled.Endpoint{pod(1)}
				c.Endpoints[0].Hops[1].Connect.Authority = "new:80"
			})
		})
		f.goesOn(h, nil, "2")
		time.Sleep(time.Minute)
		synctest.Wait()
		if to := f.visits[1].head.Authority; to != "new:80" || h.Stats.ConnectActive.Load() != 1 {
			f.t.Errorf("to %s, with %d connections", to, h.Stats.ConnectActive.Load())
		}
	})
}

// What lasts may go on unless TLS has come to protect its endpoint, or has become stricter.
func TestWhichWaysHold(t *testing.T) {
	hops := func(key string) []compiled.Hop {
		if key == "" {
			return []compiled.Hop{{Dial: "10.0.0.1:80"}}
		}
		return []compiled.Hop{{Dial: "10.0.0.1:80"}, {TLS: &compiled.ClientTLS{Key: key}}}
	}
	kinds := map[string]func(c *compiled.Cluster, key string){
		"listed": func(c *compiled.Cluster, key string) { c.Endpoints = []*compiled.Endpoint{{Key: "e", Hops: hops(key)}} },
		"by address": func(c *compiled.Cluster, key string) {
			c.OriginalDst = &compiled.OriginalDst{Hops: func(netip.AddrPort) []compiled.Hop { return hops(key) }}
		},
		"by name": func(c *compiled.Cluster, key string) {
			c.Dynamic = &compiled.Dynamic{Hops: hops(key)[1:], Port: 80, MaxNames: 1, MaxWaiting: 1, Refresh: time.Hour}
		},
	}
	for _, c := range []struct {
		before, after string // the key of the TLS context
		checks, holds bool
	}{{"", "", false, true}, {"", "", true, true}, {"", "a", false, false}, {"a", "", false, true}, {"a", "a", false, true}, {"a", "a", true, false}, {"a", "b", false, false}} {
		for kind, set := range kinds {
			var cfg compiled.Cluster
			set(&cfg, c.before)
			onFarm(t, cfg, func(f *farm, _ *Host) {
				pick := func() *Host {
					h, err := f.c.Pick(&PickContext{Name: "192.0.2.1", OriginalDst: netip.MustParseAddrPort("192.0.2.1:80")})
					if err != nil {
						f.t.Fatal(err)
					}
					return h
				}
				old := pick()
				way := old.Way()
				if f.push(func(*compiled.Cluster) {}); pick() != old || old.closed {
					f.t.Errorf("%s: a push that changes nothing forgets the host", kind)
				}
				f.push(func(next *compiled.Cluster) { set(next, c.after); next.AutoSANValidation = c.checks })
				now := pick()
				if way.Holds() != c.holds || !now.Way().Holds() || lastTLS(now.Endpoint().Hops) != c.after || old.closed != (kind != "listed") {
					f.t.Errorf("%s, %+v: holds %v, the old host is closed: %v", kind, c, way.Holds(), old.closed)
				}
			})
		}
	}
	if !(Way{}).Holds() {
		t.Error("what has no connection yet has to end")
	}
}

// An endpoint that goes, alone or with its cluster, keeps no connection. What is under way finishes.
func TestEndpointThatGoes(t *testing.T) {
	for name, goes := range map[string]func(*farm){
		"alone": func(f *farm) { f.push(func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{pod(2)} }) },
		"pruned": func(f *farm) {
			f.m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"other": {Name: "other", Endpoints: many(1)}}})
			if f.m.Prune(); len(f.m.All()) != 1 || len(f.m.Get("other").Hosts()) != 1 {
				f.t.Errorf("clusters %v", f.m.All())
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
				busy := f.lease(h, nil)
				f.goesOn(h, nil, "2")
				goes(f)
				f.wantConnections(h, "open", "closed at 0s")
				use(busy, "/")
				f.wantConnections(h, "closed at 0s", "closed at 0s")
				if f.c.hosts[h.Key] != nil {
					f.t.Error("it is remembered")
				}
			})
		})
	}
	onFarm(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2}, func(f *farm, h *Host) {
		f.push(func(c *compiled.Cluster) { c.Endpoints = nil })
		if _, err := h.Acquire(context.Background(), message.HTTP2, nil); err == nil || f.m.TunnelConns() != 0 {
			f.t.Errorf("a connection of HTTP/2 that nobody would close: %v", err)
		}
	})
}

// The addresses that clients ask for are forgotten when they have had neither a request nor a connection for a minute.
func TestDestinationsAreForgotten(t *testing.T) {
	to := &compiled.OriginalDst{Hops: func(netip.AddrPort) []compiled.Hop { return pod(1).Hops }, Display: func(a netip.AddrPort) string { return "via/" + a.String() }}
	for _, c := range []struct {
		what  string
		do    func(*farm, *Host)
		stays time.Duration
	}{
		{"a session", func(f *farm, h *Host) { _, _ = h.Connect(context.Background(), nil) }, 70 * time.Second},
		{"a connection that has ended", func(f *farm, h *Host) { f.lease(h, nil).Release() }, 70 * time.Second},
		{"an idle connection", func(f *farm, h *Host) { use(f.lease(h, nil), "/") }, 5 * time.Minute},
		{"a request", func(_ *farm, h *Host) { h.Begin(); time.AfterFunc(175*time.Second, h.End) }, 3 * time.Minute},
	} {
		onFarm(t, compiled.Cluster{OriginalDst: to, IdleTimeout: 5 * time.Minute}, func(f *farm, _ *Host) {
			pick := &PickContext{OriginalDst: netip.MustParseAddrPort("10.0.0.1:80")}
			h, _ := f.c.Pick(pick)
			if e := h.Endpoint(); h.Display() != "via/10.0.0.1:80" || e.Address != pick.OriginalDst || e.Weight != 1 {
				f.t.Errorf("%+v", e)
			}
			c.do(f, h)
			time.Sleep(c.stays - time.Second)
			if again, _ := f.c.Pick(pick); again != h {
				f.t.Errorf("%s: forgotten before %v", c.what, c.stays)
			}
			time.Sleep(2 * time.Second)
			synctest.Wait()
			if again, _ := f.c.Pick(pick); again == h || !h.closed {
				f.t.Errorf("%s: remembered after %v", c.what, c.stays)
			}
		})
	}
}

// Of the idle connections that belong to single names the oldest gives way: to the hundredth other one, or at max_connections.
func TestBoundConnectionsGiveWay(t *testing.T) {
	name := func(i int) *Binding { return &Binding{Server: fmt.Sprint(i)} }
	onFarm(t, compiled.Cluster{}, func(f *farm, h *Host) {
		for i := 1; i <= maxBound+1; i++ {
			f.goesOn(h, name(i), fmt.Sprint(i))
		}
		f.wantConnections(h, append([]string{"closed at 0s"}, slices.Repeat([]string{"open"}, maxBound)...)...)
		f.goesOn(h, name(2), "2")
	})
	onFarm(t, compiled.Cluster{Limits: compiled.CircuitBreakers{MaxConnections: 1}}, func(f *farm, h *Host) {
		f.goesOn(h, name(1), "1")
		busy := f.lease(h, name(2))
		f.wantConnections(h, "closed at 0s", "open")
		if _, err := h.Acquire(context.Background(), message.HTTP11, name(3)); !errors.Is(err, ErrOverflow) {
			f.t.Errorf("when the only one is busy: %v", err)
		}
		busy.Release()
	})
	onFarm(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2}, func(f *farm, h *Host) {
		for i := 1; i < maxBound; i++ {
			go use(f.lease(h, name(i)), "/slow")
			synctest.Wait()
		}
		f.goesOn(h, name(100), "100")
		f.goesOn(h, name(100), "100")
		f.goesOn(h, name(101), "101") // in the place of the only one without a request
		time.Sleep(30 * time.Second)
		synctest.Wait()
		if n := h.Stats.ConnectActive.Load(); n != maxBound || f.visits[99].ended == "" {
			f.t.Errorf("%d connections; the idle one: %q", n, f.visits[99].ended)
		}
	})
}

func TestLimitsOfAnswers(t *testing.T) {
	for _, heads := range []compiled.AnswerHeads{{MaxFields: 1}, {MaxBytes: 1024}} {
		inBothVersions(t, compiled.Cluster{Heads: heads}, func(f *farm, h *Host) {
			if got := use(f.lease(h, nil), "/long"); !strings.Contains(got, "head") {
				f.t.Errorf("%+v: %s", heads, got)
			}
		})
	}
}

func TestWhichVersionIsSpoken(t *testing.T) {
	one, two := message.HTTP11, message.HTTP2
	for protocol, want := range map[compiled.Protocol][2]message.Version{compiled.UpstreamHTTP1: {one, one}, compiled.UpstreamHTTP2: {two, two}, compiled.UseDownstream: {one, two}} {
		onFarm(t, compiled.Cluster{Protocol: protocol}, func(f *farm, h *Host) {
			for i, client := range []message.Version{one, two} {
				l, err := h.Acquire(context.Background(), client, nil)
				if err != nil || l.Stream.Version() != want[i] || l.Told() != nil {
					f.t.Fatalf("protocol %d for a client of %v: %+v, %v", protocol, client, l, err)
				}
				use(&l, "/")
			}
		})
	}
}
