package hbonepeer

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/http2"
)

// A Tunnel is a [Stream] as an application behind ztunnel uses it. Unlike a
// socket, it reports a reset by the peer as a [ResetError] instead of io.EOF,
// so that tests can tell the two apart.
type Tunnel struct{ *Stream }

// socketBufferBytes is about as much as an application's socket holds. If more
// is unread, ztunnel is in the middle of a write.
const socketBufferBytes = 256 << 10

// Close ends the stream as ztunnel does when the application closes its socket.
// The peer sees a half-close, and then CONNECT_ERROR if it sends more.
func (t Tunnel) Close() error {
	t.conn.mu.Lock()
	defer t.conn.mu.Unlock()
	if t.appClosed {
		return nil
	}
	t.appClosed = true
	t.readableCond.Broadcast()
	_ = t.closeWriteLocked() // fails only if the stream has already ended
	if t.recvBuf.Len() > socketBufferBytes {
		t.resetLocked(http2.ErrCodeConnect)
	}
	t.discardUnreadLocked()
	return nil
}

// Abort ends the stream as ztunnel does when the application resets its socket.
func (t Tunnel) Abort() { t.Reset(http2.ErrCodeConnect) }

// Relay copies data between the tunnel and an application's connection as
// ztunnel does, and closes both when both directions have ended. A TCP reset
// from the application becomes CONNECT_ERROR, and a stream reset with an error
// becomes a TCP reset. Whatever else ends one direction, the receiver sees a
// half-close.
func (t Tunnel) Relay(app net.Conn) {
	abortOn := func(err error) {
		if !isAbort(err) {
			return
		}
		t.Abort()
		if tcp, ok := app.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		_ = app.Close()
	}
	appEnded := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		err := t.copy(app, t.Stream)
		if isSocketReset(err) {
			// In ztunnel, the reset races with what the application wrote before it.
			// Here, the data always wins, so that tests can rely on it.
			<-appEnded
		}
		abortOn(err)
		if half, ok := app.(interface{ CloseWrite() error }); ok {
			_ = half.CloseWrite()
		}
		// An application that never closes must not keep the socket for the rest
		// of the test process.
		select {
		case <-appEnded:
		case <-t.conn.done:
			_ = app.Close()
		}
	})
	abortOn(t.copy(t.Stream, app))
	_ = t.CloseWrite()
	close(appEnded)
	wg.Wait()
	t.Reset(t.conn.dropCode())
	_ = app.Close()
}

// isAbort reports whether ztunnel ends both directions at once after a copy has
// failed with err. It takes NO_ERROR and CANCEL for a close.
func isAbort(err error) bool {
	if reset, ok := errors.AsType[*ResetError](err); ok {
		return reset.IsAbort()
	}
	return isSocketReset(err)
}

// isSocketReset reports whether err means that the application has sent a TCP
// reset. After its close, that shows as a broken pipe.
func isSocketReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// copy copies until either side ends or fails. Its buffer shrinks with the
// window, for tests that measure the heap.
func (t Tunnel) copy(dst io.Writer, src io.Reader) error {
	buf := make([]byte, min(32<<10, t.conn.streamWindow/2))
	// The wrappers hide ReadFrom and WriteTo, which allocate their own buffers.
	_, err := io.CopyBuffer(struct{ io.Writer }{dst}, struct{ io.Reader }{src}, buf)
	return err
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
