package h2

import (
	"encoding/binary"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// onHeaders handles a HEADERS frame, which starts a header block. It classifies
// the block before decoding it, so that the HPACK state stays in sync even if
// the block is discarded.
func (c *Conn) onHeaders(h frameHeader, p []byte) error {
	fragment, selfDependent, err := parseHeadersPayload(h, p)
	if err != nil {
		return err
	}
	r := &c.reader
	b := &r.block
	b.streamID = h.streamID
	b.endStream = h.has(flagEndStream)
	b.stream = nil
	b.continuationCount = 0
	b.resetCode = message.NoError
	kind, err := c.classifyHeaders(h)
	if err != nil {
		return err
	}
	if selfDependent && kind != headerBlockDiscard && kind != headerBlockRequest {
		b.resetCode = message.ProtocolError
		kind = headerBlockDiscard
	}
	var head *message.Head
	if kind != headerBlockDiscard {
		head = messageHeadersPool.Get().(*message.Head)
	}
	b.begin(kind, head)
	if selfDependent {
		b.markMalformed("a stream depends on itself")
	}
	r.decoder.SetEmitEnabled(kind != headerBlockDiscard)
	if len(fragment) == 0 && !h.has(flagEndHeaders) {
		if err := c.limitControlFrames(1, "empty HEADERS"); err != nil {
			return err
		}
	}
	return c.addHeaderFragment(h, fragment)
}

// parseHeadersPayload strips the padding and priority fields from the payload p
// of a HEADERS frame. It returns the header block fragment and reports whether
// the stream depends on itself.
func parseHeadersPayload(h frameHeader, p []byte) (fragment []byte, selfDependent bool, err error) {
	padding := 0
	if h.has(flagPadded) {
		if len(p) == 0 {
			return nil, false, newConnError(message.FrameSizeError, "padded HEADERS frame has no pad length")
		}
		padding = int(p[0])
		p = p[1:]
	}
	if h.has(flagPriority) {
		if len(p) < 5 {
			return nil, false,
				newConnError(message.FrameSizeError, "HEADERS frame is too short for its priority fields")
		}
		selfDependent = binary.BigEndian.Uint32(p)&maxStreamID == h.streamID
		p = p[5:]
	}
	if padding > len(p) {
		return nil, false, newConnError(message.ProtocolError, "HEADERS has more padding than payload")
	}
	return p[:len(p)-padding], selfDependent, nil
}

// classifyHeaders determines the kind of a header block from the state of its
// stream.
func (c *Conn) classifyHeaders(h frameHeader) (headerBlockKind, error) {
	b := &c.reader.block
	s := c.lookupStream(h.streamID)
	if s == nil {
		return c.classifyUnknownStream(h.streamID)
	}
	b.stream = s
	s.recv.mu.Lock()
	ended := s.recv.endStream
	s.recv.mu.Unlock()
	switch {
	case ended:
		return headerBlockDiscard, c.resetForPeerError(s, message.StreamClosed, "HEADERS after END_STREAM")
	case s.recv.isTunnel:
		// An established tunnel may carry only DATA frames (RFC 9113, 8.5).
		return headerBlockDiscard, c.resetForPeerError(s, message.ProtocolError, "HEADERS on a tunnel")
	case s.recv.finalHeadersSeen:
		return headerBlockTrailer, nil
	default:
		return headerBlockResponse, nil
	}
}

func (c *Conn) classifyUnknownStream(id uint32) (headerBlockKind, error) {
	b := &c.reader.block
	if c.isClient {
		if c.isIdleStream(id) {
			return headerBlockDiscard, newConnError(message.ProtocolError, "HEADERS on a stream that was never opened")
		}
		return headerBlockDiscard, c.handleLateHeaders(id)
	}
	if id%2 == 0 {
		return headerBlockDiscard, newConnError(message.ProtocolError, "client opened a stream with an even ID")
	}
	if c.isAfterGoAway(id) {
		return headerBlockDiscard, nil
	}
	c.mu.Lock()
	if id <= c.lastPeerStreamID {
		c.mu.Unlock()
		return headerBlockDiscard, c.handleLateHeaders(id)
	}
	c.lastPeerStreamID = id
	limit := int(min(c.opts.MaxConcurrentStreams, maxWindow/2))
	// Handlers whose streams were reset still use resources, so they are
	// limited too (CVE-2023-44487). Their limit is twice as high, because a
	// handler may legitimately finish shortly after its stream.
	refused := c.openStreamCount >= limit || c.runningHandlerCount >= 2*limit
	c.mu.Unlock()
	if !refused && c.opts.Budget.isExhausted() {
		refused = c.opts.ShouldRefuseStream == nil || c.opts.ShouldRefuseStream()
	}
	if refused {
		c.stats.refused.Add(1)
		b.resetCode = message.RefusedStream
		return headerBlockDiscard, nil
	}
	return headerBlockRequest, nil
}

// handleLateHeaders handles a HEADERS frame on a closed stream. Depending on
// how the stream closed, it ignores the frame, arranges for a stream reset, or
// returns a connection error.
func (c *Conn) handleLateHeaders(id uint32) error {
	switch c.closeCauseOf(id) {
	case causeLocalReset: // may be trailers that crossed the reset
		return c.limitControlFrames(1, "late HEADERS")
	case causePeerReset:
		c.reader.block.resetCode = message.StreamClosed
		return nil
	case causeCompleted:
		return newConnError(message.StreamClosed, "HEADERS on a stream that has ended")
	default:
		return newConnError(message.ProtocolError, "HEADERS with a stream ID lower than the previous one")
	}
}

func (c *Conn) onContinuation(h frameHeader, p []byte) error {
	b := &c.reader.block
	if !b.incomplete {
		return newConnError(message.ProtocolError, "CONTINUATION without HEADERS")
	}
	b.continuationCount++
	if b.continuationCount > c.opts.AbuseLimits.MaxContinuations {
		return newConnError(message.EnhanceYourCalm, "too many CONTINUATION frames")
	}
	return c.addHeaderFragment(h, p)
}

// addHeaderFragment adds the fragment p to the current header block. When the
// block is complete, it decodes and dispatches it.
func (c *Conn) addHeaderFragment(h frameHeader, p []byte) error {
	r := &c.reader
	b := &r.block
	b.incomplete = !h.has(flagEndHeaders)
	if b.incomplete || len(b.fragments) > 0 {
		if !c.opts.Budget.TryReserve(int64(len(p))) {
			return newConnError(message.EnhanceYourCalm,
				"not enough memory for a header block that spans multiple frames")
		}
		b.fragments = append(b.fragments, p...)
		p = b.fragments
	}
	if b.incomplete {
		return nil
	}
	_, err := r.decoder.Write(p)
	c.releaseHeaderFragments()
	if err == nil {
		err = r.decoder.Close()
	}
	if err != nil {
		return newConnError(message.CompressionError, err.Error())
	}
	b.finish()
	return c.dispatchHeaderBlock()
}

// releaseHeaderFragments discards the buffered fragments of the current header
// block and releases their budget.
func (c *Conn) releaseHeaderFragments() {
	b := &c.reader.block
	c.opts.Budget.Release(int64(len(b.fragments)))
	b.fragments = nil
}

// dispatchHeaderBlock acts on a fully decoded header block. It opens a stream
// for a request, delivers a response or trailers, or resets the stream.
func (c *Conn) dispatchHeaderBlock() error {
	b := &c.reader.block
	head := b.head
	b.head = nil
	var err error
	switch b.kind {
	case headerBlockDiscard:
		if b.resetCode != message.NoError {
			if b.stream != nil {
				err = c.resetForPeerError(b.stream, b.resetCode, b.malformedReason)
			} else {
				err = c.resetUnknownStream(b.streamID, b.resetCode)
			}
		}
	case headerBlockRequest:
		if b.malformedReason == "" && !b.tooLarge && b.endStream && b.contentLength > 0 {
			b.markMalformed("body is shorter than content-length")
		}
		if b.malformedReason != "" || b.tooLarge {
			clearInvalidPseudoHeaders(head)
		}
		if b.size > largeHeaderSize && !c.opts.Budget.TryReserve(int64(b.size)) {
			c.stats.refused.Add(1)
			err = c.resetUnknownStream(b.streamID, message.RefusedStream)
		} else {
			err = c.openServerStream(b, head)
			head = nil
		}
	case headerBlockResponse:
		head, err = c.handleResponse(b, head)
	case headerBlockTrailer:
		head, err = c.handleTrailers(b, head)
	}
	if head != nil {
		head.Reset()
		messageHeadersPool.Put(head)
	}
	b.stream = nil
	return err
}

// largeHeaderSize is the size, in bytes, above which request headers or
// trailers count against the [MemoryBudget] while their stream is open. Nearly
// all header lists are smaller, but 100 lists of the maximum size use 6 MB on a
// single connection.
const largeHeaderSize = 4 << 10

// openServerStream creates the stream of a request and schedules its handler. A
// malformed request is reset at once. Its handler still runs, so that it can
// report the error that ReadHead returns.
func (c *Conn) openServerStream(b *headerBlock, head *message.Head) error {
	s := newStream(c, b.streamID)
	s.isConnect = head.Method == "CONNECT" || head.Upgrade != ""
	s.isExtendedConnect = head.Upgrade != ""
	v := &s.recv
	v.nextUnreadHeaders = head
	v.headersEndStream = b.endStream
	v.endStream = b.endStream
	v.finalHeadersSeen = true
	v.handlerNotStarted = true
	v.isTunnel = s.isConnect
	v.contentLength = b.contentLength
	if b.tooLarge { // the headers are incomplete
		v.ensureRare().headerLimitErr = b.limitError()
	}
	if b.malformedReason != "" {
		// The reset below has no effect if the connection closes first.
		v.err = newPeerError(message.ProtocolError, b.malformedReason)
	}
	if b.size > largeHeaderSize {
		v.ensureRare().reservedHeaderBytes = int64(b.size)
	}
	v.window = newRecvWindow(c.reader.ackedWindow, c)
	c.writer.mu.Lock()
	s.send.initWindow(c.writer.peerInitialWindow) // only this goroutine changes peerInitialWindow
	c.writer.mu.Unlock()
	if b.endStream {
		s.closedStateBits.Store(closedRecv)
	}
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		c.opts.Budget.Release(v.readRare().reservedHeaderBytes)
		return nil
	}
	c.streams[s.id] = s
	c.countOpenStreamLocked()
	c.runningHandlerCount++
	c.mu.Unlock()
	if n := c.stats.opened.Add(1); n == int64(c.opts.MaxLifetimeStreams) {
		c.Shutdown(0)
	}
	c.reader.scheduleWakeup(s)
	if b.malformedReason != "" {
		return c.resetForPeerError(s, message.ProtocolError, b.malformedReason)
	}
	c.controlFrameLimiter.refill(quotaPerDataFrame)
	return nil
}

// handleResponse validates the decoded response headers in head and delivers
// them to their stream. If the stream takes ownership of head, the result is
// nil. If the headers are rejected, the result is head, which the caller can
// reuse for the next header block.
func (c *Conn) handleResponse(b *headerBlock, head *message.Head) (*message.Head, error) {
	s := b.stream
	v := &s.recv
	if b.tooLarge {
		b.markMalformed(b.limitError().Reason)
	}
	status := head.Status
	final := status >= 200
	tunnel := s.isConnect && status/100 == 2
	if tunnel {
		head.Fields.Del(header.ContentLength) // meaningless here (RFC 9110, 9.3.6)
		b.contentLength = -1
	}
	bodiless := s.isHEADRequest || status == 204 || status == 304
	if b.endStream && b.contentLength > 0 && !bodiless {
		b.markMalformed("body is shorter than content-length")
	}
	if b.malformedReason != "" {
		return head, c.resetForPeerError(s, message.ProtocolError, b.malformedReason)
	}
	if final {
		v.finalHeadersSeen = true
		v.isTunnel = tunnel
		v.bodyForbidden = bodiless
		if !bodiless {
			v.contentLength = b.contentLength
		}
		if s.isExtendedConnect && status == 200 {
			head.Status = 101 // the HTTP/1.1 equivalent
		}
	}
	v.mu.Lock()
	queued := v.readRare().queuedHeads
	if !final && v.nextUnreadHeaders != nil && len(queued)+1 >= c.opts.AbuseLimits.MaxInformationalResponses {
		v.mu.Unlock()
		return head, nil
	}
	v.responseStarted = true
	switch {
	case v.err != nil: // the stream was reset concurrently
	case v.nextUnreadHeaders == nil:
		v.nextUnreadHeaders = head
		v.headersEndStream = b.endStream
	default:
		rare := v.ensureRare()
		rare.queuedHeads = append(rare.queuedHeads, queuedHeaderBlock{head, b.endStream})
	}
	v.mu.Unlock()
	c.controlFrameLimiter.refill(quotaPerDataFrame)
	if b.endStream {
		c.onEndStream(s)
	} else {
		c.reader.scheduleWakeup(s)
	}
	return nil, nil
}

// handleTrailers validates the decoded trailers in head and stores a copy of
// them on their stream. It returns head, which the caller can reuse for the
// next header block.
func (c *Conn) handleTrailers(b *headerBlock, head *message.Head) (*message.Head, error) {
	s := b.stream
	if b.tooLarge {
		b.markMalformed(b.limitError().InTrailers().Reason)
	}
	if !b.endStream {
		b.markMalformed("trailers without END_STREAM")
	}
	f := &head.Fields
	if !c.isClient && (f.Has(header.ContentLength) || f.Has(header.Host) || f.Has(header.Authorization)) {
		// RFC 9110, 6.5.1.
		b.markMalformed("trailers contain a header that" + failurereason.NotAllowedInTrailers)
	}
	if s.recv.contentLength >= 0 && s.recv.bodyBytes != s.recv.contentLength {
		b.markMalformed("body length does not match content-length")
	}
	if b.malformedReason != "" {
		return head, c.resetForPeerError(s, message.ProtocolError, b.malformedReason)
	}
	if b.size > largeHeaderSize && !c.reserveBudgetForStream(s, int64(b.size)) {
		return head, c.resetForPeerError(s, message.EnhanceYourCalm, "not enough memory for large trailers")
	}
	s.recv.mu.Lock()
	// Clone allocates only as much memory as the trailers need, and head is
	// reused for the next block.
	s.recv.trailer = head.Fields.Clone()
	s.recv.mu.Unlock()
	c.onEndStream(s)
	return head, nil
}

// reserveBudgetForStream reserves n bytes from the [MemoryBudget] until the
// stream s ends. It returns false if that much memory is not available.
func (c *Conn) reserveBudgetForStream(s *Stream, n int64) bool {
	if !c.opts.Budget.TryReserve(n) {
		return false
	}
	s.recv.mu.Lock()
	defer s.recv.mu.Unlock()
	if s.recv.err != nil { // already reset; nothing would release it
		c.opts.Budget.Release(n)
	} else {
		s.recv.ensureRare().reservedHeaderBytes += n
	}
	return true
}

var errControlFlood error = newConnError(message.EnhanceYourCalm,
	"peer keeps sending control frames without reading the replies")
