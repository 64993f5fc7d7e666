package h2

import (
	"io"
	"strings"
	"sync"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// reader is the state of the reading half. It belongs to the goroutine in [Conn.Serve].
type reader struct {
	wantPreface      string // what is still to come of it
	settingsReceived bool   // the first frame, SETTINGS, came

	data    dataFrame
	block   headerBlock
	decoder *hpack.Decoder

	initialWindow    int64 // the window that the peer's streams begin with, as far as it knows
	window           int64 // the connection's receive window
	unreturnedCredit int64 // what has not been given back of it

	streamsToWake     []*Stream // to be woken at the end of the batch
	queuedBytes       int64     // bytes that the batch has put into queues
	bytesSinceYield   int64     // such bytes since the reader last let others run
	startedGoroutines int       // goroutines, for streams that had none
	unpublishedBytes  int64     // bytes that no stream knows of yet; see publish
	settingsAcked     bool      // our SETTINGS are in force
	earlyRejectCount  int       // streams beyond the limit, opened before the peer had seen it
	lastEarlyRejectID uint32    // the last of them
}

// dataFrame is the DATA frame that the reader is in the middle of.
type dataFrame struct {
	inProgress bool
	stream     *Stream // nil: the bytes are dropped
	remaining  int     // of the data
	padding    int
	endStream  bool
	large      bool // a block or more, and no padding
}

// Read buffers: a connection begins with a small one; a read that fills it gets a large one, which takes a whole TLS record
// beside a part of a frame. After quietReads reads that did not need it, it goes back.
const (
	smallReadBufferSize = 4 << 10
	largeReadBufferSize = 32 << 10
	shrinkAfterReads    = 64
)

type readBuffer [largeReadBufferSize]byte

var readBufferPool = sync.Pool{New: func() any { return new(readBuffer) }}

func (r *reader) init(c *Conn) {
	r.initialWindow, r.window = defaultWindow, int64(c.opts.ConnWindow)
	r.block.maxSize = int(min(c.opts.MaxHeaderListSize, maxWindow))
	r.block.maxFields = c.opts.Limits.MaxHeaderFields
	r.block.allowExtendedConnect = c.opts.EnableConnectProtocol
	r.decoder = hpack.NewDecoder(4096, func(f hpack.HeaderField) {
		if !r.block.addField(f) {
			r.decoder.SetEmitEnabled(false) // the rest is decoded for the state only
		}
	})
}

// read runs until the connection ends and says why it did.
func (c *Conn) readLoop(prefix []byte) error {
	small := make([]byte, smallReadBufferSize)
	buf := small
	var large *readBuffer
	have, smallReads := 0, 0
	for {
		n, readErr := copy(buf[have:], prefix), error(nil)
		if prefix = prefix[n:]; n == 0 {
			n, readErr = c.fillBuffer(buf, have)
		}
		have += n
		used, err := c.processBatch(buf[:have])
		if err != nil {
			return err
		}
		if readErr != nil {
			if readErr == io.EOF && have > used { //nolint:errorlint // io.Reader returns it unwrapped
				return io.ErrUnexpectedEOF
			}
			return readErr
		}
		full := have == len(buf)
		rest := buf[used:have]
		switch need := c.requiredBufferSize(rest); {
		case need > len(buf):
			// One frame is longer than the buffer: only with a larger MaxFrameSize, and no longer than that.
			buf = append(make([]byte, 0, need), rest...)[:need]
		case large == nil && len(rest) < largeReadBufferSize && (full || need > smallReadBufferSize) &&
			!c.canReadDirect():
			large = readBufferPool.Get().(*readBuffer)
			smallReads = 0
			copy(large[:], rest)
			buf = large[:]
		default:
			copy(buf, rest)
			if smallReads++; have > smallReadBufferSize {
				smallReads = 0
			}
			if smallReads > shrinkAfterReads && len(rest) == 0 {
				if large != nil {
					readBufferPool.Put(large)
				}
				large, buf, smallReads = nil, small, 0
			}
		}
		have = len(rest)
	}
}

// fill waits for bytes behind the have first ones of buf, of which none are a whole frame, and returns how many it has put there. Those of a
// long DATA frame go to where its stream queues them. What has come behind them is handled before the next wait: a whole frame may be no
// longer than its header, like the empty one with which a stream ends, and the peer may have nothing more to say.
func (c *Conn) fillBuffer(buf []byte, have int) (n int, err error) {
	if have == 0 && c.canReadDirect() {
		if n, err = c.readDirectFrames(buf[:frameHeaderLen]); err != nil || n == frameHeaderLen {
			return n, err
		}
		if !c.reader.data.inProgress {
			buf = buf[:frameHeaderLen] // more of a body is likely to come: it has a better place to go to
		}
	}
	k, err := c.rw.Read(buf[have+n:])
	c.stats.bytesRead.Add(int64(k))
	return n + k, err
}

// largestControl is the longest frame other than DATA that is read, if MaxFrameSize allows it at all.
func (c *Conn) maxNonDataFrameSize() int {
	return max(defaultMaxFrameSize, int(min(c.opts.MaxHeaderListSize, maxFrameSize)))
}

// need tells how many bytes the frame at the beginning of rest takes in the buffer.
func (c *Conn) requiredBufferSize(rest []byte) int {
	if c.reader.data.inProgress || c.reader.wantPreface != "" || len(rest) < frameHeaderLen {
		return frameHeaderLen + 1
	}
	h := parseFrameHeader(rest)
	if h.typ == frameData || h.length > c.maxNonDataFrameSize() {
		return frameHeaderLen + 1
	}
	return frameHeaderLen + h.length
}

// batch parses what has come and wakes the streams it was for. It returns how many bytes it has used up.
func (c *Conn) processBatch(b []byte) (used int, err error) {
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
	c.finishBatch()
	return used, err
}

func (r *reader) markForWake(s *Stream) {
	if !s.recv.wakePending {
		s.recv.wakePending = true
		r.streamsToWake = append(r.streamsToWake, s)
	}
}

// step takes one frame, or a part of a DATA frame, from the beginning of b. 0: it needs more bytes.
func (c *Conn) processFrame(b []byte) (int, error) {
	r := &c.reader
	if r.wantPreface != "" {
		n := min(len(b), len(r.wantPreface))
		if !strings.HasPrefix(r.wantPreface, string(b[:n])) {
			return 0, newConnError(message.ProtocolError, "invalid HTTP/2 client preface")
		}
		r.wantPreface = r.wantPreface[n:]
		return n, nil
	}
	if r.data.inProgress {
		return c.consumeData(b)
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
		return c.beginData(h, b[frameHeaderLen:])
	}
	if h.length > c.maxNonDataFrameSize() {
		// Only DATA streams through; anything else has to fit into the buffer.
		return 0, newConnError(message.EnhanceYourCalm, "non-DATA frame exceeds the maximum header block size")
	}
	if len(b) < frameHeaderLen+h.length {
		return 0, nil
	}
	return frameHeaderLen + h.length, c.dispatchFrame(h, b[frameHeaderLen:frameHeaderLen+h.length])
}

// frameRules say for each type but DATA where its frames may be and how long (RFC 9113, 6), and who handles one that keeps to that.
var frameRules = [...]struct {
	name             string
	onConn, onStream bool
	minLen, maxLen   int
	handle           func(*Conn, frameHeader, []byte) error
}{
	frameHeaders:      {"HEADERS", false, true, 0, maxFrameSize, (*Conn).onHeaders},
	frameContinuation: {"CONTINUATION", true, true, 0, maxFrameSize, (*Conn).onContinuation}, // where its HEADERS was; see step
	framePriority:     {"PRIORITY", false, true, 0, maxFrameSize, (*Conn).onPriority},        // a wrong length is an error of the stream
	frameRSTStream:    {"RST_STREAM", false, true, 4, 4, (*Conn).onRSTStream},
	frameSettings:     {"SETTINGS", true, false, 0, maxFrameSize, (*Conn).onSettings},
	framePing:         {"PING", true, false, 8, 8, (*Conn).onPing},
	frameGoAway:       {"GOAWAY", true, false, 8, maxFrameSize, (*Conn).onGoAway},
	frameWindowUpdate: {"WINDOW_UPDATE", true, true, 4, 4, (*Conn).onWindowUpdate},
}

// frame handles any frame but DATA.
func (c *Conn) dispatchFrame(h frameHeader, p []byte) error {
	if int(h.typ) >= len(frameRules) {
		return c.chargeControlFrames(1, "unknown")
	}
	switch r := &frameRules[h.typ]; {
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

// beginData checks a DATA frame and its effect on the windows.
func (c *Conn) beginData(h frameHeader, p []byte) (int, error) {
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
	if r.window -= int64(h.length); r.window < 0 {
		return 0, newConnError(message.FlowControlError, "connection flow-control window exceeded")
	}
	r.unreturnedCredit += int64(h.length)
	end := h.has(flagEndStream)
	if data == 0 && !end {
		if err := c.chargeControlFrames(1, "empty DATA"); err != nil {
			return 0, err
		}
	} else {
		c.controlBucket.refill(controlFramesPerData)
		c.rttStats.recordData()
	}

	s := c.lookupStream(h.streamID)
	switch s {
	case nil:
		if err := c.handleLateData(h.streamID); err != nil {
			return 0, err
		}
	default:
		ok, err := c.admitData(s, h.length, data, end)
		if err != nil {
			return 0, err
		}
		if !ok {
			s = nil
		}
	}
	r.data = dataFrame{
		inProgress: true, stream: s, remaining: data, padding: padding, endStream: end,
		large: h.length >= minBlockSize && !h.has(flagPadded),
	}
	c.endData()
	return used, nil
}

// admit tells whether the stream takes a DATA frame; if not, it has been reset.
func (c *Conn) admitData(s *Stream, frame, data int, end bool) (bool, error) {
	v := &s.recv
	v.mu.Lock()
	ended, closed := v.endStream, v.readClosed
	v.window.avail -= int64(frame)
	avail, overflow := v.window.avail, v.window.isExceeded()
	credit := uint32(0)
	if frame > data && !overflow && !end {
		credit = v.window.creditAfterRead(v.data.size+data, c) // nobody will read the padding
	}
	v.mu.Unlock()
	if v.bodyBytes += int64(data); data > 0 {
		s.dataFramesReceived.Add(1)
	}
	switch {
	case ended:
		return false, c.resetForPeerError(s, message.StreamClosed, "DATA after END_STREAM")
	case c.isClient && !v.finalHeadersSeen:
		return false, c.resetForPeerError(s, message.ProtocolError, "DATA before the response headers")
	case overflow && avail+c.unackedWindowDelta(s) < 0:
		return false, c.resetForPeerError(s, message.FlowControlError, "stream flow-control window exceeded")
	case v.contentLength >= 0 && (v.bodyBytes > v.contentLength || end && v.bodyBytes != v.contentLength):
		return false, c.resetForPeerError(s, message.ProtocolError, "body length does not match content-length")
	case v.bodiless && data > 0:
		return false, c.resetForPeerError(s, message.ProtocolError, "unexpected body in a 204, 304 or HEAD response")
	case closed && data > 0:
		s.Reset(message.NoError) // a tunnel that this side has closed; see tunnel.Close
		return false, nil
	}
	if credit > 0 {
		c.sendWindowUpdate(s.id, credit)
	}
	return true, nil
}

// dataBytes takes bytes of the open DATA frame.
func (c *Conn) consumeData(b []byte) (int, error) {
	d := &c.reader.data
	n := min(len(b), d.remaining)
	if n > 0 {
		d.remaining -= n
		if s := d.stream; s != nil {
			v := &s.recv
			v.mu.Lock()
			if v.err == nil && !v.readClosed {
				v.data.push(b[:n])
				c.reader.queuedBytes += int64(n)
			}
			v.mu.Unlock()
			c.reader.markForWake(s)
		}
	}
	skip := min(len(b)-n, d.padding)
	d.padding -= skip
	c.endData()
	return n + skip, nil
}

// endData finishes the DATA frame if all of it has come.
func (c *Conn) endData() {
	d := &c.reader.data
	if d.remaining > 0 || d.padding > 0 {
		return
	}
	s, end := d.stream, d.endStream
	*d = dataFrame{}
	if s != nil && end {
		c.publishChunk(s) // the end comes after the bytes
		c.onEndStream(s)
	}
}

// endRecv notes the peer's END_STREAM.
func (c *Conn) onEndStream(s *Stream) {
	both := s.markHalfClosed(closedRecv) // first, so that whoever reads the end may open the next stream
	s.recv.mu.Lock()
	s.recv.endStream = true
	s.recv.mu.Unlock()
	c.reader.markForWake(s)
	if both {
		c.finishStream(s)
	}
}

// streamError resets one stream for its peer's fault.
func (c *Conn) resetForPeerError(s *Stream, code message.ResetCode, reason string) error {
	c.opts.Logger.Debug("h2: stream error", "stream", s.id, "code", codeName(code), "reason", reason)
	s.abort(&message.ResetError{
		Code: code, Cause: &message.MalformedError{
			Status: 502, Details: "http2.violation.of.messaging.rule", Reason: reason,
		},
	})
	return c.chargeReset()
}

// resetUnknown resets a stream that this side has no state of.
func (c *Conn) resetUnknownStream(id uint32, code message.ResetCode) error {
	c.mu.Lock()
	c.closedIDs.add(id, causeLocalReset)
	c.mu.Unlock()
	c.resetsSent.Add(1)
	if !c.out.queueControl(c.opts.Limits.MaxQueuedControls, func(b []byte) []byte {
		return appendRSTStream(b, id, code)
	}) {
		return errControlFlood
	}
	if r := &c.reader; code == message.RefusedStream && !r.settingsAcked && r.earlyRejectCount < maxEarlyRejects {
		r.earlyRejectCount++
		r.lastEarlyRejectID = id
		return nil
	}
	return c.chargeReset()
}

// maxEarlyRefused is how many streams beyond the limit a client may open before it has seen our SETTINGS without that being
// held against it: Envoy knows no limit until then, and opens a stream for each request of a burst.
const maxEarlyRejects = 10_000

// idle tells whether a stream has not been opened yet.
func (c *Conn) isIdleStream(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClient {
		return id%2 == 0 || id >= c.nextID
	}
	return id%2 == 0 || id > c.lastPeerID
}

// lateData judges a DATA frame on a stream that is not there.
func (c *Conn) handleLateData(id uint32) error {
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

// endedHow says how a stream ended that is not there any more. A client may give up any number of streams before the server has seen the first
// reset, since each makes room for the next, and a server may refuse as many before the client knows the limit: those that are forgotten count
// as such. To take what comes late for them for an error would end a connection that others use.
func (c *Conn) closeCauseOf(id uint32) closeCause {
	c.mu.Lock()
	defer c.mu.Unlock()
	cause := c.closedIDs.causeOf(id)
	if cause == causeUnknown && (c.isClient || id <= c.reader.lastEarlyRejectID) {
		return causeLocalReset
	}
	return cause
}

// tooLate tells whether a stream was opened after our last GOAWAY, so that all its frames are ignored (RFC 9113, 6.8).
func (c *Conn) isAfterGoAway(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.firstIgnoredID > 0 && id >= c.firstIgnoredID && id%2 == 1
}
