package cluster

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A fakeKubernetesNode simulates a Kubernetes node in memory, on a fake clock.
// Its pods are reached through HBONE tunnels and serve both HTTP/1.1 and
// HTTP/2. It also holds a cluster named "c" whose endpoints are these pods.
type fakeKubernetesNode struct {
	t         *testing.T
	manager   *Manager
	cluster   *Cluster
	startTime time.Time
	done      chan struct{}
	// podMaxStreams, if set before the first request, is the pods' HTTP/2 limit.
	podMaxStreams uint32

	mu                   sync.Mutex
	connectResponseDelay time.Duration     // before responding to CONNECT
	rejectTunnels        bool              // respond to CONNECT with 503
	serverConns          []*hbonepeer.Conn // the node's ends of HBONE connections
	clientConns          []*blackholeConn  // the proxy's ends of HBONE connections
	tunnels              []*fakeTunnelToPod
}

// A fakeTunnelToPod is a tunnel to a pod, as seen by the fakeKubernetesNode.
type fakeTunnelToPod struct {
	hbonepeer.Tunnel
	authority        string // of the CONNECT request
	closeDescription string // how and when; empty while open
}

var unlimitedCircuitBreakers = compiled.CircuitBreakers{
	MaxConnections: noCircuitBreakerLimit,
	MaxPending:     noCircuitBreakerLimit,
	MaxRequests:    noCircuitBreakerLimit,
	MaxRetries:     noCircuitBreakerLimit,
}

// podEndpoint returns the endpoint of the fakeKubernetesNode's nth pod, with
// extraHops as additional connection layers.
func podEndpoint(n int, extraHops ...compiled.Hop) *compiled.Endpoint {
	e := newTestEndpoint(fmt.Sprintf("10.0.0.%d:80", n), 1, 0, 0)
	e.Hops = append([]compiled.Hop{{Dial: "node"}, {Connect: &compiled.ConnectRequest{Authority: e.Key}}}, extraHops...)
	return e
}

// runWithFakeKubernetesNode calls the given function with a fakeKubernetesNode
// whose cluster has the configuration cfg, and one pod by default. Afterward,
// it verifies that no connection is still counted.
func runWithFakeKubernetesNode(t *testing.T, cfg compiled.Cluster, do func(f *fakeKubernetesNode, h *Host)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fakeKubernetesNode{t: t, startTime: time.Now(), done: make(chan struct{})}
		f.manager = NewManager(Options{
			Dialer: f,
			Logger: slog.New(slog.DiscardHandler),
			ClientTLS: func(c *compiled.ClientTLS, _ identity.ConnOptions) (*tls.Config, error) {
				if c.Key == "none" {
					return nil, errors.New("no certificate")
				}
				return &tls.Config{ServerName: "pod"}, nil
			},
		})
		if cfg.Endpoints == nil && cfg.OriginalDst == nil && cfg.DynamicDNS == nil {
			cfg.Endpoints = []*compiled.Endpoint{podEndpoint(1)}
		}
		if cfg.Name = "c"; cfg.CircuitBreakers == (compiled.CircuitBreakers{}) {
			cfg.CircuitBreakers = unlimitedCircuitBreakers
		}
		cfg.CircuitBreakers.MaxRequests = cmp.Or(cfg.CircuitBreakers.MaxRequests, noCircuitBreakerLimit)
		f.manager.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &cfg}})
		f.cluster = f.manager.Get("c")
		var first *Host
		if hosts := f.cluster.Hosts(); len(hosts) > 0 {
			first = hosts[0]
		}
		defer func() {
			close(f.done)
			f.manager.Close()
			time.Sleep(time.Minute) // let pending dials finish
			f.mu.Lock()
			// Close connections that have left their pool, because they last as
			// long as their streams.
			for _, p := range f.clientConns {
				_ = p.Close()
			}
			f.mu.Unlock()
			time.Sleep(time.Minute)
			s := &f.cluster.Stats
			if got := s.ConnectionsActive.Load(); got != 0 {
				t.Errorf("active connections at the end of the test = %d, want 0", got)
			}
			if got := s.PendingActive.Load(); got != 0 {
				t.Errorf("pending requests at the end of the test = %d, want 0", got)
			}
			if got := f.cluster.activeDials.Load(); got != 0 {
				t.Errorf("active dials at the end of the test = %d, want 0", got)
			}
		}()
		do(f, first)
	})
}

// pushConfig applies change to a copy of the cluster's configuration and
// updates the cluster.
func (f *fakeKubernetesNode) pushConfig(change func(*compiled.Cluster)) {
	next := *f.cluster.Config()
	change(&next)
	f.manager.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &next}})
}

// setTunnelBehavior sets how long the node takes to respond to later CONNECT
// requests, and whether it rejects them.
func (f *fakeKubernetesNode) setTunnelBehavior(delay time.Duration, reject bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.connectResponseDelay = delay
	f.rejectTunnels = reject
}

func (f *fakeKubernetesNode) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address != "node" {
		return nil, errors.New("connection refused")
	}
	ours, theirs := net.Pipe()
	go func() {
		if c, err := hbonepeer.NewServerConn(theirs, f.acceptTunnel); err == nil {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.serverConns = append(f.serverConns, c)
		}
	}()
	p := &blackholeConn{Conn: ours, closed: make(chan struct{})}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.clientConns = append(f.clientConns, p)
	return p, nil
}

func (f *fakeKubernetesNode) acceptTunnel(s *hbonepeer.Stream, authority string) {
	f.mu.Lock()
	delay := f.connectResponseDelay
	reject := f.rejectTunnels
	f.mu.Unlock()
	time.Sleep(delay)
	baggage := [2]string{"baggage", "pod at " + authority}
	if reject {
		_ = s.Respond(http.StatusServiceUnavailable, baggage) // the client may have timed out
		return
	}
	v := &fakeTunnelToPod{Tunnel: hbonepeer.Tunnel{Stream: s}, authority: authority}
	f.mu.Lock()
	f.tunnels = append(f.tunnels, v)
	number := len(f.tunnels) // read before the next tunnel can open
	f.mu.Unlock()
	_ = s.Respond(http.StatusOK, baggage) // a reset shows up in the next read
	how := "closed"
	if err := f.servePod(v, number); errors.As(err, new(*hbonepeer.ResetError)) {
		how = "reset"
	}
	f.mu.Lock()
	v.closeDescription = fmt.Sprint(how, " at ", time.Since(f.startTime))
	f.mu.Unlock()
	_ = v.Close()
}

// responseHeaderPaddingByPath holds a header value that makes the response
// headers large, by request path.
var responseHeaderPaddingByPath = map[string]string{"/long": strings.Repeat("x", 20000)}

// servePod serves HTTP on the tunnel v. Each response carries the connection's
// number. Over HTTP/2, a request for /slow takes a minute.
func (f *fakeKubernetesNode) servePod(v *fakeTunnelToPod, number int) error {
	in := bufio.NewReader(v)
	first, err := in.Peek(3)
	if err != nil {
		return err
	}
	if string(first) == "PRI" {
		_ = h2.NewServer(struct {
			io.Reader
			io.WriteCloser
		}{in, v}, h2.Options{MaxConcurrentStreams: cmp.Or(f.podMaxStreams, 1000)}, func(s *h2.Stream) {
			var q message.Head
			if _, err := s.ReadHead(&q); err != nil {
				return
			}
			if q.Path == "/slow" {
				select {
				case <-time.After(time.Minute):
				case <-f.done:
				}
			}
			_ = s.WriteHead(&message.Head{
				Status: 200,
				Fields: *makeHeaders("x-connection", fmt.Sprint(number), "x-more",
					responseHeaderPaddingByPath[q.Path]),
			}, true)
		}).Serve()
		return nil
	}
	for {
		q, err := http.ReadRequest(in)
		if err != nil {
			return err
		}
		fmt.Fprintf(v, "HTTP/1.1 200 OK\r\nx-connection: %d\r\nx-more: %s\r\ncontent-length: 0\r\n\r\n", number,
			responseHeaderPaddingByPath[q.URL.Path])
	}
}

// acquireUpstreamStream acquires a stream to h for a downstream HTTP/1.1
// request.
func (f *fakeKubernetesNode) acquireUpstreamStream(h *Host, k *PoolKey) *Lease {
	f.t.Helper()
	l, ok := h.TryAcquireStream(message.HTTP11, k)
	if !ok {
		var err error
		if l, err = h.AcquireStream(context.Background(), message.HTTP11, k); err != nil {
			f.t.Fatal(err)
		}
	}
	return &l
}

// sendRequestAndReleaseStream sends a request for path on the upstream stream l
// and then releases the stream. It returns the sequence number that the fake
// pod gave the connection, or the error text.
func sendRequestAndReleaseStream(l *Lease, path string) string {
	defer l.Release()
	head := &message.Head{Method: "GET", Scheme: "http", Authority: "a", Path: path}
	err := l.Stream.WriteHead(head, true)
	if err == nil {
		_ = l.Stream.Flush() // ReadHead reports any error
		_, err = l.Stream.ReadHead(head)
	}
	if err == nil {
		_, err = io.Copy(io.Discard, l.Stream)
	}
	if err != nil {
		return err.Error()
	}
	number, _ := head.Get("x-connection")
	return number
}

// checkRequestUsesConn sends a request to h and verifies that it is carried by
// the expected connection. The fake pod numbers its connections in sequence,
// and the last argument is the expected number.
func (f *fakeKubernetesNode) checkRequestUsesConn(h *Host, k *PoolKey, want string) {
	f.t.Helper()
	if got := sendRequestAndReleaseStream(f.acquireUpstreamStream(h, k), "/"); got != want {
		f.t.Errorf("the request used connection %s, want %s", got, want)
	}
	synctest.Wait()
}

// checkConnectionStates verifies the state of every connection that the pods
// have seen, which is "open" or a description of how it ended. It also verifies
// the counts of open connections.
func (f *fakeKubernetesNode) checkConnectionStates(h *Host, want ...string) {
	f.t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	got, open := []string{}, int64(0)
	for _, v := range f.tunnels {
		if got = append(got, v.closeDescription); v.closeDescription == "" {
			got[len(got)-1] = "open"
			open++
		}
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("connections %q, want %q", got, want)
	}
	if n, all := h.Stats.ConnectActive.Load(), f.cluster.Stats.ConnectionsActive.Load(); n != open || all != open {
		f.t.Errorf("the host counts %d connections and the cluster %d, want %d", n, all, open)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.h2Pool == nil && int64(h.openHTTP1ConnCount) != open {
		f.t.Errorf("the pool counts %d open connections, want %d", h.openHTTP1ConnCount, open)
	}
}

// withBothHTTPVersions calls the given function twice: once with HTTP/1.1 and
// once with HTTP/2 as the upstream protocol.
func withBothHTTPVersions(t *testing.T, cfg compiled.Cluster, do func(f *fakeKubernetesNode, h *Host)) {
	t.Helper()
	for name, protocol := range map[string]compiled.Protocol{
		"HTTP1": compiled.UpstreamHTTP1, "HTTP2": compiled.UpstreamHTTP2,
	} {
		cfg.Protocol = protocol
		t.Run(name, func(t *testing.T) { runWithFakeKubernetesNode(t, cfg, do) })
	}
}

// A blackholeConn is a connection that can be made to silently drop everything
// in both directions, including ztunnel's PINGs and its close.
type blackholeConn struct {
	net.Conn
	dropsAll  atomic.Bool
	closeOnce sync.Once
	closed    chan struct{}
}

func (c *blackholeConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.dropsAll.Load() {
		<-c.closed
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *blackholeConn) Write(b []byte) (int, error) {
	if c.dropsAll.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *blackholeConn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
