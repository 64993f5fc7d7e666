package load

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/h2lite"
)

// A Call is a request to a backend that acts as a service, together with its
// expected response. See [backend.Server.SetService].
type Call struct {
	Method, Path string
	Headers      []hpack.HeaderField
	// BodySize and WantBodySize are in bytes.
	BodySize, WantBodySize int
	// WantEcho is the expected value of [backend.EchoHeader].
	WantEcho string
	// WantDenied means that a policy must deny the request.
	WantDenied bool
}

// A Caller sends varying requests to one service, one at a time. It opens a
// tunnel when it needs one, so the proxy may drain a tunnel with
// "connection: close" or GOAWAY. A Caller is not safe for concurrent use.
type Caller struct {
	Conn            *HBONEConn
	Authority, Host string // of the CONNECT request and of each call
	GRPC            bool
	// Next returns the next request for [RunCallers].
	Next func() *Call

	tunnel   *Tunnel
	http2    *h2lite.Conn
	streamID uint32
	buf      []byte
	fields   []hpack.HeaderField
	response callResponse
}

// A callResponse is the response to a [Call]. It implements [h2lite.Handler].
type callResponse struct {
	status, grpcStatus, echo string
	body                     []byte
	done, draining           bool
}

// RunCallers runs an open loop at rate requests per second like [RunOpenLoop],
// or a closed loop if rate is 0.
func RunCallers(ctx context.Context, callers []*Caller, rate int, w MeasurementWindow) (*Result, error) {
	do := func(c *Caller) error { return c.Do(c.Next()) }
	if rate == 0 {
		return closedLoop(ctx, callers, w, do)
	}
	return openLoop(ctx, callers, rate, w, sleepWithHighResolution, do)
}

// Do sends call and checks the response's status, its echo header and every
// byte of its body.
func (c *Caller) Do(call *Call) error {
	if err := c.do(call); err != nil {
		return fmt.Errorf("%s %s%s: %w", call.Method, c.Host, call.Path, eofAsUnexpected(err))
	}
	return nil
}

func (c *Caller) do(call *Call) (err error) {
	if c.tunnel == nil {
		if c.tunnel, err = c.Conn.openTunnel(c.Authority, c.Host); err != nil {
			return err
		}
		c.http2 = nil
	}
	c.response = callResponse{body: c.response.body[:0]}
	if c.GRPC {
		err = c.exchangeGRPC(call)
	} else {
		err = c.exchangeHTTP1(call)
	}
	if err != nil {
		return err
	}
	if c.response.draining {
		c.Close()
	}
	return c.response.check(call, c.GRPC)
}

// Close closes the current tunnel without waiting for the proxy.
func (c *Caller) Close() {
	if t := c.tunnel; t != nil {
		go func() {
			_ = t.connectStream.CloseWrite(nil) // the proxy may have closed it first
			_, _ = io.Copy(io.Discard, t.connectStream)
		}()
	}
	c.tunnel = nil
}

func (c *Caller) exchangeHTTP1(call *Call) error {
	b := fmt.Appendf(c.buf[:0], "%s %s HTTP/1.1\r\nhost: %s\r\n", call.Method, call.Path, c.Host)
	for _, f := range call.Headers {
		b = append(b, f.Name...)
		b = append(b, ": "...)
		b = append(b, f.Value...)
		b = append(b, "\r\n"...)
	}
	if call.BodySize > 0 {
		b = fmt.Appendf(b, "content-length: %d\r\n", call.BodySize)
	}
	c.buf = backend.AppendBody(append(b, "\r\n"...), call.BodySize, false)
	head, bodyStart, err := c.tunnel.exchangeHeaders(c.buf)
	if err != nil {
		return err
	}
	status, length, err := parseResponseHeader(head)
	if err != nil {
		return err
	}
	if length < int64(len(bodyStart)) || length > backend.MaxBodySize {
		return fmt.Errorf("got %d body bytes after the headers %q", len(bodyStart), head)
	}
	r := &c.response
	r.status = strconv.Itoa(status)
	r.echo = backend.HeaderValue(head, backend.EchoHeader)
	r.draining = bytes.Contains(head, []byte("\r\nconnection: close"))
	r.body = slices.Grow(r.body, int(length))[:length]
	_, err = io.ReadFull(c.tunnel.connectStream, r.body[copy(r.body, bodyStart):])
	return err
}

func (c *Caller) exchangeGRPC(call *Call) error {
	if c.http2 == nil {
		c.http2 = h2lite.NewClient(c.tunnel.connectStream)
		c.streamID = 1
		c.http2.OnGoAway = func() { c.response.draining = true }
	}
	c.fields = append(c.fields[:0],
		hpack.HeaderField{Name: ":method", Value: call.Method}, hpack.HeaderField{Name: ":scheme", Value: "http"},
		hpack.HeaderField{Name: ":path", Value: call.Path}, hpack.HeaderField{Name: ":authority", Value: c.Host})
	c.fields = append(c.fields, grpcHeaders...)
	c.fields = append(c.fields, call.Headers...)
	c.buf = backend.AppendBody(c.buf[:0], call.BodySize, true)
	c.http2.QueueFields(c.streamID, c.fields, false)
	c.http2.QueueBody(c.streamID, c.buf, true)
	c.streamID += 2
	for !c.response.done {
		if err := c.http2.ReadAndHandleFrames(&c.response); err != nil {
			return err
		}
	}
	return nil
}

func (r *callResponse) OnHeaders(_ uint32, fields []hpack.HeaderField, end bool) error {
	if r.status == "" {
		r.status = h2lite.Value(fields, ":status")
		r.echo = h2lite.Value(fields, backend.EchoHeader)
	}
	r.grpcStatus = h2lite.Value(fields, "grpc-status")
	r.done = end
	return nil
}

func (r *callResponse) OnData(_ uint32, p []byte, end bool) error {
	r.body = append(r.body, p...)
	r.done = end
	return nil
}

func (r *callResponse) check(call *Call, grpc bool) error {
	switch {
	case call.WantDenied:
		if r.status != "403" || string(r.body) != deniedBody {
			return fmt.Errorf("got status %s with %.80q, want 403 with %q", r.status, r.body, deniedBody)
		}
	case r.status != "200":
		return fmt.Errorf("got status %s with %.200q, want 200", r.status, r.body)
	case grpc && r.grpcStatus != "0":
		return fmt.Errorf("got grpc-status %q, want 0", r.grpcStatus)
	case r.echo != call.WantEcho:
		return fmt.Errorf("got the service, route and ID %q, want %q", r.echo, call.WantEcho)
	case len(r.body) != call.WantBodySize || !backend.IsBody(r.body, grpc):
		return fmt.Errorf("got a body of %d bytes, want the %d bytes that the backend sent",
			len(r.body), call.WantBodySize)
	}
	return nil
}
