package h1

import (
	"cmp"
	"io"
	"math"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// ServerConn is a client's connection: requests come one after the other. One goroutine calls Next, Finish and Close;
// CloseAfter may be called from any.
type ServerConn struct {
	current        ServerStream
	partialHeaders []byte // of a head that is not whole; see Ready
	closeAfter     atomic.Bool
}

// ServerStream is one request and its response. It is reused for the next request of its connection.
type ServerStream struct {
	stream
	serverConn         *ServerConn
	reqFraming         framing
	method             string
	wantsUpgrade       bool           // another protocol is asked for: CONNECT, or wanted
	upgradeProtocol    string         // the value of Upgrade
	clientAborted      bool           // the client has gone in the middle of its head
	overloaded         bool           // see TurnAway
	closeAfterResponse bool           // see CloseAfter
	awaitingContinue   lazyAtomicBool // the client waits for a 100, and has none yet
}

// Reset makes c take over a connection, with the bytes of Options.Prefix before what that gives, or none (nil). It forgets the one before, which has to
// be closed; nobody may use its streams any more.
func (c *ServerConn) Reset(conn message.Conn, o Options) {
	c.current.serverConn, c.partialHeaders, c.current.in.headerScanPos = c, nil, 0
	c.closeAfter.Store(false)
	c.current.init(conn, &o, defaultMaxRequestHeaderBytes)
}

// Options are those that Reset was given, without the prefix. Between two requests, a ServerConn with the same can take the connection over.
func (c *ServerConn) Options() Options { return c.current.opts }

// CloseAfter makes the next response head say "Connection: close", and Finish close the connection after it: drain. A
// connection that is idle stays open for one more request, since a close could cross it on the way.
func (c *ServerConn) CloseAfter() { c.closeAfter.Store(true) }

// Next waits for the first byte of the next request. io.EOF: the client ended its side before it. The stream is the same
// object each time.
func (c *ServerConn) Next() (message.Stream, error) {
	s := &c.current
	s.begin()
	s.clientAborted, s.closeAfterResponse, s.overloaded, s.wantsUpgrade, s.method, s.reqFraming = false, false, false,
		false, "", framing{}
	s.awaitingContinue.Store(false)
	c.restorePartialHeaders()
	if s.in.buf == nil {
		if err := s.in.awaitAndFill(); err != nil {
			if err == io.EOF {
				return nil, err
			}
			return nil, s.explainError(connLostError(err))
		}
	}
	return s, nil
}

// ReadHead reads a request head. After a *message.Malformed the response is written to the same stream, as if the request
// had had no body.
func (s *ServerStream) ReadHead(h *message.Head) (end bool, err error) {
	h.Reset()
	if err = s.localResetErr(); err != nil {
		return false, err
	}
	b, err := s.readHeaderBlock(h)
	if err == nil {
		s.reqFraming, err = parseRequest(b, s.in.buf, h, s.in.opts)
	}
	s.method = h.Method
	if err != nil {
		s.in.err, s.clientAborted = err, message.AsMalformed(err) == nil
		return false, s.explainError(err)
	}
	s.in.skip(len(b))
	s.keepAlive, s.version = s.reqFraming.keepAlive, s.reqFraming.version // only a head that is well-formed shows where the next one begins
	end = s.in.beginBody(&s.reqFraming)
	s.awaitingContinue.Store(s.reqFraming.expectsContinue && !end)
	s.upgradeProtocol, s.wantsUpgrade = h.Upgrade, h.Upgrade != "" || h.Method == "CONNECT"
	return end && !s.wantsUpgrade, nil
}

// head waits for a whole head. One empty line before it is skipped (RFC 9112, 2.2).
func (s *ServerStream) readHeaderBlock(h *message.Head) ([]byte, error) {
	check := func(u []byte) (err error) {
		h.Method, _, _, err = parseRequestLine(u, s.opts.AcceptHTTP10)
		return err
	}
	b, err := s.in.readHeaderBlock(check)
	if err == nil && len(b) == len(crlf) {
		s.in.skip(len(b))
		if b, err = s.in.readHeaderBlock(check); err == nil && len(b) == len(crlf) {
			err = badRequest("more than one empty line before the request")
		}
	}
	return b, err
}

// WriteHead writes a response head. Informational heads and an upgrade leave at once, others wait for the body unless end.
//
// The framing is the codec's: content-length if h has it, else chunked (HTTP/1.0: until the end of the connection); nothing
// for 1xx, 204, and a 2xx to CONNECT; for HEAD and 304 what h declares. A head that cannot be sent is an error, nothing is
// sent, and another head may be written instead.
func (s *ServerStream) WriteHead(h *message.Head, end bool) error {
	if err := s.localResetErr(); err != nil {
		return err
	}
	w := &s.out
	switch {
	case w.err != nil:
		return s.explainError(w.err)
	case w.headersWritten:
		return errHeadersAlreadySent
	case h.IsInformational() && s.version == message.HTTP10:
		return nil // no such thing there
	}
	n, err := declaredLength(&h.Fields)
	if err != nil {
		return w.rejectHeaders(err)
	}
	hw := w.beginHeaders(h.NameCasing)
	if s.version == message.HTTP10 {
		hw.b = append(hw.b, "HTTP/1.0 "...) // as Envoy, though RFC 9110, 2.5 would have 1.1
	} else {
		hw.b = append(hw.b, "HTTP/1.1 "...)
	}
	hw.b = strconv.AppendInt(hw.b, int64(h.Status), 10)
	hw.b = append(hw.b, ' ')
	hw.b = append(hw.b, reasonPhrase(h.Status)...)
	hw.endLine()
	hw.addFields(&h.Fields)

	if h.IsInformational() {
		s.awaitingContinue.Store(s.awaitingContinue.Load() && h.Status != 100)
		return s.explainError(w.finishHeaders(&hw, -1, true))
	}
	w.headersWritten = true
	if s.wantsUpgrade && (h.Status == http.StatusSwitchingProtocols || s.method == "CONNECT" && h.Status/100 == 2) {
		if h.Status == http.StatusSwitchingProtocols {
			hw.addField("connection", "upgrade")
			hw.addField("upgrade", cmp.Or(h.Upgrade, s.upgradeProtocol)) // an HTTP/2 backend only says yes
		}
		w.kind = rawBytes
		if err = w.finishHeaders(&hw, -1, true); err != nil {
			return s.explainError(err)
		}
		s.in.done.Store(false)
		s.in.upgraded.Store(true)
		if end {
			err = w.close()
		}
		return s.explainError(err)
	}
	switch {
	case h.Status == 204:
		w.kind, n = discardedBody, -1
	case s.method == "HEAD", h.Status == 304:
		w.kind = discardedBody
	case end && n > 0:
		return w.rejectHeaders(errBodyTooShort)
	case end:
		w.kind, n = fixedLength, 0
	case n >= 0:
		w.kind = fixedLength
	case s.version == message.HTTP10:
		w.kind, s.keepAlive = untilEOF, false
	default:
		w.kind = chunked
	}
	w.remaining = n
	if s.mustClose() {
		s.keepAlive = false
		hw.addField("connection", "close")
	}
	w.done.Store(end)
	return s.explainError(w.finishHeaders(&hw, n, end))
}

// mustClose tells whether no other request can follow this response.
func (s *ServerStream) mustClose() bool {
	switch {
	case !s.keepAlive, s.closeAfterResponse, s.in.failed.Load(), s.serverConn.closeAfter.Load():
		return true
	case s.wantsUpgrade:
		return true // refused; the client may have sent bytes of the other protocol already
	case s.in.bodyStarted.Load():
		// Whoever reads the body may stop here. The client has to know it before it sends its next request; Envoy closes in any case.
		return !s.in.done.Load()
	case s.awaitingContinue.Load():
		return true // whether the body that waits for a 100 will come is not known (RFC 9110, 10.1.1)
	}
	return s.reqFraming.kind == fixedLength && s.reqFraming.length > drainLimit // see skipBody
}

// CloseAfter makes the response say "Connection: close", and Finish close the connection after it. It is for an answer that comes while
// the request's body is still being read, and that nobody needs the rest of. Call it before WriteHead.
func (s *ServerStream) CloseAfter() { s.closeAfterResponse = true }

// HangUp ends this side of the connection behind a response that is complete, while the client may still be sending.
func (s *ServerStream) HangUp() {
	if s.closeAfterResponse && s.out.done.Load() {
		_ = s.conn.CloseWrite() // who has gone need not be told
	}
}

// TurnAway is CloseAfter for want of memory: Finish does not wait for what is left of the request either.
func (s *ServerStream) TurnAway() { s.closeAfterResponse, s.overloaded = true, true }

// Finish ends an exchange, and tells whether Next may be called. If not, it has closed the connection: in order if the
// response is complete, else so that the client notices. What is left of the request is thrown away first, which may take a moment.
func (c *ServerConn) Finish() bool {
	s := &c.current
	s.OnReset(nil)
	switch {
	case s.resetErr.Load() != nil:
	case s.clientAborted && !s.out.done.Load():
		s.Reset(message.NoError) // as Envoy: nothing has gone wrong here
	case !s.out.done.Load() || s.out.err != nil:
		s.Reset(message.InternalError)
	case s.overloaded:
	case s.out.kind == rawBytes:
	case s.in.done.Load():
		if s.keepAlive {
			return s.prepareForReuse()
		}
	case s.keepAlive && !s.in.failed.Load() && s.discardBody():
		return s.prepareForReuse()
	default:
		s.linger()
	}
	c.Close()
	return false
}

// goesOn ends an exchange whose connection is kept.
func (s *ServerStream) prepareForReuse() bool {
	if s.in.buf == nil { // else a long buffer has the next request in it
		s.in.releaseBudget()
	}
	return true
}

// skipBody reads a small rest of the request's body away, so that the connection can be kept; false: it was too much, or too slow.
func (s *ServerStream) discardBody() bool {
	return (s.in.kind != fixedLength || s.in.remaining <= drainLimit) && s.drain(drainLimit)
}

// linger ends this side, and throws away what the client goes on sending until it ends its own. A connection that is closed over unread
// bytes is reset on its way to the client, and one that sends everything before it looks for an answer would lose the answer
// (RFC 9112, 9.6). Only time bounds this: to throw bytes away costs less than to pass them on.
func (s *ServerStream) linger() {
	if s.conn.CloseWrite() == nil {
		s.in.kind, s.in.err = untilEOF, nil
		s.drain(math.MaxInt)
	}
}

// drain reads up to limit bytes, for drainTime at most, and tells whether it has reached the end.
func (s *ServerStream) drain(limit int) bool {
	if _, complete := s.in.buffered(); !complete {
		conn := s.conn // by the time that it is reset, s may be another's
		timer := time.AfterFunc(drainTime, func() { conn.Reset(message.NoError) })
		defer timer.Stop()
	}
	for total := 0; total <= limit; {
		if s.in.buf == nil && s.in.waiter != nil && s.in.err == nil { // behind the body's end nothing need come
			_ = s.in.waiter.Await() // without a buffer; the error comes again
		}
		b := getBuffer()
		n, err := s.in.read(b.data[:cap(b.data)])
		putBuffer(b)
		if err != nil {
			return err == io.EOF
		}
		total += n
	}
	return false
}

// Close ends the connection and gives its buffers back. What was written is still delivered.
func (c *ServerConn) Close() {
	c.current.conn.OnReset(nil)
	c.current.release()
	_ = c.current.conn.Close() // nothing is left that could be lost
}

var _ message.Stream = (*ServerStream)(nil)
