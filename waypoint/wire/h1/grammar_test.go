package h1

import (
	"io"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestValidAuthority(t *testing.T) {
	for want, list := range map[bool]string{
		true: "a a:0 a:65535 a:00080 azAZ09 -._~!$&'()*+;= 10.0.0.1:80 [::1] [::1]:1 [2001:db8::1]:65535",
		false: ": :80 a: a:65536 a:000080 a:1:2 a:x @a a@ a/ ` { a[ [ [] [::1 [::1]: [::1]80 [::1]x80 [::1]:x " +
			"[10.0.0.1] [fe80::1%eth0] [a]",
	} {
		for a := range strings.FieldsSeq(list) {
			if ValidAuthority(a) != want {
				t.Errorf("ValidAuthority(%q) = %v, want %v", a, !want, want)
			}
		}
	}
}

// describeRequest parses a request in which "|" is CRLF. It returns the scheme,
// authority, path and headers, or the reason for rejecting the request.
func describeRequest(t *testing.T, head string) string {
	t.Helper()
	s, err := newServerConn(&memConn{unreadInput: []byte(strings.ReplaceAll(head+"||", "|", "\r\n"))}, Options{}).WaitForNextRequest()
	testutil.NoError(t, err)
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return formatError(err)
	}
	text := h.Scheme + " " + h.Authority + " " + h.Path
	for _, f := range h.Fields.All() {
		text += " " + f.Name + "=" + f.Value
	}
	return strings.TrimSpace(text)
}

func TestParseRequestHeaders(t *testing.T) {
	const (
		get       = "GET / HTTP/1.1|Host: a|"
		noVersion = "refused 400: request line does not end with an HTTP version"
		illegal   = "refused 400: invalid character in the request target"
		noColon   = "refused 400: header line has no name or no colon"
	)
	for head, want := range map[string]string{
		"GET":                     "refused 400: no target in the request line",
		" / HTTP/1.1":             "refused 400: unknown method",
		"GET ":                    illegal,
		"GET /\x7f":               illegal,
		"GET  HTTP/1.1":           illegal,
		"GET /!~ HTTP/1.1|Host:a": "a /!~",
		"GET / HTTP/9.0":          "refused 426: unsupported HTTP version: HTTP/1.1 is required",
		"GET / HTTP/0.9":          "refused 426: unsupported HTTP version: HTTP/1.1 is required",
		"GET / HTTP/x.1":          noVersion,
		"GET / HTTP/1.x":          noVersion,
		"GET / HTTP/1,1":          noVersion,
		"GET / HTTP-1.1":          noVersion,
		"GET / HTTP/1.11":         noVersion,

		"GET HTTPS://b HTTP/1.1|Host:":       "https b /",
		"GET http://b/c HTTP/1.1|Host: a@":   "refused 400: Host header is not a valid host[:port]",
		"GET http:///c HTTP/1.1|Host: a":     "refused 400: the request URI's authority is not host[:port]",
		"OPTIONS x HTTP/1.1|Host: a":         "refused 400: the request target is neither a path nor an absolute URI",
		"CONNECT [::1]:1 HTTP/1.1|Host: a":   "[::1]:1",
		"CONNECT [::1] HTTP/1.1|Host: a":     "refused 400: the target of CONNECT is not host:port",
		"CONNECT u@a:1 HTTP/1.1|Host: a":     "refused 400: the target of CONNECT is not host:port",
		"CONNECT a:1 HTTP/1.1|Host: a|A:1":   "a:1  a=1",
		get + "A:|B: \t|C:\t1 2\t |D:x":      "a / a= b= c=1 2 d=x",
		get + "A":                            noColon,
		get + ":":                            noColon,
		get + "A b: 1":                       "refused 400: space in or after a header name",
		get + "@: 1":                         "refused 400: invalid character in a header name",
		get + "TE: gzip, Trailers|TE: x":     "a / te=trailers",
		get + "TE: gzip":                     "a /",
		get + "Connection: ,,B,|B: 1|C: 2":   "a / c=2",
		get + "Connection:b|Connection:c|C:": "a /",
		get + "Connection: forwarded":        "refused 400: Connection header must not list forwarded",

		get + "Connection: a,b,c,d,e,f,g,h,i,,|I: 1":    "a /",
		get + "Upgrade: a|Upgrade: b|Connection: te|A:": "a / a=",
	} {
		if got := describeRequest(t, head); got != want {
			t.Errorf("parsing %q = %q, want %q", head, got, want)
		}
	}
}

func TestParseStatusLine(t *testing.T) {
	for line, want := range map[string]int{
		"HTTP/1.1 100\r\n": 100, "HTTP/1.0 599 \r\n": 599, "HTTP/1.1 234 a\tb\r\n": 234,
		"HTTP/1.1 099\r\n": 0, "HTTP/1.1 600\r\n": 600, "HTTP/2.0  999\r\n": 999, "HTTP/2 200\r\n": 0, "HTTP/1.1 20\r\n": 0, "HTTP/1.1 2000\r\n": 0,
		"HTTP/1.1 200x\r\n": 0,
		"HTTP/1.1 1:0\r\n":  0, "HTTP/1.1 10:\r\n": 0, "HTTP/1.1 200 \n": 200, "\n": 0, "\r\n": 0,
	} {
		if got, _, err := parseStatusLine([]byte(line)); got != want || (err == nil) != (want != 0) {
			t.Errorf("parseStatusLine(%q) = %d, %v, want %v", line, got, err, want)
		}
	}
}

// TestChunkedCodingLimits verifies that each limit of the chunked coding
// accepts input exactly at the limit and rejects one byte more.
func TestChunkedCodingLimits(t *testing.T) {
	// The overhead is n-18.
	line := func(n int) string { return "1;" + strings.Repeat("e", n-len("1;\r")) + "\r\nx\r\n" }
	full := strings.Repeat(line(1018), 16)
	for _, c := range []struct {
		name, body string
		size       int64 // -1 if the body is rejected
	}{
		{"the longest line, twice", line(1024) + line(1024), 2},
		{"a longer one", line(1025), -1},
		{"fifteen digits, twice", strings.Repeat("000000000000001\r\nx\r\n", 2), 2},
		{"sixteen digits", "0000000000000001\r\nx\r\n", -1},
		{"all the overhead", full + line(402), 17},
		{"more", full + line(403), -1},
		{"short lines earn nothing in advance", "1\r\nx\r\n" + full + line(403), -1},
		{"… nor cost anything", "1\r\nx\r\n" + full + line(402), 18},
		{"data pays for lines before it", full + "200\r\n" + strings.Repeat("x", 512) + "\r\n" + line(1018), 529},
		{"small letters", "af\r\n" + strings.Repeat("x", 175) + "\r\n", 175},
		{"capitals", "AF\r\n" + strings.Repeat("x", 175) + "\r\n", 175},
		{"digits", "90\r\n" + strings.Repeat("x", 144) + "\r\n", 144},
		{"a space in an extension", "1; e\r\nx\r\n", 1},
		{"DEL in an extension", "1;\x7f\r\nx\r\n", -1},
		{"no LF behind the data", "1\r\nx\rx", -1},
		{"no CR behind the data", "1\r\nxx\n", -1},
	} {
		_, s, _ := startExchange(t, &memConn{
			unreadInput: []byte("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n" +
				c.body + "0\r\n\r\n"),
		}, Options{})
		n, err := io.Copy(io.Discard, withBufferedLenAssertions(s))
		if message.AsMalformed(err) != nil {
			n = -1
			err = nil
		}
		if n != c.size || err != nil {
			t.Errorf("%s: %d bytes, %v; want %d", c.name, n, err, c.size)
		}
	}
}

// TestArenaStringsAreImmutable verifies that strings that share an arena are
// not changed by later allocations.
func TestArenaStringsAreImmutable(t *testing.T) {
	var got, want []string
	for n := range 300 {
		p := []byte(strings.Repeat(string(rune('a'+n%26)), n*4))
		got = append(got, copyToPooledString(p))
		want = append(want, string(p))
		clear(p)
	}
	for i := range got {
		if got[i] != want[i] {
			t.Fatalf("string %d = %q, want %q", i, got[i], want[i])
		}
	}
}
