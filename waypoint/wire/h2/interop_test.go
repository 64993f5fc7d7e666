package h2

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The tests in this file run this package against golang.org/x/net/http2 and
// against itself, over TLS on loopback.

func newGoClient(t testing.TB) *http.Client {
	tr := &http2.Transport{TLSClientConfig: clientTLS()}
	t.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: 60 * time.Second}
}

// startGoServer starts a golang.org/x/net/http2 server and returns its address.
func startGoServer(t testing.TB, h http.HandlerFunc) string {
	addr := listenTLS(t, func(nc net.Conn) {
		if err := nc.(*tls.Conn).Handshake(); err != nil {
			t.Error(err)
			return
		}
		(&http2.Server{}).ServeConn(nc, &http2.ServeConnOpts{Handler: h})
	})
	return addr
}

// A patternReader returns n bytes whose values depend on their offset.
type patternReader struct{ n, offset int }

func (p *patternReader) Read(b []byte) (int, error) {
	k := min(len(b), p.n-p.offset)
	const period = 256 << 3
	for i := range min(k, period) {
		b[i] = byte((p.offset + i) * 31 >> 3)
	}
	for filled := period; filled < k; filled *= 2 {
		copy(b[filled:k], b[:filled])
	}
	p.offset += k
	if p.offset == p.n {
		return k, io.EOF
	}
	return k, nil
}

func readChecksum(t testing.TB, r io.Reader) (int64, uint32) {
	t.Helper()
	h := crc32.NewIEEE()
	n, err := io.CopyBuffer(h, struct{ io.Reader }{r}, make([]byte, 64<<10))
	if err != nil {
		t.Error(err)
	}
	return n, h.Sum32()
}

// largeBodySize returns a body size that spans many windows: 100 MiB, or 16 MiB
// with -short.
func largeBodySize() int {
	if testing.Short() {
		return 16 << 20
	}
	return 100 << 20
}

func TestLargeBodyWithGoClient(t *testing.T) {
	addr := startServer(t, echoHandler)
	resp, err := newGoClient(t).Post("https://"+addr+"/", "x/y", &patternReader{n: largeBodySize()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	n, got := readChecksum(t, resp.Body)
	_, want := readChecksum(t, &patternReader{n: largeBodySize()})
	if n != int64(largeBodySize()) || got != want {
		t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
	}
}

func TestLargeBodyWithGoServer(t *testing.T) {
	addr := startGoServer(t, func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusOK)
		_, _ = io.Copy(w, r.Body)
	})
	c := dialClient(t, addr, Options{})
	s := openStream(t, c, &message.Head{Method: "POST", Scheme: "https", Authority: "a", Path: "/"}, false)
	go func() {
		_, err := io.CopyBuffer(struct{ io.Writer }{s}, &patternReader{n: largeBodySize()}, make([]byte, 64<<10))
		if err != nil {
			t.Error(err)
		}
		if err := s.CloseWrite(nil); err != nil {
			t.Error(err)
		}
	}()
	readHead(t, s)
	n, got := readChecksum(t, s)
	_, want := readChecksum(t, &patternReader{n: largeBodySize()})
	if n != int64(largeBodySize()) || got != want {
		t.Errorf("got %d bytes, checksum %x; want %x", n, got, want)
	}
	s.recv.mu.Lock()
	size := s.recv.window.size
	s.recv.mu.Unlock()
	if size > 4<<20 {
		t.Errorf("window = %d, want at most 4 MiB", size)
	}
	testutil.WaitFor(t, "the stream is forgotten", func() bool { return c.ActiveStreams() == 0 })
}

func TestHeadersAndTrailersWithGoClient(t *testing.T) {
	addr := startServer(t, func(s *Stream) {
		var h message.Head
		end, err := s.ReadHead(&h)
		if err != nil {
			t.Error(err)
			return
		}
		var out message.Head
		out.Status = 103
		out.Fields.Append("link", "</a>")
		if err := s.WriteHead(&out, false); err != nil {
			t.Error(err)
		}
		out.Reset()
		out.Status = 201
		out.Fields.Append("x-saw",
			fmt.Sprint(h.Method, " ", h.Authority, " ", h.Path, " ", h.Fields.Value(header.Cookie), " ", end))
		out.Fields.Append("connection", "close")
		out.Fields.Append("x-large", strings.Repeat("l", 40<<10)) // needs CONTINUATION
		if err := s.WriteHead(&out, false); err != nil {
			t.Error(err)
		}
		_, _ = s.Write([]byte("hello"))
		var trailer header.Fields
		trailer.Append("x-sum", "5")
		if err := s.CloseWrite(&trailer); err != nil {
			t.Error(err)
		}
	})
	req, _ := http.NewRequest("GET", "https://"+addr+"/p?q=1", nil)
	req.Host = "svc.example:80"
	req.Header.Add("Cookie", "a=1; b=2")
	resp, err := newGoClient(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	body, _ := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusCreated {
		t.Errorf("status = %d, want %d", resp.StatusCode, http.StatusCreated)
	}
	if string(body) != "hello" {
		t.Errorf(`body = %q, want "hello"`, body)
	}
	if got := resp.Trailer.Get("X-Sum"); got != "5" {
		t.Errorf(`trailer X-Sum = %q, want "5"`, got)
	}
	if got, want := resp.Header.Get("X-Saw"), "GET svc.example:80 /p?q=1 a=1; b=2 true"; got != want {
		t.Errorf("saw %q, want %q", got, want)
	}
	if len(resp.Header.Get("X-Large")) != 40<<10 || resp.Header.Get("Connection") != "" {
		t.Error("want an X-Large header of 40 KiB and no Connection header")
	}
}

func TestHeadersAndTrailersWithGoServer(t *testing.T) {
	addr := startGoServer(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		w.Header().Set("Trailer", "X-Sum")
		w.WriteHeader(http.StatusEarlyHints)
		w.Header().Set("X-Saw", fmt.Sprint(r.Method, " ", r.Host, " ", r.URL.Path, " ", r.Header.Get("Cookie"), " ",
			string(body), " ", r.Trailer.Get("X-T")))
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, "gone")
		w.Header().Set("X-Sum", "4")
	})
	c := dialClient(t, addr, Options{})
	h := getRequest("/p")
	h.Method = "POST"
	h.Fields.Append("cookie", "a=1")
	h.Fields.Append("trailer", "x-t")
	s := openStream(t, c, h, false)
	_, _ = s.Write([]byte("body"))
	var trailer header.Fields
	trailer.Append("x-t", "t")
	if err := s.CloseWrite(&trailer); err != nil {
		t.Fatal(err)
	}
	if first, end := readHead(t, s); first.Status != 103 || end {
		t.Errorf("first status = %d, want 103 with the stream open", first.Status)
	}
	final, end := readHead(t, s)
	saw, _ := final.Get("x-saw")
	if final.Status != 404 {
		t.Errorf("final status = %d, want 404", final.Status)
	}
	if end {
		t.Error("the final headers ended the stream, want it open")
	}
	if want := "POST waypoint /p a=1 body t"; saw != want {
		t.Errorf("x-saw = %q, want %q", saw, want)
	}
	body, err := io.ReadAll(s)
	if string(body) != "gone" || err != nil {
		t.Fatalf(`ReadAll() = %q, %v, want "gone" followed by trailers`, body, err)
	} else if s.Trailer() == nil {
		t.Fatal("Trailer() = nil, want trailers")
	}
	if v, _ := s.Trailer().Get("x-sum"); v != "4" {
		t.Errorf(`x-sum trailer = %q, want "4"`, v)
	}
}

func TestGoClientOpensTunnel(t *testing.T) {
	addr := startServer(t, echoHandler)
	pr, pw := io.Pipe()
	req := &http.Request{
		Method: "CONNECT",
		URL:    mustURL("https://" + addr),
		Host:   "10.0.0.1:80",
		Header: http.Header{},
		Body:   pr,
	}
	resp, err := newGoClient(t).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		_, _ = pw.Write([]byte("ping"))
		_ = pw.Close()
	}()
	got, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if err != nil {
		t.Fatalf("reading from the tunnel: %v", err)
	}
	if resp.StatusCode != http.StatusOK {
		t.Errorf("status = %d, want %d", resp.StatusCode, http.StatusOK)
	}
	if string(got) != "ping" {
		t.Errorf(`tunnel data = %q, want "ping"`, got)
	}
}

func TestTunnelToGoServer(t *testing.T) {
	addr := startGoServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method != "CONNECT" || r.Host != "10.0.0.1:80" {
			t.Errorf("request = %s %s, want CONNECT 10.0.0.1:80", r.Method, r.Host)
		}
		w.WriteHeader(http.StatusOK)
		w.(http.Flusher).Flush()
		b, _ := io.ReadAll(r.Body)
		_, _ = w.Write(bytes.ToUpper(b))
	})
	c := dialClient(t, addr, Options{})
	s := openStream(t, c, &message.Head{Method: "CONNECT", Authority: "10.0.0.1:80"}, false)
	if h, end := readHead(t, s); h.Status != 200 || end {
		t.Fatalf("status, end = %v, %v, want 200, false", h.Status, end)
	}
	tun := s.AsTunnelConn()
	_, _ = tun.Write([]byte("half-close"))
	if err := tun.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(tun)
	if string(got) != "HALF-CLOSE" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "HALF-CLOSE", nil`, got, err)
	}
	testutil.WaitFor(t, "stream forgotten", func() bool { return c.ActiveStreams() == 0 })
}

func TestStalledStreamDoesNotBlockOthers(t *testing.T) {
	addr := startServer(t, func(s *Stream) {
		h, _ := readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		if h.Path == "/stalled" {
			_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 64 << 20})
			return
		}
		_, _ = io.Copy(struct{ io.Writer }{s}, &patternReader{n: 1 << 20})
		_ = s.CloseWrite(nil)
	})
	c := dialClient(t, addr, Options{})
	stalled := openStream(t, c, getRequest("/stalled"), true)
	readHead(t, stalled) // the body is never read
	var others []*Stream
	for range 99 {
		others = append(others, openStream(t, c, getRequest("/"), true))
	}
	if _, err := c.Open(); !errors.Is(err, ErrTooManyStreams) {
		t.Errorf("Open() of the 101st stream = %v, want ErrTooManyStreams", err)
	}
	_, want := readChecksum(t, &patternReader{n: 1 << 20})
	var all sync.WaitGroup
	// Each body exceeds one window, so none of these streams can have ended
	// before it is read.
	for _, s := range others {
		all.Go(func() {
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil {
				t.Error(err)
			}
			if n, got := readChecksum(t, s); n != 1<<20 || got != want {
				t.Errorf("read %d bytes with checksum %x, want 1 MiB and the sender's checksum", n, got)
			}
		})
	}
	all.Wait()
	testutil.WaitFor(t, "the stalled stream has something", func() bool {
		n, _ := stalled.Buffered()
		return n > 0
	})
	if n, _ := stalled.Buffered(); n > 64<<10 {
		t.Errorf("the stalled stream buffers %d bytes, want at most 64 KiB", n)
	}
	stalled.Reset(message.Cancel)
	testutil.WaitFor(t, "all streams forgotten", func() bool { return c.ActiveStreams() == 0 })
}

func TestDrainFinishesInFlightStreams(t *testing.T) {
	release := make(chan struct{})
	var server *Conn
	started := make(chan struct{}, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		server = NewServer(nc, Options{}, func(s *Stream) {
			started <- struct{}{}
			<-release
			_ = s.WriteHead(okResponse(), false)
			_, _ = s.Write([]byte("whole"))
			_ = s.CloseWrite(nil)
		})
		if err := server.Serve(); err != nil {
			t.Errorf("Serve() after the drain = %v, want nil", err)
		}
	})
	goAway := make(chan struct{})
	nc, err := tls.Dial("tcp", addr, clientTLS())
	if err != nil {
		t.Fatal(err)
	}
	c := NewClient(nc, Options{OnGoAway: func(*Conn) { close(goAway) }})
	go func() { _ = c.Serve() }()
	s := openStream(t, c, getRequest("/"), true)
	<-started
	server.Shutdown(0)
	<-goAway
	if _, err := c.Open(); !errors.Is(err, ErrGoAway) {
		t.Errorf("Open() after GOAWAY = %v, want ErrGoAway", err)
	}
	close(release)
	if h, _ := readHead(t, s); h.Status != 200 {
		t.Errorf("status = %v, want 200", h.Status)
	}
	if b, err := io.ReadAll(s); string(b) != "whole" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "whole", nil`, b, err)
	}
	for _, conn := range []*Conn{c, server} {
		select {
		case <-conn.Done():
		case <-time.After(5 * time.Second):
			t.Fatal("the connection does not end")
		}
	}
	if err := c.Err(); err != nil {
		t.Error(err)
	}
}

func TestGoClientIsDrained(t *testing.T) {
	var mu sync.Mutex
	var conns []*Conn
	addr := listenTLS(t, func(nc net.Conn) {
		c := NewServer(nc, Options{}, func(s *Stream) { _ = s.WriteHead(okResponse(), true) })
		mu.Lock()
		conns = append(conns, c)
		mu.Unlock()
		_ = c.Serve()
	})
	client := newGoClient(t)
	for i := range 300 {
		if i%10 == 9 {
			mu.Lock()
			conns[len(conns)-1].Shutdown(time.Minute)
			mu.Unlock()
		}
		resp, err := client.Get("https://" + addr + "/")
		if err != nil {
			t.Fatalf("request %d failed: %v", i, err)
		}
		_ = resp.Body.Close()
	}
}

func TestConnectionLossResetsStreams(t *testing.T) {
	kill := make(chan net.Conn, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		kill <- nc
		_ = NewServer(nc, Options{}, func(s *Stream) { <-s.conn.Done() }).Serve()
	})
	c := dialClient(t, addr, Options{})
	s := openStream(t, c, getRequest("/"), false)
	lost := make(chan *message.ResetError, 2)
	s.OnReset(func(e *message.ResetError) { lost <- e })
	_ = (<-kill).(*tls.Conn).NetConn().Close()
	if e := <-lost; !e.ConnLost {
		t.Errorf("reset = %v, want ConnLost", e)
	}
	if _, err := s.Write([]byte("x")); err == nil {
		t.Error("Write() after the connection was lost succeeded, want an error")
	}
	s.OnReset(func(e *message.ResetError) { lost <- e })
	if len(lost) != 0 {
		t.Error("OnReset ran twice")
	}
}

func mustURL(s string) *url.URL {
	u, err := url.Parse(s)
	if err != nil {
		panic(err)
	}
	return u
}
