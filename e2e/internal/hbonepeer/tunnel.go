package hbonepeer

import (
	"context"
	"net"
	"net/http"
	"time"

	"golang.org/x/net/http2"
)

// A Tunnel adapts a [Stream] to the net.Conn interface.
type Tunnel struct{ *Stream }

// Close closes the tunnel normally if the peer has closed its direction, and
// resets the tunnel otherwise.
func (t Tunnel) Close() error {
	if t.RemoteClosed() {
		return t.CloseWrite()
	}
	t.Reset(http2.ErrCodeCancel)
	return nil
}

// LocalAddr returns an empty address, because a tunnel has no socket address.
func (t Tunnel) LocalAddr() net.Addr { return &net.TCPAddr{} }

// RemoteAddr returns an empty address, because only the waypoint knows the
// address of the destination pod.
func (t Tunnel) RemoteAddr() net.Addr { return &net.TCPAddr{} }

// SetDeadline schedules a reset of the tunnel at the given time. Unlike with
// other connections, a zero time does not cancel an earlier deadline, because
// no caller needs that.
func (t Tunnel) SetDeadline(at time.Time) error {
	if !at.IsZero() {
		time.AfterFunc(time.Until(at), func() { t.Reset(http2.ErrCodeCancel) })
	}
	return nil
}

// SetReadDeadline does nothing. Clients from net/http use timers instead.
func (t Tunnel) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline does nothing. Clients from net/http use timers instead.
func (t Tunnel) SetWriteDeadline(time.Time) error { return nil }

// NewHTTPClient returns a client that gets its connections from connect,
// regardless of the host in the URL. If h2 is true, it uses HTTP/2 with prior
// knowledge. The client does not follow redirects. The caller must close its
// idle connections.
func NewHTTPClient(connect func(context.Context) (net.Conn, error), h2 bool) *http.Client {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(!h2)
	protocols.SetUnencryptedHTTP2(h2)
	return &http.Client{
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return connect(ctx) },
			Protocols:   protocols, DisableCompression: true,
		},
		Timeout:       30 * time.Second, // generous, even for a busy machine
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
