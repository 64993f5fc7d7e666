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
	wantPreface string // what is still to come of it
	settled     bool   // the first frame, SETTINGS, came

	data    dataFrame
	block   block
	decoder *hpack.Decoder

	first    int64 // the window that the peer's streams begin with, as far as it knows
	window   int64 // the connection's receive window
	consumed int64 // what has not been given back of it

	touched      []*Stream // to be woken at the end of the batch
	queued       int64     // bytes that the batch has put into queues
	unyielded    int64     // such bytes since the reader last let others run
	started      int       // goroutines, for streams that had none
	unpublished  int64     // bytes that no stream knows of yet; see publish
	acked        bool      // our SETTINGS are in force
	earlyRefused int       // streams beyond the limit, opened before the peer had seen it
	refusedUpTo  uint32    // the last of them
}

// dataFrame is the DATA frame that the reader is in the middle of.
type dataFrame struct {
	open    bool
	stream  *Stream // nil: the bytes are dropped
	left    int     // of the data
	padding int
	end     bool
	long    bool // a block or more, and no padding
}

// Read buffers: a connection begins with a small one; a read that fills it gets a large one, which takes a whole TLS record
// beside a part of a frame. After quietReads reads that did not need it, it goes back.
const (
	smallRead  = 4 << 10
	largeRead  = 32 << 10
	quietReads = 64
)

type readBuffer [largeRead]byte

var readBuffers = sync.Pool{New: func() any { return new(readBuffer) }}

func (r *reader) init(c *Conn) {
	r.first, r.window = defaultWindow, int64(c.opts.ConnWindow)
	r.block.maxSize = int(min(c.opts.MaxHeaderListSize, maxWindow))
	r.block.maxFields = c.opts.Limits.MaxHeaderFields
	r.block.connectProtocol = c.opts.EnableConnectProtocol
	r.decoder = hpack.NewDecoder(4096, func(f hpack.HeaderField) {
		if !r.block.emit(f) {
			r.decoder.SetEmitEnabled(false) // the rest is decoded for the state only
		}
	})
}

// read runs until the connection ends and says why it did.
func (c *Conn) read(prefix []byte) error {
	small := make([]byte, smallRead)
	buf := small
	var large *readBuffer
	have, quiet := 0, 0
	for {
		n, readErr := copy(buf[have:], prefix), error(nil)
		if prefix = prefix[n:]; n == 0 {
			n, readErr = c.fill(buf, have)
		}
		have += n
		used, err := c.batch(buf[:have])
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
		switch need := c.need(rest); {
		case need > len(buf):
			// One frame is longer than the buffer: only with a larger MaxFrameSize, and no longer than that.
			buf = append(make([]byte, 0, need), rest...)[:need]
		case large == nil && len(rest) < largeRead && (full || need > smallRead) && !c.direct():
			large = readBuffers.Get().(*readBuffer)
			quiet = 0
			copy(large[:], rest)
			buf = large[:]
		default:
			copy(buf, rest)
			if quiet++; have > smallRead {
				quiet = 0
			}
			if quiet > quietReads && len(rest) == 0 {
				if large != nil {
					readBuffers.Put(large)
				}
				large, buf, quiet = nil, small, 0
			}
		}
		have = len(rest)
	}
}

// fill waits for bytes behind the have first ones of buf, of which none are a whole frame, and returns how many it has put there. Those of a
// long DATA frame go to where its stream queues them. What has come behind them is handled before the next wait: a whole frame may be no
// longer than its header, like the empty one with which a stream ends, and the peer may have nothing more to say.
func (c *Conn) fill(buf []byte, have int) (n int, err error) {
	if have == 0 && c.direct() {
		if n, err = c.bodies(buf[:frameHeaderLen]); err != nil || n == frameHeaderLen {
			return n, err
		}
		if !c.reader.data.open {
			buf = buf[:frameHeaderLen] // more of a body is likely to come: it has a better place to go to
		}
	}
	k, err := c.rw.Read(buf[have+n:])
	c.stats.bytesRead.Add(int64(k))
	return n + k, err
}

// largestControl is the longest frame other than DATA that is read, if MaxFrameSize allows it at all.
func (c *Conn) largestControl() int {
	return max(defaultMaxFrameSize, int(min(c.opts.MaxHeaderListSize, maxFrameSize)))
}

// need tells how many bytes the frame at the beginning of rest takes in the buffer.
func (c *Conn) need(rest []byte) int {
	if c.reader.data.open || c.reader.wantPreface != "" || len(rest) < frameHeaderLen {
		return frameHeaderLen + 1
	}
	h := parseFrameHeader(rest)
	if h.typ == frameData || h.length > c.largestControl() {
		return frameHeaderLen + 1
	}
	return frameHeaderLen + h.length
}

// batch parses what has come and wakes the streams it was for. It returns how many bytes it has used up.
func (c *Conn) batch(b []byte) (used int, err error) {
	for used < len(b) {
		n, frameErr := c.step(b[used:])
		if frameErr != nil {
			err = frameErr
			break
		}
		if n == 0 {
			break
		}
		used += n
	}
	c.deliver()
	return used, err
}

func (r *reader) touch(s *Stream) {
	if !s.recv.touched {
		s.recv.touched = true
		r.touched = append(r.touched, s)
	}
}

// step takes one frame, or a part of a DATA frame, from the beginning of b. 0: it needs more bytes.
func (c *Conn) step(b []byte) (int, error) {
	r := &c.reader
	if r.wantPreface != "" {
		n := min(len(b), len(r.wantPreface))
		if !strings.HasPrefix(r.wantPreface, string(b[:n])) {
			return 0, connError(message.ProtocolError, "invalid HTTP/2 client preface")
		}
		r.wantPreface = r.wantPreface[n:]
		return n, nil
	}
	if r.data.open {
		return c.dataBytes(b)
	}
	if len(b) < frameHeaderLen {
		return 0, nil
	}
	h := parseFrameHeader(b)
	if !r.settled && (h.typ != frameSettings || h.has(flagAck)) {
		return 0, ErrNotHTTP2
	}
	if h.length > int(c.opts.MaxFrameSize) {
		return 0, connError(message.FrameSizeError, "a frame is longer than SETTINGS_MAX_FRAME_SIZE")
	}
	if r.block.open && (h.typ != frameContinuation || h.streamID != r.block.id) {
		return 0, connError(message.ProtocolError, "a header block is interrupted by another frame")
	}
	if h.typ == frameData {
		return c.beginData(h, b[frameHeaderLen:])
	}
	if h.length > c.largestControl() {
		// Only DATA streams through; anything else has to fit into the buffer.
		return 0, connError(message.EnhanceYourCalm, "non-DATA frame exceeds the maximum header block size")
	}
	if len(b) < frameHeaderLen+h.length {
		return 0, nil
	}
	return frameHeaderLen + h.length, c.frame(h, b[frameHeaderLen:frameHeaderLen+h.length])
}

// frameRules say for each type but DATA where its frames may be and how long (RFC 9113, 6), and who handles one that keeps to that.
var frameRules = [...]struct {
	name             string
	onConn, onStream bool
	least, most      int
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
func (c *Conn) frame(h frameHeader, p []byte) error {
	if int(h.typ) >= len(frameRules) {
		return c.spendControl(1, "unknown")
	}
	switch r := &frameRules[h.typ]; {
	case h.typ == framePushPromise:
		return connError(message.ProtocolError, "received PUSH_PROMISE although push is disabled")
	case h.streamID == 0 && !r.onConn:
		return connError(message.ProtocolError, r.name+" on stream 0")
	case h.streamID != 0 && !r.onStream:
		return connError(message.ProtocolError, r.name+" on a stream other than 0")
	case len(p) < r.least || len(p) > r.most:
		return connError(message.FrameSizeError, r.name+" frame has an invalid length")
	default:
		return r.handle(c, h, p)
	}
}

// beginData checks a DATA frame and its effect on the windows.
func (c *Conn) beginData(h frameHeader, p []byte) (int, error) {
	r := &c.reader
	if h.streamID == 0 {
		return 0, connError(message.ProtocolError, "DATA on stream 0")
	}
	used, padding := frameHeaderLen, 0
	data := h.length
	if h.has(flagPadded) {
		if h.length == 0 {
			return 0, connError(message.FrameSizeError, "padded DATA frame has no pad length")
		}
		if len(p) == 0 {
			return 0, nil
		}
		padding = int(p[0])
		used++
		data -= 1 + padding
		if data < 0 {
			return 0, connError(message.ProtocolError, "DATA has more padding than payload")
		}
	}
	if r.window -= int64(h.length); r.window < 0 {
		return 0, connError(message.FlowControlError, "connection flow-control window exceeded")
	}
	r.consumed += int64(h.length)
	end := h.has(flagEndStream)
	if data == 0 && !end {
		if err := c.spendControl(1, "empty DATA"); err != nil {
			return 0, err
		}
	} else {
		c.controls.give(controlsPerData)
		c.path.dataArrived()
	}

	s := c.lookup(h.streamID)
	switch s {
	case nil:
		if err := c.lateData(h.streamID); err != nil {
			return 0, err
		}
	default:
		ok, err := c.admit(s, h.length, data, end)
		if err != nil {
			return 0, err
		}
		if !ok {
			s = nil
		}
	}
	r.data = dataFrame{open: true, stream: s, left: data, padding: padding, end: end, long: h.length >= blockSize && !h.has(flagPadded)}
	c.endData()
	return used, nil
}

// admit tells whether the stream takes a DATA frame; if not, it has been reset.
func (c *Conn) admit(s *Stream, frame, data int, end bool) (bool, error) {
	v := &s.recv
	v.mu.Lock()
	ended, closed := v.end, v.closed
	v.window.avail -= int64(frame)
	avail, overflow := v.window.avail, v.window.overflows()
	credit := uint32(0)
	if frame > data && !overflow && !end {
		credit = v.window.taken(v.data.n+data, c) // nobody will read the padding
	}
	v.mu.Unlock()
	if v.body += int64(data); data > 0 {
		s.heard.Add(1)
	}
	switch {
	case ended:
		return false, c.streamError(s, message.StreamClosed, "DATA after END_STREAM")
	case c.client && !v.final:
		return false, c.streamError(s, message.ProtocolError, "DATA before the response headers")
	case overflow && avail+c.announced(s) < 0:
		return false, c.streamError(s, message.FlowControlError, "stream flow-control window exceeded")
	case v.length >= 0 && (v.body > v.length || end && v.body != v.length):
		return false, c.streamError(s, message.ProtocolError, "body length does not match content-length")
	case v.bodiless && data > 0:
		return false, c.streamError(s, message.ProtocolError, "unexpected body in a 204, 304 or HEAD response")
	case closed && data > 0:
		s.Reset(message.NoError) // a tunnel that this side has closed; see tunnel.Close
		return false, nil
	}
	if credit > 0 {
		c.windowUpdate(s.id, credit)
	}
	return true, nil
}

// dataBytes takes bytes of the open DATA frame.
func (c *Conn) dataBytes(b []byte) (int, error) {
	d := &c.reader.data
	n := min(len(b), d.left)
	if n > 0 {
		d.left -= n
		if s := d.stream; s != nil {
			v := &s.recv
			v.mu.Lock()
			if v.err == nil && !v.closed {
				v.data.push(b[:n])
				c.reader.queued += int64(n)
			}
			v.mu.Unlock()
			c.reader.touch(s)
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
	if d.left > 0 || d.padding > 0 {
		return
	}
	s, end := d.stream, d.end
	*d = dataFrame{}
	if s != nil && end {
		c.publish(s) // the end comes after the bytes
		c.endRecv(s)
	}
}

// endRecv notes the peer's END_STREAM.
func (c *Conn) endRecv(s *Stream) {
	both := s.ended(closedRecv) // first, so that whoever reads the end may open the next stream
	s.recv.mu.Lock()
	s.recv.end = true
	s.recv.mu.Unlock()
	c.reader.touch(s)
	if both {
		c.unlinked(s)
	}
}

// streamError resets one stream for its peer's fault.
func (c *Conn) streamError(s *Stream, code message.ResetCode, reason string) error {
	c.opts.Logger.Debug("h2: stream error", "stream", s.id, "code", codeName(code), "reason", reason)
	s.abort(&message.ResetError{Code: code, Cause: &message.Malformed{Status: 502, Details: "http2.violation.of.messaging.rule", Reason: reason}})
	return c.spendReset()
}

// resetUnknown resets a stream that this side has no state of.
func (c *Conn) resetUnknown(id uint32, code message.ResetCode) error {
	c.mu.Lock()
	c.closedIDs.add(id, endedByUs)
	c.mu.Unlock()
	c.resetsSent.Add(1)
	if !c.out.control(c.opts.Limits.MaxQueuedControls, func(b []byte) []byte { return appendRSTStream(b, id, code) }) {
		return errFlooded
	}
	if r := &c.reader; code == message.RefusedStream && !r.acked && r.earlyRefused < maxEarlyRefused {
		r.earlyRefused++
		r.refusedUpTo = id
		return nil
	}
	return c.spendReset()
}

// maxEarlyRefused is how many streams beyond the limit a client may open before it has seen our SETTINGS without that being
// held against it: Envoy knows no limit until then, and opens a stream for each request of a burst.
const maxEarlyRefused = 10_000

// idle tells whether a stream has not been opened yet.
func (c *Conn) idle(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client {
		return id%2 == 0 || id >= c.nextID
	}
	return id%2 == 0 || id > c.lastPeerID
}

// lateData judges a DATA frame on a stream that is not there.
func (c *Conn) lateData(id uint32) error {
	if c.idle(id) {
		if c.tooLate(id) {
			return nil
		}
		return connError(message.ProtocolError, "DATA on an idle stream")
	}
	if c.endedHow(id) == endedByUs {
		return nil
	}
	return c.resetUnknown(id, message.StreamClosed)
}

// endedHow says how a stream ended that is not there any more. A client may give up any number of streams before the server has seen the first
// reset, since each makes room for the next, and a server may refuse as many before the client knows the limit: those that are forgotten count
// as such. To take what comes late for them for an error would end a connection that others use.
func (c *Conn) endedHow(id uint32) endedHow {
	c.mu.Lock()
	defer c.mu.Unlock()
	how := c.closedIDs.how(id)
	if how == endedLongAgo && (c.client || id <= c.reader.refusedUpTo) {
		return endedByUs
	}
	return how
}

// tooLate tells whether a stream was opened after our last GOAWAY, so that all its frames are ignored (RFC 9113, 6.8).
func (c *Conn) tooLate(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.refuseFrom > 0 && id >= c.refuseFrom && id%2 == 1
}
