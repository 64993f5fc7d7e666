package protocol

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
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// crowdMost is the most anonymous memory that the proxy may have with GOMEMLIMIT=64MiB, whoever does what: the limit less a tenth.
const overloadMaxMemory = 64 << 20 * 9 / 10

// Each case of docs/concepts/memory.md's formula, driven beyond what a proxy with 64 MiB has room for by one client. The proxy keeps to its limit,
// and another client, which has another address and another identity, notices nothing.
func TestOverloadStaysWithinMemoryLimit(t *testing.T) {
	for i, tc := range []struct {
		name     string
		port     testmesh.Port
		overload func(n *testEnv) error
	}{
		{
			"clients that read slowly", testmesh.HTTP,
			func(n *testEnv) error { return n.openManyTunnels(2000, true, slowDownloader("/download")) },
		},
		{
			"pods that read slowly", testmesh.HTTP,
			func(n *testEnv) error { return n.openManyTunnels(2000, true, sendUnreadUpload) },
		},
		{
			"requests that nobody reads", testmesh.HTTP,
			func(n *testEnv) error { return n.openManyTunnels(9000, false, sendUnansweredRequest) },
		},
		{"handshakes that do not end", testmesh.HTTP, func(n *testEnv) error { return n.openStalledHandshakes(5000) }},
		{"connections without a word", testmesh.HTTP, func(n *testEnv) error { return n.openSilentConns(5000) }},
		{
			"TCP sessions with a slow client", testmesh.TCP,
			func(n *testEnv) error { return n.openManyTunnels(2000, true, slowDownloader("/download")) },
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			n := startEnvWithPort(t, waypointSubject(t), fmt.Sprint("127.11.", 70+i), tc.port, leanPod(t),
				removeRBACFilters, "GOMEMLIMIT=64MiB")
			memory := watchMemory(t, n)
			stopOtherClient := n.startOtherClient(t)
			testutil.NoError(t, tc.overload(n))
			time.Sleep(3 * time.Second) // as it is from now on
			requests, failed, worst := stopOtherClient()
			t.Logf("the other client asked %d times, the slowest answer took %v; %d times it got none", requests,
				worst, len(failed))
			if len(failed)*100 > requests {
				t.Errorf("another client got no answer %d times of %d: %v", len(failed), requests, failed[0])
			}
			if peak := memory(); peak > overloadMaxMemory {
				t.Errorf("%.1f MB of memory, which is more than %.1f MB", float64(peak)/1e6, overloadMaxMemory/1e6)
			}
		})
	}
}

// otherClient asks for little all the time, each time in a new tunnel, and every tenth time over a new connection.
func (n *testEnv) startOtherClient(t *testing.T) (stop func() (requests int, failed []error, worst time.Duration)) {
	t.Helper()
	id, err := n.ca.Issue("default", "other")
	testutil.NoError(t, err)
	from := &net.TCPAddr{IP: n.config.Pod.Next().Next().AsSlice()}
	config := id.TLSConfig("")
	sendOne := func(h *hbonepeer.Conn) error {
		c, err := n.openTunnel(h)
		if err != nil {
			return fmt.Errorf("tunnel: %w", err)
		}
		defer c.Close() //nolint:errcheck // what counts is the answer
		return smallRoundTrip(c)
	}
	ended, done := make(chan struct{}), make(chan struct{})
	var requests int
	var failed []error
	var worst time.Duration
	go func() {
		defer close(done)
		var h *hbonepeer.Conn
		for ; ; requests++ {
			select {
			case <-ended:
				return
			case <-time.After(10 * time.Millisecond):
			}
			began := time.Now()
			if h == nil || requests%10 == 0 {
				if h != nil {
					h.Close()
				}
				d := tls.Dialer{NetDialer: &net.Dialer{Timeout: defaultTimeout, LocalAddr: from}, Config: config}
				raw, err := d.DialContext(t.Context(), "tcp", n.config.Address())
				if err != nil {
					failed, h = append(failed, fmt.Errorf("connection: %w", err)), nil
					continue
				}
				if h, err = hbonepeer.NewClientConn(raw); err != nil {
					failed, h = append(failed, err), nil
					continue
				}
			}
			if err := sendOne(h); err != nil {
				failed = append(failed, err)
			}
			worst = max(worst, time.Since(began))
		}
	}()
	return func() (int, []error, time.Duration) {
		close(ended)
		<-done
		return requests, failed, worst
	}
}

// crowd opens so many tunnels, over connections of 90 each, and does something in each: as soon as it is open, or in all of them at the same
// time. What is refused does not come again.
func (n *testEnv) openManyTunnels(size int, together bool, do func(message.Conn)) error {
	const perConn = 90
	var mu sync.Mutex
	var all []message.Conn
	var g errgroup.Group
	g.SetLimit(8)
	for from := 0; from < size; from += perConn {
		h, err := n.dialLeanConn()
		if err != nil {
			return err
		}
		g.Go(func() error {
			for range min(perConn, size-from) {
				if c, err := n.openLeanTunnel(h); err == nil {
					if !together {
						go do(c)
					}
					mu.Lock()
					all = append(all, c)
					mu.Unlock()
				}
			}
			return nil
		})
	}
	err := g.Wait()
	n.t.Logf("%d of %d tunnels are open", len(all), size)
	for _, c := range all {
		if together {
			go do(c)
		}
	}
	return err
}

// leanConn is an HBONE connection that takes little of this process's memory: its tunnels may be sent 16 KiB, where a ztunnel's have 4 MiB.
func (n *testEnv) dialLeanConn() (*h2.Conn, error) {
	raw, err := n.dialTLS()
	if err != nil {
		return nil, err
	}
	c := h2.NewClient(raw, h2.Options{
		InitialWindow: 16 << 10, MaxWindow: 16 << 10, Logger: slog.New(slog.DiscardHandler),
	})
	done := make(chan struct{})
	go func() { defer close(done); _ = c.Serve() }()
	n.t.Cleanup(func() { c.Close(nil); <-done })
	return c, nil
}

func (n *testEnv) openLeanTunnel(c *h2.Conn) (message.Conn, error) {
	s, err := c.Open()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), defaultTimeout)
	defer cancel()
	return hbone.Connect(ctx, s, n.config.Authority(), nil, false)
}

// takeSlowly asks for a long body and takes a kilobyte of it each second.
func slowDownloader(path string) func(message.Conn) {
	return func(c message.Conn) {
		if beginLargeTransfer(c, path) != nil {
			return // refused
		}
		for p := make([]byte, 1<<10); ; time.Sleep(time.Second) {
			if _, err := c.Read(p); err != nil {
				return
			}
		}
	}
}

// sendToNobody sends a long body that the pod does not read.
func sendUnreadUpload(c message.Conn) {
	if beginLargeTransfer(c, "/deaf") == nil {
		_ = writePattern(c) // waits until the end of the test
	}
}

// askNobody sends a request that the pod never answers, with a body of which it reads nothing.
func sendUnansweredRequest(c message.Conn) {
	_, _ = io.WriteString(c, "POST /deaf HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 1000\r\n\r\n0123456789") // it may be refused
	_ = c.(interface{ Await() error }).Await()
}

// leanPod answers requests in tunnels without an HTTP server or a socket for each.
func leanPod(t *testing.T) func(string, *tls.Config) {
	return func(addr string, config *tls.Config) {
		l, err := net.Listen("tcp", addr)
		testutil.NoError(t, err)
		a := &hbone.Acceptor{
			TLSConfig: func() (*tls.Config, error) { return config, nil },
			H2Options: func() h2.Options { return h2.Options{Limits: h2.Limits{ResetBurst: 1 << 30}} }, // as ztunnel: it takes any number
			Handler: func(s *h2.Stream, _ *hbone.Conn) {
				var h message.Head
				if _, err := s.ReadHead(&h); err != nil {
					return // the proxy has gone
				}
				if s.WriteHead(&message.Head{Status: http.StatusOK}, false) == nil && s.Flush() == nil {
					serveLeanTunnel(t, s.Tunnel())
				}
			},
			Logger: slog.New(slog.DiscardHandler), // what is reset here is told by the client's side
		}
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() { defer close(done); _ = a.Serve(ctx, l) }() // ends with cancel
		t.Cleanup(func() { cancel(); <-done; a.Close() })
	}
}

// leanly answers the requests of a tunnel.
func serveLeanTunnel(t *testing.T, tunnel message.Conn) {
	defer tunnel.Reset(message.Cancel) // what has ended in order stays so
	r := bufio.NewReaderSize(tunnel, 512)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			_ = tunnel.Close() // the proxy has ended it
			return
		}
		switch req.URL.Path {
		case "/download":
			if _, err := fmt.Fprintf(tunnel, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n",
				largeBodySize); err == nil {
				_ = writePattern(tunnel) // fails when the test ends
			}
			return
		case "/deaf":
			gone := make(chan struct{})
			tunnel.OnReset(func(*message.ResetError) { close(gone) })
			select {
			case <-gone:
			case <-t.Context().Done():
			}
			return
		}
		if _, err := io.WriteString(tunnel, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nsmall"); err != nil {
			return
		}
	}
}

// halfHandshakes opens connections that stop in the middle of TLS: each has sent a hello, and does not read the answer.
func (n *testEnv) openStalledHandshakes(size int) error {
	hello, err := clientHello(n.clientTLS)
	if err != nil {
		return err
	}
	return n.openConns(size, func(c net.Conn) error {
		_, err := c.Write(hello)
		return err
	})
}

// silentConns opens connections that finish TLS and say nothing then.
func (n *testEnv) openSilentConns(size int) error {
	return n.openConns(size, func(c net.Conn) error {
		return tls.Client(c, n.clientTLS).HandshakeContext(n.t.Context())
	})
}

// connections opens so many, and does something first in each. Those that the proxy closes stay closed.
func (n *testEnv) openConns(size int, first func(net.Conn) error) error {
	var mu sync.Mutex
	var all []net.Conn
	n.t.Cleanup(func() {
		for _, c := range all {
			_ = c.Close()
		}
	})
	var g errgroup.Group
	g.SetLimit(16)
	for range size {
		g.Go(func() error {
			c, err := (&net.Dialer{Timeout: defaultTimeout}).DialContext(n.t.Context(), "tcp", n.config.Address())
			if err != nil {
				return err
			}
			mu.Lock()
			all = append(all, c)
			mu.Unlock()
			_ = c.SetDeadline(time.Now().Add(defaultTimeout))
			_ = first(c) // the proxy may have closed it
			return nil
		})
	}
	return g.Wait()
}

// clientHello is the first message of a handshake.
func clientHello(config *tls.Config) ([]byte, error) {
	near, far := net.Pipe()
	defer near.Close() //nolint:errcheck // a pipe
	go func() { _ = tls.Client(far, config).Handshake(); _ = far.Close() }()
	b := make([]byte, 16<<10)
	k, err := near.Read(b)
	if k == 0 {
		return nil, errors.Join(err, errors.New("no hello"))
	}
	return b[:k], nil
}
