package h1

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// startServer serves c in the background, calling handle for each request. The
// returned channel receives the error that ended the connection, or nil if the
// server closed it.
func startServer(c message.TransportConn, o Options, handle func(message.Stream, *message.Head, bool)) <-chan error {
	ended := make(chan error, 1)
	go func() {
		sc := newServerConn(c, o)
		defer sc.Close()
		for {
			s, err := sc.WaitForNextRequest()
			if err != nil {
				ended <- err
				return
			}
			h := &message.Head{}
			end, err := s.ReadHead(h)
			if m := message.AsMalformed(err); m != nil {
				_ = s.WriteHead(&message.Head{Status: m.Status}, true)
			} else if err != nil {
				ended <- err
				return
			} else {
				handle(s, h, end)
			}
			if !sc.FinishRequest() {
				ended <- nil
				return
			}
		}
	}()
	return ended
}

func respondOK(s message.Stream, _ *message.Head, _ bool) {
	_ = s.WriteHead(&message.Head{Status: 200}, true)
}

func waitForServer(t *testing.T, ended <-chan error) error {
	t.Helper()
	select {
	case err := <-ended:
		return err
	case <-time.After(30 * time.Second):
		t.Fatal("the server is still running after 30s, want it to return")
		return nil
	}
}

// readResponseFrom reads a whole response from r, and discards and closes its
// body.
func readResponseFrom(t *testing.T, r *bufio.Reader, method string) http.Response {
	t.Helper()
	resp, err := http.ReadResponse(r, &http.Request{Method: method})
	testutil.NoError(t, err)
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	return *resp
}

func TestHalfClosedClientGetsResponse(t *testing.T) {
	local, peer := newTCPPair(t)
	ended := startServer(local, Options{}, respondOK)
	_, _ = io.WriteString(peer, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	_ = peer.CloseWrite()
	out, err := io.ReadAll(peer)
	if err != nil || !strings.HasPrefix(string(out), "HTTP/1.1 200 OK\r\n") {
		t.Errorf("response = %q, %v, want 200 OK", out, err)
	}
	if err = waitForServer(t, ended); err != io.EOF {
		t.Error(err)
	}
}

// TestInvalidRequestLineIsRejectedEarly verifies that an invalid first line or
// a bare LF is rejected immediately. Such a client waits for a response and
// never completes its headers.
func TestInvalidRequestLineIsRejectedEarly(t *testing.T) {
	for in, status := range map[string]int{
		"GET / HTTP/1.1\nHost: a\n\n": 400, "GET /\r\n": 426, "GET / HTTP/1.0\r\n": 426, "HELO example.com\r\n": 400,
	} {
		local, peer := newTCPPair(t)
		ended := startServer(local, Options{}, respondOK)
		_, _ = io.WriteString(peer, in)
		if resp := readResponseFrom(t, bufio.NewReader(peer), "GET"); resp.StatusCode != status || !resp.Close {
			t.Errorf("request %q: status = %d with close = %v, want %v and a close",
				in, resp.StatusCode, resp.Close, status)
		}
		_ = peer.Close()
		if err := waitForServer(t, ended); err != nil {
			t.Error(err)
		}
	}
}

func TestAlreadyReadBytesAreParsedFirst(t *testing.T) {
	local, peer := newTCPPair(t)
	ended := startServer(local, Options{Prefix: []byte("GET /sniffed HT")},
		func(s message.Stream, h *message.Head, _ bool) {
			_ = s.WriteHead(&message.Head{Status: 200, Fields: parseFields("path: " + h.Path)}, true)
		})
	_, _ = io.WriteString(peer, "TP/1.1\r\nHost: a\r\n\r\n")
	if resp := readResponseFrom(t, bufio.NewReader(peer), "GET"); resp.Header.Get("path") != "/sniffed" {
		t.Errorf("response = %v, want the header path: /sniffed", resp)
	}
	_ = peer.Close()
	_ = waitForServer(t, ended)
}

// TestSmallUnreadBodyKeepsConnection verifies that the connection stays open
// after a response to a request with a small unread body. With a large or
// incomplete body the connection is closed, but the client still receives the
// response.
func TestSmallUnreadBodyKeepsConnection(t *testing.T) {
	for _, c := range []struct {
		name, head string
		body       int
		keep       bool
	}{
		{"small", "Content-Length: 1000", 1000, true},
		{"big", "Content-Length: 300000", 300000, false},
		{"never sent", "Content-Length: 10", 5, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			local, peer := newTCPPair(t)
			_, _ = io.WriteString(peer, "POST / HTTP/1.1\r\nHost: a\r\n"+c.head+"\r\n\r\n")
			sent := make(chan struct{})
			go func() {
				_, _ = io.WriteString(peer, strings.Repeat("x", c.body))
				close(sent)
			}()
			if c.keep {
				<-sent // the body must arrive with the headers
			}
			ended := startServer(local, Options{}, respondOK)
			r := bufio.NewReader(peer)
			if resp := readResponseFrom(t, r, "POST"); resp.StatusCode != http.StatusOK || resp.Close == c.keep {
				t.Errorf("POST status = %v with Close = %t, want 200 with %t", resp.Status, resp.Close, !c.keep)
			}
			if !c.keep {
				if err := waitForServer(t, ended); err != nil {
					t.Error(err)
				}
				return
			}
			_, _ = io.WriteString(peer, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			if resp := readResponseFrom(t, r, "GET"); resp.StatusCode != http.StatusOK {
				t.Errorf("GET status = %v, want 200", resp.Status)
			}
			_ = peer.Close()
			_ = waitForServer(t, ended)
		})
	}
}

func TestCloseAfterClosesConnection(t *testing.T) {
	local, peer := newTCPPair(t)
	sc := newServerConn(local, Options{})
	_, _ = io.WriteString(peer, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	h := &message.Head{}
	if _, err = s.ReadHead(h); err != nil {
		t.Fatal(err)
	}
	sc.CloseAfterNextResponse()
	respondOK(s, h, true)
	if sc.FinishRequest() {
		t.Error("FinishRequest() = true, want the connection closed")
	}
	if resp := readResponseFrom(t, bufio.NewReader(peer), "GET"); !resp.Close {
		t.Error("the response lacks Connection: close")
	}
}

// TestResponseDuringUploadClosesConnection verifies that a response that is
// sent before a large upload has finished includes "Connection: close", whether
// or not the body has been partly read. A client that reused the connection
// would lose its next request.
func TestResponseDuringUploadClosesConnection(t *testing.T) {
	for _, c := range []struct {
		read  int  // how many of the 5 received bytes to read
		close bool // the body has more than 5 bytes
	}{{read: 0, close: true}, {read: 2, close: true}, {read: 5, close: true}, {read: 5}} {
		local, peer := newTCPPair(t)
		sc := newServerConn(local, Options{})
		length := 5
		if c.close {
			length = 10 << 20
		}
		_, _ = fmt.Fprintf(peer, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\nhello", length)
		s, err := sc.WaitForNextRequest()
		testutil.NoError(t, err)
		h := &message.Head{}
		if _, err = s.ReadHead(h); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(withBufferedLenAssertions(s), make([]byte, c.read)); err != nil {
			t.Fatal(err)
		}
		respondOK(s, h, true)
		if resp := readResponseFrom(t, bufio.NewReader(peer), "POST"); resp.Close != c.close {
			t.Errorf("%d of %d bytes read: Connection: close = %v, want %v", c.read, length, resp.Close, c.close)
		}
		_ = peer.Close()
		sc.FinishRequest()
	}
}

func TestIdleConnectionHoldsNoBuffer(t *testing.T) {
	wire := &memConn{unreadInput: []byte("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")}
	sc, s, h := startExchange(t, wire, Options{})
	if _, err := io.Copy(io.Discard, withBufferedLenAssertions(s)); err != nil {
		t.Fatal(err)
	}
	if sc.currentStream.reader.buf != nil {
		t.Error("the connection holds a read buffer while awaiting the response, want none")
	}
	respondOK(s, h, true)
	if !sc.FinishRequest() {
		t.Error("idle connection: FinishRequest() = false, want true")
	}
	if got := sc.currentStream.reader.buf; got != nil {
		t.Errorf("idle connection: currentStream.reader.buf = %v, want nil", got)
	}
	if got := sc.currentStream.writer.buf; got != nil {
		t.Errorf("idle connection: currentStream.writer.buf = %v, want nil", got)
	}
}

func TestUpgradeThroughBothCodecs(t *testing.T) {
	// The upgrade passes through the server and the client codec, and both
	// peers send data early.
	clientSide, client := newTCPPair(t)
	backendSide, backend := newTCPPair(t)
	up := NewClientConn(backendSide, Options{})
	ended := startServer(clientSide, Options{}, func(s message.Stream, h *message.Head, end bool) {
		if h.Upgrade != "websocket" || end {
			t.Errorf("request headers, end = %v, %v, want a websocket upgrade with the stream open", h, end)
		}
		if v, _ := h.Get("upgrade"); v != h.Upgrade {
			t.Errorf("upgrade header = %q, want %q", v, h.Upgrade)
		}
		if v, _ := h.Get("connection"); !strings.EqualFold(v, "upgrade") {
			t.Errorf(`connection header = %q, want "upgrade"`, v)
		}
		u := up.NewStream()
		if err := u.WriteHead(h, false); err != nil {
			t.Error(err)
		}
		response := &message.Head{}
		upstreamEnded, err := u.ReadHead(response)
		if err != nil {
			t.Errorf("ReadHead(): %v", err)
			return
		}
		if upstreamEnded {
			t.Error("ReadHead() ended the stream, want it open")
		}
		if response.Upgrade != "websocket" {
			t.Errorf(`response's Upgrade = %q, want "websocket"`, response.Upgrade)
		}
		if err := s.WriteHead(response, false); err != nil {
			t.Error(err)
		}
		done := make(chan error)
		go func() {
			_, err := io.Copy(u, s)
			done <- errors.Join(err, u.CloseWrite(nil))
		}()
		_, err = io.Copy(s, u)
		if err = errors.Join(err, s.CloseWrite(nil), <-done); err != nil {
			t.Error(err)
		}
	})
	_, _ = io.WriteString(client,
		"GET /ws HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nearly ")
	br := bufio.NewReader(backend)
	req, err := http.ReadRequest(br)
	if err != nil || req.Header.Get("Upgrade") != "websocket" {
		t.Fatalf("ReadRequest() = %v, %v, want a websocket upgrade", req, err)
	}
	if br.Buffered() > 0 {
		t.Error("early bytes reached the backend before its 101, want them held")
	}
	_, _ = io.WriteString(backend,
		"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nwelcome")
	_, _ = io.WriteString(client, "bird")
	_ = client.CloseWrite()
	if got, err := io.ReadAll(br); string(got) != "early bird" || err != nil {
		t.Errorf(`the backend received %q, %v, want "early bird"`, got, err)
	}
	_ = backend.CloseWrite()
	cr := bufio.NewReader(client)
	resp, err := http.ReadResponse(cr, nil)
	if err != nil {
		t.Fatalf("ReadResponse(): %v", err)
	}
	if want := http.StatusSwitchingProtocols; resp.StatusCode != want {
		t.Fatalf("status = %d, want %d", resp.StatusCode, want)
	}
	if got := resp.Header.Get("Upgrade"); got != "websocket" {
		t.Fatalf(`Upgrade = %q, want "websocket"`, got)
	}
	_ = resp.Body.Close() // a 101 response has no body
	if got, err := io.ReadAll(cr); string(got) != "welcome" || err != nil {
		t.Errorf(`the client received %q, %v, want "welcome"`, got, err)
	}
	_ = waitForServer(t, ended)
	if up.Reusable() {
		t.Error("Reusable() after an upgrade = true, want false")
	}
}

func TestOnResetReportsOnlyPeerResets(t *testing.T) {
	resetErr := &message.ResetError{Code: message.Cancel, ResetByPeer: true}
	local, peer := newTCPPair(t)
	sc := newServerConn(local, Options{})
	_, _ = io.WriteString(peer, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n")
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	if _, err = s.ReadHead(&message.Head{}); err != nil {
		t.Fatal(err)
	}
	calls := 0
	s.OnReset(func(e *message.ResetError) {
		if calls++; e != resetErr {
			t.Errorf("OnReset() reported %v, want %v", e, resetErr)
		}
	})
	local.simulateReset(resetErr)
	if calls != 1 {
		t.Errorf("the reset callback ran %v times, want 1", calls)
	}
	s.OnReset(func(*message.ResetError) { calls++ })
	if calls != 2 {
		t.Errorf("OnReset() after a reset: got %v calls, want 2", calls)
	}
	_ = local.TCPConn.Close()
	if _, err = s.Read(make([]byte, 1)); !errors.Is(err, resetErr) {
		t.Errorf("Read() error = %v, want %v", err, resetErr)
	}
	if sc.FinishRequest() {
		t.Error("FinishRequest() = true, want the connection closed")
	}

	// A local reset does not trigger the callback.
	local, _ = newTCPPair(t)
	c := NewClientConn(local, Options{})
	s = c.NewStream()
	s.OnReset(func(*message.ResetError) { t.Error("called for an own reset") })
	s.Reset(message.Cancel)
	s.Reset(message.InternalError)
	var r *message.ResetError
	if _, err = s.Read(make([]byte, 1)); !errors.As(err, &r) || r.Code != message.Cancel {
		t.Error(err)
	} else if r.ResetByPeer {
		t.Errorf("Read() error = %v, want a local reset", err)
	} else if r.ConnLost {
		t.Errorf("Read() error = %v with ConnLost, want only a reset", err)
	}
	if _, err = s.Write([]byte("x")); !errors.As(err, &r) || c.Reusable() {
		t.Error(err)
	}
}

func TestOnlyHealthyIdleConnectionIsReusable(t *testing.T) {
	exchange := func(c *ClientConn, peer net.Conn) {
		s := c.NewStream()
		testutil.NoError(t, s.WriteHead(&message.Head{Method: "GET", Path: "/", Authority: "a"}, true))
		_, _ = peer.Read(make([]byte, 100))
		_, _ = io.WriteString(peer, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		h := &message.Head{}
		if _, err := s.ReadHead(h); err != nil || h.Status != 200 {
			t.Fatal(err)
		}
		if c.Reusable() {
			t.Error("Reusable() with an unread body = true, want false")
		}
		if b, err := io.ReadAll(withBufferedLenAssertions(s)); string(b) != "ok" || err != nil {
			t.Fatalf(`ReadAll() = %q, %v, want "ok", nil`, b, err)
		}
	}
	for name, spoil := range map[string]func(*net.TCPConn){
		"bytes that nobody asked for": func(p *net.TCPConn) { _, _ = io.WriteString(p, "HTTP/1.1 200 OK\r\n\r\n") },
		"the backend closes":          func(p *net.TCPConn) { _ = p.Close() },
		"the backend half-closes":     func(p *net.TCPConn) { _ = p.CloseWrite() },
		"the backend resets": func(p *net.TCPConn) {
			_ = p.SetLinger(0)
			_ = p.Close()
		},
	} {
		local, peer := newTCPPair(t)
		c := NewClientConn(local, Options{})
		if !c.Reusable() {
			t.Error("Reusable() of a new connection = false, want true")
		}
		for range 3 {
			exchange(c, peer)
			if !c.Reusable() {
				t.Fatal("Reusable() after an exchange = false, want true")
			}
		}
		spoil(peer)
		testutil.WaitFor(t, name+": the connection to become unusable", func() bool { return !c.Reusable() })
	}
	c := NewClientConn(struct{ message.TransportConn }{&memConn{unreadInput: []byte("HTTP/1.1 204 No Content\r\n\r\n")}},
		Options{})
	s := c.NewStream()
	testutil.NoError(t, s.WriteHead(&message.Head{Method: "GET", Path: "/", Authority: "a"}, true))
	if end, err := s.ReadHead(&message.Head{}); !end || err != nil {
		t.Errorf("ReadHead() = %v, %v, want a complete response on a connection that cannot be reused, since it cannot be polled",
			end, err)
	} else if c.Reusable() {
		t.Error("Reusable() = true, want false for a connection that cannot be polled")
	}
}

// TestEarlyResponsePreventsReuse verifies that a response can be read before
// the request is complete, and that the connection is then not reused.
func TestEarlyResponsePreventsReuse(t *testing.T) {
	local, peer := newTCPPair(t)
	c := NewClientConn(local, Options{})
	s := c.NewStream()
	testutil.NoError(t, s.WriteHead(&message.Head{Method: "POST", Path: "/", Authority: "a"}, false))
	if _, err := s.Write([]byte("part")); err != nil {
		t.Fatal(err)
	}
	_, _ = peer.Read(make([]byte, 1000))
	_, _ = io.WriteString(peer, "HTTP/1.1 413 Too Much\r\nContent-Length: 0\r\n\r\n")
	h := &message.Head{}
	end, err := s.ReadHead(h)
	if err != nil {
		t.Fatalf("ReadHead(): %v", err)
	}
	if !end {
		t.Error("ReadHead() left the stream open, want a response without a body")
	}
	if h.Status != 413 {
		t.Errorf("status = %d, want 413", h.Status)
	}
	if c.Reusable() {
		t.Error("Reusable() during a request = true, want false")
	}
}

// TestPartialHeadersHoldNoBuffer verifies that when a client stalls in the
// middle of its headers, the server keeps only the bytes received so far and
// not a whole read buffer.
func TestPartialHeadersHoldNoBuffer(t *testing.T) {
	conn := &memConn{unreadInput: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n"), maxReadBytes: 20}
	c := newServerConn(conn, Options{})
	if c.HeadersReady() {
		t.Fatal("partial headers: HeadersReady() = true, want false")
	}
	if !c.ReadMoreHeaderBytes() {
		t.Fatal("partial headers: ReadMoreHeaderBytes() = false, want true")
	}
	if c.HeadersReady() {
		t.Fatal("partial headers: second HeadersReady() = true, want false")
	}
	if !c.HasPartialHeaders() || c.currentStream.reader.buf != nil {
		t.Errorf("HasPartialHeaders() = %v with buffer %v, want true and no buffer",
			c.HasPartialHeaders(), c.currentStream.reader.buf)
	}
	if !c.ReadMoreHeaderBytes() || !c.HeadersReady() {
		t.Fatal("complete headers were not reported as ready")
	}
	s, err := c.WaitForNextRequest()
	testutil.NoError(t, err)
	var h message.Head
	end, err := s.ReadHead(&h)
	if err != nil {
		t.Fatalf("ReadHead(): %v", err)
	}
	if !end {
		t.Error("ReadHead() left the stream open, want a complete request")
	}
	if h.Authority != "a" {
		t.Errorf(`authority = %q, want "a"`, h.Authority)
	}
}

func newServerConn(c message.TransportConn, o Options) *ServerConn {
	sc := &ServerConn{}
	sc.Reset(c, o)
	return sc
}
