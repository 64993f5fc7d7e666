package sniff

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A chunkedConn returns fixed input in reads of at most readSize bytes, and
// then EOF.
type chunkedConn struct {
	message.TransportConn // nil; only Read is called
	r                     *bytes.Reader
	readSize              int
}

func (c *chunkedConn) Read(p []byte) (int, error) { return c.r.Read(p[:min(len(p), c.readSize)]) }

func detectProtocol(in string, readSize int) (compiled.SniffedProtocol, []byte, error) {
	o := NewInspector(&chunkedConn{r: bytes.NewReader([]byte(in)), readSize: readSize}, 0)
	p, err := o.DetectProtocol()
	return p, o.BufferedBytes(), err
}

// TestProtocolDetectionMatchesEnvoy verifies that the detected protocol matches
// the result of Envoy 1.40's http_inspector, except where a comment notes a
// difference.
func TestProtocolDetectionMatchesEnvoy(t *testing.T) {
	long := func(version string) string { return "GET /" + strings.Repeat("a", 60_000) + " " + version + "\r\n" }
	for protocol, lines := range map[compiled.SniffedProtocol][]string{
		compiled.HTTP11: {
			"GET / HTTP/1.1\r\n", "GET / HTTP/1.1\n", "GET / HTTP/1.1 \r\n", "GET  / HTTP/1.1\r\n",
			"GET http://a/b HTTP/1.1\r\n", "CONNECT a:80 HTTP/1.1\r\n", "FOO / HTTP/1.1\r\n",
			"PRI * HTTP/1.1\r\n", long("HTTP/1.1"),
			// Envoy does not treat these as HTTP, but a server might.
			"GET /a b HTTP/1.1\r\n", "GET / HTTP/1.10\r\n", "GET / HTTP/11\r\n", "GET / HTTP/1.1;\r\n",
			"GET / http/1.1\r\n", "\r\nGET / HTTP/1.1\r\n",
		},
		compiled.HTTP10: {
			"GET / HTTP/1.0\r\n", "GET / HTTP/1.0\n", "GET http://a/b HTTP/1.0\r\n", "OPTIONS * HTTP/1.0\r\n",
			"FOO / HTTP/1.0\r\n", "GET / HTTP/0.9\r\n", "GET / HTTP/1.2\r\n", "GET / HTTP/2.0\r\n",
			"GET /\r\n", "GET / \r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\rx", long("HTTP/1.0"),
			// Envoy treats this as not HTTP, which has the same effect.
			"\r\nGET / HTTP/1.0\r\n",
		},
		compiled.H2C: {HTTP2Preface},
		compiled.UnknownProtocol: {
			"hello\r\n", "SELECT 1\r\n", "EHLO a\r\n", "?!bytes", "GET\r\n", "GET \r\n", "GET / HT", "\x16\x03\x01",
			" GET / HTTP/1.1\r\n", "A/B / HTTP/1.1\r\n",
			// Envoy waits for the end of the line and treats this as HTTP.
			"get / HTTP/1.1\r\n",
		},
	} {
		for _, in := range lines {
			for _, readSize := range []int{3, 1 << 20} {
				if got, _, err := detectProtocol(in, readSize); got != protocol || err != nil {
					t.Errorf("%.40q is protocol %v, want %v; %v", in, got, protocol, err)
				}
			}
		}
	}
	_, _, err := detectProtocol("GET /"+strings.Repeat("a", 70_000)+" HTTP/1.1\r\n", 1000)
	if !errors.Is(err, errFirstLineTooLong) {
		t.Errorf("detectProtocol() of a 70 KB line = %v, want errFirstLineTooLong", err)
	}
}

// FuzzProtocol verifies that the detected protocol does not depend on how the
// input is split into reads, and that no bytes are lost. It also verifies that
// input that an HTTP server would parse as an HTTP/1.1 request never reaches
// the TCP chain, whose policies cannot match a method or path.
func FuzzProtocol(f *testing.F) {
	for _, s := range []string{
		"GET / HTTP/1.1\r\nHost: a\r\n\r\n", HTTP2Preface, "\r\n" + HTTP2Preface, "\r\nGET / HTTP/1.0\r\n\r\n",
		"PRI * HTTP/2.0\r\n\r\nSM\r\n\rx",
		"CONNECT a:80 HTTP/1.1\r\nHost: a\r\n\r\n", "GET /\r\n", "get / HTTP/1.1\r\n\r\n", "\x16\x03\x01\x02\x00\x01",
		"SELECT 1\n", "A", "\n", "VERSION-CONTROL / HTTP/1.1\r\n\r\n",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		whole, read, err := detectProtocol(string(in), len(in)+1)
		if !bytes.HasPrefix(in, read) {
			t.Fatalf("detectProtocol() read %q, want a prefix of the input", read)
		}
		if (err != nil) != (len(in) == 0 || errors.Is(err, errFirstLineTooLong)) {
			t.Fatalf("detectProtocol() of %d bytes: error = %v, want one only for empty input or a long first line",
				len(in), err)
		}
		for _, readSize := range []int{1, 7} {
			if p, _, _ := detectProtocol(string(in), readSize); p != whole {
				t.Errorf("protocol in reads of %d bytes = %v, want %v", readSize, p, whole)
			}
		}
		r, err := http.ReadRequest(bufio.NewReader(io.LimitReader(bytes.NewReader(in), maxFirstLineBytes)))
		if err == nil &&
			isMethod(r.Method) &&
			(whole == compiled.UnknownProtocol ||
				(whole == compiled.HTTP10 && r.ProtoAtLeast(1, 1) && r.Proto == "HTTP/1.1")) {
			t.Errorf("%s %s selects the TCP chain, want HTTP", r.Method, r.RequestURI)
		}
	})
}

// isMethod reports whether classifyProtocol accepts s as a method.
func isMethod(s string) bool {
	return len(s) <= maxMethodLen && strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZ-_") == ""
}

// TestTruncatedPrefaceIsHTTP2 verifies that a truncated HTTP/2 preface is
// detected as HTTP/2 once its first line is complete. If it were proxied as
// plain TCP, an HTTP backend could interpret that line as a request.
func TestTruncatedPrefaceIsHTTP2(t *testing.T) {
	for in, want := range map[string]compiled.SniffedProtocol{
		"PRI * HTTP/2.0\r\n\r\n": compiled.H2C, "\r\nPRI * HTTP/2.0\r\n": compiled.H2C,
		"PRI * HTTP/2.0\r\n\r\nSM\r\n": compiled.H2C, "PRI * HTTP": compiled.UnknownProtocol,
	} {
		got, read, err := detectProtocol(in, 5)
		if err != nil {
			t.Errorf("detectProtocol(%q): %v", in, err)
			continue
		}
		if got != want {
			t.Errorf("detectProtocol(%q): protocol = %v, want %v", in, got, want)
		}
		if string(read) != in {
			t.Errorf("detectProtocol(%q): read %q, want the whole input", in, read)
		}
	}
}

// TestLeadingEmptyLinesAreSkipped verifies that a request after several empty
// lines is detected as HTTP. nginx and Node.js accept such a request, so it
// must reach the HTTP codec, which rejects it, and not the TCP chain.
func TestLeadingEmptyLinesAreSkipped(t *testing.T) {
	for in, want := range map[string]compiled.SniffedProtocol{
		"\r\n\r\nGET /admin HTTP/1.1\r\n": compiled.HTTP11, "\n\r\n\nGET /admin HTTP/1.1\r\n": compiled.HTTP11,
		"\r\n\r\n" + HTTP2Preface: compiled.H2C,
		"\r\n\r\nhello\r\n":       compiled.UnknownProtocol, "\r\rGET /admin HTTP/1.1\r\n": compiled.UnknownProtocol,
	} {
		got, read, err := detectProtocol(in, 3)
		if err != nil {
			t.Errorf("detectProtocol(%q): %v", in, err)
			continue
		}
		if got != want {
			t.Errorf("detectProtocol(%q): protocol = %v, want %v", in, got, want)
		}
		if !strings.HasPrefix(in, string(read)) {
			t.Errorf("detectProtocol(%q): read %q, want a prefix of the input", in, read)
		}
	}
}
