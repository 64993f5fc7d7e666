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
type farm struct {
	t     *testing.T
	m     *Manager
	c     *Cluster
	began time.Time
	over  chan struct{}

	mu      sync.Mutex
	delay   time.Duration // until a tunnel is open
	refuses bool          // tunnels
	nodes   []*h2.Conn    // connections that have tunnels
	paths   []*path       // our side of them
	visits  []*visit
}

// visit is a tunnel to a pod.
type visit struct {
	message.Conn
	head  message.Head // of its CONNECT
	ended string       // how and when; "": it has not
}

var noLimits = compiled.CircuitBreakers{MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited, MaxRetries: unlimited}

// pod is an endpoint of the farm.
func pod(n int, more ...compiled.Hop) *compiled.Endpoint {
	e := endpoint(fmt.Sprintf("10.0.0.%d:80", n), 1, 0, 0)
	e.Hops = append([]compiled.Hop{{Dial: "node"}, {Connect: &compiled.Connect{Authority: e.Key}}}, more...)
	return e
}

// onFarm runs do with a cluster that has one pod, unless cfg says otherwise. No connection may be counted afterwards.
func onFarm(t *testing.T, cfg compiled.Cluster, do func(f *farm, h *Host)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &farm{t: t, began: time.Now(), over: make(chan struct{})}
		f.m = NewManager(Options{Dialer: f, Logger: slog.New(slog.DiscardHandler), ClientTLS: func(c *compiled.ClientTLS, _ identity.ConnectionOptions) (*tls.Config, error) {
			if c.Key == "none" {
				return nil, errors.New("no certificate")
			}
			return &tls.Config{ServerName: "pod"}, nil
		}})
		if cfg.Endpoints == nil && cfg.OriginalDst == nil && cfg.Dynamic == nil {
			cfg.Endpoints = []*compiled.Endpoint{pod(1)}
		}
		if cfg.Name = "c"; cfg.Limits == (compiled.CircuitBreakers{}) {
			cfg.Limits = noLimits
		}
		f.m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": &cfg}})
		f.c = f.m.Get("c")
		var first *Host
		if hosts := f.c.Hosts(); len(hosts) > 0 {
			first = hosts[0]
		}
		defer func() {
			close(f.over)
			f.m.Close()
			time.Sleep(time.Minute) // for those who still connect
			f.mu.Lock()
			for _, p := range f.paths { // one that has left its pool lasts as long as its streams
				_ = p.Close()
			}
			f.mu.Unlock()
			time.Sleep(time.Minute)
			if s := &f.c.Stats; s.ConnectionsActive.Load() != 0 || s.PendingActive.Load() != 0 || f.c.connects.Load() != 0 {
				t.Errorf("when all is over: %d connections, %d wait, %d connect", s.ConnectionsActive.Load(), s.PendingActive.Load(), f.c.connects.Load())
			}
		}()
		do(f, first)
	})
}

// push changes the cluster's configuration.
func (f *farm) push(change func(*compiled.Cluster)) {
	next := *f.c.Config()
	change(&next)
	f.m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": &next}})
}

// opens says after how long tunnels are answered from now on, and whether they are refused.
func (f *farm) opens(delay time.Duration, refuses bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.delay, f.refuses = delay, refuses
}

func (f *farm) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address != "node" {
		return nil, errors.New("connection refused")
	}
	ours, theirs := net.Pipe()
	c, p := h2.NewServer(theirs, h2.Options{MaxConcurrentStreams: 1000}, f.accept), &path{Conn: ours}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nodes, f.paths = append(f.nodes, c), append(f.paths, p)
	go func() { _ = c.Serve() }()
	return p, nil
}

func (f *farm) accept(s *h2.Stream) {
	v := &visit{Conn: s.Tunnel()}
	if _, err := s.ReadHead(&v.head); err != nil {
		return
	}
	f.mu.Lock()
	delay, answer := f.delay, message.Head{Status: map[bool]int{false: 200, true: 503}[f.refuses]}
	f.mu.Unlock()
	time.Sleep(delay)
	answer.Fields.AppendID(header.Baggage, "pod at "+v.head.Authority)
	if answer.Status != 200 {
		_, _ = s.WriteHead(&answer, true), s.Flush() // nobody may wait for it any more
		return
	}
	f.mu.Lock()
	f.visits = append(f.visits, v)
	number := len(f.visits) // before the answer, after which the next one may come
	f.mu.Unlock()
	_, _ = s.WriteHead(&answer, false), s.Flush() // a reset shows when it is read
	how := "closed"
	if err := f.serve(v, number); errors.As(err, new(*message.ResetError)) {
		how = "reset"
	}
	f.mu.Lock()
	v.ended = fmt.Sprint(how, " at ", time.Since(f.began))
	f.mu.Unlock()
	_ = v.Close()
}

// more makes the head of an answer long.
var more = map[string]string{"/long": strings.Repeat("x", 20000)}

// serve is a pod. Its answers have the number of their connection; in HTTP/2 that to /slow takes a minute.
func (f *farm) serve(v *visit, number int) error {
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
				case <-f.over:
				}
			}
			_ = s.WriteHead(&message.Head{Status: 200, Fields: *fields("x-connection", fmt.Sprint(number), "x-more", more[q.Path])}, true)
		}).Serve()
		return nil
	}
	for {
		q, err := http.ReadRequest(in)
		if err != nil {
			return err
		}
		fmt.Fprintf(v, "HTTP/1.1 200 OK\r\nx-connection: %d\r\nx-more: %s\r\ncontent-length: 0\r\n\r\n", number, more[q.URL.Path])
	}
}

// lease has a stream to h, as a request of HTTP/1.1 does.
func (f *farm) lease(h *Host, b *Binding) *Lease {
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
func use(l *Lease, path string) string {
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
func (f *farm) goesOn(h *Host, b *Binding, want string) {
	f.t.Helper()
	if got := use(f.lease(h, b), "/"); got != want {
		f.t.Errorf("a request went on connection %s, want %s", got, want)
	}
	synctest.Wait()
}

// wantConnections wants the pods to have seen these connections, each "open" or how it has ended, and the open ones to be counted.
func (f *farm) wantConnections(h *Host, want ...string) {
	f.t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	got, open := []string{}, int64(0)
	for _, v := range f.visits {
		if got = append(got, v.ended); v.ended == "" {
			got[len(got)-1] = "open"
			open++
		}
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("connections %q, want %q", got, want)
	}
	if n, all := h.Stats.ConnectActive.Load(), f.c.Stats.ConnectionsActive.Load(); n != open || all != open {
		f.t.Errorf("%d connections are open; the host counts %d, the cluster %d", open, n, all)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.h2 == nil && int64(h.open) != open {
		f.t.Errorf("%d connections are open, and the pool knows of %d", open, h.open)
	}
}

// inBothVersions runs a test with pods that are spoken to in HTTP/1.1, and in HTTP/2.
func inBothVersions(t *testing.T, cfg compiled.Cluster, do func(f *farm, h *Host)) {
	t.Helper()
	for name, protocol := range map[string]compiled.Protocol{"HTTP1": compiled.UpstreamHTTP1, "HTTP2": compiled.UpstreamHTTP2} {
		cfg.Protocol = protocol
		t.Run(name, func(t *testing.T) { onFarm(t, cfg, do) })
	}
}
