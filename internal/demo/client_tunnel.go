package demo

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// A clientTunnel is an HBONE tunnel that carries the user's demo requests to
// the waypoint.
//
// If the current request has been canceled, closing the tunnel resets its
// HTTP/2 stream, as ztunnel does when a client disconnects. A normal close
// would not cancel an HTTP/1.1 request, because the waypoint would see only a
// half-close.
type clientTunnel struct {
	net.Conn
	current atomic.Pointer[http.Request] // in flight, or nil
}

// Close implements [net.Conn].
func (t *clientTunnel) Close() error {
	if r := t.current.Load(); r != nil && r.Context().Err() != nil {
		_ = t.SetDeadline(time.Unix(1, 0)) // an expired deadline resets a tunnel
	}
	return t.Conn.Close()
}

// newContextForTunneledRequest returns a context to use when forwarding r. With
// that context, the clientTunnel that carries r can detect that r was canceled.
// Call the returned function when the request has finished.
func newContextForTunneledRequest(r *http.Request) (ctx context.Context, done func()) {
	var current atomic.Pointer[clientTunnel]
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		conn := info.Conn
		if c, ok := conn.(*tls.Conn); ok {
			conn = c.NetConn()
		}
		if t, ok := conn.(*clientTunnel); ok {
			t.current.Store(r)
			current.Store(t)
		}
	}}
	return httptrace.WithClientTrace(r.Context(), trace), func() {
		if t := current.Load(); t != nil {
			t.current.CompareAndSwap(r, nil)
		}
	}
}
