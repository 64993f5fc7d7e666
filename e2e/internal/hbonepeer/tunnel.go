package hbonepeer

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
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

// SetDeadline sets the read and write deadlines.
func (t Tunnel) SetDeadline(at time.Time) error {
	return errors.Join(t.SetReadDeadline(at), t.SetWriteDeadline(at))
}

// SetReadDeadline implements [net.Conn]. The tunnel stays open when the
// deadline passes, so that a timeout cannot be mistaken for a reset by the peer.
func (t Tunnel) SetReadDeadline(at time.Time) error {
	t.readDeadline.set(at, &t.readableCond)
	return nil
}

// SetWriteDeadline implements [net.Conn].
func (t Tunnel) SetWriteDeadline(at time.Time) error {
	t.writeDeadline.set(at, &t.conn.sendStateChanged)
	return nil
}

// A deadline ends waits on a condition variable, whose lock guards it. The zero
// value never passes.
type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d *deadline) set(at time.Time, waiters *sync.Cond) {
	waiters.L.Lock()
	defer waiters.L.Unlock()
	if d.timer != nil {
		d.timer.Stop()
	}
	d.at = at
	if !at.IsZero() {
		d.timer = time.AfterFunc(time.Until(at), func() {
			waiters.L.Lock()
			defer waiters.L.Unlock()
			waiters.Broadcast()
		})
	}
}

func (d *deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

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
			DialContext:        func(ctx context.Context, _, _ string) (net.Conn, error) { return connect(ctx) },
			Protocols:          protocols,
			DisableCompression: true,
		},
		Timeout:       30 * time.Second, // generous, even for a busy machine
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}
