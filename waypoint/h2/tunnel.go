package h2

import (
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Tunnel is the stream as bytes in both directions, for use once a CONNECT has been answered with 2xx.
func (s *Stream) Tunnel() message.Conn { return tunnel{s} }

type tunnel struct{ *Stream }

var _ message.FramedWriter = tunnel{}

// WriteFramed implements [message.FramedWriter].
func (t tunnel) WriteFramed(before, p []byte, b message.Block, after []byte) error {
	if b != nil {
		return t.writeBlock(before, b, after)
	}
	_, err := t.write(&payloadParts{before, p, after})
	return err
}

// CloseWrite implements [message.Conn].
func (t tunnel) CloseWrite() error { return t.Stream.CloseWrite(nil) }

// RoundTrip implements [Timed]: the peer inside the tunnel is as far away as its end, or farther.
func (t tunnel) RoundTrip() time.Duration {
	return t.conn.currentRTT(int64(time.Since(t.conn.startTime)))
}

// Grown is how much of [Options.Budget] the tunnel's window has, in bytes. The peer may send so much at any time, so that only the tunnel's end gives it back.
func (t tunnel) Grown() int64 {
	t.recv.mu.Lock()
	defer t.recv.mu.Unlock()
	return windowGrowth(t.recv.window.size, t.recv.window.initialSize)
}

// Note returns what [Stream.SetNote] has kept.
func (t tunnel) Note() any { return t.note }

// AwaitFor waits until Read would not block, and returns true; or it returns false after d, and the stream is as it was.
func (t tunnel) AwaitFor(d time.Duration) bool {
	r := &t.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	var timer *time.Timer
	timedOut := false
	for r.data.size == 0 && !r.endStream && r.err == nil && !r.readClosed {
		if timedOut || d <= 0 {
			return false
		}
		if timer == nil {
			timer = time.AfterFunc(d, func() {
				r.mu.Lock()
				timedOut = true
				r.mu.Unlock()
				r.ready.Broadcast()
			})
			defer timer.Stop()
		}
		r.ready.Wait()
	}
	return true
}

// Readable tells whether Read would return at once: with bytes, the end or an error. An HTTP/1.1 connection inside the tunnel
// on which something came while nobody asked is of no use for another request.
func (t tunnel) Readable() bool {
	r := &t.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.data.size > 0 || r.endStream || r.err != nil || r.readClosed
}

// StopReading implements [message.ReadStopper].
func (s *Stream) StopReading() bool {
	r := &s.recv
	r.mu.Lock()
	if !r.readClosed {
		r.readClosed, r.writeStillOpen = true, true
	}
	unread := r.data.discardAll()
	r.mu.Unlock()
	s.conn.opts.Budget.addQueued(-int64(unread))
	s.wakeReader()
	return true
}

// linger is how long the peer may take to end its side of a tunnel that this side has closed. A peer that leaves it open
// would otherwise hold one of the connection's streams for ever, as ztunnel does when its client has gone in silence. Linux
// gives an orphaned TCP connection longer (60 s), but there it costs no one else a stream.
const tunnelLingerTimeout = time.Second

// Close ends both directions. The peer sees the end after everything that was written. If it goes on sending, or does not end
// its side within a second, it is reset as in TCP; but what it sent and nobody reads does not cost it the bytes that it was sent.
func (t tunnel) Close() error {
	r := &t.recv
	r.mu.Lock()
	alreadyClosed := r.readClosed && !r.writeStillOpen
	r.readClosed, r.writeStillOpen = true, false
	unread := r.data.discardAll()
	r.ready.Broadcast()
	r.mu.Unlock()
	t.conn.opts.Budget.addQueued(-int64(unread))
	if alreadyClosed {
		return nil
	}
	err := t.CloseWrite()
	if errors.Is(err, errWriteAfterEnd) {
		err = nil
	}
	switch {
	case t.closeFlags.Load()&closedBoth == closedBoth:
	case unread > 0:
		t.Reset(message.NoError) // "stop sending" (RFC 9113, 8.1); another code may make the peer throw away what was written
	default:
		time.AfterFunc(tunnelLingerTimeout, func() { t.Reset(message.Cancel) })
	}
	return err
}
