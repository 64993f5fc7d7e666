package h1

import (
	"errors"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// parseFields builds headers from lines of the form "name: value".
func parseFields(lines ...string) (f header.Fields) {
	for _, l := range lines {
		name, value, _ := strings.Cut(l, ": ")
		f.Append(name, value)
	}
	return f
}

// startExchange reads the headers of the first request on c, and returns the
// connection, the stream and the headers.
func startExchange(t testing.TB, c *memConn, o Options) (*ServerConn, message.Stream, *message.Head) {
	t.Helper()
	sc := newServerConn(c, o)
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	h := &message.Head{}
	if _, err = s.ReadHead(h); err != nil {
		t.Fatal(err)
	}
	return sc, s, h
}

func TestResponseWireFormat(t *testing.T) {
	get := "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
	for _, c := range []struct {
		name, request string
		o             Options
		head          message.Head
		end           bool
		body          []string
		trailer       header.Fields
		want          string
		writes        int
		keep          bool
	}{
		{
			name:    "head and small body leave in one write",
			request: get,
			head:    message.Head{Status: 200, Fields: parseFields("content-length: 5", "server: x")},
			body:    []string{"hello"},
			want:    "HTTP/1.1 200 OK\r\nserver: x\r\ncontent-length: 5\r\n\r\nhello",
			writes:  1,
			keep:    true,
		},
		{
			name:    "chunked",
			request: get,
			head:    message.Head{Status: 200},
			body:    []string{"hello", "", ", you"},
			want:    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n5\r\n, you\r\n0\r\n\r\n",
			writes:  3,
			keep:    true,
		},
		{
			name:    "chunked without a body",
			request: get,
			head:    message.Head{Status: 200},
			body:    []string{},
			want:    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
			writes:  1,
			keep:    true,
		},
		{
			name:    "trailers are dropped",
			request: get,
			head:    message.Head{Status: 200},
			body:    []string{"x"},
			trailer: parseFields("grpc-status: 0"),
			want:    "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
			writes:  2,
			keep:    true,
		},
		{
			name:    "no body",
			request: get,
			head:    message.Head{Status: 404},
			end:     true,
			want:    "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n",
			writes:  1,
			keep:    true,
		},
		{
			name:    "204 has no length",
			request: get,
			head:    message.Head{Status: 204, Fields: parseFields("content-length: 0")},
			end:     true,
			want:    "HTTP/1.1 204 No Content\r\n\r\n",
			writes:  1,
			keep:    true,
		},
		{
			name:    "304 says what a 200 would",
			request: get,
			head:    message.Head{Status: 304, Fields: parseFields("content-length: 9")},
			end:     true,
			want:    "HTTP/1.1 304 Not Modified\r\ncontent-length: 9\r\n\r\n",
			writes:  1,
			keep:    true,
		},
		{
			name:    "HEAD: the body of a local reply is dropped",
			request: "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n",
			head:    message.Head{Status: 403, Fields: parseFields("content-length: 4")},
			body:    []string{"nope"},
			want:    "HTTP/1.1 403 Forbidden\r\ncontent-length: 4\r\n\r\n",
			writes:  1,
			keep:    true,
		},
		{
			name:    "a status nobody knows",
			request: get,
			head:    message.Head{Status: 299},
			end:     true,
			want:    "HTTP/1.1 299 Unknown\r\ncontent-length: 0\r\n\r\n",
			writes:  1,
			keep:    true,
		},
		{
			name:    "the client said close",
			request: "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
			head:    message.Head{Status: 200},
			end:     true,
			want:    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
			writes:  1,
		},
		{
			name:    "HTTP/1.0 ends with the connection",
			request: "GET / HTTP/1.0\r\nHost: a\r\n\r\n",
			o:       Options{AcceptHTTP10: true},
			head:    message.Head{Status: 200},
			body:    []string{"a", "b"},
			trailer: parseFields("x: y"),
			want:    "HTTP/1.0 200 OK\r\nconnection: close\r\n\r\nab",
			writes:  2,
		},
		{
			name:    "hop-by-hop fields are not taken from a head",
			request: get,
			head: message.Head{
				Status: 200,
				Fields: parseFields("connection: x", "keep-alive: 1", "proxy-connection: x",
					"transfer-encoding: gzip", "upgrade: h2c", "te: gzip", "host: z"),
			},
			end:    true,
			want:   "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
			writes: 1,
			keep:   true,
		},
		{
			name:    "an unanswered Expect closes",
			end:     true,
			head:    message.Head{Status: 403},
			request: "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n",
			want:    "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
			writes:  1,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			wire := &memConn{unreadInput: []byte(c.request)}
			sc, s, _ := startExchange(t, wire, c.o)
			testutil.NoError(t, s.WriteHead(&c.head, c.end))
			for _, b := range c.body {
				if n, err := s.Write([]byte(b)); err != nil || n != len(b) {
					t.Fatalf("Write() = %v, %v, want %v, nil", n, err, len(b))
				}
			}
			if !c.end {
				tr := &c.trailer
				if tr.Len() == 0 {
					tr = nil
				}
				testutil.NoError(t, s.CloseWrite(tr))
			}
			if got := string(wire.writtenOutput); got != c.want || wire.writeCount != c.writes {
				t.Errorf("%d writes:\n%q, want %d:\n%q", wire.writeCount, got, c.writes, c.want)
			}
			if keep := sc.FinishRequest(); keep != c.keep || keep == wire.closed {
				t.Errorf("kept %v, want %v; closed %v", keep, c.keep, wire.closed)
			}
		})
	}
}

func TestRequestWireFormat(t *testing.T) {
	for _, c := range []struct {
		name string
		head message.Head
		end  bool
		body string
		want string
	}{
		{
			name: "GET",
			end:  true,
			head: message.Head{
				Method:    "GET",
				Path:      "/x",
				Authority: "a:1",
				Fields:    parseFields("x: 1", "te: trailers"),
			},
			want: "GET /x HTTP/1.1\r\nhost: a:1\r\nx: 1\r\nte: trailers\r\n\r\n",
		},
		{
			name: "POST without a body says so",
			end:  true,
			head: message.Head{Method: "POST", Path: "/", Authority: "a"},
			want: "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n",
		},
		{
			name: "with a length",
			head: message.Head{
				Method:    "PUT",
				Path:      "/",
				Authority: "a",
				Fields:    parseFields("content-length: 2"),
			},
			body: "hi",
			want: "PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nhi",
		},
		{
			name: "without",
			head: message.Head{Method: "GET", Path: "/", Authority: "a"},
			body: "hi",
			want: "GET / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
		},
		{
			name: "OPTIONS *",
			end:  true,
			head: message.Head{Method: "OPTIONS", Path: "*", Authority: "a"},
			want: "OPTIONS * HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n",
		},
		{
			name: "CONNECT",
			end:  true,
			head: message.Head{Method: "CONNECT", Authority: "a:1"},
			want: "CONNECT a:1 HTTP/1.1\r\nhost: a:1\r\n\r\n",
		},
		{
			name: "upgrade",
			head: message.Head{Method: "GET", Path: "/", Authority: "a", Upgrade: "websocket"},
			want: "GET / HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n",
		},
		{
			name: "a head that asks for a 100 does not wait",
			head: message.Head{
				Method:    "PUT",
				Path:      "/",
				Authority: "a",
				Fields:    parseFields("expect: 100-continue", "content-length: 2"),
			},
			want: "PUT / HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n",
		},
		{name: "extended CONNECT",
			head: message.Head{Method: "CONNECT", Path: "/", Authority: "a", Upgrade: "websocket"},
			want: "GET / HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			wire := &memConn{}
			s := NewClientConn(wire, Options{}).NewStream()
			testutil.NoError(t, s.WriteHead(&c.head, c.end))
			if c.body != "" {
				if _, err := s.Write([]byte(c.body)); err != nil {
					t.Fatal(err)
				}
				testutil.NoError(t, s.CloseWrite(nil))
			}
			if got := string(wire.writtenOutput); got != c.want {
				t.Errorf("wrote %q, want\n%q", got, c.want)
			}
		})
	}
}

// TestHeaderInjectionIsRejected verifies that no value from a filter, an HTTP/2
// peer or the configuration can break out of its place in the header block.
func TestHeaderInjectionIsRejected(t *testing.T) {
	for name, h := range map[string]message.Head{
		"CRLF in a value": {Method: "GET", Path: "/", Authority: "a", Fields: parseFields("x: a\r\nhost: b")},
		"LF in a value":   {Method: "GET", Path: "/", Authority: "a", Fields: parseFields("x: a\nb: c")},
		"CR in a value":   {Method: "GET", Path: "/", Authority: "a", Fields: parseFields("x: a\rb")},
		"NUL in a value":  {Method: "GET", Path: "/", Authority: "a", Fields: parseFields("x: a\x00b")},
		"space in a name": {
			Method:    "GET",
			Path:      "/",
			Authority: "a",
			Fields:    parseFields("transfer-encoding : chunked"),
		},
		"upper case in a name": {
			Method:    "GET",
			Path:      "/",
			Authority: "a",
			Fields:    parseFields("Transfer-Encoding: chunked"),
		},
		"empty name":            {Method: "GET", Path: "/", Authority: "a", Fields: parseFields(": x")},
		"space in the path":     {Method: "GET", Path: "/ HTTP/1.1", Authority: "a"},
		"CRLF in the path":      {Method: "GET", Path: "/\r\nx: y", Authority: "a"},
		"no path":               {Method: "GET", Authority: "a"},
		"CRLF in the authority": {Method: "GET", Path: "/", Authority: "a\r\nx: y"},
		"no authority":          {Method: "GET", Path: "/"},
		"space in the method":   {Method: "GET /admin HTTP/1.1\r\nx:", Path: "/", Authority: "a"},
		"CRLF in the upgrade":   {Method: "GET", Path: "/", Authority: "a", Upgrade: "x\r\ny: z"},
		"two lengths": {
			Method:    "GET",
			Path:      "/",
			Authority: "a",
			Fields:    parseFields("content-length: 1", "content-length: 2"),
		},
		"length with a sign": {Method: "GET", Path: "/", Authority: "a", Fields: parseFields("content-length: +1")},
	} {
		wire := &memConn{}
		s := NewClientConn(wire, Options{}).NewStream()
		err := s.WriteHead(&h, false)
		if !errors.Is(err, ErrInvalidHeaders) {
			t.Errorf("%s: request WriteHead() = %v, want ErrInvalidHeaders", name, err)
		}
		if wire.wasReset {
			t.Errorf("%s: request WriteHead() reset the connection, want it open", name)
		}
		if len(wire.writtenOutput) > 0 {
			t.Errorf("%s: request WriteHead() sent %q, want nothing", name, wire.writtenOutput)
		}
		if h.Fields.Len() == 0 {
			continue
		}
		h.Status = 200
		wire = &memConn{unreadInput: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")}
		_, server, _ := startExchange(t, wire, Options{})
		if err := server.WriteHead(&h, false); !errors.Is(err, ErrInvalidHeaders) {
			t.Errorf("%s: response WriteHead() = %v, want ErrInvalidHeaders", name, err)
		}
		if wire.wasReset {
			t.Errorf("%s: response WriteHead() reset the connection, want it open", name)
		}
		if len(wire.writtenOutput) > 0 {
			t.Errorf("%s: response WriteHead() sent %q, want nothing", name, wire.writtenOutput)
		}
		if err := server.WriteHead(&message.Head{Status: 502}, true); err != nil || len(wire.writtenOutput) == 0 {
			t.Errorf("%s: WriteHead(502) after the rejected headers = %v, want it written", name, err)
		}
	}
}

// TestContentLengthIsEnforced verifies that the connection is reset if a body
// does not match its content-length, so that the peer notices.
func TestContentLengthIsEnforced(t *testing.T) {
	start := func() (*memConn, *ServerConn, message.Stream) {
		wire := &memConn{unreadInput: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n")}
		sc, s, _ := startExchange(t, wire, Options{})
		testutil.NoError(t, s.WriteHead(&message.Head{Status: 200, Fields: parseFields("content-length: 5")}, false))
		return wire, sc, s
	}
	wire, sc, s := start()
	if _, err := s.Write([]byte("too long")); !errors.Is(err, errBodyTooLong) || !wire.wasReset {
		t.Errorf("Write() past Content-Length = %v with reset = %v, want errBodyTooLong and a reset",
			err, wire.wasReset)
	} else if sc.FinishRequest() {
		t.Error("FinishRequest() = true after too long a body, want the connection closed")
	}
	if _, err := s.Write([]byte("x")); err == nil {
		t.Error("write after the error succeeded")
	}
	wire, sc, s = start()
	if _, err := s.Write([]byte("shor")); err != nil {
		t.Error(err)
	}
	if err := s.CloseWrite(nil); !errors.Is(err, errBodyTooShort) || !wire.wasReset {
		t.Errorf("CloseWrite() before Content-Length = %v with reset = %v, want errBodyTooShort and a reset",
			err, wire.wasReset)
	} else if sc.FinishRequest() {
		t.Error("FinishRequest() = true after too short a body, want the connection closed")
	}
	wire, sc, _ = start()
	if sc.FinishRequest() || !wire.wasReset {
		t.Error("an unfinished response must reset the connection")
	}
	wire = &memConn{unreadInput: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")}
	_, s, _ = startExchange(t, wire, Options{})
	err := s.WriteHead(&message.Head{Status: 200, Fields: parseFields("content-length: 5")}, true)
	if !errors.Is(err, errBodyTooShort) {
		t.Errorf("WriteHead() that ends a stream with a Content-Length = %v, want errBodyTooShort", err)
	}
}

func TestLargeWritesAreNotCopied(t *testing.T) {
	wire := &memConn{unreadInput: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")}
	_, s, _ := startExchange(t, wire, Options{})
	big := strings.Repeat("x", maxCoalescedWriteBytes+1)
	testutil.NoError(t, s.WriteHead(&message.Head{Status: 200}, false))
	if n, err := s.Write([]byte(big)); n != len(big) || err != nil {
		t.Fatalf("Write() = %v, %v, want %v, nil", n, err, len(big))
	}
	testutil.NoError(t, s.CloseWrite(nil))
	want := "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1001\r\n" + big + "\r\n0\r\n\r\n"
	if string(wire.writtenOutput) != want || wire.writeCount != 4 {
		t.Errorf("got %d writes, %d bytes, want 4 writes and %v bytes",
			wire.writeCount, len(wire.writtenOutput), len(want))
	}
}

func TestInformationalResponses(t *testing.T) {
	wire := &memConn{
		unreadInput: []byte("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\nhi"),
	}
	sc, s, _ := startExchange(t, wire, Options{})
	for _, status := range []int{100, 103} {
		testutil.NoError(t, s.WriteHead(&message.Head{Status: status, Fields: parseFields("link: x")}, false))
	}
	got := string(wire.writtenOutput)
	if got != "HTTP/1.1 100 Continue\r\nlink: x\r\n\r\nHTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\n" {
		t.Errorf("wrote %q, want 100 Continue and 103 Early Hints, each with a link header",
			got) // both were flushed immediately
	}
	testutil.NoError(t, s.WriteHead(&message.Head{Status: 200}, true))
	if err := s.WriteHead(&message.Head{Status: 200}, true); !errors.Is(err, errHeadersAlreadySent) {
		t.Errorf("second final WriteHead() = %v, want errHeadersAlreadySent", err)
	}
	if !sc.FinishRequest() {
		t.Error("FinishRequest() after 100 Continue = false, want the connection kept")
	}
}

func TestUpgradeConnectionValue(t *testing.T) {
	for received, want := range map[string]string{
		"Upgrade":             "Upgrade",
		"upgrade":             "upgrade",
		"keep-alive, Upgrade": "keep-alive, Upgrade",
		"":                    "Upgrade", // from HTTP/2
		"upgrade, x-user":     "Upgrade",
		"close, upgrade":      "Upgrade",
	} {
		if got := upgradeConnectionValue(received); got != want {
			t.Errorf("upgradeConnectionValue(%q) = %q, want %q", received, got, want)
		}
	}
}
