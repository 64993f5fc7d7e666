package h1

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// proxyRequest is a minimal proxy. It forwards the request on the stream s to
// the upstream connection and sends the response back. Both bodies are streamed
// concurrently.
func proxyRequest(t *testing.T, s message.Stream, h *message.Head, end bool, up *ClientConn) {
	if !up.Reusable() {
		t.Error("the backend connection is not reusable")
		s.Reset(message.InternalError)
		return
	}
	u := up.NewStream()
	if err := u.WriteHead(h, end); err != nil {
		t.Error(err)
	}
	sent := make(chan error, 1)
	go func() {
		if end {
			sent <- nil
			return
		}
		_, err := io.Copy(u, s)
		if err == nil {
			err = u.CloseWrite(s.Trailer())
		}
		sent <- err
	}()
	response := &message.Head{}
	var responseEnd bool
	var err error
	for {
		if responseEnd, err = u.ReadHead(response); err != nil {
			t.Error(err)
			s.Reset(message.InternalError)
			return
		}
		if err = s.WriteHead(response, responseEnd); err != nil {
			t.Error(err)
		}
		if !response.IsInformational() {
			break
		}
	}
	if !responseEnd {
		if _, err = io.Copy(s, u); err != nil {
			t.Error(err)
		}
		if err = s.CloseWrite(u.Trailer()); err != nil {
			t.Error(err)
		}
	}
	if err = <-sent; err != nil {
		t.Error(err)
	}
}

// TestProxyBetweenNetHTTPPeers runs both codecs between a net/http client and a
// net/http server over real sockets. Each client connection uses one backend
// connection for all its requests.
func TestProxyBetweenNetHTTPPeers(t *testing.T) {
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		w.Header().Set("X-Saw", fmt.Sprintf("%s %s %s %d", r.Method, r.Host, r.URL, len(body)))
		w.Header().Set("X-Trailer-Saw", r.Trailer.Get("X-Sum"))
		if r.URL.Path == "/length" {
			w.Header().Set("Content-Length", fmt.Sprint(len(body)))
		}
		if r.URL.Path == "/early" {
			w.Header().Set("Link", "</x>")
			w.WriteHeader(http.StatusEarlyHints)
		}
		if r.URL.Path == "/empty" {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		w.Header().Set("Trailer", "X-Done")
		for len(body) > 0 {
			n := min(len(body), 1+rand.IntN(40000))
			_, _ = w.Write(body[:n])
			body = body[n:]
			w.(http.Flusher).Flush()
		}
		w.Header().Set("X-Done", "yes")
	}))
	backend.Start()
	defer backend.Close()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	var o Options
	all := make(chan struct{}) // closed when the proxy has shut down
	go func() {
		defer close(all)
		var conns sync.WaitGroup
		for {
			c, err := l.Accept()
			if err != nil {
				conns.Wait()
				return
			}
			b, err := net.Dial("tcp", backend.Listener.Addr().String())
			if err != nil {
				t.Error(err)
				return
			}
			up := NewClientConn(&tcpConn{TCPConn: b.(*net.TCPConn)}, o)
			ended := startServer(&tcpConn{TCPConn: c.(*net.TCPConn)}, o,
				func(s message.Stream, h *message.Head, end bool) { proxyRequest(t, s, h, end, up) })
			conns.Go(func() {
				if err := <-ended; err != io.EOF {
					t.Errorf("a connection ended with %v, want EOF from its client", err)
				}
				_ = b.Close()
			})
		}
	}()

	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	payload := bytes.Repeat([]byte("0123456789abcdef"), 20000)
	for i := range 60 {
		size := []int{0, 1, 100, 5000, 320000}[i%5]
		method := []string{"GET", "POST", "HEAD", "PUT"}[i%4]
		path := []string{"/length", "/chunked?x=1", "/early", "/empty"}[i/3%4]
		body := io.Reader(bytes.NewReader(payload[:size]))
		if i%2 == 0 {
			body = io.MultiReader(body) // an unknown length forces chunked coding
		}
		if method == "HEAD" || size == 0 {
			body = nil
			size = 0
		}
		req, err := http.NewRequestWithContext(context.Background(), method, "http://"+l.Addr().String()+path, body)
		testutil.NoError(t, err)
		req.Host = "service.ns:80"
		if i%2 == 0 && body != nil {
			req.Trailer = http.Header{"X-Sum": {"42"}}
		}
		resp, err := client.Do(req)
		if err != nil {
			t.Fatalf("request %v (%v %v, %v bytes) failed: %v", i, method, path, size, err)
		}
		got, err := io.ReadAll(resp.Body)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		if saw := resp.Header.Get("X-Saw"); saw != fmt.Sprintf("%s service.ns:80 %s %d", method, path, size) {
			t.Errorf("%v %v: the server received %v, want the same request with %v bytes", method, path, saw, size)
		}
		if saw := resp.Header.Get("X-Trailer-Saw"); saw != "" {
			t.Errorf("forwarded request trailer = %q, want it dropped", saw)
		}
		if method != "HEAD" && path != "/empty" && !bytes.Equal(got, payload[:size]) {
			t.Errorf("%s %s: the body has %d bytes or differs, want the %d bytes sent", method, path, len(got), size)
		}
		if done := resp.Trailer.Get("X-Done"); done != "" {
			t.Errorf("forwarded response trailer = %q, want it dropped", done)
		}
	}
	// The net/http client may use more than one connection. It abandons a
	// connection if it has not finished writing the request 50 ms after the
	// response.
	client.CloseIdleConnections()
	_ = l.Close()
	<-all
}

// TestBodiesAreStreamed verifies that bodies are not buffered. Each side waits
// for the other side's chunk before it sends its next one.
func TestBodiesAreStreamed(t *testing.T) {
	clientSide, client := newTCPPair(t)
	backendSide, backend := newTCPPair(t)
	up := NewClientConn(backendSide, Options{})
	startServer(clientSide, Options{}, func(s message.Stream, h *message.Head, end bool) {
		proxyRequest(t, s, h, end, up)
	})
	_, _ = io.WriteString(client, "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n0\r\n")
	expect := func(c net.Conn, want string) {
		t.Helper()
		var got strings.Builder
		b := make([]byte, 1)
		for !strings.HasSuffix(got.String(), want) {
			if _, err := c.Read(b); err != nil {
				t.Fatalf("read %q, then %v, want %q", got.String(), err, want)
			}
			got.Write(b)
		}
	}
	expect(backend, "\r\n\r\n1\r\n0\r\n")
	_, _ = io.WriteString(backend, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n0\r\n")
	expect(client, "\r\n\r\n1\r\n0\r\n")
	for range 5 {
		_, _ = io.WriteString(client, "2\r\nup\r\n")
		expect(backend, "2\r\nup\r\n")
		_, _ = io.WriteString(backend, "4\r\ndown\r\n")
		expect(client, "4\r\ndown\r\n")
	}
	_, _ = io.WriteString(client, "0\r\n\r\n")
	_, _ = io.WriteString(backend, "0\r\n\r\n")
	expect(backend, "0\r\n\r\n")
	expect(client, "0\r\n\r\n")
}
