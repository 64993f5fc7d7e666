package protocol

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// The tests in this file send traffic that is heavy but legitimate. It must
// pass the limits that the other tests of this package exceed.

// chartMemory is the chart's default memory limit, as istiod passes it to the
// proxy.
const chartMemory = "GOMEMLIMIT=1GiB"

// heavyTimeout is generous because thousands of requests share a busy machine.
const heavyTimeout = 90 * time.Second

// TestManyLargeHeadersPass holds 1,000 requests with a 50 KB cookie and a 10 KB
// trailer at the same time, as a slow backend behind a single sign-on does.
func TestManyLargeHeadersPass(t *testing.T) {
	const conns, perConn = 10, 100
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), serve(respondWhenAllArrived(conns*perConn)),
		removeRBACFilters, chartMemory)
	h := e.dialHBONE()
	g, ctx := errgroup.WithContext(t.Context())
	for range conns {
		c := e.newHTTP2Client(h)
		for range perConn {
			g.Go(func() error {
				req := newRequest(ctx, "/", strings.NewReader("body"))
				req.Header.Set("Cookie", "ticket="+strings.Repeat("~", 50_000))
				req.Trailer = http.Header{"Signature": {strings.Repeat("~", 10_000)}}
				return expectOK(c, req)
			})
		}
	}
	testutil.NoError(t, g.Wait())
}

// TestManyConcurrentRequestsPass holds 3,000 long polls at the same time.
func TestManyConcurrentRequestsPass(t *testing.T) {
	const conns, perConn = 30, 100
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), serve(respondWhenAllArrived(conns*perConn)),
		removeRBACFilters, chartMemory)
	h := e.dialHBONE()
	g, ctx := errgroup.WithContext(t.Context())
	for range conns {
		c := e.newHTTP2Client(h)
		for range perConn {
			g.Go(func() error { return expectOK(c, newRequest(ctx, "/", nil)) })
		}
	}
	testutil.NoError(t, g.Wait())
}

// TestConnectionBurstPasses opens 2,000 HBONE connections before it uses any of
// them, as a large mesh does when its waypoint restarts.
func TestConnectionBurstPasses(t *testing.T) {
	e := startEnvWithCustomPod(t, waypointUnderTest(t), newStartFuncForLightweightPod(t),
		removeRBACFilters, chartMemory)
	conns := make([]*hbonepeer.Conn, 2000)
	var g errgroup.Group
	g.SetLimit(16)
	for i := range conns {
		g.Go(func() error {
			raw, err := e.dialTLS()
			if err != nil {
				return err
			}
			conns[i], err = hbonepeer.NewClientConn(raw)
			if err != nil {
				return err
			}
			t.Cleanup(conns[i].Close)
			return nil
		})
	}
	testutil.NoError(t, g.Wait())
	for _, c := range conns {
		g.Go(func() error {
			tunnel, err := e.openTunnel(c)
			if err != nil {
				return err
			}
			return roundTripSmallRequest(tunnel)
		})
	}
	testutil.NoError(t, g.Wait())
}

// TestExpiringDeadlinesPass has a busy client cancel 2,000 calls in a row when
// its backend stops responding. Envoy keeps such a connection open, because
// most of its requests have succeeded.
func TestExpiringDeadlinesPass(t *testing.T) {
	const rounds, calls = 25, 80
	arrived := make(chan struct{}, calls)
	e := startEnvWithConfigEdit(t, waypointUnderTest(t),
		serve(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				arrived <- struct{}{}
				<-r.Context().Done()
			}
		}), removeRBACFilters, chartMemory)
	c := e.newHTTP2Client(e.dialHBONE())
	for range rounds + 1 {
		var g errgroup.Group
		for range calls {
			g.Go(func() error { return expectOK(c, newRequest(t.Context(), "/", nil)) })
		}
		testutil.NoError(t, g.Wait())
	}
	for round := range rounds {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, calls)
		for range calls {
			go func() { done <- expectOK(c, newRequest(ctx, "/slow", nil)) }()
		}
		for range calls {
			select {
			case <-arrived:
			case err := <-done:
				t.Fatalf("a call in round %d ended with %v, want it to wait for the backend", round, err)
			}
		}
		cancel()
		for range calls {
			if err := <-done; !errors.Is(err, context.Canceled) {
				t.Fatalf("a call in round %d ended with %v, want it to be canceled", round, err)
			}
		}
	}
	testutil.NoError(t, expectOK(c, newRequest(t.Context(), "/", nil)))
}

// TestPingsWithTrafficPass sends a PING with every request, as gRPC does to
// measure the bandwidth.
func TestPingsWithTrafficPass(t *testing.T) {
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), serveHello, removeRBACFilters, chartMemory)
	c := e.newHTTP2Client(e.dialHBONE())
	var g errgroup.Group
	g.SetLimit(50)
	for range 5000 {
		g.Go(func() error {
			return errors.Join(expectOK(c, newRequest(t.Context(), "/", nil)), c.Ping(t.Context()))
		})
	}
	testutil.NoError(t, g.Wait())
}

// TestProgressResponsesPass has a backend send 102 Processing many times before
// it responds.
func TestProgressResponsesPass(t *testing.T) {
	e := startEnvWithConfigEdit(t, waypointUnderTest(t),
		serve(func(w http.ResponseWriter, _ *http.Request) {
			for range 1000 {
				w.WriteHeader(http.StatusProcessing)
			}
		}), removeRBACFilters, chartMemory)
	c := e.newHTTP2Client(e.dialHBONE())
	var forwarded atomic.Int64
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
		Got1xxResponse: func(int, textproto.MIMEHeader) error {
			forwarded.Add(1)
			return nil
		},
	})
	testutil.NoError(t, expectOK(c, newRequest(ctx, "/", nil)))
	if got := forwarded.Load(); got != 5 {
		t.Errorf("the client got %d informational responses, want 5", got)
	}
}

// during runs f in a subtest, so that the connections that f opens are closed
// when it returns.
func (e *proxyTestEnv) during(name string, f func(*testing.T, *proxyTestEnv)) {
	e.t.Run(name, func(t *testing.T) {
		env := *e
		env.t = t
		f(t, &env)
	})
}

// awaitRecovery waits until the client that overloaded the proxy gets responses
// to 50 concurrent requests with large headers.
func (e *proxyTestEnv) awaitRecovery(path string) {
	e.t.Helper()
	request := "GET " + path + " HTTP/1.1\r\nHost: helloworld\r\nX: " + largeHeaderValue + "\r\n\r\n"
	send := func(h *hbonepeer.Conn) error {
		tunnel, err := e.openTunnel(h)
		if err != nil {
			return err
		}
		defer tunnel.Close() //nolint:errcheck // only the response matters
		_ = tunnel.SetDeadline(time.Now().Add(defaultTimeout))
		if _, err := io.WriteString(tunnel, request); err != nil {
			return err
		}
		resp, err := http.ReadResponse(bufio.NewReader(tunnel), nil)
		if err != nil {
			return err
		}
		return checkOK(resp)
	}
	attempt := func() error {
		raw, err := e.dialTLS()
		if err != nil {
			return err
		}
		h, err := hbonepeer.NewClientConn(raw)
		if err != nil {
			return err
		}
		defer h.Close()
		var g errgroup.Group
		for range 50 {
			g.Go(func() error { return send(h) })
		}
		return g.Wait()
	}
	deadline := time.Now().Add(heavyTimeout)
	for err := attempt(); err != nil; err = attempt() {
		if time.Now().After(deadline) {
			e.t.Fatalf("a request after the overload failed with %v, want 200", err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// serve returns a pod application that serves HTTP/1.1 with handler.
func serve(handler http.HandlerFunc) func(net.Conn) {
	return func(c net.Conn) {
		l := &singleConnListener{conns: make(chan net.Conn, 1)}
		l.conns <- c
		server := &http.Server{ReadHeaderTimeout: heavyTimeout, Handler: handler}
		_ = server.Serve(l) // runs until the process exits
	}
}

// respondWhenAllArrived returns a handler that holds every request until count
// requests have arrived.
func respondWhenAllArrived(count int64) http.HandlerFunc {
	var arrived atomic.Int64
	all := make(chan struct{})
	return func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the client reports a failure
		if arrived.Add(1) == count {
			close(all)
		}
		select {
		case <-all:
		case <-r.Context().Done():
		}
	}
}

// newHTTP2Client opens an HTTP/2 connection in a new tunnel on h. It never
// reconnects, so a GOAWAY fails the requests that follow.
func (e *proxyTestEnv) newHTTP2Client(h *hbonepeer.Conn) *http2.ClientConn {
	e.t.Helper()
	tunnel, err := e.openTunnel(h)
	testutil.NoError(e.t, err)
	transport := &http2.Transport{AllowHTTP: true, StrictMaxConcurrentStreams: true}
	c, err := transport.NewClientConn(tunnel)
	testutil.NoError(e.t, err)
	timer := time.AfterFunc(heavyTimeout, func() { _ = c.Close() })
	e.t.Cleanup(func() {
		timer.Stop()
		_ = c.Close()
	})
	return c
}

func newRequest(ctx context.Context, path string, body io.Reader) *http.Request {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://helloworld:8080"+path, body)
	if err != nil {
		panic(err)
	}
	return req
}

func expectOK(c *http2.ClientConn, req *http.Request) error {
	resp, err := c.RoundTrip(req)
	if err != nil {
		return err
	}
	return checkOK(resp)
}

func checkOK(resp *http.Response) error {
	defer resp.Body.Close() //nolint:errcheck // the body has been read
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		return fmt.Errorf("got %d %q, want 200", resp.StatusCode, body)
	}
	return err
}

// largeHeaderValue is a header value that nearly fills a HEADERS frame of the
// maximum size.
var largeHeaderValue = strings.Repeat("a", 14_500)
