package backend

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strconv"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/h2lite"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// Unary is the method of the gRPC service, and MessageSize the length of its answer's message in bytes, the prefix not included.
const (
	UnaryMethod     = "/bench.Echo/Unary"
	GRPCMessageSize = 100
)

// GRPCPrefix is how long the prefix of a gRPC message is: a flag and its length.
const GRPCPrefixLength = 5

// GRPCMessage makes a message that is not compressed.
func GRPCMessage(n int) []byte {
	return append([]byte{0, byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)}, bytes.Repeat([]byte("m"), n)...)
}

// The answers, as the usual servers make them.
var (
	grpcResponseHeaders = h2lite.EncodeHeaders(
		[]hpack.HeaderField{{Name: ":status", Value: "200"}, {Name: "content-type", Value: "application/grpc"}},
		[]hpack.HeaderField{{Name: "grpc-status", Value: "0"}, {Name: "grpc-message", Value: ""}})
	getResponseHeaders = h2lite.EncodeHeaders([]hpack.HeaderField{
		{Name: ":status", Value: "200"}, {Name: "content-type", Value: "text/plain"},
		{Name: "content-length", Value: strconv.Itoa(BodyLength)}})
	grpcBody = GRPCMessage(GRPCMessageSize)
)

// isHTTP2 tells whether the first head of a tunnel is the first line of HTTP/2's preface.
func isHTTP2(head []byte) bool { return string(head) == h2lite.Preface[:len("PRI * HTTP/2.0")] }

// serveHTTP2 serves the HTTP/2 connection in a tunnel, of which read has come.
func (s *Server) serveHTTP2(st *h2.Stream, read []byte) {
	c := &http2Conn{server: s, pendingCalls: map[uint32]bool{}}
	c.Conn = h2lite.NewServer(st, read)
	for {
		switch err := c.Step(c); {
		case err == nil:
		case errors.Is(err, errUnexpectedRequest):
			s.fail(st, err)
			return
		default:
			if errors.Is(err, io.EOF) {
				_ = st.CloseWrite(nil) // the peer may have gone
			} else {
				slog.Debug("an HTTP/2 connection in a tunnel ended", "error", err)
			}
			return
		}
	}
}

// inner is the server of one HTTP/2 connection.
type http2Conn struct {
	*h2lite.Conn
	server       *Server
	pendingCalls map[uint32]bool // streams with a gRPC call whose message has not come whole
}

var errUnexpectedRequest = errors.New("unexpected request")

// OnHead implements [h2lite.Handler].
func (c *http2Conn) OnHeaders(stream uint32, fields []hpack.HeaderField, end bool) error {
	var method, path string
	for _, f := range fields {
		switch f.Name {
		case ":method":
			method = f.Value
		case ":path":
			path = f.Value
		}
	}
	switch {
	case method == "GET" && path == "/" && end:
		c.server.requests.Add(1)
		c.QueueHeaders(stream, getResponseHeaders, 0, false)
		c.QueueData(stream, defaultResponse[len(defaultResponse)-BodyLength:], true)
	case method == "POST" && path == UnaryMethod && !end:
		c.pendingCalls[stream] = true
	default:
		return fmt.Errorf("%w: %s %s in HTTP/2", errUnexpectedRequest, method, path)
	}
	return nil
}

// OnData implements [h2lite.Handler].
func (c *http2Conn) OnData(stream uint32, _ []byte, end bool) error {
	if !end {
		return nil
	}
	if !c.pendingCalls[stream] {
		return fmt.Errorf("%w: data on stream %d", errUnexpectedRequest, stream)
	}
	delete(c.pendingCalls, stream)
	c.server.requests.Add(1)
	c.QueueHeaders(stream, grpcResponseHeaders, 0, false)
	c.QueueData(stream, grpcBody, false)
	c.QueueHeaders(stream, grpcResponseHeaders, 1, true)
	return nil
}
