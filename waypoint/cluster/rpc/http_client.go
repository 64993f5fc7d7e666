package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// maxHTTPBodySize is the default limit for an HTTP response body. It equals
// Envoy's default buffer limit.
const maxHTTPBodySize = 1 << 20

// Errors for a response body that the proxy does not buffer.
var (
	ErrResponseTooLarge = errors.New("response is too large")
	ErrNoMemory         = errors.New("not enough memory for the response body")
)

// ResponseBodyLimit restricts the response body that DoHTTPWithLimit buffers.
type ResponseBodyLimit struct {
	// MaxBytes is the maximum size. A larger body results in
	// ErrResponseTooLarge.
	MaxBytes int
	// ReserveMemory, if not nil, is called before the buffer grows by n bytes.
	// If it returns false, the call fails with ErrNoMemory.
	ReserveMemory func(n int) bool
}

// readAll reads r to its end, subject to the limit l.
func (l ResponseBodyLimit) readAll(r io.Reader) ([]byte, error) {
	var body []byte
	for {
		if len(body) == cap(body) {
			size := min(max(2*cap(body), 512), l.MaxBytes+1)
			if l.ReserveMemory != nil && !l.ReserveMemory(size-cap(body)) {
				return nil, ErrNoMemory
			}
			body = append(make([]byte, 0, size), body...)
		}
		n, err := r.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case len(body) > l.MaxBytes:
			return body, ErrResponseTooLarge
		case err == io.EOF:
			return body, nil
		case err != nil:
			return body, err
		}
	}
}

// An HTTPService is a compiled http_service. It holds the destination of the
// service's requests.
type HTTPService struct{ Cluster, Authority, Path string }

// NewHTTPService compiles c. It ignores the timeout, which the caller must
// apply.
func NewHTTPService(c *corev3.HttpService) (*HTTPService, error) {
	to := c.GetHttpUri()
	u, err := url.Parse(to.GetUri())
	switch {
	case to.GetCluster() == "":
		return nil, errors.New("http_service.http_uri.cluster is empty")
	case err != nil:
		return nil, errors.New("http_service.http_uri.uri is not a valid URL") // err would quote its credentials
	case len(c.GetRequestHeadersToAdd()) > 0:
		return nil, errors.New("http_service.request_headers_to_add: not supported")
	}
	return &HTTPService{Cluster: to.GetCluster(), Authority: u.Host, Path: u.RequestURI()}, nil
}

// DoHTTP sends an HTTP request with the given body to the named cluster, and
// returns the response headers and the whole response body. It returns when the
// response is complete or ctx is done. If the body is truncated or exceeds 1
// MiB, it returns the headers along with an error. It is safe for concurrent
// use.
func DoHTTP(
	ctx context.Context, clusters *cluster.Manager, name string, req *message.Head, body []byte,
) (resp *message.Head, respBody []byte, err error) {
	return DoHTTPWithLimit(ctx, clusters, name, req, body, ResponseBodyLimit{MaxBytes: maxHTTPBodySize})
}

// DoHTTPWithLimit is like [DoHTTP], but applies the caller's size limit to the
// response body.
func DoHTTPWithLimit(
	ctx context.Context, clusters *cluster.Manager, name string, req *message.Head, body []byte,
	limit ResponseBodyLimit,
) (resp *message.Head, respBody []byte, err error) {
	resp = &message.Head{}
	c, err := findCluster(clusters, name)
	if err != nil {
		return resp, nil, err
	}
	err = retryIfUnprocessed(ctx, func() error {
		s, err := acquireStreamFromCluster(ctx, c, message.HTTP11, req)
		if err != nil {
			return err
		}
		respBody, err = roundTrip(s.lease.Stream, req, body, resp, limit)
		s.release(err)
		return err
	})
	return resp, respBody, wrapCallError(ctx, name, err)
}

// roundTrip sends a request on the upstream stream, reads the response headers
// into resp, and returns the response body.
func roundTrip(
	up message.Stream, req *message.Head, body []byte, resp *message.Head, limit ResponseBodyLimit,
) ([]byte, error) {
	req.Fields.JoinRepeated(header.RequestHeaders)
	req.Fields.Set(header.ContentLength, strconv.Itoa(len(body)))
	if err := up.WriteHead(req, len(body) == 0); errors.Is(err, h1.ErrInvalidHeaders) {
		return nil, fmt.Errorf("%w: %w", ErrUnsendable, err)
	} else if err != nil {
		return nil, err
	}
	// A service may respond without reading the body, and then close the stream or
	// stall it. That response counts, as in Envoy.
	stop := startBody(up, body)
	defer stop()
	if end, err := readFinalHeaders(up, resp); err != nil || end {
		return nil, err
	}
	if resp.Upgrade != "" {
		return nil, errors.New("unexpected protocol upgrade in the response")
	}
	return limit.readAll(up)
}

// maxUnreadBodySize is the size of a request body that fits into socket buffers
// and flow-control windows even if the service does not read it.
const maxUnreadBodySize = 16 << 10

// startBody starts to send the buffered headers of a request, and its body. The
// caller must call stop after it has read the response.
//
// A write fails only if the stream is broken, which the reader also learns.
func startBody(up message.Stream, body []byte) (stop func()) {
	send := func() {
		if len(body) == 0 {
			_ = up.Flush()
		} else if _, err := up.Write(body); err == nil {
			_ = up.CloseWrite(nil)
		}
	}
	if len(body) <= maxUnreadBodySize {
		send()
		return func() {}
	}
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		send()
	}()
	return func() {
		select {
		case <-sent:
		default:
			up.Reset(message.Cancel)
			<-sent
		}
	}
}
