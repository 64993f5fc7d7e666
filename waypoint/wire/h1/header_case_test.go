package h1

import (
	"errors"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestHeaderNamesUseConfiguredCase verifies that a proxied request and response
// use the header name case that each connection is configured with.
func TestHeaderNamesUseConfiguredCase(t *testing.T) {
	const (
		request  = "GET / HTTP/1.1\r\nHost: a\r\nX-FOO: 1\r\nx-foo: 2\r\nAccept: b\r\n\r\n"
		response = "HTTP/1.1 200 OK\r\nX-Bar: 1\r\nETag: \"x\"\r\nContent-Length: 0\r\n\r\n"
	)
	for _, c := range []struct {
		name           string
		server         header.CaseFormat // format of the downstream connection
		client         header.CaseFormat // format of the upstream connection
		sent, received string
	}{
		{"lower case by default", header.CaseFormat{}, header.CaseFormat{},
			"GET / HTTP/1.1\r\nhost: a\r\nx-foo: 1\r\nx-foo: 2\r\naccept: b\r\nx-new: n\r\n\r\n",
			"HTTP/1.1 200 OK\r\nx-bar: 1\r\netag: \"x\"\r\nx-new: n\r\ncontent-length: 0\r\n\r\n"},
		{"kept both ways", header.CaseFormat{Preserve: true}, header.CaseFormat{Preserve: true},
			"GET / HTTP/1.1\r\nHost: a\r\nX-FOO: 1\r\nX-FOO: 2\r\nAccept: b\r\nx-new: n\r\n\r\n",
			"HTTP/1.1 200 OK\r\nX-Bar: 1\r\nETag: \"x\"\r\nx-new: n\r\nContent-Length: 0\r\n\r\n"},
		{"kept, and added names in proper case", header.CaseFormat{Preserve: true, ProperCaseAddedHeaders: true},
			header.CaseFormat{},
			"GET / HTTP/1.1\r\nHost: a\r\nX-FOO: 1\r\nX-FOO: 2\r\nAccept: b\r\nX-New: n\r\n\r\n",
			"HTTP/1.1 200 OK\r\nx-bar: 1\r\netag: \"x\"\r\nx-new: n\r\ncontent-length: 0\r\n\r\n"},
		{"proper case towards clients", header.CaseFormat{ProperCase: true}, header.CaseFormat{},
			"GET / HTTP/1.1\r\nhost: a\r\nx-foo: 1\r\nx-foo: 2\r\naccept: b\r\nx-new: n\r\n\r\n",
			"HTTP/1.1 200 OK\r\nX-Bar: 1\r\nEtag: \"x\"\r\nX-New: n\r\nContent-Length: 0\r\n\r\n"},
		{"proper case towards endpoints", header.CaseFormat{}, header.CaseFormat{ProperCase: true},
			"GET / HTTP/1.1\r\nHost: a\r\nX-Foo: 1\r\nX-Foo: 2\r\nAccept: b\r\nX-New: n\r\n\r\n",
			"HTTP/1.1 200 OK\r\nx-bar: 1\r\netag: \"x\"\r\nx-new: n\r\ncontent-length: 0\r\n\r\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			down, up := &memConn{unreadInput: []byte(request)}, &memConn{unreadInput: []byte(response)}
			_, s, h := startExchange(t, down, Options{HeaderCase: c.server})
			if v, _ := h.Get("x-foo"); v != "1" {
				t.Errorf(`parsed x-foo = %q, want "1"`, v)
			}
			h.Fields.Append("x-new", "n")
			to := NewClientConn(up, Options{HeaderCase: c.client}).NewStream()
			var resp message.Head
			err := to.WriteHead(h, true)
			_, rerr := to.ReadHead(&resp)
			resp.Fields.Append("x-new", "n")
			if err = errors.Join(err, rerr, s.WriteHead(&resp, true)); err != nil {
				t.Fatal(err)
			}
			if got := string(up.writtenOutput); got != c.sent {
				t.Errorf("the endpoint gets\n%s\nwant\n%s", got, c.sent)
			}
			if got := string(down.writtenOutput); got != c.received {
				t.Errorf("the client gets\n%s\nwant\n%s", got, c.received)
			}
		})
	}
}

// TestResponseHeaderLimits verifies the default limits of 80 KiB and 100
// headers for responses, and that the options override them.
func TestResponseHeaderLimits(t *testing.T) {
	for _, c := range []struct {
		name    string
		o       Options
		size, n int
		ok      bool
	}{
		{"70 KiB", Options{}, 70 << 10, 1, true},
		{"81 KiB", Options{}, 81 << 10, 1, false},
		{"81 KiB where 90 may be", Options{MaxHeaderBytes: 90 << 10}, 81 << 10, 1, true},
		{"101 fields", Options{}, 1, 101, false},
		{"101 fields where 200 may be", Options{MaxHeaderCount: 200}, 1, 101, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			head := "HTTP/1.1 204 OK\r\n" + strings.Repeat("a: "+strings.Repeat("x", c.size)+"\r\n", c.n) + "\r\n"
			s := NewClientConn(&memConn{unreadInput: []byte(head)}, c.o).NewStream()
			err := s.WriteHead(&message.Head{Method: "GET", Path: "/", Authority: "a"}, true)
			_, rerr := s.ReadHead(&message.Head{})
			m := message.AsMalformed(rerr)
			if err != nil {
				t.Fatalf("WriteHead(): %v", err)
			}
			if c.ok != (rerr == nil) {
				t.Fatalf("ReadHead() error = %v, want success = %v", rerr, c.ok)
			}
			if !c.ok && (m == nil || m.Status != 502) {
				t.Errorf("ReadHead() error = %v, want a malformed response with status 502", rerr)
			}
		})
	}
}
