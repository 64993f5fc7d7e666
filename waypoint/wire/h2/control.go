package h2

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// settingCost is how many tokens each setting in a SETTINGS frame takes from
// the rate limiter for incoming control frames. Other control frames take one
// token. An empty SETTINGS frame counts as one setting. The cost is high
// because a setting may affect every stream, and one frame can hold 2,730
// settings.
const settingCost = 10

func (c *Conn) onSettings(h frameHeader, p []byte) error {
	if (h.has(flagAck) && len(p) > 0) || len(p)%6 != 0 {
		return newConnError(message.FrameSizeError, "SETTINGS frame has an invalid length")
	}
	if h.has(flagAck) {
		c.reader.settingsAcked = true
		c.applyAckedWindow()
		c.mu.Lock()
		if !c.lifecycle.settingsSentAt.IsZero() {
			c.rttStats.recordSample(time.Since(c.lifecycle.settingsSentAt))
			c.lifecycle.settingsSentAt = time.Time{}
		}
		c.mu.Unlock()
		return c.limitControlFrames(1, "SETTINGS acknowledgement")
	}
	if err := c.limitControlFrames(settingCost*max(1, len(p)/6), "SETTINGS"); err != nil {
		return err
	}
	if !c.reader.settingsReceived {
		c.reader.settingsReceived = true
		c.mu.Lock()
		c.lifecycle.settingsReceived = true
		if !hasSetting(p, settingMaxConcurrentStreams) {
			c.peerMaxStreams = math.MaxUint32 // RFC 9113, 6.5.2
		}
		c.scheduleTimer(time.Now())
		c.mu.Unlock()
	}
	// Apply and acknowledge the settings under one lock, so that no stream
	// relies on them before the acknowledgment is queued.
	c.writer.mu.Lock()
	defer c.writer.mu.Unlock()
	for ; len(p) > 0; p = p[6:] {
		if err := c.applySetting(setting{binary.BigEndian.Uint16(p),
			binary.BigEndian.Uint32(p[2:])}); err != nil {
			return err
		}
	}
	c.writer.hasPeerSettings = true
	if !c.writer.queueControlFrameLocked(c.controlQueueLimit(), func(b []byte) []byte {
		return appendFrameHeader(b, 0, frameSettings, flagAck, 0)
	}) {
		return errControlFlood
	}
	return nil
}

// hasSetting reports whether the payload of a SETTINGS frame has a value for id.
func hasSetting(p []byte, id uint16) bool {
	for ; len(p) > 0; p = p[6:] {
		if binary.BigEndian.Uint16(p) == id {
			return true
		}
	}
	return false
}

// applySetting applies one of the peer's settings. The caller must hold
// c.writer.mu.
func (c *Conn) applySetting(s setting) error {
	fw := &c.writer
	switch s.id {
	case settingHeaderTableSize:
		fw.headerEncoder.setTableSize(s.value)
	case settingEnablePush:
		if s.value > 1 || (c.isClient && s.value != 0) {
			return newConnError(message.ProtocolError, "invalid SETTINGS_ENABLE_PUSH")
		}
	case settingMaxConcurrentStreams:
		c.mu.Lock()
		c.peerMaxStreams = s.value
		c.mu.Unlock()
	case settingInitialWindowSize:
		if s.value > maxWindow {
			return newConnError(message.FlowControlError, "SETTINGS_INITIAL_WINDOW_SIZE above 2^31-1")
		}
		return c.applyPeerInitialWindow(int64(s.value))
	case settingMaxFrameSize:
		if s.value < defaultMaxFrameSize || s.value > maxFrameSize {
			return newConnError(message.ProtocolError, "SETTINGS_MAX_FRAME_SIZE out of range")
		}
		fw.peerMaxFrameSize = int(min(s.value, maxSendFrameSize))
	case settingEnableConnectProtocol:
		if s.value > 1 || (s.value == 0 && fw.extendedConnect) {
			return newConnError(message.ProtocolError, "invalid SETTINGS_ENABLE_CONNECT_PROTOCOL")
		}
		fw.extendedConnect = s.value == 1
	}
	return nil
}

// maxSendFrameSize is the size of the largest frame that is sent, even if the
// peer accepts more. Larger frames save nothing and delay other streams.
const maxSendFrameSize = 32 << 10

// applyPeerInitialWindow adjusts the send window of every stream to the peer's
// new SETTINGS_INITIAL_WINDOW_SIZE (RFC 9113, 6.9.2). The caller must hold
// c.writer.mu.
func (c *Conn) applyPeerInitialWindow(size int64) error {
	delta := size - c.writer.peerInitialWindow
	c.writer.peerInitialWindow = size
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.send.maxWindow += delta
		s.send.window += delta
		if s.send.window > maxWindow {
			return newConnError(message.FlowControlError, "SETTINGS_INITIAL_WINDOW_SIZE overflows a stream window")
		}
		if s.send.window > 0 {
			s.send.sendWindowCond.Signal()
		}
	}
	return nil
}

func (c *Conn) onPing(h frameHeader, p []byte) error {
	data := [8]byte(p)
	if h.has(flagAck) {
		c.onPingAck(data)
		return c.limitControlFrames(1, "PING acknowledgement")
	}
	if err := c.limitControlFrames(1, "PING"); err != nil {
		return err
	}
	if !c.writer.queueControlFrame(c.controlQueueLimit(), func(b []byte) []byte {
		return appendPing(b, true, data)
	}) {
		return errControlFlood
	}
	return nil
}

func (c *Conn) onWindowUpdate(h frameHeader, p []byte) error {
	if err := c.limitControlFrames(1, "WINDOW_UPDATE"); err != nil {
		return err
	}
	n := int64(binary.BigEndian.Uint32(p) & maxWindow)
	fw := &c.writer
	if h.streamID == 0 {
		if n == 0 {
			return newConnError(message.ProtocolError, "WINDOW_UPDATE of 0 on the connection")
		}
		fw.mu.Lock()
		defer fw.mu.Unlock()
		fw.connSendWindow += n
		if fw.connSendWindow > maxWindow {
			return newConnError(message.FlowControlError, "the connection's window exceeds 2^31-1")
		}
		fw.maxConnSendWindow = max(fw.maxConnSendWindow, fw.connSendWindow)
		c.wakeShareWaiters()
		fw.wakeNextWaiter()
		return nil
	}
	s := c.lookupStream(h.streamID)
	if s == nil {
		if c.isIdleStream(h.streamID) && !c.isAfterGoAway(h.streamID) {
			return newConnError(message.ProtocolError, "WINDOW_UPDATE on an idle stream")
		}
		return nil
	}
	if n == 0 {
		return c.resetForPeerError(s, message.ProtocolError, "WINDOW_UPDATE of 0")
	}
	fw.mu.Lock()
	s.increaseSendWindow(n)
	overflow := s.send.window > maxWindow
	fw.mu.Unlock()
	if overflow {
		return c.resetForPeerError(s, message.FlowControlError, "the stream's window exceeds 2^31-1")
	}
	return nil
}

func (c *Conn) onRSTStream(h frameHeader, p []byte) error {
	s := c.lookupStream(h.streamID)
	if s == nil {
		if c.isIdleStream(h.streamID) && !c.isAfterGoAway(h.streamID) {
			return newConnError(message.ProtocolError, "RST_STREAM on an idle stream")
		}
		return c.limitControlFrames(1, "RST_STREAM")
	}
	c.writer.mu.Lock()
	responded := s.send.sentData
	c.writer.mu.Unlock()
	s.fail(&message.ResetError{Code: message.ResetCode(binary.BigEndian.Uint32(p)), ResetByPeer: true})
	// A rapid reset attack needs a client that does not wait for responses.
	// Healthy clients do reset streams that have delivered data: ztunnel does
	// so when an application aborts a connection, and one HBONE connection
	// carries many of those.
	if c.isClient || responded {
		return nil
	}
	return c.limitResets()
}

// onPriority validates a PRIORITY frame and otherwise ignores it, because
// priorities are deprecated (RFC 9113, 5.3.2).
func (c *Conn) onPriority(h frameHeader, p []byte) error {
	if err := c.limitControlFrames(1, "PRIORITY"); err != nil {
		return err
	}
	code := message.FrameSizeError
	if len(p) == 5 {
		if binary.BigEndian.Uint32(p)&maxStreamID != h.streamID {
			return nil
		}
		code = message.ProtocolError // a stream cannot depend on itself
	}
	if s := c.lookupStream(h.streamID); s != nil {
		return c.resetForPeerError(s, code, "invalid PRIORITY frame")
	}
	if c.isIdleStream(h.streamID) {
		// An idle stream cannot be reset (RFC 9113, 6.4).
		return newConnError(code, "invalid PRIORITY frame on an idle stream")
	}
	return nil
}

func (c *Conn) onGoAway(_ frameHeader, p []byte) error {
	if err := c.limitControlFrames(1, "GOAWAY"); err != nil {
		return err
	}
	last := binary.BigEndian.Uint32(p) & maxStreamID
	code := message.ResetCode(binary.BigEndian.Uint32(p[4:]))
	reason := string(p[8:min(len(p), 8+256)])
	if !c.isClient {
		return nil // a client's GOAWAY only affects push
	}
	var refused []*Stream
	c.mu.Lock()
	c.rejectsNewStreams = true
	c.goAwayReceived = true
	c.draining = true
	for id, s := range c.streams {
		if id > last {
			refused = append(refused, s)
		}
	}
	finish := c.openStreamCount == 0
	c.mu.Unlock()
	c.notifyGoAway()
	cause := &ConnError{Code: code, SentByPeer: true, Reason: reason}
	for _, s := range refused {
		s.fail(&message.ResetError{Code: message.RefusedStream, ResetByPeer: true, Cause: cause})
	}
	if finish {
		if code != message.NoError {
			return cause
		}
		c.terminate(nil)
	}
	return nil
}
