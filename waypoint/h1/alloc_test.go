//go:build !race

// The race detector makes sync.Pool drop items at random, so allocations are
// counted only without it.

package h1

import (
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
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

func (p *benchmarkConn) CanReadWithoutBlocking() bool { return len(p.unreadInput) > 0 }

// Write discards b, because the recorded output would grow without limit.
func (p *benchmarkConn) Write(b []byte) (int, error) { p.writeCount++; return len(b), nil }

func newProxyBenchmark() *proxyBenchmark {
	l := &proxyBenchmark{downstreamConn: &benchmarkConn{}, upstreamConn: &benchmarkConn{}}
	l.server, l.client = newServerConn(l.downstreamConn, Options{}), NewClientConn(l.upstreamConn, Options{})
	l.requestBytes = []byte(sampleRequest)
	l.responseBytes = append([]byte(sampleResponse), make([]byte, 100)...)
	return l
}

func (l *proxyBenchmark) runExchange(t testing.TB) {
	fail := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	l.downstreamConn.unreadInput = l.requestBytes
	s, err := l.server.WaitForNextRequest()
	fail(err)
	end, err := s.ReadHead(&l.requestHead)
	fail(err)
	u := l.client.NewStream()
	fail(u.WriteHead(&l.requestHead, end))
	l.upstreamConn.unreadInput = l.responseBytes
	_, err = u.ReadHead(&l.responseHead)
	fail(err)
	l.responseHead.Fields.Set(header.Server, "istio-envoy")
	fail(s.WriteHead(&l.responseHead, false))
	for {
		n, err := u.Read(l.body[:])
		if err == io.EOF {
			break
		}
		fail(err)
		_, err = s.Write(l.body[:n])
		fail(err)
	}
	fail(s.CloseWrite(nil))
	if !l.server.FinishRequest() || !l.client.Reusable() {
		t.Fatal("the connection is not reusable after the exchange, want it kept")
	}
}

// TestRequestAveragesUnderOneAllocation verifies that proxying a request and
// its response averages less than one allocation. Only the header strings are
// allocated, and several messages share one buffer for them.
func TestRequestAveragesUnderOneAllocation(t *testing.T) {
	l := newProxyBenchmark()
	// AllocsPerRun rounds down.
	if n := testing.AllocsPerRun(1000, func() { l.runExchange(t) }); n > 0 {
		t.Errorf("%v allocations for an exchange, want less than one", n)
	}
	if l.upstreamConn.writeCount != l.downstreamConn.writeCount || l.upstreamConn.writeCount < 1000 {
		t.Errorf("got %d writes upstream, %d downstream, want the same number, at least 1000",
			l.upstreamConn.writeCount, l.downstreamConn.writeCount)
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
