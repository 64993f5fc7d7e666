package h2

import (
	"time"
)

// window is a stream's receive window. recvState.mu guards it.
type recvWindow struct {
	initialSize    int64 // what it began with, as SETTINGS have it; what it has grown beyond that is counted in the budget
	maxInitialSize int64 // … and the most that base has been
	size           int64 // what the peer may have outstanding: sent and not yet read here
	avail          int64 // what it may still send

	sampleStart   int64 // when it was last measured how fast the stream is read, in ns since the connection began
	sampleBytes   int64 // credit given since then
	sampledBefore bool  // since is no longer when the stream began

	queueDrained bool // since credit was last given, the reader has had all that had come
	streamEnded  bool // the stream is over, though somebody may still read what has come of it
}

func newRecvWindow(first int64, c *Conn) recvWindow {
	return recvWindow{
		initialSize: first, maxInitialSize: first, size: first, avail: first,
		sampleStart: int64(time.Since(c.startTime)),
	}
}

// overflows tells whether the peer has sent more than it may. What it has taken from its window before that became smaller may come late.
func (w *recvWindow) isExceeded() bool { return w.avail < w.initialSize-w.maxInitialSize }

// smallWindow is what windows shrink to when the budget is short: one full frame.
const shrunkWindowSize = defaultMaxFrameSize

// minRTT stands in for shorter round trips: below it, it is the scheduling of goroutines that decides when credit is given.
const minRTT = 500 * time.Microsecond

// farRTT is longer than the round trips within a data centre.
const highRTTThreshold = 2 * time.Millisecond

// creditStep is the most that is read of a stream before credit is given: of a large window the peer then has nearly all while credit is on its way, not
// half, and updates are few all the same.
const maxCreditBatch = 256 << 10

// taken is called when bytes have been read and queued bytes still wait. It returns the credit to give: nothing until it is
// half the window, or creditStep.
func (w *recvWindow) creditAfterRead(queued int, c *Conn) uint32 {
	w.queueDrained = w.queueDrained || queued == 0
	if w.size-w.avail-int64(queued) < min(w.size/2, maxCreditBatch) {
		return 0
	}
	w.autotune(queued, c)
	return w.takeCredit(queued)
}

func (w *recvWindow) takeCredit(queued int) uint32 {
	credit := w.size - w.avail - int64(queued)
	if credit <= 0 {
		return 0 // the window has shrunk: the peer uses up what it has
	}
	w.avail += credit
	return uint32(credit)
}

// adapt lets the window grow with what the path carries.
func (w *recvWindow) autotune(queued int, c *Conn) {
	w.sampleBytes += w.size - w.avail - int64(queued)
	emptied := w.queueDrained
	w.queueDrained = false
	if c.opts.Budget.shouldShrinkWindows() {
		if smaller := max(w.size/2, min(w.initialSize, shrunkWindowSize)); smaller < w.size {
			c.opts.Budget.releaseGrowth(windowGrowth(w.size, w.initialSize) - windowGrowth(smaller, w.initialSize))
			w.size = smaller
		}
		return
	}
	if w.size >= int64(c.opts.MaxWindow) || w.streamEnded {
		return
	}
	now := int64(time.Since(c.startTime))
	rtt := int64(max(c.currentRTT(now), minRTT))
	want := int64(0)
	if rtt < int64(highRTTThreshold) {
		want = w.targetForLowRTT(now, rtt, queued)
	} else if int64(queued) < w.size/8 || emptied {
		want = w.targetForHighRTT(now, rtt)
	}
	want = min(want, int64(c.opts.MaxWindow))
	for _, larger := range [...]int64{want, min(want, 2*w.size)} { // the budget may have room for less
		if larger > w.size &&
			c.opts.Budget.reserveGrowth(windowGrowth(larger, w.initialSize)-windowGrowth(w.size, w.initialSize)) {
			w.size = larger
			return
		}
	}
}

// near doubles the window if half of it went through in less than a round trip: then it is the window that limits the
// sender, and twice the bandwidth-delay product has not been reached. While more than an eighth of it still waits to be read it is
// the reader that is slow: a larger window would only make the queue longer, and bytes that have waited in a long queue have left
// the processor's cache, so that each copy from there on takes three times as long.
func (w *recvWindow) targetForLowRTT(now, rtt int64, queued int) (want int64) {
	if w.sampleBytes < w.size/2 {
		return 0
	}
	fast := w.sampledBefore && now-w.sampleStart < rtt
	w.sampleStart, w.sampleBytes, w.sampledBefore = now, 0, true
	if !fast || int64(queued) >= w.size/8 {
		return 0
	}
	return 2 * w.size
}

// far wants eight times what has been read in a round trip. A sender that waits for credit sends a window in one go, and credit
// is given when half of it has been read, so that what is seen here may be half of what comes; and TCP doubles what it sends in each round trip until it has
// found out what the path carries: the window has to be ahead of it. Since a window comes in one go, some of it always waits: the reader is slow only if it
// never gets to the end.
func (w *recvWindow) targetForHighRTT(now, rtt int64) (want int64) {
	elapsed := max(now-w.sampleStart, rtt)
	want = min(int64(8*float64(w.sampleBytes)*float64(rtt)/float64(elapsed)), 4*w.size)
	if now-w.sampleStart >= rtt {
		w.sampleStart, w.sampleBytes = now, 0
	}
	return want
}

// release gives back what the window took from the budget, at the stream's end.
func (w *recvWindow) release(c *Conn) {
	c.opts.Budget.releaseGrowth(windowGrowth(w.size, w.initialSize))
	w.size, w.streamEnded = min(w.size, w.initialSize), true
}

func windowGrowth(size, base int64) int64 { return max(size-base, 0) }

// Credit that a peer has been given for a stream cannot be taken back, but SETTINGS can: a smaller SETTINGS_INITIAL_WINDOW_SIZE takes the
// difference from every stream of the connection, and their windows may become negative by it (RFC 9113, 6.9.2). So when many streams are
// under way, each gets a smaller window ([Budget.Divide]), and a connection learns of it before the next request or answer that it
// carries. Streams that are read on get credit as before, and notice little; of one that nobody reads, less piles up.

// firstWindow is what the streams of a connection begin with. Conn.out.mu guards it.
type initialWindowSetting struct {
	size             int64  // by our last SETTINGS
	awaitingAck      bool   // the peer has not acknowledged them
	delta            int64  // … which are so much more than those before
	firstNewStreamID uint32 // of a client's streams, those with smaller numbers have been opened by the SETTINGS before
}

// changes tells whether a stream's window was made by the SETTINGS before.
func (f *initialWindowSetting) affectsStream(c *Conn, id uint32) bool {
	return !c.isClient || id < f.firstNewStreamID
}

// leastWindow is the smallest first window: a head and a small body.
const minInitialWindow = 2 << 10

// fitWindows announces another first window, if the budget has one. Callers hold out.mu.
func (c *Conn) announceInitialWindow() {
	o := &c.out
	f := &o.initialWindow
	size := c.opts.Budget.initialWindow(c.opts.InitialWindow, c.isClient)
	if size == f.size || f.awaitingAck || o.err != nil || o.closing {
		return
	}
	c.mu.Lock()
	below := c.nextID
	c.mu.Unlock()
	*f = initialWindowSetting{size: size, awaitingAck: true, delta: size - f.size, firstNewStreamID: below}
	b := o.pendingBuffer()
	b.b = appendSettings(b.b, setting{settingInitialWindowSize, uint32(size)})
	o.wakeWriter()
}

// announced is what SETTINGS add to the stream's window that the peer has not acknowledged. It may use that as soon as it has read them.
func (c *Conn) unackedWindowDelta(s *Stream) int64 {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	if f := &c.out.initialWindow; f.awaitingAck && f.affectsStream(c, s.id) {
		return f.delta
	}
	return 0
}

// windowsFit brings the streams' windows to what the peer has just acknowledged. The reader calls it.
func (c *Conn) applyAckedWindow() {
	c.out.mu.Lock()
	f := c.out.initialWindow
	c.out.initialWindow.awaitingAck = false
	c.out.mu.Unlock()
	if !f.awaitingAck || f.delta == 0 {
		return
	}
	c.reader.initialWindow += f.delta
	c.mu.Lock()
	list := make([]*Stream, 0, len(c.streams))
	for id, s := range c.streams {
		if f.affectsStream(c, id) {
			list = append(list, s)
		}
	}
	c.mu.Unlock()
	for _, s := range list {
		v := &s.recv
		credit := uint32(0)
		v.mu.Lock()
		w := &v.window
		w.initialSize += f.delta
		w.maxInitialSize = max(w.maxInitialSize, w.initialSize)
		w.avail += f.delta
		w.size = max(w.size+f.delta, min(w.initialSize, minInitialWindow))
		if !v.endStream && v.err == nil && w.size-w.avail-int64(v.data.size) >= w.size/2 {
			credit = w.takeCredit(v.data.size) // if nothing is there to be read, nobody else would give it
		}
		v.mu.Unlock()
		if credit > 0 {
			c.sendWindowUpdate(s.id, credit)
		}
	}
}
