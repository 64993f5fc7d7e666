package h2

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A rawRequest is a request with one ordinary header. An empty part is omitted.
type rawRequest struct {
	method, scheme, authority, path, protocol string
	name, value                               string
}

// requestShapes has a valid request of each kind.
var requestShapes = []rawRequest{
	{"GET", "http", "a:80", "/p?q=v", "", "x-name", "value"},
	{"POST", "https", "[::1]:80", "/", "", "content-length", "5"},
	{"OPTIONS", "http", "a", "*", "", "cookie", "a=b"},
	{"CONNECT", "", "a:80", "", "", "content-length", "0"},
	{"CONNECT", "http", "a", "/chat", "websocket", "content-length", "0"},
}

// acceptHTTP2 decodes fields as the HTTP/2 server does. It returns nil if the
// server rejects the request.
func acceptHTTP2(fields []hpack.HeaderField) *message.Head {
	b := headerBlock{maxSize: 1 << 20, maxFields: 1000, allowExtendedConnect: true}
	b.begin(headerBlockRequest, &message.Head{})
	for _, f := range fields {
		b.addField(f)
	}
	b.finish()
	if b.malformedReason != "" || b.tooLarge {
		return nil
	}
	return b.head
}

func (r rawRequest) overHTTP2() *message.Head {
	var fields []hpack.HeaderField
	for _, f := range []hpack.HeaderField{
		{Name: ":method", Value: r.method},
		{Name: ":scheme", Value: r.scheme},
		{Name: ":authority", Value: r.authority},
		{Name: ":path", Value: r.path},
		{Name: ":protocol", Value: r.protocol},
		{Name: r.name, Value: r.value},
	} {
		if f.Value != "" {
			fields = append(fields, f)
		}
	}
	return acceptHTTP2(fields)
}

// overHTTP1 returns the request as the HTTP/1.1 server reads it, or nil if the
// server rejects it.
func (r rawRequest) overHTTP1() *message.Head {
	method, target, upgrade := r.method, r.path, ""
	if r.protocol != "" {
		method = "GET"
		upgrade = "Connection: Upgrade\r\nUpgrade: " + r.protocol + "\r\n"
	} else if r.path == "" {
		target = r.authority
	}
	text := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: %s\r\n%s%s: %s\r\n\r\n",
		method, target, r.authority, upgrade, r.name, r.value)
	var server h1.ServerConn
	server.Reset(http1Transport{strings.NewReader(text)}, h1.Options{})
	defer server.Close()
	s, err := server.WaitForNextRequest()
	if err != nil {
		return nil
	}
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return nil
	}
	return &h
}

// An http1Transport has fixed input, and discards its output.
type http1Transport struct{ io.Reader }

func (http1Transport) Write(p []byte) (int, error)       { return len(p), nil }
func (http1Transport) Close() error                      { return nil }
func (http1Transport) CloseWrite() error                 { return nil }
func (http1Transport) Reset(message.ResetCode)           {}
func (http1Transport) OnReset(func(*message.ResetError)) {}

// checkCanBeForwarded fails the test if a server accepts r, but a client cannot
// write it. It reports whether a server has accepted r.
func checkCanBeForwarded(t *testing.T, r rawRequest) (accepted bool) {
	t.Helper()
	for server, h := range map[string]*message.Head{"HTTP/1.1": r.overHTTP1(), "HTTP/2": r.overHTTP2()} {
		// HTTP/2 has no authority if a request is not for a host. The exchange
		// rejects such a request before any filter runs.
		if h == nil || h.Authority == "" {
			continue
		}
		accepted = true
		client := h1.NewClientConn(http1Transport{}, h1.Options{})
		if err := client.NewStream().WriteHead(h, false); err != nil {
			t.Errorf("the %s server accepts %q, but the HTTP/1.1 client cannot write it: %v", server, r, err)
		}

		var fw frameWriter
		fw.init(nil, nil)
		fw.headerEncoder.writeRequest(h)
		fields, err := hpack.NewDecoder(encoderTableSize, nil).DecodeFull(fw.buf.b)
		if err != nil {
			t.Errorf("the %s server accepts %q, but the HTTP/2 client writes invalid HPACK: %v", server, r, err)
		} else if h.Upgrade == "" && acceptHTTP2(fields) == nil {
			// HTTP/1.1 can offer a list of protocols, which HTTP/2 cannot express.
			// A check never asks for an upgrade.
			t.Errorf("the %s server accepts %q, but the HTTP/2 client writes a malformed request: %v", server, r, fields)
		}
	}
	return accepted
}

// TestEveryAcceptedByteCanBeForwarded inserts each byte into each part of each kind
// of request. A request that a client cannot write would fail to reach both the
// backend and an authorization service.
func TestEveryAcceptedByteCanBeForwarded(t *testing.T) {
	for _, shape := range requestShapes {
		if !checkCanBeForwarded(t, shape) {
			t.Errorf("both servers reject the valid request %q", shape)
		}
		r := shape
		for _, part := range []*string{&r.method, &r.scheme, &r.authority, &r.path, &r.protocol, &r.name, &r.value} {
			valid := *part
			for _, at := range []int{0, len(valid) / 2, len(valid)} {
				for c := range 256 {
					*part = valid[:at] + string([]byte{byte(c)}) + valid[at:]
					checkCanBeForwarded(t, r)
				}
			}
			*part = valid
		}
	}
}

// FuzzForwarding verifies that both clients can write every request that either
// server accepts.
func FuzzForwarding(f *testing.F) {
	for _, r := range requestShapes {
		f.Add(r.method, r.scheme, r.authority, r.path, r.protocol, r.name, r.value)
	}
	f.Fuzz(func(t *testing.T, method, scheme, authority, path, protocol, name, value string) {
		checkCanBeForwarded(t, rawRequest{method, scheme, authority, path, protocol, name, value})
	})
}
