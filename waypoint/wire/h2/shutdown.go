package h2

import (
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// lifecycleState holds the deadlines and keepalive state that drive the
// connection's single timer. It is guarded by Conn.mu.
type lifecycleState struct {
	settingsReceived bool
	settingsSentAt   time.Time // zero once acknowledged
	lastKeepaliveAt  time.Time
	pingSentAt       time.Time // zero if no keepalive is outstanding
	graceDeadline    time.Time // set by Shutdown; zero if unlimited

	// The remaining fields track a server's graceful shutdown.
	// finalGoAwayPending is true between the two GOAWAY frames, while streams
	// that the client opened before it saw the first one may still arrive.
	finalGoAwayPending  bool
	finalGoAwayDeadline time.Time // latest time for the final GOAWAY
	drainPingAckAt      time.Time // zero until drainPingPayload is acknowledged
}

// Payloads of outgoing PING frames. They identify which PING an acknowledgment
// belongs to.
var (
	keepalivePingPayload = [8]byte{'k', 'e', 'e', 'p', 'a', 'l', 'i', 'v'}
	livenessPingPayload  = [8]byte{'a', 'n', 'y', 'b', 'o', 'd', 'y', '?'}
	drainPingPayload     = [8]byte{'d', 'r', 'a', 'i', 'n', 'i', 'n', 'g'}
)

// After its first GOAWAY, a server accepts new streams for up to drainTimeout,
// which is Envoy's default drain_timeout. It stops earlier if the client has
// acknowledged the PING that follows the GOAWAY and no stream has been open for
// drainQuietPeriod.
//
// The acknowledgment alone does not prove that no request is in transit. Rust's
// h2, which ztunnel uses, acknowledges a PING before it sends the headers that
// were queued when the GOAWAY arrived.
const (
	drainTimeout     = 5 * time.Second
	drainQuietPeriod = time.Second
)

// Shutdown starts a graceful close. No new streams are opened, in-flight
// streams finish, and then the connection closes. Streams that are still open
// after grace are reset; zero means no limit. Shutdown does not wait; use
// [Conn.Done] for that.
//
// A server sends GOAWAY twice (RFC 9113, 6.8), because ztunnel does not retry
// rejected streams. The first GOAWAY carries the highest possible stream ID.
// The second carries the ID of the last accepted stream and is sent when no
// more streams can be in transit.
func (c *Conn) Shutdown(grace time.Duration) {
	c.mu.Lock()
	if c.closed || c.draining {
		c.mu.Unlock()
		return
	}
	c.rejectsNewStreams = true
	c.draining = true
	now := time.Now()
	if grace > 0 {
		c.lifecycle.graceDeadline = now.Add(grace)
	}
	server := !c.isClient
	if server {
		c.lifecycle.finalGoAwayDeadline = now.Add(drainTimeout)
		c.lifecycle.finalGoAwayPending = true
	}
	finish := !server && c.openStreamCount == 0
	c.scheduleTimer(now)
	c.mu.Unlock()

	c.notifyGoAway()
	if server {
		c.writer.queueControlFrame(maxWindow, func(b []byte) []byte {
			return appendPing(appendGoAwayFrame(b, maxStreamID, message.NoError, ""), false, drainPingPayload)
		})
	}
	if finish {
		c.terminate(nil)
	}
}

// finalGoAwayTime returns when a draining server should send its final GOAWAY,
// because it expects no more new streams by then. That is normally a fixed
// deadline. It is earlier if no streams are open and the client has
// acknowledged the drain PING. The caller must hold c.mu.
func (c *Conn) finalGoAwayTime() time.Time {
	if c.openStreamCount > 0 || c.lifecycle.drainPingAckAt.IsZero() {
		return c.lifecycle.finalGoAwayDeadline
	}
	quiet := c.lifecycle.drainPingAckAt
	if c.idleSince.After(quiet) {
		quiet = c.idleSince
	}
	if quiet = quiet.Add(drainQuietPeriod); quiet.Before(c.lifecycle.finalGoAwayDeadline) {
		return quiet
	}
	return c.lifecycle.finalGoAwayDeadline
}

// maybeSendFinalGoAway sends the second GOAWAY of a server's Shutdown if it is
// due. It also closes the connection if no stream is open.
func (c *Conn) maybeSendFinalGoAway(now time.Time) {
	c.mu.Lock()
	if !c.lifecycle.finalGoAwayPending || c.closed || now.Before(c.finalGoAwayTime()) {
		c.mu.Unlock()
		return
	}
	c.lifecycle.finalGoAwayPending = false
	last := c.lastPeerStreamID
	c.firstStreamIDAfterGoAway = last + 1
	finish := c.openStreamCount == 0
	c.mu.Unlock()
	if finish {
		c.terminate(nil) // sends the final GOAWAY
		return
	}
	c.writer.queueControlFrame(maxWindow, func(b []byte) []byte { return appendGoAwayFrame(b, last, message.NoError, "") })
}

// Ping sends a PING frame to check that the peer is alive. The caller can
// detect the acknowledgment as an increase in [Stats.BytesRead], which counts
// all received bytes.
func (c *Conn) Ping() {
	c.writer.queueControlFrame(maxWindow, func(b []byte) []byte { return appendPing(b, false, livenessPingPayload) })
}

// Close closes the connection immediately. Open streams fail with err as the
// cause, or with [ErrClosed] if err is nil. The peer receives a GOAWAY with the
// code of err if it is a [ConnError], and with NO_ERROR otherwise.
func (c *Conn) Close(err error) {
	if err == nil {
		err = ErrClosed
	}
	c.terminate(err)
}

// closeTimeout is how long a closing connection may take to write its remaining
// bytes before the transport is closed forcibly.
const closeTimeout = 2 * time.Second

// terminate closes the connection with the cause err and fails its open
// streams. Only the first call has an effect. A nil err, or io.EOF with no open
// streams, is a graceful close.
func (c *Conn) terminate(err error) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return
	}
	c.closed = true
	if errors.Is(err, io.EOF) && c.openStreamCount == 0 {
		err = nil
	}
	c.err = err
	left := slices.Collect(maps.Values(c.streams))
	c.stats.openAtClose.Store(int64(len(left)))
	last, serving := c.lastPeerStreamID, c.serving
	if serving {
		// Unblocks a stuck writer.
		c.forceCloseTimer = time.AfterFunc(closeTimeout, func() { _ = c.transport.Close() })
	}
	if c.lifecycleTimer != nil {
		c.lifecycleTimer.Stop()
	}
	c.mu.Unlock()

	code, reason := message.NoError, ""
	if ce, ok := errors.AsType[*ConnError](err); ok && !ce.SentByPeer {
		code = ce.Code
		reason = ce.Reason
		c.opts.Logger.Debug("h2: connection error", "code", errorCodeName(code), "reason", reason)
	}
	c.writer.close(func(b []byte) []byte { return appendGoAwayFrame(b, last, code, reason) })
	if !serving {
		_ = c.transport.Close() // nothing was ever written
		close(c.done)
	}

	c.notifyGoAway()
	lost := err
	if lost == nil {
		lost = ErrClosed
	}
	for _, s := range left {
		s.fail(&message.ResetError{Code: message.ConnectError, ConnLost: true, Cause: lost})
	}
}

// maxLingerBytes is the most data that is read and discarded after a GOAWAY for
// a connection error. It covers the data that a well-behaved peer may have in
// flight.
const maxLingerBytes = 256 << 10

// lingerAfterGoAway half-closes the transport and discards incoming data, so
// that the peer can read why the connection ended. Closing a transport with
// unread data resets it (with a TCP RST, or RST_STREAM for a tunnel), and the
// peer would lose the GOAWAY. It returns when the peer closes its side, after
// maxLingerBytes, or after closeTimeout at the latest.
func (c *Conn) lingerAfterGoAway() {
	h, ok := c.transport.(interface{ CloseWrite() error })
	if !ok || h.CloseWrite() != nil {
		return
	}
	var b [1024]byte
	for left := maxLingerBytes; left > 0; {
		n, err := c.transport.Read(b[:])
		if err != nil {
			return
		}
		left -= n
	}
}

// notifyGoAway calls [Options.OnGoAway], at most once, to report that the
// connection accepts no new streams.
func (c *Conn) notifyGoAway() {
	if c.opts.OnGoAway != nil && !c.onGoAwayCalled.Swap(true) {
		c.opts.OnGoAway(c)
	}
}

func (c *Conn) startTimer() {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.lifecycle.lastKeepaliveAt = now
	c.lifecycle.settingsSentAt = now
	c.lifecycleTimer = time.AfterFunc(time.Hour, c.onTimer)
	c.scheduleTimer(now)
}

// scheduleTimer resets the connection's timer to the earliest pending deadline.
// The caller must hold c.mu.
func (c *Conn) scheduleTimer(now time.Time) {
	if c.lifecycleTimer == nil || c.closed {
		return
	}
	var next time.Time
	consider := func(t time.Time) {
		if !t.IsZero() && (next.IsZero() || t.Before(next)) {
			next = t
		}
	}
	if !c.lifecycle.settingsReceived {
		consider(c.startTime.Add(c.opts.PrefaceTimeout))
	}
	consider(c.lifecycle.graceDeadline)
	if c.lifecycle.finalGoAwayPending {
		consider(c.finalGoAwayTime())
	}
	if c.opts.KeepaliveInterval > 0 {
		if c.lifecycle.pingSentAt.IsZero() {
			consider(c.lifecycle.lastKeepaliveAt.Add(c.opts.KeepaliveInterval))
		} else {
			consider(c.lifecycle.pingSentAt.Add(c.opts.KeepaliveTimeout))
		}
	}
	if c.opts.MaxConnectionAge > 0 && !c.draining {
		consider(c.startTime.Add(c.opts.MaxConnectionAge))
	}
	if c.opts.IdleTimeout > 0 && !c.draining {
		// While streams are open, check again after a full timeout, so that
		// requests never have to reset the timer.
		from := now
		if c.openStreamCount == 0 {
			from = c.idleSince
		}
		consider(from.Add(c.opts.IdleTimeout))
	}
	if !next.IsZero() {
		c.lifecycleTimer.Reset(max(next.Sub(now), time.Millisecond))
	}
}

func (c *Conn) onTimer() {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return
	}
	now := time.Now()
	due := func(t time.Time, d time.Duration) bool { return !t.IsZero() && now.Sub(t) >= d }
	var end error
	var ping, shutdown bool
	switch {
	case !c.lifecycle.settingsReceived && due(c.startTime, c.opts.PrefaceTimeout):
		end = newConnError(message.SettingsTimeout, "timed out waiting for the peer's SETTINGS")
	case due(c.lifecycle.graceDeadline, 0):
		end = newConnError(message.NoError, "drain timeout expired")
	case c.opts.KeepaliveInterval > 0 && due(c.lifecycle.pingSentAt, c.opts.KeepaliveTimeout):
		end = newConnError(message.NoError, "peer did not respond to PING")
	case c.opts.IdleTimeout > 0 && !c.draining && c.openStreamCount == 0 && due(c.idleSince, c.opts.IdleTimeout):
		shutdown = true
	case c.opts.MaxConnectionAge > 0 && due(c.startTime, c.opts.MaxConnectionAge):
		shutdown = true
	}
	goAwayPending := c.lifecycle.finalGoAwayPending
	if c.opts.KeepaliveInterval > 0 && c.lifecycle.pingSentAt.IsZero() &&
		due(c.lifecycle.lastKeepaliveAt, c.opts.KeepaliveInterval) {
		ping = true
		c.lifecycle.pingSentAt = now
		c.lifecycle.lastKeepaliveAt = now
	}
	if end == nil {
		c.scheduleTimer(now)
	}
	c.mu.Unlock()

	switch {
	case end != nil:
		c.terminate(end)
		return
	case shutdown:
		c.Shutdown(0)
	}
	if goAwayPending {
		c.maybeSendFinalGoAway(now)
	}
	if ping {
		c.writer.queueControlFrame(maxWindow, func(b []byte) []byte {
			return appendPing(b, false, keepalivePingPayload)
		})
	}
}

// onPingAck handles the acknowledgment of a PING with the given payload.
func (c *Conn) onPingAck(data [8]byte) {
	switch data {
	case rttProbePing:
		c.rttStats.recordRTTFromPingAck(c)
	case drainPingPayload:
		c.mu.Lock()
		if c.lifecycle.finalGoAwayPending && c.lifecycle.drainPingAckAt.IsZero() {
			c.lifecycle.drainPingAckAt = time.Now()
			c.scheduleTimer(c.lifecycle.drainPingAckAt)
		}
		c.mu.Unlock()
	case keepalivePingPayload:
		c.mu.Lock()
		now := time.Now()
		if !c.lifecycle.pingSentAt.IsZero() {
			c.rttStats.recordSample(now.Sub(c.lifecycle.pingSentAt))
			c.lifecycle.pingSentAt = time.Time{}
			c.scheduleTimer(now)
		}
		c.mu.Unlock()
	}
}
