package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestConnectFailureAtEachProtocolLayer makes each layer of an upstream
// connection (TCP, TLS, CONNECT) fail in turn. It verifies that the error names
// the layer, that the failure is counted, and that no connection stays open.
func TestConnectFailureAtEachProtocolLayer(t *testing.T) {
	secure := func(key string) compiled.Hop { return compiled.Hop{TLS: &compiled.ClientTLS{Key: key}} }
	closedPort := compiled.Hop{Dial: "nobody"}
	for _, c := range []struct {
		hops    []compiled.Hop
		delay   time.Duration
		rejects bool
		want    string
		timeout bool
		left    []string
	}{
		{want: "config: endpoint has no address"},
		{hops: []compiled.Hop{closedPort}, want: "dial nobody: connection refused"},
		{hops: []compiled.Hop{closedPort, secure("a")}, want: "dial nobody: connection refused"},
		{hops: []compiled.Hop{closedPort, {ProxyProtocol: compiled.ProxyV1}}, want: "dial nobody: connection refused"},
		{hops: []compiled.Hop{closedPort, podEndpoint(1).Hops[1]}, want: "dial nobody: connection refused"},
		{hops: podEndpoint(1).Hops, rejects: true, want: "CONNECT 10.0.0.1:80: CONNECT failed with status 503"},
		{
			hops:    podEndpoint(1).Hops,
			delay:   time.Second,
			want:    "CONNECT 10.0.0.1:80: no response to CONNECT: context deadline exceeded",
			timeout: true,
		},
		{hops: podEndpoint(1, secure("none")).Hops, want: "TLS: no certificate", left: []string{"reset at 0s"}},
	} {
		withBothHTTPVersions(t, compiled.Cluster{
			ConnectTimeout: 200 * time.Millisecond,
			Endpoints:      []*compiled.Endpoint{{Key: "e", Hops: c.hops}},
		}, func(f *fakeKubernetesNode, h *Host) {
			f.setTunnelBehavior(c.delay, c.rejects)
			_, err := h.AcquireStream(context.Background(), message.HTTP11, nil)
			ce, ok := errors.AsType[*ConnectError](err)
			if !ok {
				f.t.Fatalf("%s: AcquireStream() error = %#v, want a *ConnectError", c.want, err)
			}
			if err.Error() != c.want {
				f.t.Errorf("AcquireStream() error = %q, want %q", err, c.want)
			}
			if ce.TimedOut != c.timeout {
				f.t.Errorf("%s: TimedOut = %v, want %v", c.want, ce.TimedOut, c.timeout)
			}
			if want := len(c.hops) == 1; ce.dialedDirectly != want {
				f.t.Errorf("%s: dialedDirectly = %v, want %v", c.want, ce.dialedDirectly, want)
			}
			if took := time.Since(f.startTime); c.timeout != (took == 200*time.Millisecond) {
				f.t.Errorf("%s: failed after %v, want failure at the 200ms timeout = %v", c.want, took, c.timeout)
			}
			if got := h.Stats.ConnectFail.Load(); got != 1 {
				f.t.Errorf("%s: Stats.ConnectFail = %v, want 1", c.want, got)
			}
			if got := f.cluster.Stats.ConnectFailures.Load(); got != 1 {
				f.t.Errorf("%s: cluster.Stats.ConnectFailures = %v, want 1", c.want, got)
			}
			if got := h.Stats.ConnectTotal.Load(); got != 0 {
				f.t.Errorf("%s: Stats.ConnectTotal = %v, want 0", c.want, got)
			}
			if !h.LastConnected().IsZero() {
				f.t.Errorf("%s: LastConnected().IsZero() = false, want true", c.want)
			}
			f.checkConnectionStates(h, c.left...)
		})
	}
	invalid := podEndpoint(1)
	invalid.ConfigErr = errors.New("a socket that is not known")
	runWithFakeKubernetesNode(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{invalid}},
		func(f *fakeKubernetesNode, h *Host) {
			if _, err := h.Connect(context.Background(), nil); !errors.Is(err, invalid.ConfigErr) {
				f.t.Errorf("Connect() to an unsupported endpoint = %v, want %v", err, invalid.ConfigErr)
			}
			_, err := f.cluster.Connect(context.Background())
			if !errors.Is(err, ErrNoHealthyHost) || f.cluster.Stats.NoHealthyHostErrors.Load() != 1 {
				f.t.Errorf("cluster Connect() = %v, want a counted ErrNoHealthyHost", err)
			}
		})
}

// dialerFunc adapts a function to the dialer interface in [Options].
type dialerFunc func(ctx context.Context, address string) (net.Conn, error)

func (d dialerFunc) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return d(ctx, address)
}

// TestProxyProtocolHeaderIsSent verifies that the PROXY header is the first
// data on the connection and carries the client's address.
func TestProxyProtocolHeaderIsSent(t *testing.T) {
	received := make(chan string, 1)
	m := NewManager(Options{Dialer: dialerFunc(func(context.Context, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		go func() {
			all, _ := io.ReadAll(theirs)
			received <- string(all)
		}()
		return ours, nil
	})})
	defer m.Close()
	m.Update(&compiled.Config{
		Clusters: map[string]*compiled.Cluster{"c": {
			SendsProxyHeader: true,
			Endpoints: []*compiled.Endpoint{
				{Key: "e", Hops: []compiled.Hop{{Dial: "e"}, {ProxyProtocol: compiled.ProxyV1}}},
			},
		}},
	})
	c, client, local := m.Get("c"), netip.MustParseAddrPort("10.0.0.9:4321"), netip.MustParseAddrPort("10.96.0.1:80")
	for k, want := range map[*PoolKey]string{
		c.TCPPoolKey(client,
			local): "PROXY TCP4 10.0.0.9 10.96.0.1 4321 80\r\n",
		c.RequestPoolKey(&message.Head{Authority: "a"}, client,
			local): "PROXY TCP4 10.0.0.9 10.96.0.1 4321 80\r\n",
		c.TCPPoolKey(client, netip.AddrPort{}): "PROXY UNKNOWN\r\n",
		c.TCPPoolKey(netip.AddrPort{}, local):  "PROXY UNKNOWN\r\n",
	} {
		conn, err := c.Hosts()[0].Connect(context.Background(), k)
		testutil.NoError(t, err)
		_ = conn.Close()
		if got := <-received; got != want || k.ServerName != "" {
			t.Errorf("backend %+v received %q, want %q and no server name", k, got, want)
		}
	}
}

// TestClusterOptionsDetermineConnPoolKey tests cluster options, such as
// auto_sni, that reserve an upstream connection for one server name or client
// address. Each option must set only the fields of [PoolKey] that it needs.
func TestClusterOptionsDetermineConnPoolKey(t *testing.T) {
	client := netip.MustParseAddrPort("10.0.0.9:4321")
	for _, c := range []struct {
		cfg  compiled.Cluster
		want PoolKey
	}{
		{
			compiled.Cluster{AutoSNI: true, SNIHeader: "x-empty"},
			PoolKey{ServerName: "a.example", SendSNI: true},
		},
		{
			compiled.Cluster{AutoSANValidation: true},
			PoolKey{ServerName: "a.example", VerifyServerName: true},
		},
		{compiled.Cluster{SendsProxyHeader: true}, PoolKey{ClientAddr: client, LocalAddr: client}},
	} {
		_, cluster := newSingleCluster(t, &c.cfg)
		k := cluster.RequestPoolKey(&message.Head{
			Authority: "a.example",
			Fields:    *makeHeaders("x-empty", ""),
		},
			client, client)
		names := k.tlsOptions("pod")
		if *k != c.want {
			t.Errorf("RequestPoolKey() = %+v, want %+v", *k, c.want)
		}
		if names.HostName != "pod" {
			t.Errorf(`key %+v: HostName = %q, want "pod"`, *k, names.HostName)
		}
		if (names.SNI != "") != k.SendSNI {
			t.Errorf("key %+v: SNI = %q, want one only with SendSNI", *k, names.SNI)
		}
		if (names.ExpectedServerNames != nil) != k.VerifyServerName {
			t.Errorf("key %+v: ExpectedServerNames = %q, want some only with VerifyServerName",
				*k, names.ExpectedServerNames)
		}
	}
	if _, c := newSingleCluster(t, &compiled.Cluster{}); c.TCPPoolKey(client, client) != nil {
		t.Error("TCPPoolKey() without per-client options returned a key, want nil")
	}
}

// TestPoolKeysDifferByConnectionLayers verifies that different lists of
// connection layers (TCP, TLS, CONNECT) get different pool keys. Otherwise a
// request could use a connection with the wrong identity or destination.
func TestPoolKeysDifferByConnectionLayers(t *testing.T) {
	a, b := compiled.Hop{Dial: "a"}, compiled.Hop{Dial: "b"}
	one, two := compiled.Hop{TLS: &compiled.ClientTLS{Key: "1"}}, compiled.Hop{TLS: &compiled.ClientTLS{Key: "2"}}
	through := func(c compiled.ConnectRequest) compiled.Hop { return compiled.Hop{Connect: &c} }
	x := through(compiled.ConnectRequest{Authority: "x"})
	seen := map[string]int{}
	for i, hops := range [][]compiled.Hop{
		{}, {a}, {b}, {a, one}, {a, two}, {b, one}, {a, x}, {x, one}, {a, one, x}, {b, one, x}, {a, two, x},
		{a, one, x, one}, {a, one, x, two},
		{a, one, through(compiled.ConnectRequest{Authority: "y"})},
		{a, one, through(compiled.ConnectRequest{Authority: "x", UsePost: true})},
		{a, one, through(compiled.ConnectRequest{Authority: "x", Headers: []header.Field{{Name: "n", Value: "v"}}})},
		{a, {ProxyProtocol: compiled.ProxyV1}}, {a, {ProxyProtocol: compiled.ProxyV2}},
		{through(compiled.ConnectRequest{Authority: "y"}), one},
	} {
		if other, ok := seen[computeConnPoolKey(hops)]; ok {
			t.Errorf("hop lists %d and %d have the same pool key, want distinct keys", other, i)
		}
		seen[computeConnPoolKey(hops)] = i
	}
}

// TestProxyOriginatedRequestsUpdateCounters verifies that a request that the
// proxy itself originates updates the cluster's request counters, on success
// and on every error path.
func TestProxyOriginatedRequestsUpdateCounters(t *testing.T) {
	ejects := testOutlierConfig()
	ejects.Consecutive5xx = 1
	ejects.MaxEjectionPercent = 100
	cfg := compiled.Cluster{
		Outlier:         ejects,
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 9, MaxRequests: 1},
	}
	lease := func(f *fakeKubernetesNode, within time.Duration) (Lease, error) {
		ctx, cancel := context.WithTimeout(context.Background(), within)
		defer cancel()
		return f.cluster.AcquireUpstreamStream(ctx, &PickContext{}, message.HTTP11, nil)
	}
	withBothHTTPVersions(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		for i := range uint64(2) {
			l, err := lease(f, time.Second)
			if err != nil {
				f.t.Fatalf("lease %d: err = %v, want nil", i, err)
			}
			if got := h.InFlightCount(); got != 1 {
				f.t.Fatalf("lease %d: InFlightCount() = %v, want 1", i, got)
			}
			if got := h.Stats.RequestsTotal.Load(); got != i+1 {
				f.t.Fatalf("lease %d: Stats.RequestsTotal = %v, want %v", i, got, i+1)
			}
			if got := f.cluster.Stats.RequestsTotal.Load(); got != i+1 {
				f.t.Fatalf("lease %d: cluster.Stats.RequestsTotal = %v, want %v", i, got, i+1)
			}
			if !f.cluster.monitored.Load() {
				f.t.Fatalf("lease %d: cluster.monitored = false, want true", i)
			}
			if _, err := lease(f, time.Second); !errors.Is(err, ErrOverflow) {
				f.t.Errorf("lease() over max_requests = %v, want ErrOverflow", err)
			}
			if got := sendRequestAndReleaseStream(&l, "/"); got != "1" {
				f.t.Errorf(`response = %q, want "1"`, got)
			}
			h.EndRequest()
			time.Sleep(time.Second)
		}
	})
	withBothHTTPVersions(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(0, true)
		if _, err := lease(f, time.Second); err == nil {
			f.t.Error("lease() to a refusing host succeeded, want an error")
		}
		if got := h.InFlightCount(); got != 0 {
			f.t.Errorf("InFlightCount() = %d, want 0", got)
		}
		if !h.Ejected() {
			f.t.Error("Ejected() = false, want true")
		}
		if _, err := lease(f, time.Second); !errors.Is(err, ErrNoHealthyHost) {
			f.t.Errorf("lease() without endpoints = %v, want ErrNoHealthyHost", err)
		}
	})
	// A caller whose timeout is shorter than the handshake leaves a connection
	// for later requests.
	withBothHTTPVersions(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(200*time.Millisecond, false)
		if _, err := lease(f, 20*time.Millisecond); err == nil {
			f.t.Fatal("lease() with a short timeout succeeded without a connection")
		}
		time.Sleep(time.Second)
		l, err := lease(f, 20*time.Millisecond)
		if err != nil {
			f.t.Fatalf("lease() after the handshake: %v", err)
		}
		l.releaseUnused()
		h.EndRequest()
	})
	withBothHTTPVersions(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		f.setTunnelBehavior(200*time.Millisecond, true)
		_, err := lease(f, 20*time.Millisecond)
		time.Sleep(time.Second)
		if err == nil || !h.Ejected() {
			f.t.Errorf("connection refused after the caller left: error = %v, ejected = %v, want an error and an ejection",
				err, h.Ejected())
		}
	})
}

// TestProxyOriginatedRequestsSkipUnreachableHost verifies that requests and
// connections that the proxy originates pick another host when one is
// unreachable, without reporting a failure to outlier detection.
func TestProxyOriginatedRequestsSkipUnreachableHost(t *testing.T) {
	for name, reach := range map[string]func(*Cluster) error{
		"a request": func(c *Cluster) error {
			l, err := c.AcquireUpstreamStream(context.Background(), &PickContext{}, message.HTTP11, nil)
			if err == nil {
				l.Release()
				l.Host.EndRequest()
			}
			return err
		},
		"a connection": func(c *Cluster) error {
			conn, err := c.Connect(context.Background())
			if err == nil {
				_ = conn.Close()
			}
			return err
		},
	} {
		ejects := testOutlierConfig()
		ejects.Consecutive5xx = 1
		ejects.MaxEjectionPercent = 100
		withFakePods(t, &compiled.Cluster{LB: compiled.LBConfig{Policy: compiled.RoundRobin}, Outlier: ejects},
			func(p *fakePods, c *Cluster) {
				for _, h := range c.Hosts()[1:] {
					p.setBehavior(h, podDead)
				}
				err := reach(c)
				if err != nil {
					t.Fatalf("%s: reaching the cluster: %v", name, err)
				}
				if got := c.Stats.RequestsActive.Load(); got != 0 {
					t.Errorf("%s: RequestsActive = %d, want 0", name, got)
				}
				if got := c.Stats.Ejections.Load(); got != 0 {
					t.Errorf("%s: Ejections = %d, want 0", name, got)
				}
				if !c.Hosts()[1].IsExcluded() {
					t.Errorf("%s: the second host is in use, want it excluded", name)
				}
				start := time.Now()
				_, err = c.Hosts()[1].Connect(context.Background(), nil)
				if !errors.Is(err, ErrHostUnreachable) || time.Since(start) > 0 {
					t.Errorf("%s: Connect() to an unreachable host = %v after %v, want ErrHostUnreachable at once",
						name, err, time.Since(start))
				}
			})
	}
}

// TestPendingRequestsAreServedInOrder verifies that pending requests get a
// connection in arrival order, as soon as one is free.
func TestPendingRequestsAreServedInOrder(t *testing.T) {
	for name, reuses := range map[string]uint32{"kept": 0, "closed": 1} {
		runWithFakeKubernetesNode(t, compiled.Cluster{
			MaxRequests:     reuses,
			CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 3},
		}, func(f *fakeKubernetesNode, h *Host) {
			first := f.acquireUpstreamStream(h, nil)
			served := make(chan string, 3)
			for i := range 3 {
				go func() {
					l, err := h.AcquireStream(context.Background(), message.HTTP11, nil)
					served <- fmt.Sprint(i, " at ", time.Since(f.startTime), " ", err)
					time.Sleep(time.Millisecond)
					if err == nil {
						sendRequestAndReleaseStream(&l, "/")
					}
				}()
				synctest.Wait()
			}
			sendRequestAndReleaseStream(first, "/")
			time.Sleep(time.Second)
			if got := []string{
				<-served, <-served, <-served,
			}; !slices.Equal(got, []string{"0 at 0s <nil>", "1 at 1ms <nil>", "2 at 2ms <nil>"}) ||
				len(f.cluster.pendingRequests.waiters) > 0 {
				f.t.Errorf("%s: served = %q with %d still waiting, want 0, 1 and 2 in order and none waiting",
					name, got, len(f.cluster.pendingRequests.waiters))
			}
		})
	}
	runWithFakeKubernetesNode(t, compiled.Cluster{
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 1},
	}, func(f *fakeKubernetesNode, h *Host) {
		defer f.acquireUpstreamStream(h, nil).Release()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := h.AcquireStream(ctx, message.HTTP11, nil)
		if ce, ok := errors.AsType[*ConnectError](err); !ok || !ce.TimedOut {
			f.t.Errorf("error after the timeout = %v, want a ConnectError with TimedOut", err)
		}
	})
}

// TestPendingQueueWakeOrder verifies which queued request is woken when a host
// has free capacity. The oldest request waiting for that host comes first. If
// there is none, the oldest request for any host is woken. No request is woken
// twice.
func TestPendingQueueWakeOrder(t *testing.T) {
	a, b, other := &Host{}, &Host{}, &Host{}
	q := &pendingRequestQueue{}
	for _, h := range []*Host{a, a, b, b, a} {
		q.waiters = append(q.waiters, &pendingRequest{host: h, wakeup: make(chan struct{}, 1)})
	}
	for _, step := range []struct {
		free *Host
		want string
	}{{b, "00100"}, {other, "10100"}, {b, "10110"}, {b, "11110"}, {a, "11111"}, {a, "11111"}} {
		q.wakeOldestForHost(step.free)
		got := ""
		for _, w := range q.waiters {
			got += fmt.Sprint(len(w.wakeup))
		}
		if got != step.want {
			t.Errorf("woken: %s, want %s", got, step.want)
		}
	}
}

// TestHostAndClusterCounters verifies that sessions and requests are counted
// for both the host and the cluster, including a host's first connection beyond
// max_connections.
func TestHostAndClusterCounters(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{
		Endpoints:       []*compiled.Endpoint{podEndpoint(1), podEndpoint(2)},
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1},
	}, func(f *fakeKubernetesNode, h *Host) {
		want := func(h *Host, when, counts string) {
			f.t.Helper()
			c := &f.cluster.Stats
			got := fmt.Sprintf(
				"host: requests %d of %d, connections %d of %d; cluster: requests %d of %d, connections %d of %d",
				h.InFlightCount(), h.Stats.RequestsTotal.Load(), h.Stats.ConnectActive.Load(),
				h.Stats.ConnectTotal.Load(),
				c.RequestsActive.Load(), c.RequestsTotal.Load(), c.ConnectionsActive.Load(),
				c.ConnectionsTotal.Load())
			if got != counts {
				f.t.Errorf("%s: counters = %s, want %v", when, got, counts)
			}
		}
		h.TryBeginTCPSession()
		want(h, "a session", "host: requests 1 of 1, connections 1 of 1; cluster: requests 1 of 1, connections 1 of 1")
		other := f.cluster.Hosts()[1]
		l := f.acquireUpstreamStream(other, nil)
		want(other, "another host's first",
			"host: requests 0 of 1, connections 1 of 1; cluster: requests 1 of 2, connections 2 of 2")
		l.Stream.Reset(message.Cancel)
		l.Release()
		h.EndTCPSession()
		want(h, "at the end", "host: requests 0 of 1, connections 0 of 1; cluster: requests 0 of 2, connections 0 of 2")
	})
	_, c := newSingleCluster(t, &compiled.Cluster{
		CircuitBreakers: compiled.CircuitBreakers{RetryBudget: &compiled.RetryBudget{Percent: 100}},
	})
	if c.TryBeginRetry() {
		t.Error("TryBeginRetry() without active requests = true, want false")
	}
	c.Stats.StreamsActive.Add(60)
	c.Stats.PendingActive.Add(40)
	for c.TryBeginRetry() {
	}
	if n := c.Stats.RetriesActive.Load(); n != 100 {
		t.Errorf("RetriesActive with 60 active and 40 pending requests = %d, want 100", n)
	}
}

// TestQueuedRequestsDoNotCountAgainstMaxRequests verifies that a queue may be
// longer than max_requests.
func TestQueuedRequestsDoNotCountAgainstMaxRequests(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxRequests: 2, MaxPending: 4},
	}, func(f *fakeKubernetesNode, h *Host) {
		results := make(chan error)
		for range 6 {
			go func() {
				l, err := f.cluster.AcquireUpstreamStream(context.Background(), &PickContext{}, message.HTTP11, nil)
				if err == nil {
					time.Sleep(time.Second)
					sendRequestAndReleaseStream(&l, "/")
					h.EndRequest()
				}
				results <- err
			}()
			synctest.Wait()
		}
		failed := 0
		for range 6 {
			if <-results != nil {
				failed++
			}
		}
		if failed != 1 {
			f.t.Errorf("%d of 6 requests failed, want 1: one is active and four are queued", failed)
		}
	})
}

func TestConnectErrorReportsFailedStep(t *testing.T) {
	addr := testutil.ClosedAddress(t)
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{newTestEndpoint(addr, 1, 0, 0)},
	})
	_, err := c.Hosts()[0].AcquireStream(context.Background(), message.HTTP11, nil)
	var ce *ConnectError
	if !errors.As(err, &ce) || ce.Step != "dial "+addr {
		t.Errorf(`AcquireStream() error = %v, want a ConnectError in the step "dial %v"`, err, addr)
	}
}

// TestDialErrorAtDeadlineIsTimeout covers a socket that times out before its context does.
func TestDialErrorAtDeadlineIsTimeout(t *testing.T) {
	for timeLeft, want := range map[time.Duration]bool{0: true, time.Second: false} {
		runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
			f.rejectTunnels = true
			ctx := lateContext{context.Background(), time.Now().Add(timeLeft)}
			_, err := h.dialOnce(ctx, dialParams{})
			if ce, ok := errors.AsType[*ConnectError](err); !ok || ce.TimedOut != want {
				f.t.Errorf("error with %v left = %#v, want a ConnectError with TimedOut = %v", timeLeft, err, want)
			}
		})
	}
}
