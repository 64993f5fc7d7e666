package h2

// Most receivers give connection credit back for what their application has read, not for what has come: ztunnel does, and so do Envoy
// and Go. With ztunnel's windows, 4 MiB for a stream and 16 MiB for the connection, four downloads that nobody reads would use up
// the connection's window, and all tunnels beside them would stand still until somebody reads. So the more of that window is in use, the less
// may a stream have under way, and a stalled one delays nobody.
//
// What is under way is not known exactly. Receivers give a stream credit only when a third (h2 of Rust, which ztunnel uses) or half of its window
// has been read: a tunnel with small answers gets none for thousands of requests. Their clients' own words tell such tunnels from stalled
// ones, since who asks again has had the answer; see turn.

// share is how the sending window of a connection is divided. Conn.out.mu guards it. While more of the window is left than
//
//	reserve  a half, or an eighth       a stream takes what there is; beside others, and before it has ever had credit, half of its own window
//	last     a sixth                    it has no more under way than it leaves above this line
//	least    a thirty-second            … no more than a page
//	strict   a quarter of that          … no more than a small message
//	0                                   the same, and what it has no credit for counts as under way whatever the peer has said
//
// So ten stalled streams leave more than 2 of ztunnel's 16 MiB, and any number of them something for small messages.
type windowShare struct {
	maxConnWindow                               int64 // the largest window so far: what the peer lets us have under way
	reserveMark, fairMark, pageMark, strictMark int64
	pageQuota, smallQuota                       int64
	maxGrant                                    int64 // the most credit that a stream has got at once: so much may have been read without our knowing
	waiters                                     int   // streams that wait because the others' part is all that is left
}

// growingWindow is more than a window whose receiver may still be finding the size of: Go's own server begins with so much, and leaves it there.
const smallConnWindowLimit = 1 << 20

const (
	minSmallQuota = 1 << 10
	minPageMark   = 256 << 10 // for a hundred streams, which is what both sides usually allow
)

// grown notes how large the connection's window is. The first half is a little more than that, since receivers give credit for the connection,
// too, when half of it has been read (nghttp2, Netty) or a little more (Jetty, Kestrel), and a stream alone has to get so far. Of a small window an eighth
// is kept back: gRPC's clients in Go, Java and C++ begin with 64 KiB and enlarge it when two thirds have been used in a round trip. With half of it
// kept back it would stay small.
func (h *windowShare) updateMarks(window int64) {
	if window <= h.maxConnWindow {
		return
	}
	h.maxConnWindow, h.reserveMark = window, window/2-minSmallQuota
	if window < smallConnWindowLimit {
		h.reserveMark = window / 8
	}
	h.pageMark = min(window/4, max(window/32, minPageMark))
	h.fairMark = max(window/6, h.pageMark)
	h.strictMark = h.pageMark / 4
	h.pageQuota = window / 64
	h.smallQuota = max(h.pageMark/100, minSmallQuota)
}

// allowance is how many bytes the stream may take from the connection's window; 0 or less: none now. Callers hold out.mu.
func (s *Stream) sendAllowance() int64 {
	w, h, left := &s.send, &s.conn.out.share, s.conn.out.window
	sent := w.peakWindow - w.window // and without credit so far
	limit := left
	if others := h.maxConnWindow - left - sent; !w.creditReceived && others > h.maxConnWindow/8 {
		limit = w.peakWindow/2 + minSmallQuota - sent
	}
	if free := min(left-h.reserveMark, limit); free >= maxSendDataSize {
		return free // more than a frame takes
	}
	inFlight := sent - w.peerReadBytes
	return max(
		min(left-h.reserveMark, limit),
		min(left-h.fairMark-inFlight, limit),
		min(left-h.pageMark, h.pageQuota-inFlight),
		min(left-h.strictMark, h.smallQuota-inFlight),
		min(left, h.smallQuota-sent))
}

// turn notes what the peer has certainly read when this side speaks on the stream. Callers hold out.mu.
//
// In a conversation each word of the peer shows that it has read what was said before. Since a word may have crossed with our last one, it counts
// only for what had been sent when the word before it was answered. And since a peer may go on asking without reading, no more is believed
// than what an honest one may have read without giving credit.
func (s *Stream) inferPeerReads() {
	w, h := &s.send, &s.conn.out.share
	frames := s.dataFramesReceived.Load()
	if frames == w.framesAtReply {
		return
	}
	w.framesAtReply = frames
	w.peerReadBytes = max(w.peerReadBytes, min(w.sentBeforeReply, max(w.peakWindow/3, min(h.maxGrant, w.peakWindow/2))))
	w.sentBeforeReply = w.peakWindow - w.window
}

// open sets the window that a stream begins with.
func (w *sendState) initWindow(window int64) { w.window, w.peakWindow = window, window }

// grant takes the peer's credit for the stream. Callers hold out.mu.
func (s *Stream) addSendCredit(n int64) {
	w, h := &s.send, &s.conn.out.share
	w.window += n
	w.peakWindow = max(w.peakWindow, w.window)
	w.creditReceived = true
	w.sentBeforeReply, w.peerReadBytes = max(w.sentBeforeReply-n, 0), max(w.peerReadBytes-n, 0)
	h.maxGrant = max(h.maxGrant, n)
	w.creditCond.Signal()
}

// awaitShare waits until the peer has given credit, to the stream or to the connection. Callers hold out.mu.
func (s *Stream) waitForShare() {
	o := &s.conn.out
	o.wakeNextWaiter()
	o.share.waiters++
	s.send.creditCond.Wait()
	o.share.waiters--
}

// shareAgain wakes the streams that had more than their share. Callers hold out.mu, and the connection's window has opened.
func (c *Conn) wakeShareWaiters() {
	if c.out.share.waiters == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.send.creditCond.Signal()
	}
}
