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
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// UnaryMethod is the path of the gRPC service's only method. GRPCMessageSize is
// the length of its response message in bytes, excluding the gRPC prefix.
const (
	UnaryMethod     = "/bench.Echo/Unary"
	GRPCMessageSize = 100
)

// GRPCPrefixLength is the length of the prefix of a gRPC message, which holds
// the compression flag and the message length.
const GRPCPrefixLength = 5

// GRPCMessage returns an uncompressed gRPC message of n bytes, preceded by its
// prefix.
func GRPCMessage(n int) []byte {
	return append([]byte{0, byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)}, bytes.Repeat([]byte("m"), n)...)
}

// Precomputed responses, modeled on those of typical servers.
var (
	grpcResponseHeaders = h2lite.EncodeHeaders(
		[]hpack.HeaderField{{Name: ":status", Value: "200"}, {Name: "content-type", Value: "application/grpc"}},
		[]hpack.HeaderField{{Name: "grpc-status", Value: "0"}, {Name: "grpc-message", Value: ""}})
	getResponseHeaders = h2lite.EncodeHeaders([]hpack.HeaderField{
		{Name: ":status", Value: "200"}, {Name: "content-type", Value: "text/plain"},
		{Name: "content-length", Value: strconv.Itoa(DefaultBodyLength)}})
	grpcBody = GRPCMessage(GRPCMessageSize)
)

// isHTTP2 reports whether head, the first header block of a tunnel, is the
// first line of the HTTP/2 preface.
func isHTTP2(head []byte) bool { return string(head) == h2lite.Preface[:len("PRI * HTTP/2.0")] }

// serveHTTP2 serves an HTTP/2 connection inside the tunnel st. read holds the
// bytes that have already been read from st.
func (s *Server) serveHTTP2(st *h2.Stream, read []byte) {
	c := &http2Conn{server: s, incompleteGRPCStreams: map[uint32]bool{}}
	c.Conn = h2lite.NewServer(st, read)
	var handler h2lite.Handler = c
	if service := s.service.Load(); service != nil {
		handler = &grpcService{conn: c.Conn, server: s, name: *service, streams: map[uint32]*grpcCall{}}
	}
	for {
		err := c.ReadAndHandleFrames(handler)
		switch {
		case err == nil:
		case errors.Is(err, errUnexpectedRequest):
			s.failStream(st, err)
			return
		default:
			if errors.Is(err, io.EOF) {
				_ = st.CloseWrite(nil) // the peer may have disconnected
			} else {
				slog.Debug("tunneled HTTP/2 connection closed", "error", err)
			}
			return
		}
	}
}

// An http2Conn is the server side of an HTTP/2 connection inside a tunnel.
type http2Conn struct {
	*h2lite.Conn
	server                *Server
	incompleteGRPCStreams map[uint32]bool // gRPC streams with an incomplete request
}

var errUnexpectedRequest = errors.New("unexpected request")

// OnHeaders implements [h2lite.Handler].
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
		c.server.requestCount.Add(1)
		c.QueueHeaders(stream, getResponseHeaders, 0, false)
		c.QueueData(stream, defaultResponse[len(defaultResponse)-DefaultBodyLength:], true)
	case method == "POST" && path == UnaryMethod && !end:
		c.incompleteGRPCStreams[stream] = true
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
	if !c.incompleteGRPCStreams[stream] {
		return fmt.Errorf("%w: data on stream %d", errUnexpectedRequest, stream)
	}
	delete(c.incompleteGRPCStreams, stream)
	c.server.requestCount.Add(1)
	c.QueueHeaders(stream, grpcResponseHeaders, 0, false)
	c.QueueData(stream, grpcBody, false)
	c.QueueHeaders(stream, grpcResponseHeaders, 1, true)
	return nil
}
