package h2

// This file divides a connection's send window among its streams.
//
// Most receivers, including ztunnel, Envoy and Go, return connection credit
// when the application reads data, not when the data arrives. With ztunnel's
// windows (4 MiB per stream, 16 MiB per connection), four unread downloads
// would use up the connection window and block all other tunnels. Therefore,
// the more of the connection window is in use, the less data each stream may
// have in flight, and a stalled stream does not delay the others.
//
// The amount in flight is not known exactly. Receivers return stream credit
// only after a third (Rust's h2, which ztunnel uses) or half of the window has
// been read, so a tunnel with small responses gets no credit for thousands of
// requests. Such a tunnel is distinguished from a stalled one by the data that
// its client sends, because a client that sends another request has read the
// previous response. See estimatePeerReadBytes.

// A sendWindowSharing holds the thresholds by which a connection's send window
// is divided among streams. It is guarded by Conn.writer.mu. The limit for one
// stream depends on the highest threshold that the remaining window exceeds:
//   - reserveThreshold (1/2 or 1/8 of the window): there is no limit, except
//     that a stream that has never received credit may use only half its own
//     window if other streams are busy.
//   - fairShareThreshold (1/6 of the window): the stream may have no more bytes
//     in flight than it leaves above the threshold.
//   - mediumQuotaThreshold (1/32 of the window): the stream may have
//     mediumStreamQuota bytes in flight.
//   - smallQuotaThreshold (1/4 of mediumQuotaThreshold): the stream may have
//     smallStreamQuota bytes in flight.
//   - Zero: the limit is also smallStreamQuota, but all uncredited bytes count
//     as in flight even if the peer has read them.
//
// As a result, ten stalled streams leave more than 2 MiB of ztunnel's 16 MiB,
// and any number of them leave enough for small messages.
type sendWindowFairness struct {
	// Largest connection window seen.
	largestConnWindowSeen                                                           int64
	reserveThreshold, fairShareThreshold, mediumQuotaThreshold, smallQuotaThreshold int64
	mediumStreamQuota, smallStreamQuota                                             int64
	// maxWindowUpdate is the largest credit that any stream has received in one
	// WINDOW_UPDATE. The peer may have read this much without returning credit
	// yet.
	largestStreamWindowUpdateSeen int64
	streamsAtFairShareCount       int // streams that have used up their share
}

// smallConnWindowLimit is the connection window size below which the receiver
// may still be tuning its window. Go's own server starts at this size and never
// changes it.
const smallConnWindowThresholdBytes = 1 << 20

const (
	minSmallStreamQuota     = 1 << 10
	minMediumQuotaThreshold = 256 << 10 // for the usual limit of 100 streams
)

// updateThresholds recomputes how streams share the connection's send window.
// It does so only if the given window is the largest seen so far.
//
// A single stream may use slightly more than half of the window, because
// receivers send a connection WINDOW_UPDATE only after reading half of it
// (nghttp2, Netty) or slightly more (Jetty, Kestrel). If the window is small,
// only an eighth of it is reserved for other streams. gRPC clients for Go, Java
// and C++ start with 64 KiB and enlarge the window when two thirds of it are
// used in one round trip, so reserving half would keep it small.
func (h *sendWindowFairness) recomputeIfWindowGrew(window int64) {
	if window <= h.largestConnWindowSeen {
		return
	}
	h.largestConnWindowSeen, h.reserveThreshold = window, window/2-minSmallStreamQuota
	if window < smallConnWindowThresholdBytes {
		h.reserveThreshold = window / 8
	}
	h.mediumQuotaThreshold = min(window/4, max(window/32, minMediumQuotaThreshold))
	h.fairShareThreshold = max(window/6, h.mediumQuotaThreshold)
	h.smallQuotaThreshold = h.mediumQuotaThreshold / 4
	h.mediumStreamQuota = window / 64
	h.smallStreamQuota = max(h.mediumQuotaThreshold/100, minSmallStreamQuota)
}

// usableConnWindow returns the number of bytes of the connection's send window
// that s may use now. A result of zero or less means that s must wait. The
// caller must hold s.conn.writer.mu.
func (s *Stream) usableConnWindow() int64 {
	w, h, left := &s.send, &s.conn.writer.sendWindowFairness, s.conn.writer.connSendWindow
	sent := w.peakWindow - w.window // sent but not yet credited
	limit := left
	if others := h.largestConnWindowSeen - left - sent; !w.windowUpdateReceived && others > h.largestConnWindowSeen/8 {
		limit = w.peakWindow/2 + minSmallStreamQuota - sent
	}
	if free := min(left-h.reserveThreshold, limit); free >= maxSendDataSize {
		return free // enough for a full frame
	}
	inFlight := sent - w.estimatedPeerReadBytes
	return max(
		min(left-h.reserveThreshold, limit),
		min(left-h.fairShareThreshold-inFlight, limit),
		min(left-h.mediumQuotaThreshold, h.mediumStreamQuota-inFlight),
		min(left-h.smallQuotaThreshold, h.smallStreamQuota-inFlight),
		min(left, h.smallStreamQuota-sent))
}

// estimatePeerReadBytes estimates how many sent bytes the peer has read without
// sending a WINDOW_UPDATE for them, and stores the estimate. It is called
// before each write. The caller must hold s.conn.writer.mu.
//
// When the peer sends a new request, it has presumably read the earlier
// responses. The latest response is not counted, because it may have crossed
// that request in transit. A peer could also keep sending requests without
// reading, so the estimate is capped at the amount that a well-behaved peer
// reads before it sends a WINDOW_UPDATE.
func (s *Stream) estimatePeerReadBytes() {
	w, h := &s.send, &s.conn.writer.sendWindowFairness
	frames := s.dataFramesReceived.Load()
	if frames == w.lastSeenPeerDataFrameCount {
		return
	}
	w.lastSeenPeerDataFrameCount = frames
	w.estimatedPeerReadBytes = max(w.estimatedPeerReadBytes,
		min(w.sendWindowUsedAtLastPeerData, max(w.peakWindow/3, min(h.largestStreamWindowUpdateSeen, w.peakWindow/2))))
	w.sendWindowUsedAtLastPeerData = w.peakWindow - w.window
}

// initWindow sets the stream's initial send window.
func (w *streamSendState) initWindow(window int64) { w.window, w.peakWindow = window, window }

// increaseSendWindow adds n bytes from the peer's WINDOW_UPDATE to the stream's
// send window and wakes its writer. The caller must hold s.conn.writer.mu.
func (s *Stream) increaseSendWindow(n int64) {
	w, h := &s.send, &s.conn.writer.sendWindowFairness
	w.window += n
	w.peakWindow = max(w.peakWindow, w.window)
	w.windowUpdateReceived = true
	w.sendWindowUsedAtLastPeerData, w.estimatedPeerReadBytes = max(w.sendWindowUsedAtLastPeerData-n, 0),
		max(w.estimatedPeerReadBytes-n, 0)
	h.largestStreamWindowUpdateSeen = max(h.largestStreamWindowUpdateSeen, n)
	w.sendWindowCond.Signal()
}

// waitForConnWindowQuota blocks a stream that has used up its share of the
// connection's send window. It waits for a WINDOW_UPDATE for the stream or the
// connection. The caller must hold s.conn.writer.mu.
func (s *Stream) waitForFairShareOfConnWindow() {
	o := &s.conn.writer
	o.wakeNextWaiter()
	o.sendWindowFairness.streamsAtFairShareCount++
	s.send.sendWindowCond.Wait()
	o.sendWindowFairness.streamsAtFairShareCount--
}

// wakeQuotaBlockedStreams wakes the streams blocked in waitForConnWindowQuota
// after the connection's send window has increased. The caller must hold
// c.writer.mu.
func (c *Conn) wakeStreamsWaitingForFairShare() {
	if c.writer.sendWindowFairness.streamsAtFairShareCount == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.send.sendWindowCond.Signal()
	}
}
