package backend

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/h2lite"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// These headers control and identify the responses of a server on which
// [Server.SetService] was called.
const (
	// SizeHeader is the request header with the length of the response body.
	SizeHeader = "x-response-size"
	// IDHeader is the request header that identifies the request.
	IDHeader = "x-correlation-id"
	// EchoHeader is the response header that holds the result of [Echo].
	EchoHeader = "x-echo"
)

// MaxBodySize is the largest size, in bytes, that [AppendBody] accepts.
const MaxBodySize = 64 << 10

// payload is random, so that a reordered body does not equal the original.
var payload = func() []byte {
	b := make([]byte, MaxBodySize)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return b
}()

// SetService makes the server act as a pod of the named service. It then
// accepts any path, checks each request body with [IsBody], and responds as
// [SizeHeader] and [EchoHeader] describe. All HTTP/2 requests must be gRPC.
func (s *Server) SetService(name string) { s.service.Store(&name) }

// Echo returns the value that tells a client which service responded to which
// request, and which route the proxy chose.
func Echo(service, route, id string) string { return service + " " + route + " " + id }

// AppendBody appends the body of size bytes to b. A gRPC body is one message,
// and size includes its prefix.
func AppendBody(b []byte, size int, grpc bool) []byte {
	if grpc {
		size -= GRPCPrefixLength
		b = binary.BigEndian.AppendUint32(append(b, 0), uint32(size))
	}
	return append(b, payload[:size]...)
}

// IsBody reports whether b is a result of [AppendBody].
func IsBody(b []byte, grpc bool) bool {
	if grpc {
		if len(b) < GRPCPrefixLength || int(binary.BigEndian.Uint32(b[1:])) != len(b)-GRPCPrefixLength {
			return false
		}
		b = b[GRPCPrefixLength:]
	}
	return bytes.HasPrefix(payload, b)
}

// HeaderValue returns the value of a header in the HTTP/1.1 header block head,
// or "" if there is none. The name must be in lower case in head.
func HeaderValue(head []byte, name string) string {
	_, rest, _ := bytes.Cut(head, []byte("\r\n"+name+": "))
	value, _, _ := bytes.Cut(rest, crlfcrlf[:2])
	return string(value)
}

func parseSize(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < GRPCPrefixLength || n > MaxBodySize {
		return 0, fmt.Errorf("%w: invalid body size %q", errUnexpectedRequest, text)
	}
	return n, nil
}

// respondAsService is like [Server.respond]. It reuses the buffer buf.
func respondAsService(st *h2.Stream, service string, head, extra []byte, buf *[]byte) (read int, err error) {
	if bytes.HasPrefix(head, []byte("POST ")) {
		size, err := parseSize(HeaderValue(head, "content-length"))
		if err != nil {
			return 0, err
		}
		*buf = slices.Grow((*buf)[:0], size)[:size]
		read = copy(*buf, extra)
		if _, err := io.ReadFull(st, (*buf)[read:]); err != nil {
			return 0, err
		}
		if !IsBody(*buf, false) {
			return 0, fmt.Errorf("%w: corrupt body after %q", errUnexpectedRequest, head)
		}
	}
	size, err := parseSize(HeaderValue(head, SizeHeader))
	if err != nil {
		return 0, err
	}
	*buf = fmt.Appendf((*buf)[:0], "HTTP/1.1 200 OK\r\ncontent-type: application/octet-stream\r\n"+
		"cache-control: no-store\r\ncontent-length: %d\r\n"+EchoHeader+": %s\r\n\r\n",
		size, Echo(service, HeaderValue(head, testmesh.RouteHeader), HeaderValue(head, IDHeader)))
	*buf = AppendBody(*buf, size, false)
	_, err = st.Write(*buf)
	return read, err
}

// A grpcService is the [h2lite.Handler] of a server that acts as a service.
type grpcService struct {
	conn    *h2lite.Conn
	server  *Server
	name    string
	streams map[uint32]*grpcCall
}

type grpcCall struct {
	echo string
	size int // of the response
	body []byte
}

func (g *grpcService) OnHeaders(stream uint32, fields []hpack.HeaderField, _ bool) error {
	size, err := parseSize(h2lite.Value(fields, SizeHeader))
	echo := Echo(g.name, h2lite.Value(fields, testmesh.RouteHeader), h2lite.Value(fields, IDHeader))
	g.streams[stream] = &grpcCall{echo: echo, size: size}
	return err
}

func (g *grpcService) OnData(stream uint32, p []byte, end bool) error {
	call := g.streams[stream]
	if call == nil {
		return fmt.Errorf("%w: data on stream %d", errUnexpectedRequest, stream)
	}
	call.body = append(call.body, p...)
	if !end {
		return nil
	}
	if !IsBody(call.body, true) {
		return fmt.Errorf("%w: corrupt gRPC message in %s", errUnexpectedRequest, call.echo)
	}
	delete(g.streams, stream)
	g.server.requestCount.Add(1)
	g.conn.QueueFields(stream, []hpack.HeaderField{
		{Name: ":status", Value: "200"}, {Name: "content-type", Value: "application/grpc"},
		{Name: EchoHeader, Value: call.echo},
	}, false)
	g.conn.QueueBody(stream, AppendBody(call.body[:0], call.size, true), false)
	g.conn.QueueFields(stream, []hpack.HeaderField{{Name: "grpc-status", Value: "0"}}, true)
	return nil
}
