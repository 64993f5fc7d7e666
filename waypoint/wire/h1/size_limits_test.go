package h1

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func readRequestHeaders(t testing.TB, in string, o Options) error {
	t.Helper()
	sc := newServerConn(&memConn{unreadInput: []byte(in)}, o)
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	_, err = s.ReadHead(&message.Head{})
	return err
}

func checkStatus(t testing.TB, name string, err error, status int, details string) {
	t.Helper()
	m := message.AsMalformed(err)
	if (status == 0 && err == nil) || (m != nil && m.Status == status && m.Details == details) {
		return
	}
	t.Errorf("%s: error = %v (%+v), want %d %s", name, err, m, status, details)
}

func TestRequestHeaderLimits(t *testing.T) {
	lines := func(n, size int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, "x-%03d: %s\r\n", i, strings.Repeat("v", size))
		}
		return b.String()
	}
	req := func(target, rest string) string { return "GET " + target + " HTTP/1.1\r\nHost: a\r\n" + rest + "\r\n" }
	for _, c := range []struct {
		name    string
		in      string
		o       Options
		status  int
		details string
	}{
		{name: "100 fields", in: req("/", lines(99, 1))},
		{name: "101 fields", in: req("/", lines(100, 1)), status: 431, details: "http1.too_many_headers"},
		{name: "60 KiB", in: req("/", lines(60, 1024-5-1)+"y: "+strings.Repeat("v", 60-1-5-1)+"\r\n")},
		{
			name:    "60 KiB and a byte",
			in:      req("/", lines(60, 1024-5-1)+"y: "+strings.Repeat("v", 60-1-5)+"\r\n"),
			status:  431,
			details: "http1.headers_too_large",
		},
		{
			name:    "one field of 61 KiB",
			in:      req("/", "x: "+strings.Repeat("v", 61<<10)+"\r\n"),
			status:  431,
			details: "http1.headers_too_large",
		},
		{name: "a target of 59 KiB", in: req("/"+strings.Repeat("p", 59<<10), "")},
		{
			name:    "a target of 61 KiB",
			in:      req("/"+strings.Repeat("p", 61<<10), ""),
			status:  431,
			details: "http1.headers_too_large",
		},
		{
			name:    "a head that never ends",
			in:      "GET / HTTP/1.1\r\nx: " + strings.Repeat("v", 1<<20),
			status:  431,
			details: "http1.headers_too_large",
		},
		{
			name:    "space that never ends",
			in:      req("/", "x:"+strings.Repeat(" ", 1<<20)+"\r\n"),
			status:  431,
			details: "http1.headers_too_large",
		},
		{
			name:    "own limits",
			in:      req("/", lines(3, 1)),
			o:       Options{MaxHeaderCount: 3},
			status:  431,
			details: "http1.too_many_headers",
		},
		{
			name:    "own size",
			in:      req("/", lines(3, 100)),
			o:       Options{MaxHeaderBytes: 200},
			status:  431,
			details: "http1.headers_too_large",
		},
	} {
		err := readRequestHeaders(t, c.in, c.o)
		checkStatus(t, c.name, err, c.status, c.details)
	}
}

func TestChunkAndTrailerLimits(t *testing.T) {
	post := "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
	for _, c := range []struct {
		name    string
		body    string
		status  int
		details string
	}{
		{name: "an extension of 1000 bytes", body: "1;" + strings.Repeat("e", 1000) + "\r\nx\r\n0\r\n\r\n"},
		{
			name:    "an extension of 2000 bytes",
			body:    "1;" + strings.Repeat("e", 2000) + "\r\nx\r\n0\r\n\r\n",
			status:  400,
			details: detailCodecError,
		},
		{name: "many chunks of one byte", body: strings.Repeat("1\r\nx\r\n", 5000) + "0\r\n\r\n"},
		{
			name:    "many chunks of one byte with extensions",
			body:    strings.Repeat("1;"+strings.Repeat("e", 500)+"\r\nx\r\n", 5000) + "0\r\n\r\n",
			status:  400,
			details: detailCodecError,
		},
		{
			name:    "101 trailers",
			body:    "0\r\n" + strings.Repeat("x: y\r\n", 101) + "\r\n",
			status:  431,
			details: "http1.too_many_headers",
		},
		{
			name:    "trailers of 61 KiB",
			body:    "0\r\nx: " + strings.Repeat("v", 61<<10) + "\r\n\r\n",
			status:  431,
			details: "http1.headers_too_large",
		},
		{
			name:    "trailers that never end",
			body:    "0\r\nx: " + strings.Repeat("v", 1<<20),
			status:  431,
			details: "http1.headers_too_large",
		},
	} {
		for _, step := range []int{0, 1000} {
			wire := &memConn{unreadInput: []byte(post + c.body), maxReadBytes: step}
			_, s, _ := startExchange(t, wire, Options{})
			_, err := io.Copy(io.Discard, withBufferedLenAssertions(s))
			checkStatus(t, c.name, err, c.status, c.details)
		}
	}
}

// A fakeBudget is a [HeaderMemoryBudget] with a fixed number of bytes.
type fakeBudget struct{ available int64 }

func (b *fakeBudget) TryReserve(n int64) bool {
	if n > b.available {
		return false
	}
	b.available -= n
	return true
}

func (b *fakeBudget) Release(n int64) { b.available += n }

// TestLargeHeadersCountAgainstMemoryBudget verifies that large headers reserve
// memory for the duration of their exchange, and are rejected if the budget is
// exhausted. An idle connection must reserve nothing.
func TestLargeHeadersCountAgainstMemoryBudget(t *testing.T) {
	const size = 60 << 10
	long := "GET / HTTP/1.1\r\nHost: a\r\nx: " + strings.Repeat("v", 50<<10) + "\r\n\r\n"
	b := &fakeBudget{available: size}
	sc := newServerConn(&memConn{
		unreadInput:  []byte(long + long + "GET / HTTP/1.1\r\nHost: a\r\n\r\n"),
		maxReadBytes: 1000,
	}, Options{Budget: b})
	for i := range 3 {
		s, err := sc.WaitForNextRequest()
		if err == nil {
			_, err = s.ReadHead(&message.Head{})
		}
		if err != nil {
			t.Fatalf("WaitForNextRequest() for request %v failed: %v", i, err)
		}
		if i == 0 {
			if b.available == size {
				t.Error("large headers were not charged to the budget, want a charge")
			}
			err := readRequestHeaders(t, long, Options{Budget: b})
			checkStatus(t, "no room", err, 503, detailOverload)
		}
		testutil.NoError(t, s.WriteHead(&message.Head{Status: 200}, true))
		if !sc.FinishRequest() {
			t.Fatal("the connection was closed")
		}
	}
	if sc.currentStream.reader.buf != nil || b.available != size {
		t.Errorf("the idle connection holds %d bytes, want 0 and no buffer", size-b.available)
	}
}
