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

// A clientTunnel is a tunnel from the frontend to the waypoint. HTTP/1.1 can
// cancel a request only by closing its connection, and the waypoint treats an
// orderly close as a half-close. So, like ztunnel when its client goes away, a
// clientTunnel is reset if it is closed during a canceled request.
type clientTunnel struct {
	net.Conn
	request atomic.Pointer[http.Request] // in flight, or nil
}

// Close implements [net.Conn].
func (t *clientTunnel) Close() error {
	if r := t.request.Load(); r != nil && r.Context().Err() != nil {
		_ = t.SetDeadline(time.Unix(1, 0)) // an expired deadline resets a tunnel
	}
	return t.Conn.Close()
}

// trackTunnel returns a context for forwarding r that associates r with the
// tunnel that carries it, until done is called.
func trackTunnel(r *http.Request) (ctx context.Context, done func()) {
	var current atomic.Pointer[clientTunnel]
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		conn := info.Conn
		if c, ok := conn.(*tls.Conn); ok {
			conn = c.NetConn()
		}
		if t, ok := conn.(*clientTunnel); ok {
			t.request.Store(r)
			current.Store(t)
		}
	}}
	return httptrace.WithClientTrace(r.Context(), trace), func() {
		if t := current.Load(); t != nil {
			t.request.CompareAndSwap(r, nil)
		}
	}
}
