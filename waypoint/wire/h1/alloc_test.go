//go:build !race

// The race detector makes sync.Pool drop items at random, so allocations are
// counted only without it.

package h1

import (
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

const sampleRequest = "GET /productpage?u=test HTTP/1.1\r\nHost: productpage.bookinfo.svc.cluster.local:9080\r\n" +
	"User-Agent: curl/8.5.0\r\nAccept: */*\r\nAccept-Encoding: gzip, deflate\r\nX-Request-Id: " +
	"4f0a1b1e-6e1c-9d3f-8a51-3f1f9e1cb0c5\r\n" +
	"X-Forwarded-Proto: http\r\nCookie: session=0123456789abcdef0123456789abcdef\r\n\r\n"

const sampleResponse = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 100\r\nDate: " +
	"Mon, 23 Nov 2026 18:00:00 GMT\r\n" +
	"Server: gunicorn\r\n\r\n"

// A proxyBenchmark proxies the same request and response over and over between
// a downstream and an upstream connection.
type proxyBenchmark struct {
	server         *ServerConn
	client         *ClientConn
	downstreamConn *benchmarkConn
	upstreamConn   *benchmarkConn
	requestBytes   []byte
	responseBytes  []byte
	requestHead    message.Head
	responseHead   message.Head
	body           [200]byte
}

type benchmarkConn struct{ memConn }

func (c *benchmarkConn) CanReadWithoutBlocking() bool { return len(c.unreadInput) > 0 }

// Write discards b, because the recorded output would grow without limit.
func (c *benchmarkConn) Write(b []byte) (int, error) {
	c.writeCount++
	return len(b), nil
}

func newProxyBenchmark() *proxyBenchmark {
	b := &proxyBenchmark{downstreamConn: &benchmarkConn{}, upstreamConn: &benchmarkConn{}}
	b.server = newServerConn(b.downstreamConn, Options{})
	b.client = NewClientConn(b.upstreamConn, Options{})
	b.requestBytes = []byte(sampleRequest)
	b.responseBytes = append([]byte(sampleResponse), make([]byte, 100)...)
	return b
}

func (b *proxyBenchmark) runExchange(t testing.TB) {
	fail := func(err error) {
		testutil.NoError(t, err)
	}
	b.downstreamConn.unreadInput = b.requestBytes
	s, err := b.server.WaitForNextRequest()
	fail(err)
	end, err := s.ReadHead(&b.requestHead)
	fail(err)
	u := b.client.NewStream()
	fail(u.WriteHead(&b.requestHead, end))
	b.upstreamConn.unreadInput = b.responseBytes
	_, err = u.ReadHead(&b.responseHead)
	fail(err)
	b.responseHead.Fields.Set(header.Server, "istio-envoy")
	fail(s.WriteHead(&b.responseHead, false))
	for {
		n, err := u.Read(b.body[:])
		if err == io.EOF {
			break
		}
		fail(err)
		_, err = s.Write(b.body[:n])
		fail(err)
	}
	fail(s.CloseWrite(nil))
	if !b.server.FinishRequest() || !b.client.Reusable() {
		t.Fatal("the connection is not reusable after the exchange, want it kept")
	}
}

// TestRequestAveragesUnderOneAllocation verifies that proxying a request and
// its response averages less than one allocation. Only the header strings are
// allocated, and several messages share one buffer for them.
func TestRequestAveragesUnderOneAllocation(t *testing.T) {
	b := newProxyBenchmark()
	// AllocsPerRun rounds down.
	if n := testing.AllocsPerRun(1000, func() { b.runExchange(t) }); n > 0 {
		t.Errorf("%v allocations for an exchange, want less than one", n)
	}
	if b.upstreamConn.writeCount != b.downstreamConn.writeCount || b.upstreamConn.writeCount < 1000 {
		t.Errorf("got %d writes upstream, %d downstream, want the same number, at least 1000",
			b.upstreamConn.writeCount, b.downstreamConn.writeCount)
	}
}

// BenchmarkExchange measures a GET through both codecs: two header blocks are
// parsed, two are written, and a 100-byte body is copied.
func BenchmarkExchange(b *testing.B) {
	l := newProxyBenchmark()
	b.ReportAllocs()
	for b.Loop() {
		l.runExchange(b)
	}
}

func BenchmarkParseRequest(b *testing.B) {
	buf := getBuffer()
	lim := Options{}
	lim.setDefaults(defaultMaxRequestHeaderBytes)
	var h message.Head
	in := []byte(sampleRequest)
	b.ReportAllocs()
	b.SetBytes(int64(len(in)))
	for b.Loop() {
		h.Reset()
		if _, err := parseRequest(in, buf, &h, &lim); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkChunkedBody(b *testing.B) {
	one := append([]byte("1000\r\n"), make([]byte, 4096)...)
	one = append(one, "\r\n"...)
	body := []byte("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
	for range 256 {
		body = append(body, one...)
	}
	body = append(body, "0\r\n\r\n"...)
	p := make([]byte, 32<<10)
	b.ReportAllocs()
	b.SetBytes(int64(len(body)))
	for b.Loop() {
		sc := newServerConn(&memConn{unreadInput: body}, Options{})
		s, _ := sc.WaitForNextRequest()
		if _, err := s.ReadHead(&message.Head{}); err != nil {
			b.Fatal(err)
		}
		for {
			if _, err := s.Read(p); err == io.EOF {
				break
			} else if err != nil {
				b.Fatal(err)
			}
		}
	}
}
