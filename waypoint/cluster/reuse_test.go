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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestConnectionsAreReused verifies that a connection is pooled for the next
// request, and that each request gets the connection details that telemetry
// needs.
func TestConnectionsAreReused(t *testing.T) {
	withPeerInfo := podEndpoint(1)
	withPeerInfo.Hops[1].Connect.WantsPeerInfo = true
	withBothHTTPVersions(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{withPeerInfo}},
		func(f *fakeKubernetesNode, h *Host) {
			if _, ok := h.TryAcquireStream(message.HTTP11, nil); ok || !h.LastConnected().IsZero() {
				f.t.Error("the host has a connection before the first request, want none")
			}
			for i, fresh := range []bool{true, false, false} {
				l := f.acquireUpstreamStream(h, nil)
				if l.IsNewConn != fresh {
					f.t.Errorf("request %d: IsNewConn = %v, want %v", i, l.IsNewConn, fresh)
				}
				if l.Host != h {
					f.t.Errorf("request %d: Host = %p, want %p", i, l.Host, h)
				}
				if l.ConnTelemetry.ID != 1 {
					f.t.Errorf("request %d: connection ID = %d, want 1", i, l.ConnTelemetry.ID)
				}
				if want := envoyInternalClientAddress; l.ConnTelemetry.LocalText != want {
					f.t.Errorf("request %d: local address = %q, want %q", i, l.ConnTelemetry.LocalText, want)
				}
				if l.ConnTelemetry.TLS != nil {
					f.t.Errorf("request %d: TLS = %+v, want nil", i, l.ConnTelemetry.TLS)
				}
				if !l.SettingsVersion().isUpToDate() {
					f.t.Errorf("request %d: the lease's settings are out of date", i)
				}
				if info := l.PeerInfo(); info == nil || info.Baggage != "pod at 10.0.0.1:80" {
					f.t.Errorf(`request %d: PeerInfo() = %+v, want the baggage "pod at 10.0.0.1:80"`, i, info)
				}
				sendRequestAndReleaseStream(l, "/")
				time.Sleep(time.Second)
			}
			f.checkConnectionStates(h, "open")
			if got := h.LastConnected(); !got.Equal(f.startTime) {
				f.t.Errorf("LastConnected() = %v, want %v", got, f.startTime)
			}
			if got := h.Stats.ConnectTotal.Load(); got != 1 {
				f.t.Errorf("the host's ConnectTotal = %d, want 1", got)
			}
			if got := f.manager.TunnelConnCount(); got != 1 {
				f.t.Errorf("TunnelConnCount() = %d, want 1", got)
			}
			if got := f.cluster.Stats.ConnectionsTotal.Load(); got != 1 {
				f.t.Errorf("the cluster's ConnectionsTotal = %d, want 1", got)
			}
		})
}

// TestMostRecentIdleConnectionIsReused verifies that idle connections are
// reused in LIFO order, so that surplus ones time out. A connection that the
// endpoint has closed is skipped.
func TestMostRecentIdleConnectionIsReused(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		for _, l := range []*Lease{
			f.acquireUpstreamStream(h, nil), f.acquireUpstreamStream(h, nil), f.acquireUpstreamStream(h, nil),
		} {
			sendRequestAndReleaseStream(l, "/")
		}
		f.checkRequestUsesConn(h, nil, "3")
		_ = f.tunnels[2].CloseWrite()
		synctest.Wait()
		f.checkRequestUsesConn(h, nil, "2")
		f.checkConnectionStates(h, "open", "open", "closed at 0s")
		_ = f.tunnels[0].CloseWrite()
		time.Sleep(15 * time.Second)
		f.checkConnectionStates(h, "closed at 10s", "open", "closed at 0s")
		f.checkRequestUsesConn(h, nil, "2")
	})
}

// TestUnfinishedRequestEndsItsConnection verifies that the response to an
// abandoned request cannot be mistaken for the response to the next request.
func TestUnfinishedRequestEndsItsConnection(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		l := f.acquireUpstreamStream(h, nil)
		if err := l.Stream.WriteHead(&message.Head{Method: "GET", Authority: "a", Path: "/"}, true); err != nil {
			f.t.Error(err)
		}
		l.Release()
		f.checkConnectionStates(h, "reset at 0s")
	})
}

// TestIdleConnectionsAreClosed verifies that an idle upstream connection is
// closed no later than its idle timeout. Closing it a few seconds sooner is
// preferable to closing it late, because endpoints have idle timeouts too.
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
		runWithFakeKubernetesNode(t, compiled.Cluster{IdleTimeout: c.idle}, func(f *fakeKubernetesNode, h *Host) {
			time.Sleep(time.Second / 2)
			f.checkRequestUsesConn(h, nil, "1")
			time.Sleep(61 * time.Minute)
			f.checkConnectionStates(h, "closed at "+c.want)
		})
	}
	withBothHTTPVersions(t, compiled.Cluster{IdleTimeout: 5 * time.Second}, func(f *fakeKubernetesNode, h *Host) {
		for range 4 { // each request restarts the idle timer
			f.checkRequestUsesConn(h, nil, "1")
			time.Sleep(3100 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		f.checkRequestUsesConn(h, nil, "2")
	})
}

// TestOnlyShortIdleTimeoutEnablesFrequentChecks verifies that only clusters
// with a short idle timeout are checked for idle connections every second. The
// frequent check must stop when the timeout becomes long or the cluster is
// removed.
func TestOnlyShortIdleTimeoutEnablesFrequentChecks(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{IdleTimeout: time.Second}, func(f *fakeKubernetesNode, _ *Host) {
		for _, idle := range []time.Duration{0, shortIdleTimeout, shortIdleTimeout + 1, 1} {
			f.pushConfig(func(c *compiled.Cluster) { c.IdleTimeout = idle })
			want := idle == shortIdleTimeout || idle == 1
			if f.manager.shortIdle[f.cluster] != want || len(f.manager.shortIdle) > 0 != want {
				f.t.Errorf("idle timeout %v: checked every second = %v, want %v", idle, !want, want)
			}
		}
		f.manager.Update(&compiled.Config{})
		f.manager.PruneRemovedClusters()
		if len(f.manager.shortIdle) > 0 {
			f.t.Error("a pruned cluster is still checked for idle connections, want it removed")
		}
	})
}

func TestMaxConnectionDuration(t *testing.T) {
	withBothHTTPVersions(t, compiled.Cluster{MaxConnectionDuration: 5 * time.Second},
		func(f *fakeKubernetesNode, h *Host) {
			f.checkRequestUsesConn(h, nil, "1")
			time.Sleep(4 * time.Second)
			f.checkRequestUsesConn(h, nil, "1")
			l := f.acquireUpstreamStream(h, nil)
			if l.http1Conn != nil { // HTTP/1.1 checks the age on Release
				time.Sleep(time.Second)
			}
			sendRequestAndReleaseStream(l, "/")
			time.Sleep(2 * time.Second)
			f.checkRequestUsesConn(h, nil, "2")
		})
}

// TestDialSettingsChangeReplacesConnections verifies that a push that changes
// the dial settings applies to the next request, whether the old connection was
// idle or busy. Other changes keep the connections.
func TestDialSettingsChangeReplacesConnections(t *testing.T) {
	otherHops := podEndpoint(1)
	otherHops.Hops[1].Connect.Authority = "10.0.0.1:81"
	heavier := podEndpoint(1)
	heavier.Weight = 2
	for name, c := range map[string]struct {
		change func(*compiled.Cluster)
		kept   bool
	}{
		"another weight":    {func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{heavier} }, true},
		"another endpoint":  {func(c *compiled.Cluster) { c.Endpoints = append(c.Endpoints, podEndpoint(2)) }, true},
		"another way":       {func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{otherHops} }, false},
		"names are checked": {func(c *compiled.Cluster) { c.AutoSANValidation = true }, false},
		"other heads":       {func(c *compiled.Cluster) { c.Headers.MaxCount = 50 }, false},
	} {
		t.Run(name, func(t *testing.T) {
			runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
				busy := f.acquireUpstreamStream(h, nil)
				f.checkRequestUsesConn(h, nil, "2")
				f.pushConfig(c.change)
				got := sendRequestAndReleaseStream(busy, "/")
				if got != "1" || !busy.SettingsVersion().HasCurrentTLS() {
					f.t.Errorf(`response of the request in flight = %s, want "1" on a still valid connection`, got)
				}
				if c.kept {
					f.checkConnectionStates(h, "open", "open")
					return
				}
				f.checkConnectionStates(h, "closed at 0s", "closed at 0s")
				f.checkRequestUsesConn(h, nil, "3")
				f.pushConfig(func(*compiled.Cluster) {})
				f.checkRequestUsesConn(h, nil, "3")
			})
			runWithFakeKubernetesNode(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2},
				func(f *fakeKubernetesNode, h *Host) {
					f.checkRequestUsesConn(h, nil, "1")
					f.pushConfig(c.change)
					f.checkRequestUsesConn(h, nil, map[bool]string{true: "1", false: "2"}[c.kept])
					time.Sleep(time.Minute)
					if n := h.Stats.ConnectActive.Load(); n != 1 {
						f.t.Errorf("got %d HTTP/2 connections, want 1", n)
					}
				})
		})
	}
}

// TestSettingsChangeDuringDialDiscardsConnection verifies that a connection
// whose settings changed while it was being dialed carries no request.
func TestSettingsChangeDuringDialDiscardsConnection(t *testing.T) {
	withBothHTTPVersions(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(500*time.Millisecond, false)
		time.AfterFunc(100*time.Millisecond, func() {
			f.pushConfig(func(c *compiled.Cluster) {
				c.Endpoints = []*compiled.Endpoint{podEndpoint(1)}
				c.Endpoints[0].Hops[1].Connect.Authority = "new:80"
			})
		})
		f.checkRequestUsesConn(h, nil, "2")
		time.Sleep(time.Minute)
		synctest.Wait()
		if to := f.tunnels[1].authority; to != "new:80" || h.Stats.ConnectActive.Load() != 1 {
			f.t.Errorf("CONNECT to %s with %d connections, want new:80 and 1", to, h.Stats.ConnectActive.Load())
		}
	})
}

// TestLongLivedStreamsSurviveUnlessTLSGetsStricter verifies that long-lived
// streams may continue unless TLS to their endpoint was enabled or tightened.
func TestLongLivedStreamsSurviveUnlessTLSGetsStricter(t *testing.T) {
	hops := func(key string) []compiled.Hop {
		if key == "" {
			return []compiled.Hop{{Dial: "10.0.0.1:80"}}
		}
		return []compiled.Hop{{Dial: "10.0.0.1:80"}, {TLS: &compiled.ClientTLS{Key: key}}}
	}
	kinds := map[string]func(c *compiled.Cluster, key string){
		"listed": func(c *compiled.Cluster, key string) {
			c.Endpoints = []*compiled.Endpoint{{Key: "e", Hops: hops(key)}}
		},
		"by address": func(c *compiled.Cluster, key string) {
			c.OriginalDst = &compiled.OriginalDst{Hops: func(netip.AddrPort) []compiled.Hop { return hops(key) }}
		},
		"by name": func(c *compiled.Cluster, key string) {
			c.DynamicDNS = &compiled.DynamicDNS{
				Hops:               hops(key)[1:],
				DefaultPort:        80,
				MaxNames:           1,
				MaxPendingRequests: 1,
				Refresh:            time.Hour,
			}
		},
	}
	for _, c := range []struct {
		before, after string // keys of the TLS context
		checks, holds bool
	}{
		{"", "", false, true}, {"", "", true, true}, {"", "a", false, false}, {"a", "", false, true},
		{"a", "a", false, true}, {"a", "a", true, false}, {"a", "b", false, false},
	} {
		for kind, set := range kinds {
			var cfg compiled.Cluster
			set(&cfg, c.before)
			runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, _ *Host) {
				pick := func() *Host {
					h, err := f.cluster.PickHost(&PickContext{
						DynamicDNSHost: "192.0.2.1",
						OriginalDst:    netip.MustParseAddrPort("192.0.2.1:80"),
					})
					testutil.NoError(f.t, err)
					return h
				}
				old := pick()
				gen := old.SettingsVersion()
				f.pushConfig(func(*compiled.Cluster) {})
				if pick() != old || old.closed {
					f.t.Errorf("%s: an identical push replaced or closed the host, want it kept", kind)
				}
				f.pushConfig(func(next *compiled.Cluster) {
					set(next, c.after)
					next.AutoSANValidation = c.checks
				})
				now := pick()
				if gen.HasCurrentTLS() != c.holds || old.closed != (kind != "listed") {
					f.t.Errorf("%s, %+v: stream still valid = %v, old host closed = %v, want %v and %v",
						kind, c, gen.HasCurrentTLS(), old.closed, c.holds, kind != "listed")
				} else if !now.SettingsVersion().HasCurrentTLS() {
					f.t.Errorf("%s, %+v: the new host's TLS settings are not current", kind, c)
				} else if endpointTLSKey(now.Endpoint().Hops) != c.after {
					f.t.Errorf("%s, %+v: TLS key = %v, want %v", kind, c, endpointTLSKey(now.Endpoint().Hops), c.after)
				}
			})
		}
	}
	if !(SettingsVersion{}).HasCurrentTLS() {
		t.Error("HasCurrentTLS() of the zero version = false, want true")
	}
}

// TestRemovedEndpointClosesConnections verifies that an endpoint that is
// removed, alone or with its cluster, keeps no connections after its in-flight
// requests finish.
func TestRemovedEndpointClosesConnections(t *testing.T) {
	for name, remove := range map[string]func(*fakeKubernetesNode){
		"alone": func(f *fakeKubernetesNode) {
			f.pushConfig(func(c *compiled.Cluster) { c.Endpoints = []*compiled.Endpoint{podEndpoint(2)} })
		},
		"pruned": func(f *fakeKubernetesNode) {
			f.manager.Update(&compiled.Config{
				Clusters: map[string]*compiled.Cluster{"other": {Name: "other", Endpoints: makeEndpoints(1)}},
			})
			f.manager.PruneRemovedClusters()
			if len(f.manager.All()) != 1 || len(f.manager.Get("other").Hosts()) != 1 {
				f.t.Errorf(`clusters after pruning = %v, want only "other" with one host`, f.manager.All())
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
				busy := f.acquireUpstreamStream(h, nil)
				f.checkRequestUsesConn(h, nil, "2")
				remove(f)
				f.checkConnectionStates(h, "open", "closed at 0s")
				sendRequestAndReleaseStream(busy, "/")
				f.checkConnectionStates(h, "closed at 0s", "closed at 0s")
				if f.cluster.hosts[h.EndpointKey] != nil {
					f.t.Error("the removed host is still in the cluster, want it deleted")
				}
			})
		})
	}
	runWithFakeKubernetesNode(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2},
		func(f *fakeKubernetesNode, h *Host) {
			f.pushConfig(func(c *compiled.Cluster) { c.Endpoints = nil })
			_, err := h.AcquireStream(context.Background(), message.HTTP2, nil)
			if err == nil || f.manager.TunnelConnCount() != 0 {
				f.t.Errorf("AcquireStream() on a removed host = %v, want an error and no tunnel connection", err)
			}
		})
}

// TestUnusedOriginalDstHostsExpire verifies that an ORIGINAL_DST host is
// removed once it has no requests or connections and has been unused for a
// minute.
func TestUnusedOriginalDstHostsExpire(t *testing.T) {
	to := &compiled.OriginalDst{
		Hops:        func(netip.AddrPort) []compiled.Hop { return podEndpoint(1).Hops },
		DisplayName: func(a netip.AddrPort) string { return "via/" + a.String() },
	}
	for _, c := range []struct {
		name  string
		do    func(*fakeKubernetesNode, *Host)
		stays time.Duration
	}{
		{
			"a session", func(f *fakeKubernetesNode, h *Host) { _, _ = h.Connect(context.Background(), nil) },
			70 * time.Second,
		},
		{
			"a connection that has ended",
			func(f *fakeKubernetesNode, h *Host) {
				l := f.acquireUpstreamStream(h, nil)
				l.Stream.Reset(message.Cancel)
				l.Release()
			},
			70 * time.Second,
		},
		{
			"an idle connection", func(f *fakeKubernetesNode, h *Host) {
				sendRequestAndReleaseStream(f.acquireUpstreamStream(h, nil), "/")
			},
			5 * time.Minute,
		},
		{
			"a request", func(_ *fakeKubernetesNode, h *Host) {
				h.BeginRequest()
				time.AfterFunc(175*time.Second, h.EndRequest)
			},
			3 * time.Minute,
		},
	} {
		runWithFakeKubernetesNode(t, compiled.Cluster{OriginalDst: to, IdleTimeout: 5 * time.Minute},
			func(f *fakeKubernetesNode, _ *Host) {
				pick := &PickContext{OriginalDst: netip.MustParseAddrPort("10.0.0.1:80")}
				h, _ := f.cluster.PickHost(pick)
				if e := h.Endpoint(); e.Address != pick.OriginalDst || e.Weight != 1 {
					f.t.Errorf("endpoint = %+v, want via/10.0.0.1:80 with the original destination and weight 1", e)
				} else if h.DisplayName() != "via/10.0.0.1:80" {
					f.t.Errorf("DisplayName() = %s, want via/10.0.0.1:80", h.DisplayName())
				}
				c.do(f, h)
				time.Sleep(c.stays - time.Second)
				if again, _ := f.cluster.PickHost(pick); again != h {
					f.t.Errorf("%s: the host expired before %v, want it kept", c.name, c.stays)
				}
				time.Sleep(2 * time.Second)
				synctest.Wait()
				if again, _ := f.cluster.PickHost(pick); again == h || !h.closed {
					f.t.Errorf("%s: the host is still cached after %v, want it closed", c.name, c.stays)
				}
			})
	}
}

// TestOldestPerSNIConnectionIsClosedAtLimit covers idle connections that are
// reserved for one server name or client address. It verifies that the oldest
// one is closed when the limit on such connections or max_connections is
// reached.
func TestOldestPerSNIConnectionIsClosedAtLimit(t *testing.T) {
	name := func(i int) *PoolKey { return &PoolKey{ServerName: fmt.Sprint(i)} }
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		for i := 1; i <= maxIdleDedicatedConns+1; i++ {
			f.checkRequestUsesConn(h, name(i), fmt.Sprint(i))
		}
		f.checkConnectionStates(h,
			append([]string{"closed at 0s"}, slices.Repeat([]string{"open"}, maxIdleDedicatedConns)...)...)
		f.checkRequestUsesConn(h, name(2), "2")
	})
	runWithFakeKubernetesNode(t, compiled.Cluster{CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1}},
		func(f *fakeKubernetesNode, h *Host) {
			f.checkRequestUsesConn(h, name(1), "1")
			busy := f.acquireUpstreamStream(h, name(2))
			f.checkConnectionStates(h, "closed at 0s", "open")
			_, err := h.AcquireStream(context.Background(), message.HTTP11, name(3))
			if !errors.Is(err, ErrOverflow) {
				f.t.Errorf("AcquireStream() with the only connection busy = %v, want ErrOverflow", err)
			}
			busy.Release()
		})
	runWithFakeKubernetesNode(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2},
		func(f *fakeKubernetesNode, h *Host) {
			for i := 1; i < maxIdleDedicatedConns; i++ {
				go sendRequestAndReleaseStream(f.acquireUpstreamStream(h, name(i)), "/slow")
				synctest.Wait()
			}
			f.checkRequestUsesConn(h, name(100), "100")
			f.checkRequestUsesConn(h, name(100), "100")
			f.checkRequestUsesConn(h, name(101), "101") // evicts the only idle connection
			time.Sleep(30 * time.Second)
			synctest.Wait()
			n := h.Stats.ConnectActive.Load()
			if n != maxIdleDedicatedConns || f.tunnels[99].closeDescription == "" {
				f.t.Errorf("got %d connections and idle connection state %q, want %v and closed",
					n, f.tunnels[99].closeDescription, maxIdleDedicatedConns)
			}
		})
}

func TestResponseHeaderLimits(t *testing.T) {
	for _, heads := range []compiled.UpstreamHeaderOptions{{MaxCount: 1}, {MaxBytes: 1024}} {
		withBothHTTPVersions(t, compiled.Cluster{Headers: heads}, func(f *fakeKubernetesNode, h *Host) {
			got := sendRequestAndReleaseStream(f.acquireUpstreamStream(h, nil), "/long")
			if !strings.Contains(got, "head") {
				f.t.Errorf("with limits %+v: GET /long = %s, want an error about the response headers", heads, got)
			}
		})
	}
}

func TestUpstreamHTTPVersion(t *testing.T) {
	one, two := message.HTTP11, message.HTTP2
	for protocol, want := range map[compiled.Protocol][2]message.Version{
		compiled.UpstreamHTTP1: {one, one}, compiled.UpstreamHTTP2: {two, two}, compiled.UseDownstream: {one, two},
	} {
		runWithFakeKubernetesNode(t, compiled.Cluster{Protocol: protocol}, func(f *fakeKubernetesNode, h *Host) {
			for i, client := range []message.Version{one, two} {
				l, err := h.AcquireStream(context.Background(), client, nil)
				if err != nil {
					f.t.Fatalf("protocol %d with a %v client: AcquireStream(): %v", protocol, client, err)
				}
				if got := l.Stream.Version(); got != want[i] {
					f.t.Fatalf("protocol %d with a %v client: version = %v, want %v", protocol, client, got, want[i])
				}
				if got := l.PeerInfo(); got != nil {
					f.t.Fatalf("protocol %d with a %v client: PeerInfo() = %+v, want nil", protocol, client, got)
				}
				sendRequestAndReleaseStream(&l, "/")
			}
		})
	}
}
