package hbonepeer

import (
	"context"
	"net"
	"net/http"
	"time"

	"golang.org/x/net/http2"
)

// Tunnel is a stream as the connection that a program has of it.
type Tunnel struct{ *Stream }

// Close ends a stream that the other side has ended, and resets any other.
func (t Tunnel) Close() error {
	if t.RemoteClosed() {
		return t.CloseWrite()
	}
	t.Reset(http2.ErrCodeCancel)
	return nil
}

// LocalAddr says nothing: the pod's address is the waypoint's business.
func (t Tunnel) LocalAddr() net.Addr { return &net.TCPAddr{} }

// RemoteAddr says nothing, either.
func (t Tunnel) RemoteAddr() net.Addr { return &net.TCPAddr{} }

// SetDeadline ends the tunnel when the time comes; setting none has no effect, as nobody here takes one back.
func (t Tunnel) SetDeadline(at time.Time) error {
	if !at.IsZero() {
		time.AfterFunc(time.Until(at), func() { t.Reset(http2.ErrCodeCancel) })
	}
	return nil
}

// SetReadDeadline is not kept: clients of package http have timers of their own.
func (t Tunnel) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline is not kept, either.
func (t Tunnel) SetWriteDeadline(time.Time) error { return nil }

// HTTP returns a client whose connections are made by connect, whatever host a URL names. With h2 they speak HTTP/2 by prior knowledge. It follows no redirects. The
// caller closes the idle connections.
func NewHTTPClient(connect func(context.Context) (net.Conn, error), h2 bool) *http.Client {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(!h2)
	protocols.SetUnencryptedHTTP2(h2)
	return &http.Client{
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return connect(ctx) },
			Protocols:   protocols, DisableCompression: true,
		},
		Timeout:       30 * time.Second, // far more than an answer takes, on a machine that has other things to do
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
