package cluster

import (
	"bufio"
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
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// farm is a node with pods behind tunnels, in memory and in simulated time, and a cluster "c" of them. The pods speak both versions of HTTP.
type fakeNode struct {
	t         *testing.T
	manager   *Manager
	cluster   *Cluster
	startTime time.Time
	done      chan struct{}

	mu            sync.Mutex
	tunnelDelay   time.Duration    // until a tunnel is open
	rejectTunnels bool             // tunnels
	serverConns   []*h2.Conn       // connections that have tunnels
	clientConns   []*blackholeConn // our side of them
	tunnels       []*podTunnel
}

// visit is a tunnel to a pod.
type podTunnel struct {
	message.Conn
	request   message.Head // of its CONNECT
	endReason string       // how and when; "": it has not
}

var noLimits = compiled.CircuitBreakers{
	MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited, MaxRetries: unlimited,
}

// pod is an endpoint of the farm.
func podEndpoint(n int, more ...compiled.Hop) *compiled.Endpoint {
	e := newTestEndpoint(fmt.Sprintf("10.0.0.%d:80", n), 1, 0, 0)
	e.Hops = append([]compiled.Hop{{Dial: "node"}, {Connect: &compiled.ConnectRequest{Authority: e.Key}}}, more...)
	return e
}

// onFarm runs do with a cluster that has one pod, unless cfg says otherwise. No connection may be counted afterwards.
func withFakeNode(t *testing.T, cfg compiled.Cluster, do func(f *fakeNode, h *Host)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fakeNode{t: t, startTime: time.Now(), done: make(chan struct{})}
		f.manager = NewManager(Options{Dialer: f, Logger: slog.New(slog.DiscardHandler),
			ClientTLS: func(c *compiled.ClientTLS, _ identity.ConnectionOptions) (*tls.Config, error) {
				if c.Key == "none" {
					return nil, errors.New("no certificate")
				}
				return &tls.Config{ServerName: "pod"}, nil
			}})
		if cfg.Endpoints == nil && cfg.OriginalDst == nil && cfg.DynamicDNS == nil {
			cfg.Endpoints = []*compiled.Endpoint{podEndpoint(1)}
		}
		if cfg.Name = "c"; cfg.CircuitBreakers == (compiled.CircuitBreakers{}) {
			cfg.CircuitBreakers = noLimits
		}
		f.manager.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &cfg}})
		f.cluster = f.manager.Get("c")
		var first *Host
		if hosts := f.cluster.Hosts(); len(hosts) > 0 {
			first = hosts[0]
		}
		defer func() {
			close(f.done)
			f.manager.Close()
			time.Sleep(time.Minute) // for those who still connect
			f.mu.Lock()
			for _, p := range f.clientConns { // one that has left its pool lasts as long as its streams
				_ = p.Close()
			}
			f.mu.Unlock()
			time.Sleep(time.Minute)
			if s := &f.cluster.Stats; s.ConnectionsActive.Load() != 0 || s.PendingActive.Load() != 0 ||
				f.cluster.activeDials.Load() != 0 {
				t.Errorf("when all is over: %d connections, %d wait, %d connect", s.ConnectionsActive.Load(),
					s.PendingActive.Load(), f.cluster.activeDials.Load())
			}
		}()
		do(f, first)
	})
}

// push changes the cluster's configuration.
func (f *fakeNode) pushConfig(change func(*compiled.Cluster)) {
	next := *f.cluster.Config()
	change(&next)
	f.manager.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &next}})
}

// opens says after how long tunnels are answered from now on, and whether they are refused.
func (f *fakeNode) setTunnelBehavior(delay time.Duration, reject bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tunnelDelay, f.rejectTunnels = delay, reject
}

func (f *fakeNode) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address != "node" {
		return nil, errors.New("connection refused")
	}
	ours, theirs := net.Pipe()
	c, p := h2.NewServer(theirs, h2.Options{MaxConcurrentStreams: 1000}, f.acceptTunnel), &blackholeConn{Conn: ours}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.serverConns, f.clientConns = append(f.serverConns, c), append(f.clientConns, p)
	go func() { _ = c.Serve() }()
	return p, nil
}

func (f *fakeNode) acceptTunnel(s *h2.Stream) {
	v := &podTunnel{Conn: s.Tunnel()}
	if _, err := s.ReadHead(&v.request); err != nil {
		return
	}
	f.mu.Lock()
	delay, response := f.tunnelDelay, message.Head{Status: map[bool]int{false: 200, true: 503}[f.rejectTunnels]}
	f.mu.Unlock()
	time.Sleep(delay)
	response.Fields.AppendID(header.Baggage, "pod at "+v.request.Authority)
	if response.Status != 200 {
		_, _ = s.WriteHead(&response, true), s.Flush() // nobody may wait for it any more
		return
	}
	f.mu.Lock()
	f.tunnels = append(f.tunnels, v)
	number := len(f.tunnels) // before the answer, after which the next one may come
	f.mu.Unlock()
	_, _ = s.WriteHead(&response, false), s.Flush() // a reset shows when it is read
	how := "closed"
	if err := f.servePod(v, number); errors.As(err, new(*message.ResetError)) {
		how = "reset"
	}
	f.mu.Lock()
	v.endReason = fmt.Sprint(how, " at ", time.Since(f.startTime))
	f.mu.Unlock()
	_ = v.Close()
}

// more makes the head of an answer long.
var paddingByPath = map[string]string{"/long": strings.Repeat("x", 20000)}

// serve is a pod. Its answers have the number of their connection; in HTTP/2 that to /slow takes a minute.
func (f *fakeNode) servePod(v *podTunnel, number int) error {
	in := bufio.NewReader(v)
	first, err := in.Peek(3)
	if err != nil {
		return err
	}
	if string(first) == "PRI" {
		_ = h2.NewServer(struct {
			io.Reader
			io.WriteCloser
		}{in, v}, h2.Options{MaxConcurrentStreams: 1000}, func(s *h2.Stream) {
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
				Status: 200, Fields: *makeHeaders("x-connection", fmt.Sprint(number), "x-more", paddingByPath[q.Path]),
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
			paddingByPath[q.URL.Path])
	}
}

// lease has a stream to h, as a request of HTTP/1.1 does.
func (f *fakeNode) acquireLease(h *Host, b *Binding) *Lease {
	f.t.Helper()
	l, ok := h.TryAcquire(message.HTTP11, b)
	if !ok {
		var err error
		if l, err = h.Acquire(context.Background(), message.HTTP11, b); err != nil {
			f.t.Fatal(err)
		}
	}
	return &l
}

// use sends a request, gives the lease back, and returns the number of the connection, or the error.
func sendAndRelease(l *Lease, path string) string {
	defer l.Release()
	head := &message.Head{Method: "GET", Scheme: "http", Authority: "a", Path: path}
	err := l.Stream.WriteHead(head, true)
	if err == nil {
		_ = l.Stream.Flush() // the answer may be there already, and tells what is wrong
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

// goesOn wants the next request to go on the connection with that number.
func (f *fakeNode) wantRequestOnConn(h *Host, b *Binding, want string) {
	f.t.Helper()
	if got := sendAndRelease(f.acquireLease(h, b), "/"); got != want {
		f.t.Errorf("a request went on connection %s, want %s", got, want)
	}
	synctest.Wait()
}

// wantConnections wants the pods to have seen these connections, each "open" or how it has ended, and the open ones to be counted.
func (f *fakeNode) wantConnections(h *Host, want ...string) {
	f.t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	got, open := []string{}, int64(0)
	for _, v := range f.tunnels {
		if got = append(got, v.endReason); v.endReason == "" {
			got[len(got)-1] = "open"
			open++
		}
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("connections %q, want %q", got, want)
	}
	if n, all := h.Stats.ConnectActive.Load(), f.cluster.Stats.ConnectionsActive.Load(); n != open || all != open {
		f.t.Errorf("%d connections are open; the host counts %d, the cluster %d", open, n, all)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.h2Pool == nil && int64(h.openConns) != open {
		f.t.Errorf("%d connections are open, and the pool knows of %d", open, h.openConns)
	}
}

// inBothVersions runs a test with pods that are spoken to in HTTP/1.1, and in HTTP/2.
func withBothHTTPVersions(t *testing.T, cfg compiled.Cluster, do func(f *fakeNode, h *Host)) {
	t.Helper()
	for name, protocol := range map[string]compiled.Protocol{
		"HTTP1": compiled.UpstreamHTTP1, "HTTP2": compiled.UpstreamHTTP2,
	} {
		cfg.Protocol = protocol
		t.Run(name, func(t *testing.T) { withFakeNode(t, cfg, do) })
	}
}
