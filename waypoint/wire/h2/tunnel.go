package h2

import (
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// AsTunnelConn returns the stream as a bidirectional byte stream. Use it after
// a CONNECT request has received a 2xx response.
func (s *Stream) AsTunnelConn() message.TransportConn { return tunnel{s} }

type tunnel struct{ *Stream }

var (
	_ message.FramedBodyWriter = tunnel{}
	_ message.HalfCloser       = tunnel{}
)

// WriteFramed implements [message.FramedBodyWriter].
func (t tunnel) WriteFramed(before, p []byte, b message.Block, after []byte) error {
	if b != nil {
		return t.writeBlock(before, b, after)
	}
	_, err := t.write(&vectoredPayload{before, p, after})
	return err
}

// CloseWrite implements [message.TransportConn].
func (t tunnel) CloseWrite() error { return t.Stream.CloseWrite(nil) }

// AllowHalfClose implements [message.HalfCloser].
func (t tunnel) AllowHalfClose(allow bool) {
	if allow {
		t.closedStateBits.And(^uint32(noHalfClose))
		return
	}
	t.closedStateBits.Or(noHalfClose)
	if t.isAbandoned() {
		t.reportAbandoned()
	}
}

// isAbandoned reports whether the peer has half-closed s although it may not.
func (s *Stream) isAbandoned() bool {
	return s.closedStateBits.Load()&^disowned == closedRecv|noHalfClose
}

// reportAbandoned calls the OnReset callback, and then fails a write that is
// waiting for the peer. The writer therefore finds the cause already recorded.
func (s *Stream) reportAbandoned() {
	s.reportReset(errAbandoned())
	s.conn.writer.mu.Lock()
	s.send.sendWindowCond.Broadcast()
	s.conn.writer.mu.Unlock()
}

func errAbandoned() *message.ResetError {
	return &message.ResetError{ConnLost: true, Cause: message.ErrPeerClosed}
}

// RoundTripTime implements [RTTReporter]. It returns the round-trip time of the
// outer connection, which is a lower bound for the peer inside the tunnel.
func (t tunnel) RoundTripTime() time.Duration {
	return t.conn.currentRTT(int64(time.Since(t.conn.startTime)))
}

// StreamUserData returns the value that was attached to the tunnel's stream
// with [Stream.SetUserData].
func (t tunnel) StreamUserData() any { return t.userData }

// WaitReadableWithTimeout waits until Read would not block and returns true. If
// d elapses first, it returns false and leaves the stream unchanged.
func (t tunnel) WaitReadableWithTimeout(d time.Duration) bool {
	r := &t.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	var timer *time.Timer
	timedOut := false
	for r.bodyQueue.queuedBytes == 0 && !r.endStream && r.err == nil && !r.readClosed {
		if timedOut || d <= 0 {
			return false
		}
		if timer == nil {
			timer = time.AfterFunc(d, func() {
				r.mu.Lock()
				timedOut = true
				r.mu.Unlock()
				r.readCond.Broadcast()
			})
			defer timer.Stop()
		}
		r.readCond.Wait()
	}
	return true
}

// CanReadWithoutBlocking reports whether Read would return immediately with
// data, io.EOF or an error. An idle HTTP/1.1 connection inside the tunnel
// cannot be reused if it has become readable.
func (t tunnel) CanReadWithoutBlocking() bool {
	r := &t.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.bodyQueue.queuedBytes > 0 || r.endStream || r.err != nil || r.readClosed
}

// StopReading implements [message.ReadSideCloser].
func (s *Stream) StopReading() bool {
	r := &s.recv
	r.mu.Lock()
	if !r.readClosed {
		r.readClosed = true
		r.readShutdown = true
	}
	unread := r.bodyQueue.discardAll()
	r.mu.Unlock()
	s.conn.opts.Budget.AddQueued(-int64(unread))
	s.wakeReader()
	return true
}

// ResumeReading implements [message.ReadResumer].
func (t tunnel) ResumeReading() {
	r := &t.recv
	r.mu.Lock()
	if !r.readShutdown {
		r.mu.Unlock()
		return
	}
	r.readClosed = false
	r.readShutdown = false
	t.replenishAndUnlock(0) // returns the credit for the discarded data
}

// tunnelLingerTimeout is how long the proxy waits, after closing a tunnel, for
// the peer to close its side too. Without a timeout, the tunnel could use one
// of the connection's limited streams forever. For example, ztunnel keeps its
// side open if its client vanishes. The timeout is much shorter than Linux's 60
// s for orphaned TCP connections, because those do not use up a shared stream
// limit.
const tunnelLingerTimeout = time.Second

// Close closes the tunnel in both directions. The peer receives everything that
// was written, followed by the end of the stream. As in TCP, the stream is
// reset if the peer keeps sending or does not end its side within a second.
// Unlike in TCP, unread incoming data does not cause the peer to lose the data
// that was sent to it.
func (t tunnel) Close() error {
	r := &t.recv
	r.mu.Lock()
	alreadyClosed := r.readClosed && !r.readShutdown
	r.readClosed = true
	r.readShutdown = false
	unread := r.bodyQueue.discardAll()
	r.readCond.Broadcast()
	r.mu.Unlock()
	t.conn.opts.Budget.AddQueued(-int64(unread))
	if alreadyClosed {
		return nil
	}
	err := t.CloseWrite()
	if errors.Is(err, errWriteAfterEnd) {
		err = nil
	}
	if t.closedStateBits.Load()&closedBoth == closedBoth {
		return err
	}
	if unread > 0 {
		// NO_ERROR means "stop sending" (RFC 9113, 8.1). Any other code could
		// make the peer discard the data already written.
		t.Reset(message.NoError)
	} else {
		time.AfterFunc(tunnelLingerTimeout, func() { t.Reset(message.Cancel) })
	}
	return err
}
