package h1

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// addFixtureSeeds adds the inputs of all fixture files whose name contains
// match to the seed corpus.
func addFixtureSeeds(f *testing.F, match string) {
	for _, file := range testutil.Glob(f, "testdata/*"+match+"*.txt") {
		for _, s := range golden.Read(f, file).Sections {
			body, _, _ := strings.Cut(s.Text, "\n----\n")
			in, _ := fixtureInput(f, body)
			f.Add(in)
		}
	}
}

// describeRequests parses all HTTP/1.1 requests in the input and returns a text
// description of them. The input is delivered in reads whose size in bytes is
// the second argument.
func describeRequests(in []byte, step int, o Options) string {
	var out strings.Builder
	sc := newServerConn(&memConn{unreadInput: in, maxReadBytes: step}, o)
	defer sc.Close()
	for {
		if step > 0 {
			awaitHeaders(sc)
		}
		s, err := sc.WaitForNextRequest()
		if err != nil {
			return out.String()
		}
		var h message.Head
		end, err := s.ReadHead(&h)
		if err != nil {
			out.WriteString("refused\n")
			return out.String()
		}
		fmt.Fprintf(&out, "%s %q %q %q %q %v", h.Method, h.Scheme, h.Authority, h.Path, h.Upgrade, end)
		describeFields(&out, &h)
		body, err := io.ReadAll(withBufferedLenAssertions(s))
		fmt.Fprintf(&out, "%q", body)
		if err != nil {
			out.WriteString("broken\n")
		}
		respondOK(s, &h, end)
		if !sc.FinishRequest() {
			out.WriteString("closed\n")
			return out.String()
		}
	}
}

// FuzzRequests verifies that any input is parsed the same whether it arrives at
// once or in small reads. It also verifies that an accepted request has the
// same meaning after it has been forwarded and parsed again.
func FuzzRequests(f *testing.F) {
	addFixtureSeeds(f, "")
	f.Fuzz(func(t *testing.T, in []byte) {
		if at, bit := describeRequests(in, 0, Options{}), describeRequests(in, 3, Options{}); at != bit {
			t.Fatalf("requests read in pieces:\n%s\nwant the same as read at once:\n%s", bit, at)
		}
		sc := newServerConn(&memConn{unreadInput: in}, Options{})
		s, err := sc.WaitForNextRequest()
		if err != nil {
			return
		}
		var h, again message.Head
		end, err := s.ReadHead(&h)
		if err != nil {
			return
		}
		wire := &memConn{}
		u := NewClientConn(wire, Options{}).NewStream()
		if err = u.WriteHead(&h, end); err != nil {
			t.Fatalf("WriteHead() failed for an accepted request: %v\n%q", err, in)
		}
		if err = u.Flush(); err != nil {
			t.Fatal(err)
		}
		s, err = newServerConn(&memConn{unreadInput: wire.writtenOutput}, Options{}).WaitForNextRequest()
		testutil.NoError(t, err)
		if _, err = s.ReadHead(&again); err != nil {
			t.Fatalf("ReadHead() of the forwarded request failed: %v\n%q", err, wire.writtenOutput)
		}
		h.Scheme = "" // the scheme is not forwarded
		if n, err := declaredContentLength(&h.Fields); err == nil && n >= 0 {
			h.Fields.Set(header.ContentLength, fmt.Sprint(n)) // forwarded without leading zeros
		} else if end && !isBodilessMethod(h.Method) {
			h.Fields.Set(header.ContentLength, "0") // added by the writer
		}
		slices.SortStableFunc(h.Fields.All(), compareHeaderNames)
		slices.SortStableFunc(again.Fields.All(), compareHeaderNames)
		var a, b strings.Builder
		describeFields(&a, &h)
		describeFields(&b, &again)
		if a.String() != b.String() {
			t.Fatalf("forwarded headers = %q, want %q", b.String(), a.String())
		}
		if again.Method != h.Method {
			t.Fatalf("forwarded method = %q, want %q", again.Method, h.Method)
		}
		if again.Path != h.Path {
			t.Fatalf("forwarded path = %q, want %q", again.Path, h.Path)
		}
		if again.Authority != h.Authority {
			t.Fatalf("forwarded authority = %q, want %q", again.Authority, h.Authority)
		}
	})
}

func compareHeaderNames(a, b header.Field) int { return strings.Compare(a.Name, b.Name) }

// FuzzAgainstNetHTTP verifies that net/http accepts every request that this
// package accepts, with the same meaning. The reverse is not true, because
// net/http accepts bare LF and more.
func FuzzAgainstNetHTTP(f *testing.F) {
	addFixtureSeeds(f, "")
	f.Fuzz(func(t *testing.T, in []byte) {
		sc := newServerConn(&memConn{unreadInput: in}, Options{})
		stdReader := bufio.NewReader(bytes.NewReader(in))
		for {
			s, err := sc.WaitForNextRequest()
			if err != nil {
				return
			}
			var h message.Head
			end, err := s.ReadHead(&h)
			if err != nil || h.Method == "CONNECT" {
				return
			}
			if mayBeRejectedByGoURLParser(h.Path) {
				// net/http requires a valid URL, while this package, like
				// Envoy, requires only visible ASCII.
				return
			}
			// RFC 9112 allows an empty line before any request, but ReadRequest does not skip it.
			if next, _ := stdReader.Peek(len(crlf)); bytes.Equal(next, crlf) {
				testutil.Must(stdReader.Discard(len(crlf)))
			}
			r, err := http.ReadRequest(stdReader)
			if err != nil {
				t.Fatalf("net/http rejects input that h1 accepts: %v\n%q", err, in)
			}
			if r.Method != h.Method || r.Host != h.Authority {
				t.Fatalf("request = %s %s, want net/http's %s %s\n%q", h.Method, h.Authority, r.Method, r.Host, in)
			}
			for _, fd := range h.Fields.All() {
				if fd.Name == "te" || fd.Name == "trailer" {
					continue
				}
				if !slices.Contains(r.Header.Values(fd.Name), fd.Value) {
					t.Fatalf("header %s = %q, want one of net/http's %q", fd.Name, fd.Value, r.Header.Values(fd.Name))
				}
			}
			body, err := io.ReadAll(withBufferedLenAssertions(s))
			want, wantErr := io.ReadAll(r.Body)
			if err == nil && wantErr != nil {
				if strings.Contains(wantErr.Error(), "trailer") {
					// net/http rejects some trailer names that this package
					// drops.
					return
				}
				t.Fatalf("body = %q, want an error like net/http's (%q, %v)\n%q", body, want, wantErr, in)
			}
			if err == nil && !bytes.Equal(body, want) {
				t.Fatalf("body = %q, want net/http's %q\n%q", body, want, in)
			}
			if err != nil {
				return
			}
			respondOK(s, &h, end)
			if !sc.FinishRequest() {
				return
			}
		}
	})
}

// mayBeRejectedByGoURLParser reports whether Go's URL parser may reject the
// path p, which this package accepts.
func mayBeRejectedByGoURLParser(p string) bool {
	return strings.ContainsAny(p, "%#[]^|{}\"<>\\`") || strings.HasPrefix(p, "//")
}

// FuzzResponses verifies that a response is parsed the same whether it arrives
// at once or in small reads, and that net/http parses every accepted response
// the same way.
func FuzzResponses(f *testing.F) {
	addFixtureSeeds(f, "response")
	f.Fuzz(func(t *testing.T, in []byte) {
		parse := func(step int) (message.Head, string, error) {
			s := NewClientConn(&memConn{unreadInput: in, maxReadBytes: step}, Options{}).NewStream()
			testutil.NoError(t, s.WriteHead(&message.Head{Method: "GET", Path: "/", Authority: "a"}, true))
			var h message.Head
			for {
				end, err := s.ReadHead(&h)
				if err != nil {
					return h, "", err
				}
				if h.IsInformational() {
					continue
				}
				if end {
					return h, "", nil
				}
				body, err := io.ReadAll(withBufferedLenAssertions(s))
				return h, string(body), err
			}
		}
		h, body, err := parse(0)
		h2, body2, err2 := parse(3)
		if (err == nil) != (err2 == nil) {
			t.Fatalf("response read in pieces: error = %v, want %v", err2, err)
		}
		if err == nil && h.Status != h2.Status {
			t.Fatalf("response read in pieces: status = %d, want %d", h2.Status, h.Status)
		}
		if body2 != body {
			t.Fatalf("response read in pieces: body = %q, want %q", body2, body)
		}
		var r *message.ResetError
		if err != nil && message.AsMalformed(err) == nil && !errors.As(err, &r) {
			t.Fatalf("error = %v, want a MalformedError or a ResetError", err)
		}
		if err != nil {
			return
		}
		if readDifferentlyByNetHTTP.Match(in) {
			return
		}
		br := bufio.NewReader(bytes.NewReader(in))
		for {
			resp, err := http.ReadResponse(br, &http.Request{Method: "GET"})
			if err != nil {
				t.Fatalf("net/http rejects input that h1 accepts: %v\n%q", err, in)
			}
			if resp.StatusCode < 200 {
				continue
			}
			got, err := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			if err != nil && !strings.Contains(err.Error(), "trailer") {
				t.Fatalf("input %q: net/http cannot read the body: %v", in, err)
			}
			if resp.StatusCode != h.Status {
				t.Fatalf("input %q: status = %d, want net/http's %d", in, h.Status, resp.StatusCode)
			}
			if string(got) != body {
				t.Fatalf("input %q: body = %q, want net/http's %q", in, body, got)
			}
			return
		}
	})
}

// readDifferentlyByNetHTTP matches responses that Envoy and this package accept,
// but that net/http rejects or does not decode: chunks before HTTP/1.1, and
// chunk sizes of more than 16 digits.
var readDifferentlyByNetHTTP = regexp.MustCompile(`(?is)HTTP/(0\.\d|1\.0) .*chunked|\n[0-9a-f]{17}`)

// FuzzChunks verifies that the chunk decoder gives the same result regardless
// of how its input is split.
func FuzzChunks(f *testing.F) {
	f.Add([]byte("5;x=y\r\nhello\r\n0\r\n\r\n"), uint8(1))
	f.Add([]byte("1\r\nx\r\n1\r\ny\r\n0\r\nA: b\r\n\r\n"), uint8(7))
	f.Add([]byte("ffffffffffffffff\r\n"), uint8(3))
	f.Add([]byte("10\r\n0123456789abcdef\r\n0"), uint8(2))
	f.Fuzz(func(t *testing.T, in []byte, step uint8) {
		decode := func(step int) (out []byte, state chunkState, bad bool) {
			var d chunkDecoder
			for rest := in; len(rest) > 0; {
				chunk := rest[:min(step, len(rest))]
				rest = rest[len(chunk):]
				for len(chunk) > 0 {
					data, left, err := d.nextChunkData(chunk, len(chunk))
					if err != nil {
						return out, d.state, true
					}
					if d.state == chunkInTrailers {
						return out, d.state, false
					}
					if d.remaining < 0 {
						t.Fatalf("remaining = %v, want at least 0", d.remaining)
					}
					out = append(out, data...)
					chunk = left
				}
			}
			return out, d.state, false
		}
		a, sa, ba := decode(len(in) + 1)
		b, sb, bb := decode(int(step)%32 + 1)
		if !bytes.Equal(a, b) || ba != bb || (!ba && sa != sb) {
			t.Fatalf("decoded in pieces = %q %v %v, want %q %v %v", b, sb, bb, a, sa, ba)
		}
	})
}
