package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// OpenForwardProxyTunnel is like [Host.Connect] for an endpoint that is a
// forward proxy. It sends the CONNECT or POST request t and returns the tunnel
// once the proxy has responded with a 2xx status.
//
// As in Envoy, the request uses HTTP/2 if the cluster has HTTP/2 options, and
// HTTP/1.1 otherwise.
func (h *Host) OpenForwardProxyTunnel(
	ctx context.Context, k *PoolKey, t *compiled.ConnectRequest,
) (message.TransportConn, error) {
	h.lastUsedNanos.Store(monotime.Nanos())
	open := h.openHTTP1Tunnel
	if h.usesHTTP2(message.HTTP2) {
		open = h.openHTTP2Tunnel
	}
	conn, err := open(ctx, k, t)
	if _, ok := errors.AsType[*ConnectError](err); ok || err == nil || errors.Is(err, ErrHostUnreachable) {
		return conn, err
	}
	if denied, ok := errors.AsType[*hbone.StatusError](err); ok {
		// A StatusError would be diagnosed as a denial by the endpoint's
		// ztunnel.
		err = fmt.Errorf("the forward proxy responded with status %d", denied.Status)
	}
	return nil, &ConnectError{
		Step:     "tunnel to " + t.Authority,
		Err:      err,
		TimedOut: errors.Is(err, context.DeadlineExceeded),
	}
}

// minTunnelTimeout is the least time that a forward proxy gets to respond. The
// proxy first resolves a name and connects to the destination, which a short
// connect timeout does not allow for. The value is Istio's default connect
// timeout.
const minTunnelTimeout = 10 * time.Second

func (h *Host) tunnelTimeout() time.Duration { return max(h.ConnectTimeout(), minTunnelTimeout) }

// openHTTP2Tunnel opens a tunnel through the forward proxy h by sending the
// request t as a stream on a pooled HTTP/2 connection.
func (h *Host) openHTTP2Tunnel(
	ctx context.Context, k *PoolKey, t *compiled.ConnectRequest,
) (message.TransportConn, error) {
	dial := func(ctx context.Context) (message.TransportConn, error) {
		return h.connect(ctx, dialParams{connPoolKey: k, alpnProtocol: "h2"})
	}
	for {
		cfg := h.http2PoolConfig()
		cfg.host = nil // the circuit breakers count the TCP sessions instead
		stream, _, err := h.http2Pool().openStream(ctx, "tunnel|"+h.EndpointKey+k.poolKey(), dial, cfg, nil)
		if err != nil {
			return nil, err
		}
		limited, cancel := context.WithTimeout(ctx, h.tunnelTimeout())
		conn, err := hbone.Connect(limited, stream, t.Authority, nil, t.UsePost)
		cancel()
		if !errors.Is(err, h2.ErrGoAway) { // after a GOAWAY, nothing was sent
			return conn, err
		}
	}
}

// openHTTP1Tunnel opens a tunnel through the forward proxy h by sending the
// request t on a new HTTP/1.1 connection.
func (h *Host) openHTTP1Tunnel(
	ctx context.Context, k *PoolKey, t *compiled.ConnectRequest,
) (message.TransportConn, error) {
	conn, err := h.connect(ctx, dialParams{connPoolKey: k, alpnProtocol: "http/1.1"})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, h.tunnelTimeout())
	defer cancel()
	stream := h1.NewClientConn(conn, h1.Options{}).NewStream()
	stop := context.AfterFunc(ctx, func() { stream.Reset(message.Cancel) })
	err = sendTunnelRequest(stream, t)
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		stream.Reset(message.Cancel)
		return nil, err
	}
	return &http1Tunnel{Stream: stream, conn: conn}, nil
}

// sendTunnelRequest sends the request that opens a tunnel and reads the
// response headers.
func sendTunnelRequest(s message.Stream, t *compiled.ConnectRequest) error {
	head := message.Head{Method: http.MethodConnect, Authority: t.Authority}
	if t.UsePost {
		head.Method = http.MethodPost
		head.Path = "/"
	}
	if err := s.WriteHead(&head, false); err != nil {
		return err
	}
	if err := s.Flush(); err != nil {
		return err
	}
	for {
		end, err := s.ReadHead(&head)
		switch {
		case err != nil:
			return err
		case head.IsInformational():
			continue
		case head.Status/100 != 2:
			return &hbone.StatusError{Status: head.Status}
		case end:
			return errors.New("the proxy's response has no body")
		default:
			return nil
		}
	}
}

// An http1Tunnel is a tunnel through a forward proxy over HTTP/1.1. It
// implements [message.TransportConn] by writing to the request body and reading
// from the response body.
type http1Tunnel struct {
	message.Stream
	conn message.TransportConn
}

func (t *http1Tunnel) CloseWrite() error { return t.Stream.CloseWrite(nil) }
func (t *http1Tunnel) Close() error      { return t.conn.Close() }
