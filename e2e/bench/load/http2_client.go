package load

import (
	"context"
	"fmt"
	"io"
	"time"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/h2lite"
)

// An HTTP2Request is an HTTP/2 request together with its expected response.
type HTTP2Request struct {
	Name           string // used in error messages
	Headers        *h2lite.PreencodedHeaders
	Body           []byte // if nil, the headers end the stream
	WantStatus     string
	WantBodyLength int
	// WantGRPCStatus is the expected grpc-status. If it is empty, the response
	// must not have one.
	WantGRPCStatus string
}

// HTTP2Get returns an HTTP/2 GET request for path that expects status 200 and a
// response body of the given length in bytes.
func (t Target) HTTP2Get(path string, length int) *HTTP2Request {
	return &HTTP2Request{
		Name:           "GET " + path,
		Headers:        t.encodeHeaders("GET", path),
		WantStatus:     "200",
		WantBodyLength: length,
	}
}

// NewDeniedHTTP2Request returns an HTTP/2 request that expects Envoy's response
// to an RBAC denial.
func (t Target) NewDeniedHTTP2Request(method, path string) *HTTP2Request {
	return &HTTP2Request{
		Name:           method + " " + path,
		Headers:        t.encodeHeaders(method, path),
		WantStatus:     "403",
		WantBodyLength: len(deniedBody),
	}
}

// NewUnaryGRPCRequest returns a unary gRPC call to method. requestBytes and
// responseBytes are the sizes of the request message and of the expected
// response message, excluding the gRPC prefix.
func (t Target) NewUnaryGRPCRequest(method string, requestBytes, responseBytes int) *HTTP2Request {
	return &HTTP2Request{
		Name:           method,
		Headers:        t.encodeHeaders("POST", method, grpcHeaders...),
		Body:           backend.GRPCMessage(requestBytes),
		WantStatus:     "200",
		WantBodyLength: backend.GRPCPrefixLength + responseBytes,
		WantGRPCStatus: "0",
	}
}

// grpcHeaders are the headers that a gRPC client adds to a request.
var grpcHeaders = []hpack.HeaderField{
	{Name: "content-type", Value: "application/grpc"}, {Name: "te", Value: "trailers"},
}

func (t Target) encodeHeaders(method, path string, more ...hpack.HeaderField) *h2lite.PreencodedHeaders {
	return h2lite.EncodeHeaders(append([]hpack.HeaderField{
		{Name: ":method", Value: method}, {Name: ":scheme", Value: "http"}, {Name: ":path", Value: path},
		{Name: ":authority", Value: t.Host},
		{Name: "user-agent", Value: "bench"},
	}, more...))
}

// An HTTP2Conn is an HTTP/2 client connection inside a tunnel. A single
// goroutine drives it and all of its streams.
type HTTP2Conn struct {
	*h2lite.Conn
	tunnel       *Tunnel
	request      *HTTP2Request
	nextStreamID uint32
	openStreams  map[uint32]*streamState
	onStreamDone func(*streamState)
}

// streamState tracks the response to one in-flight request.
type streamState struct {
	startTime  time.Time
	status     string
	grpcStatus string
	bodyLength int
}

// StartHTTP2 starts an HTTP/2 connection with prior knowledge in t, which must
// be a new tunnel.
func (t *Tunnel) StartHTTP2() *HTTP2Conn {
	return &HTTP2Conn{
		Conn:         h2lite.NewClient(t.connectStream),
		tunnel:       t,
		nextStreamID: 1,
		openStreams:  map[uint32]*streamState{},
	}
}

// Close half-closes the tunnel after the last response and waits for the proxy
// to close its side. It discards any final frames from the proxy.
func (c *HTTP2Conn) Close() error {
	if err := c.tunnel.connectStream.CloseWrite(nil); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, c.tunnel.connectStream)
	return ignoreBenignReset(err)
}

// Do sends m, reads the whole response and checks it against m's expectations.
func (c *HTTP2Conn) Do(m *HTTP2Request) error {
	c.setRequest(m, func(*streamState) {})
	c.startStream(&streamState{})
	for len(c.openStreams) > 0 {
		if err := c.ReadAndHandleFrames(c); err != nil {
			return fmt.Errorf("%s: %w", m.Name, eofAsUnexpected(err))
		}
	}
	return nil
}

func (c *HTTP2Conn) setRequest(m *HTTP2Request, done func(*streamState)) {
	c.request = m
	c.onStreamDone = done
}

// startStream sends the current request on a new stream. It resets e and uses
// it to track the response.
func (c *HTTP2Conn) startStream(e *streamState) {
	*e = streamState{startTime: time.Now()}
	c.openStreams[c.nextStreamID] = e
	m := c.request
	c.QueueHeaders(c.nextStreamID, m.Headers, 0, m.Body == nil)
	if m.Body != nil {
		c.QueueData(c.nextStreamID, m.Body, true)
	}
	c.nextStreamID += 2
}

// OnHeaders implements [h2lite.Handler].
func (c *HTTP2Conn) OnHeaders(stream uint32, fields []hpack.HeaderField, end bool) error {
	e := c.openStreams[stream]
	if e == nil {
		return fmt.Errorf("received headers on stream %d, which is not open", stream)
	}
	for _, f := range fields {
		switch f.Name {
		case ":status":
			e.status = f.Value
		case "grpc-status":
			e.grpcStatus = f.Value
		}
	}
	if end {
		return c.finishStream(stream, e)
	}
	return nil
}

// OnData implements [h2lite.Handler].
func (c *HTTP2Conn) OnData(stream uint32, p []byte, end bool) error {
	e := c.openStreams[stream]
	if e == nil {
		return fmt.Errorf("received data on stream %d, which is not open", stream)
	}
	e.bodyLength += len(p)
	if end {
		return c.finishStream(stream, e)
	}
	return nil
}

func (c *HTTP2Conn) finishStream(stream uint32, e *streamState) error {
	m := c.request
	if e.status != m.WantStatus || e.bodyLength != m.WantBodyLength || e.grpcStatus != m.WantGRPCStatus {
		return fmt.Errorf("got response %s with %d bytes and grpc-status %q, want %s with %d and %q",
			e.status, e.bodyLength, e.grpcStatus, m.WantStatus, m.WantBodyLength, m.WantGRPCStatus)
	}
	delete(c.openStreams, stream)
	c.onStreamDone(e)
	return nil
}

// OpenHTTP2Conns opens countPerConn tunnels on every HBONE connection in conns.
// It starts an HTTP/2 connection in every tunnel and sends the request m on it
// once. It sets up a few tunnels at a time.
func OpenHTTP2Conns(ctx context.Context, conns []*HBONEConn, countPerConn int, m *HTTP2Request) ([]*HTTP2Conn, error) {
	return openClients(ctx, conns, countPerConn, func(t *Tunnel) (*HTTP2Conn, error) {
		c := t.StartHTTP2()
		return c, c.Do(m)
	})
}

// RunHTTP2ClosedLoop generates load by sending the request m again as soon as a
// response completes. It keeps countPerConn streams in flight on each of
// http2Conns, and returns the results for the period w.
func RunHTTP2ClosedLoop(
	ctx context.Context, http2Conns []*HTTP2Conn, countPerConn int, m *HTTP2Request, w MeasurementWindow,
) (*Result, error) {
	run := newLoadRun()
	for _, c := range http2Conns {
		c.setRequest(m, func(e *streamState) {
			run.recordIfMeasuring(&run.latency, time.Since(e.startTime))
			if run.isRunning() {
				c.startStream(e)
			}
		})
		for range countPerConn {
			c.startStream(&streamState{})
		}
		run.workers.Go(func() {
			for len(c.openStreams) > 0 {
				if err := c.ReadAndHandleFrames(c); err != nil {
					run.fail(fmt.Errorf("%s: %w", m.Name, eofAsUnexpected(err)))
					return
				}
			}
		})
	}
	return run.runWarmupAndMeasurement(ctx, w)
}
