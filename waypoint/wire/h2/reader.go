package h2

import (
	"errors"
	"io"
	"strings"
	"sync"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A frameReader holds the state of a connection's receiving half. Only the
// goroutine that runs [Conn.Serve] uses it.
type frameReader struct {
	bufferLocked bool // see limitTransportBuffer

	remainingPreface string
	settingsReceived bool

	currentDataFrame dataFrame
	block            headerBlock
	decoder          *hpack.Decoder

	ackedWindow    int64 // as last acknowledged by the peer
	connRecvWindow int64
	pendingCredit  int64

	streamsToWake      []*Stream // woken at the end of the batch
	batchBytes         int64
	bytesSinceYield    int64
	numHandlersStarted int   // for new and suspended streams
	zeroCopyBytes      int64 // read directly; see enqueueZeroCopy
	settingsAcked      bool
	// earlyRefusals counts streams that were rejected before the peer
	// acknowledged the stream limit.
	earlyRefusals int
	// lastRefusedID is the ID of the last stream counted in earlyRefusals.
	lastRefusedID uint32
}

// A dataFrame describes the DATA frame that the reader is currently consuming.
type dataFrame struct {
	isPartiallyRead bool
	stream          *Stream // nil if the payload is discarded
	remaining       int
	padding         int
	endStream       bool
	canReadZeroCopy bool // unpadded and at least minZeroCopyBytes
}

// A connection starts with a small read buffer. When a read fills it, the
// connection switches to a large buffer, which holds a whole TLS record in
// addition to a partial frame. It switches back after a read that leaves room,
// because the next one may block for long. Many connections can then share a
// few large buffers.
const (
	smallReadBufferSize = 4 << 10
	largeReadBufferSize = 32 << 10
)

type readBuffer [largeReadBufferSize]byte

var readBufferPool = sync.Pool{New: func() any { return new(readBuffer) }}

func (r *frameReader) init(c *Conn) {
	r.ackedWindow = defaultWindow
	r.connRecvWindow = int64(c.opts.ConnWindow)
	r.block.maxSize = int(min(c.opts.MaxHeaderListSize, maxWindow))
	r.block.maxFields = c.opts.AbuseLimits.MaxHeaderFields
	r.block.allowExtendedConnect = c.opts.EnableConnectProtocol
	r.decoder = hpack.NewDecoder(4096, func(f hpack.HeaderField) {
		if !r.block.addField(f) {
			r.decoder.SetEmitEnabled(false) // decode the rest only for HPACK state
		}
	})
}

// truncatedError returns the error for a transport that failed with err in the
// middle of a frame.
func truncatedError(err error) error {
	if r, ok := errors.AsType[*message.ResetError](err); ok { // of the enclosing tunnel
		return r.Truncated()
	}
	if err == io.EOF { //nolint:errorlint // io.Reader returns it unwrapped
		return io.ErrUnexpectedEOF
	}
	return err
}

// readLoop processes prefix and then reads frames from the transport until the
// connection ends. It returns the error that ended it.
func (c *Conn) readLoop(prefix []byte) error {
	small := make([]byte, smallReadBufferSize)
	buf := small
	var large *readBuffer
	buffered := 0
	for {
		n, readErr := copy(buf[buffered:], prefix), error(nil)
		prefix = prefix[n:]
		if n == 0 {
			n, readErr = c.fillBuffer(buf, buffered)
		}
		buffered += n
		used, err := c.processFrameBatch(buf[:buffered])
		if err != nil {
			return err
		}
		if readErr != nil {
			if buffered > used {
				return truncatedError(readErr)
			}
			return readErr
		}
		full := buffered == len(buf)
		rest := buf[used:buffered]
		need := c.requiredBufferSize(rest)
		switch {
		case need > len(buf):
			// A frame is larger than the buffer. This happens only if
			// MaxFrameSize was raised, and the buffer never grows beyond one
			// such frame.
			buf = append(make([]byte, 0, need), rest...)[:need]
		case large == nil && len(rest) < largeReadBufferSize && (full || need > smallReadBufferSize) &&
			!c.canZeroCopy():
			large = readBufferPool.Get().(*readBuffer)
			copy(large[:], rest)
			buf = large[:]
		case !full && len(rest) == 0:
			if large != nil {
				readBufferPool.Put(large)
			}
			large = nil
			buf = small
		default:
			copy(buf, rest)
		}
		buffered = len(rest)
	}
}

// fillBuffer reads more bytes from the connection into buf[buffered:], and
// returns how many it added. The caller must already have processed all
// complete frames in buf[:buffered]. The payloads of large DATA frames bypass
// buf and go directly to their streams.
//
// If such a payload is followed by a complete frame header, fillBuffer returns
// immediately instead of reading more. Another read could block for a long
// time, because the header may be an entire frame, such as the empty DATA frame
// that ends a stream.
func (c *Conn) fillBuffer(buf []byte, buffered int) (n int, err error) {
	if buffered == 0 && c.canZeroCopy() {
		if n, err = c.readDataFramesZeroCopy(buf[:frameHeaderLen]); err != nil || n == frameHeaderLen {
			return n, err
		}
		if !c.reader.currentDataFrame.isPartiallyRead {
			// Read only a frame header. More DATA is likely to follow, and it
			// can then be read directly.
			buf = buf[:frameHeaderLen]
		}
	}
	k, err := c.transport.Read(buf[buffered+n:])
	c.stats.bytesRead.Add(int64(k))
	return n + k, err
}

// maxNonDataFrameSize returns the maximum size of a received frame other than
// DATA, which the connection must buffer completely. [Options.MaxFrameSize] may
// impose a lower limit.
func (c *Conn) maxNonDataFrameSize() int {
	return max(defaultMaxFrameSize, int(min(c.opts.MaxHeaderListSize, maxFrameSize)))
}

// requiredBufferSize returns the read buffer size, in bytes, needed to process
// the frame at the start of rest.
func (c *Conn) requiredBufferSize(rest []byte) int {
	if c.reader.currentDataFrame.isPartiallyRead || c.reader.remainingPreface != "" || len(rest) < frameHeaderLen {
		return frameHeaderLen + 1
	}
	h := parseFrameHeader(rest)
	if h.typ == frameData || h.length > c.maxNonDataFrameSize() {
		return frameHeaderLen + 1
	}
	return frameHeaderLen + h.length
}

// processFrameBatch processes the frames in b and then wakes the streams that
// they affect. It returns the number of bytes consumed.
func (c *Conn) processFrameBatch(b []byte) (used int, err error) {
	for used < len(b) {
		n, frameErr := c.processFrame(b[used:])
		if frameErr != nil {
			err = frameErr
			break
		}
		if n == 0 {
			break
		}
		used += n
	}
	c.finishReadBatch()
	return used, err
}

func (r *frameReader) scheduleWakeup(s *Stream) {
	if !s.recv.queuedForWakeup {
		s.recv.queuedForWakeup = true
		r.streamsToWake = append(r.streamsToWake, s)
	}
}

// processFrame consumes one frame, part of a DATA frame, or part of the client
// preface from the start of b. It returns the number of bytes consumed, or 0 if
// it needs more input.
func (c *Conn) processFrame(b []byte) (int, error) {
	r := &c.reader
	if r.remainingPreface != "" {
		n := min(len(b), len(r.remainingPreface))
		if !strings.HasPrefix(r.remainingPreface, string(b[:n])) {
			return 0, newConnError(message.ProtocolError, "invalid HTTP/2 client preface")
		}
		r.remainingPreface = r.remainingPreface[n:]
		return n, nil
	}
	if r.currentDataFrame.isPartiallyRead {
		return c.consumeDataPayload(b)
	}
	if len(b) < frameHeaderLen {
		return 0, nil
	}
	h := parseFrameHeader(b)
	if !r.settingsReceived && (h.typ != frameSettings || h.has(flagAck)) {
		return 0, ErrNotHTTP2
	}
	if h.length > int(c.opts.MaxFrameSize) {
		return 0, newConnError(message.FrameSizeError, "a frame is longer than SETTINGS_MAX_FRAME_SIZE")
	}
	if r.block.incomplete && (h.typ != frameContinuation || h.streamID != r.block.streamID) {
		return 0, newConnError(message.ProtocolError, "a header block is interrupted by another frame")
	}
	if h.typ == frameData {
		return c.beginDataFrame(h, b[frameHeaderLen:])
	}
	if h.length > c.maxNonDataFrameSize() {
		// Only DATA frames are processed incrementally. Any other frame must
		// fit in the read buffer.
		return 0, newConnError(message.EnhanceYourCalm, "non-DATA frame exceeds the maximum header block size")
	}
	if len(b) < frameHeaderLen+h.length {
		return 0, nil
	}
	return frameHeaderLen + h.length, c.dispatchFrame(h, b[frameHeaderLen:frameHeaderLen+h.length])
}

// frameValidationRules lists, for each frame type except DATA, whether it may
// appear on stream 0 or on other streams, its allowed payload length (RFC 9113,
// 6), and the handler for a valid frame.
var frameValidationRules = [...]struct {
	name             string
	onConn, onStream bool
	minLen, maxLen   int
	handle           func(*Conn, frameHeader, []byte) error
}{
	frameHeaders: {"HEADERS", false, true, 0, maxFrameSize, (*Conn).onHeaders},
	// processFrame checks the stream ID.
	frameContinuation: {"CONTINUATION", true, true, 0, maxFrameSize, (*Conn).onContinuation},
	// A bad length is a stream error.
	framePriority:     {"PRIORITY", false, true, 0, maxFrameSize, (*Conn).onPriority},
	frameRSTStream:    {"RST_STREAM", false, true, 4, 4, (*Conn).onRSTStream},
	frameSettings:     {"SETTINGS", true, false, 0, maxFrameSize, (*Conn).onSettings},
	framePing:         {"PING", true, false, 8, 8, (*Conn).onPing},
	frameGoAway:       {"GOAWAY", true, false, 8, maxFrameSize, (*Conn).onGoAway},
	frameWindowUpdate: {"WINDOW_UPDATE", true, true, 4, 4, (*Conn).onWindowUpdate},
}

// dispatchFrame validates a non-DATA frame against frameValidationRules and
// calls its handler.
func (c *Conn) dispatchFrame(h frameHeader, p []byte) error {
	if int(h.typ) >= len(frameValidationRules) {
		return c.limitControlFrames(1, "unknown")
	}
	r := &frameValidationRules[h.typ]
	switch {
	case h.typ == framePushPromise:
		return newConnError(message.ProtocolError, "received PUSH_PROMISE although push is disabled")
	case h.streamID == 0 && !r.onConn:
		return newConnError(message.ProtocolError, r.name+" on stream 0")
	case h.streamID != 0 && !r.onStream:
		return newConnError(message.ProtocolError, r.name+" on a stream other than 0")
	case len(p) < r.minLen || len(p) > r.maxLen:
		return newConnError(message.FrameSizeError, r.name+" frame has an invalid length")
	default:
		return r.handle(c, h, p)
	}
}

// beginDataFrame validates the start of a DATA frame and charges the frame to
// the receive windows. It returns the number of bytes consumed, or 0 if it
// needs more input.
func (c *Conn) beginDataFrame(h frameHeader, p []byte) (int, error) {
	r := &c.reader
	if h.streamID == 0 {
		return 0, newConnError(message.ProtocolError, "DATA on stream 0")
	}
	used, padding := frameHeaderLen, 0
	data := h.length
	if h.has(flagPadded) {
		if h.length == 0 {
			return 0, newConnError(message.FrameSizeError, "padded DATA frame has no pad length")
		}
		if len(p) == 0 {
			return 0, nil
		}
		padding = int(p[0])
		used++
		data -= 1 + padding
		if data < 0 {
			return 0, newConnError(message.ProtocolError, "DATA has more padding than payload")
		}
	}
	r.connRecvWindow -= int64(h.length)
	if r.connRecvWindow < 0 {
		return 0, newConnError(message.FlowControlError, "connection flow-control window exceeded")
	}
	r.pendingCredit += int64(h.length)
	end := h.has(flagEndStream)
	if data == 0 && !end {
		if err := c.limitControlFrames(1, "empty DATA"); err != nil {
			return 0, err
		}
	} else {
		c.controlFrameLimiter.refill(quotaPerDataFrame)
		c.rttStats.allowNextPingAfterData()
	}

	s := c.lookupStream(h.streamID)
	switch s {
	case nil:
		if err := c.handleDataOnClosedStream(h.streamID); err != nil {
			return 0, err
		}
	default:
		ok, err := c.acceptData(s, h.length, data, end)
		if err != nil {
			return 0, err
		}
		if !ok {
			s = nil
		}
	}
	r.currentDataFrame = dataFrame{
		isPartiallyRead: true,
		stream:          s,
		remaining:       data,
		padding:         padding,
		endStream:       end,
		canReadZeroCopy: h.length >= minZeroCopyBytes && !h.has(flagPadded),
	}
	c.finishDataFrame()
	return used, nil
}

// acceptData reports whether the stream s accepts an incoming DATA frame. frame
// is the frame's total length, and data is its payload length. If it returns
// false, the stream has been reset.
func (c *Conn) acceptData(s *Stream, frame, data int, end bool) (bool, error) {
	v := &s.recv
	v.mu.Lock()
	ended := v.endStream
	closed := v.readClosed && !v.readShutdown // after StopReading, a response may still follow
	v.window.availableBytes -= int64(frame)
	avail, overflow := v.window.availableBytes, v.window.isExceeded()
	credit := uint32(0)
	if frame > data && !overflow && !end {
		// Padding is never read.
		credit = v.window.nextWindowUpdateIncrement(v.bodyQueue.queuedBytes+data, c)
	}
	v.mu.Unlock()
	v.bodyBytes += int64(data)
	if data > 0 {
		s.dataFramesReceived.Add(1)
	}
	switch {
	case ended:
		return false, c.resetForPeerError(s, message.StreamClosed, "DATA after END_STREAM")
	case c.isClient && !v.finalHeadersSeen:
		return false, c.resetForPeerError(s, message.ProtocolError, "DATA before the response headers")
	case overflow && avail+c.unackedInitialWindowDelta(s) < 0:
		return false, c.resetForPeerError(s, message.FlowControlError, "stream flow-control window exceeded")
	case v.contentLength >= 0 && (v.bodyBytes > v.contentLength || (end && v.bodyBytes != v.contentLength)):
		return false, c.resetForPeerError(s, message.ProtocolError, "body length does not match content-length")
	case v.bodyForbidden && data > 0:
		return false, c.resetForPeerError(s, message.ProtocolError, "unexpected body in a 204, 304 or HEAD response")
	case closed && data > 0:
		s.Reset(message.NoError) // closed locally; see tunnel.Close
		return false, nil
	}
	if credit > 0 {
		c.sendWindowUpdate(s.id, credit)
	}
	return true, nil
}

// consumeDataPayload copies payload of the current DATA frame from b to its
// stream's queue and skips padding. It returns the number of bytes consumed.
func (c *Conn) consumeDataPayload(b []byte) (int, error) {
	d := &c.reader.currentDataFrame
	n := min(len(b), d.remaining)
	if n > 0 {
		d.remaining -= n
		if s := d.stream; s != nil {
			v := &s.recv
			v.mu.Lock()
			if v.err == nil && !v.readClosed {
				s.noteArrival(n)
				v.bodyQueue.push(b[:n])
				c.reader.batchBytes += int64(n)
			}
			v.mu.Unlock()
			c.reader.scheduleWakeup(s)
		}
	}
	skip := min(len(b)-n, d.padding)
	d.padding -= skip
	c.finishDataFrame()
	return n + skip, nil
}

// finishDataFrame finishes the current DATA frame if all of its payload and
// padding have been read.
func (c *Conn) finishDataFrame() {
	d := &c.reader.currentDataFrame
	if d.remaining > 0 || d.padding > 0 {
		return
	}
	s, end := d.stream, d.endStream
	*d = dataFrame{}
	if s != nil && end {
		c.enqueueZeroCopy(s) // queue the data before END_STREAM
		c.onEndStream(s)
	}
}

// onEndStream records that the peer has ended its side of s.
func (c *Conn) onEndStream(s *Stream) {
	// Do this first, so that a goroutine that reads the end of the stream can
	// immediately open the next one.
	both := s.markHalfClosed(closedRecv)
	s.recv.mu.Lock()
	s.recv.endStream = true
	s.recv.mu.Unlock()
	c.reader.scheduleWakeup(s)
	if both {
		c.finishStream(s)
	} else if s.isAbandoned() {
		s.reportAbandoned()
	}
}

// resetForPeerError resets s with code because the peer violated the protocol
// on it. It returns a connection error if the reset rate limit is exceeded.
func (c *Conn) resetForPeerError(s *Stream, code message.ResetCode, reason string) error {
	c.opts.Logger.Debug("h2: stream error", "stream", s.id, "code", errorCodeName(code), "reason", reason)
	s.abort(newPeerError(code, reason))
	return c.limitResets()
}

// resetUnknownStream sends RST_STREAM for a stream ID that has no Stream. It
// returns a connection error if the peer has caused too many resets.
func (c *Conn) resetUnknownStream(id uint32, code message.ResetCode) error {
	c.mu.Lock()
	c.closedStreams.add(id, causeLocalReset, c.streamBurst())
	c.mu.Unlock()
	c.resetsSent.Add(1)
	if !c.writer.queueControlFrame(c.controlQueueLimit(), func(b []byte) []byte {
		return appendRSTStream(b, id, code)
	}) {
		return errControlFlood
	}
	r := &c.reader
	if code == message.RefusedStream && !r.settingsAcked && r.earlyRefusals < maxRefusedStreamsBeforeSettingsAck {
		r.earlyRefusals++
		r.lastRefusedID = id
		return nil
	}
	return c.limitResets()
}

// maxRefusedStreamsBeforeSettingsAck is how many streams the server may reject
// at the start of a connection without counting them against the stream reset
// rate limit. The exemption covers streams that exceed the concurrency limit
// and arrive before the client acknowledges the server's SETTINGS. It is needed
// because Envoy assumes that there is no limit until it receives SETTINGS, and
// opens a stream for every request in a burst.
const maxRefusedStreamsBeforeSettingsAck = 10_000

// isIdleStream reports whether the stream with the given ID has not been opened
// yet.
func (c *Conn) isIdleStream(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClient {
		return id%2 == 0 || id >= c.nextStreamID
	}
	return id%2 == 0 || id > c.lastPeerStreamID
}

// handleDataOnClosedStream handles a DATA frame for a stream that is not open.
// Depending on the stream's state, it ignores the frame, resets the stream, or
// returns a connection error.
func (c *Conn) handleDataOnClosedStream(id uint32) error {
	if c.isIdleStream(id) {
		if c.isAfterGoAway(id) {
			return nil
		}
		return newConnError(message.ProtocolError, "DATA on an idle stream")
	}
	if c.closeCauseOf(id) == causeLocalReset {
		return nil
	}
	return c.resetUnknownStream(id, message.StreamClosed)
}

// closeCauseOf returns why the stream with the given ID was closed, for example
// because it completed or was reset. The result decides whether a late frame
// for the stream is ignored or is a connection error.
//
// The connection remembers only recently closed streams. For an older stream,
// closeCauseOf assumes a local reset in two cases, so that valid late frames do
// not close a connection that other requests share:
//
//   - This side is a client. A client can reset any number of streams before
//     the server sees the first reset.
//   - This side is a server that rejected streams up to this ID before the
//     client knew the stream limit. There can be any number of those too.
func (c *Conn) closeCauseOf(id uint32) closeCause {
	c.mu.Lock()
	defer c.mu.Unlock()
	cause := c.closedStreams.causeOf(id)
	if cause == causeUnknown && (c.isClient || id <= c.reader.lastRefusedID) {
		return causeLocalReset
	}
	return cause
}

// isAfterGoAway reports whether the stream with the given ID was opened after
// the final GOAWAY, in which case all its frames are ignored (RFC 9113, 6.8).
func (c *Conn) isAfterGoAway(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.firstStreamIDAfterGoAway > 0 && id >= c.firstStreamIDAfterGoAway && id%2 == 1
}
