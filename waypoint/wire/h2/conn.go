package h2

import (
	"errors"
	"io"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A Conn is an HTTP/2 connection. Its methods may be called from any goroutine.
type Conn struct {
	transport     io.ReadWriteCloser
	bulkTransport LargeBodyTransport // transport, or nil without bulk support
	opts          Options
	isClient      bool
	handler       func(*Stream)
	startTime     time.Time
	writer        frameWriter
	reader        frameReader

	controlFrameLimiter, resetLimiter tokenBucket // used only by the reader goroutine
	completedStreams                  atomic.Int64
	peakStreams                       atomic.Int32 // highest openStreamCount; written with mu held
	rttStats                          rttEstimator

	mu      sync.Mutex
	streams map[uint32]*Stream
	// openStreamCount is the number of open streams. On a client, it includes
	// streams that have no ID yet.
	openStreamCount     int
	runningHandlerCount int // server only
	nextStreamID        uint32
	peerMaxStreams      uint32
	idleSince           time.Time
	lastPeerStreamID    uint32
	rejectsNewStreams   bool // Open returns ErrGoAway
	// goAwayReceived is set when the peer has sent GOAWAY. Streams that Open
	// returned earlier can then no longer send their headers either.
	goAwayReceived bool
	draining       bool // close after the last stream ends
	// firstStreamIDAfterGoAway is the lowest stream ID that the final GOAWAY
	// excludes. It is zero until that GOAWAY is sent.
	firstStreamIDAfterGoAway uint32
	closedStreams            closedStreamHistory
	err                      error
	closed                   bool
	serving                  bool
	lifecycleTimer           *time.Timer
	// forceCloseTimer closes the transport if writing the last bytes takes
	// longer than closeTimeout.
	forceCloseTimer *time.Timer

	lifecycle lifecycleState
	done      chan struct{}
	stats     struct {
		opened, refused, bytesRead, bytesWritten, openAtClose atomic.Int64
	}
	resetsSent       atomic.Int64
	onGoAwayCalled   atomic.Bool
	readLoopEnded    atomic.Bool
	idleCheckPending atomic.Bool  // since the last call of SuspendIdle
	handlersResumed  atomic.Int64 // since the last call of SuspendIdle
}

// Transport returns the underlying transport of the connection.
func (c *Conn) Transport() io.ReadWriteCloser { return c.transport }

// Stats holds counters accumulated since the connection was created.
type Stats struct {
	StreamsOpened      int64
	StreamsRefused     int64 // peer streams rejected by a limit
	ResetsSent         int64
	BytesRead          int64
	BytesWritten       int64
	StreamsOpenAtClose int64
}

// NewServer returns the server side of a connection over rw, which is a tunnel
// or a TLS connection that negotiated h2. handler is called in a separate
// goroutine for each stream; see [Stream]. The connection does no I/O until
// [Conn.Serve] is called.
func NewServer(rw io.ReadWriteCloser, o Options, handler func(*Stream)) *Conn {
	c := newConn(rw, o, false)
	c.handler = handler
	list := c.initialSettings()
	list = append(list, setting{settingMaxConcurrentStreams, c.opts.MaxConcurrentStreams})
	if c.opts.EnableConnectProtocol {
		list = append(list, setting{settingEnableConnectProtocol, 1})
	}
	c.queuePreface("", list)
	c.reader.remainingPreface = clientPreface
	return c
}

// NewClient returns the client side of a connection over rw. Streams may be
// opened immediately. Their frames are sent when [Conn.Serve] is called,
// without waiting for the server's SETTINGS.
func NewClient(rw io.ReadWriteCloser, o Options) *Conn {
	c := newConn(rw, o, true)
	c.nextStreamID = 1
	c.peerMaxStreams = c.opts.InitialMaxStreams
	c.queuePreface(clientPreface, append(c.initialSettings(), setting{settingEnablePush, 0}))
	return c
}

func newConn(rw io.ReadWriteCloser, o Options, client bool) *Conn {
	c := &Conn{
		transport: rw,
		isClient:  client,
		opts:      o.withDefaults(),
		startTime: time.Now(),
		streams:   make(map[uint32]*Stream),
		done:      make(chan struct{}),
	}
	c.idleSince = c.startTime
	if b, ok := rw.(LargeBodyTransport); ok && b.SupportsVectoredIO() {
		c.bulkTransport = b
	}
	c.writer.init(c.bulkTransport, c.opts.Budget)
	// With one thread, a handoff to the writer goroutine is as cheap as a
	// direct write, and at moderate load it is cheaper.
	if c.bulkTransport != nil && runtime.GOMAXPROCS(0) > 1 {
		c.writer.inlineWrites.transport, _ = rw.(NonBlockingWriter)
	}
	first := c.opts.Budget.initialWindow(c.opts.InitialWindow, c.isClient)
	// The peer starts at the RFC 9113 default.
	c.writer.announcedWindow = initialWindowSetting{
		size:    first,
		unacked: true,
		delta:   first - defaultWindow,
	}
	c.reader.init(c)
	c.controlFrameLimiter = newTokenBucket(c.opts.AbuseLimits.ControlFrameBurst,
		c.opts.AbuseLimits.ControlFramesPerSecond)
	c.resetLimiter = newTokenBucket(c.opts.AbuseLimits.MaxStreamResetBurst, c.opts.AbuseLimits.ResetsPerSecond)
	return c
}

func (c *Conn) initialSettings() []setting {
	list := []setting{
		{settingInitialWindowSize, uint32(c.writer.announcedWindow.size)},
		{settingMaxHeaderListSize, c.opts.MaxHeaderListSize},
	}
	if c.opts.MaxFrameSize != defaultMaxFrameSize {
		list = append(list, setting{settingMaxFrameSize, c.opts.MaxFrameSize})
	}
	return list
}

// queuePreface appends the connection preface to the output. It consists of the
// given prefix string, a SETTINGS frame with the given settings, and a
// WINDOW_UPDATE that enlarges the connection window.
func (c *Conn) queuePreface(first string, list []setting) {
	c.writer.mu.Lock()
	defer c.writer.mu.Unlock()
	b := c.writer.ensureBuffer()
	b.b = append(b.b, first...)
	b.b = appendSettings(b.b, list...)
	if n := c.opts.ConnWindow - defaultWindow; n > 0 {
		b.b = appendWindowUpdate(b.b, 0, n)
	}
}

// Serve runs the connection until it ends, and then closes the transport. It
// returns nil after a graceful close, that is, after Shutdown or when the peer
// closes with no stream open. Handlers may still be running when Serve returns;
// operations on their streams fail.
func (c *Conn) Serve() error { return c.ServeBuffered(nil) }

// ServeBuffered is like [Conn.Serve] for a connection whose first bytes,
// prefix, have already been read from the transport.
func (c *Conn) ServeBuffered(prefix []byte) error {
	c.mu.Lock()
	if c.closed || c.serving {
		c.mu.Unlock()
		return ErrClosed
	}
	c.serving = true
	c.mu.Unlock()
	c.startTimer()

	written := make(chan struct{})
	go func() {
		defer close(written)
		if err := c.writer.writeLoop(c.transport, &c.stats.bytesWritten); err != nil {
			c.terminate(err)
		}
		if !c.readLoopEnded.Load() {
			// Unblock the reader. The cause is already in c.err, and a Close
			// error cannot be reported anywhere.
			_ = c.transport.Close()
		}
	}()
	err := c.readLoop(prefix)
	c.releaseHeaderFragments()
	c.readLoopEnded.Store(true)
	c.terminate(err)
	<-written
	if broken, ok := errors.AsType[*ConnError](err); ok && !broken.SentByPeer {
		c.lingerAfterGoAway()
	}
	_ = c.transport.Close() // the cause is already in c.err
	c.mu.Lock()
	c.forceCloseTimer.Stop()
	c.mu.Unlock()
	close(c.done)
	return c.Err()
}

// Open returns a new client stream without blocking. If the connection cannot
// provide one, it returns [ErrGoAway], [ErrTooManyStreams], [ErrOutputBlocked],
// [ErrStreamIDsExhausted] or [ErrClosed]. The stream counts as open
// immediately; call Reset to release it if it is not used.
func (c *Conn) Open() (*Stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkCanOpen(); err != nil {
		return nil, err
	}
	c.countOpenStreamLocked()
	return newStream(c, 0), nil
}

func (c *Conn) countOpenStreamLocked() {
	c.openStreamCount++
	if n := int32(c.openStreamCount); n > c.peakStreams.Load() {
		c.peakStreams.Store(n)
	}
}

// CanOpenStream reports whether [Conn.Open] would return a stream.
func (c *Conn) CanOpenStream() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.checkCanOpen() == nil
}

func (c *Conn) checkCanOpen() error {
	switch {
	case !c.isClient:
		return errors.New("h2: a server cannot open streams")
	case c.closed:
		return ErrClosed
	case c.rejectsNewStreams:
		return ErrGoAway
	case c.nextStreamID > maxStreamID:
		return ErrStreamIDsExhausted
	case c.openStreamCount >= int(min(c.peerMaxStreams, maxWindow)):
		return ErrTooManyStreams
	case c.writer.bufferFull.Load():
		return ErrOutputBlocked
	}
	return nil
}

// assignStreamID gives the client stream s its ID and adds it to the
// connection. The caller must hold c.writer.mu, because IDs must increase in
// the order in which frames are sent.
func (c *Conn) assignStreamID(s *Stream) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case s.closedStateBits.Load()&closedReset != 0:
		// The stream was reset. removeStream has either run already or is
		// waiting for mu.
		return &message.ResetError{Code: message.Cancel}
	case c.closed:
		return notSentError(errClosedBeforeSend)
	case c.goAwayReceived:
		return notSentError(ErrGoAway)
	case c.nextStreamID > maxStreamID:
		return notSentError(ErrStreamIDsExhausted)
	}
	s.id = c.nextStreamID
	c.nextStreamID += 2
	c.streams[s.id] = s
	s.send.initWindow(c.writer.peerInitialWindow)
	s.recv.mu.Lock()
	s.recv.window = newRecvWindow(c.writer.announcedWindow.size, c)
	s.recv.mu.Unlock()
	c.stats.opened.Add(1)
	return nil
}

func (c *Conn) lookupStream(id uint32) *Stream {
	c.mu.Lock()
	s := c.streams[id]
	c.mu.Unlock()
	return s
}

// removeStream removes s from the connection. It is called once for each
// stream. The call must happen before any frame shows the peer that the stream
// has ended, because a client at its stream limit opens the next stream
// immediately. The caller may hold c.writer.mu.
func (c *Conn) removeStream(s *Stream, cause closeCause) {
	s.Disown()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streams[s.id] == s {
		delete(c.streams, s.id)
		c.closedStreams.add(s.id, cause, c.streamBurst())
	}
	c.openStreamCount--
	if c.openStreamCount == 0 {
		c.idleSince = time.Now()
	}
}

// finishStream completes the cleanup of a stream after removeStream. It
// releases the memory that s has reserved from the [MemoryBudget], and closes
// the connection if it is draining and has no streams left. The caller must not
// hold any lock.
func (c *Conn) finishStream(s *Stream) {
	s.recv.mu.Lock()
	s.releaseWindow()
	held := s.recv.readRare().reservedHeaderBytes
	if held != 0 {
		s.recv.rare.reservedHeaderBytes = 0
	}
	s.recv.mu.Unlock()
	c.opts.Budget.Release(held)

	c.mu.Lock()
	idle := c.openStreamCount == 0
	finish := idle && c.draining && !c.lifecycle.finalGoAwayPending
	if idle && c.lifecycle.finalGoAwayPending {
		c.scheduleTimer(time.Now())
	}
	c.mu.Unlock()
	if finish {
		c.terminate(nil)
	}
}

// runHandler calls the server's handler for the stream s. If the handler
// returns before the stream is complete, runHandler resets the stream.
//
// The exception is a handler that returned only to free its goroutine while the
// stream is idle. When such a stream becomes active again, runHandler is called
// on a new goroutine with a non-nil resume function, and calls that function in
// place of the handler.
func (c *Conn) runHandler(s *Stream, resume func()) {
	defer func() {
		p := recover()
		if p == nil && !s.markHandlerGoroutineDone() {
			return // the handler was suspended
		}
		if p != nil {
			// Recover, because a request that crashed the process would fail
			// all other requests too. Log before the handler is counted as
			// finished, so that the reset follows soon after the count drops.
			c.opts.Logger.Error("h2: handler panicked", "stream", s.id, "panic", p, "stack", string(debug.Stack()))
		}
		c.mu.Lock()
		c.runningHandlerCount--
		c.mu.Unlock()
		if p != nil {
			s.Reset(message.InternalError)
			return
		}
		if s.closedStateBits.Load()&closedBoth == closedBoth {
			s.discardUnread()
			return
		}
		code := message.InternalError
		if s.closedStateBits.Load()&closedSend != 0 {
			// The response is complete, so the peer need not send the rest of
			// the request (RFC 9113, 8.1).
			code = message.NoError
		}
		s.Reset(code)
	}()
	if resume != nil {
		resume()
		return
	}
	c.handler(s)
}

func (c *Conn) sendWindowUpdate(id, n uint32) {
	if !c.writer.queueControlFrame(c.controlQueueLimit(), func(b []byte) []byte {
		return appendWindowUpdate(b, id, n)
	}) {
		c.terminate(errControlFlood)
	}
}

// ActiveStreams returns the number of streams that are open in at least one
// direction.
func (c *Conn) ActiveStreams() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.openStreamCount
}

// Done returns a channel that is closed when [Conn.Serve] has finished.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns the error that ended the connection. It returns nil while the
// connection is open and after a graceful close.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Stats returns a snapshot of the connection's counters.
func (c *Conn) Stats() Stats {
	return Stats{
		StreamsOpened:      c.stats.opened.Load(),
		StreamsRefused:     c.stats.refused.Load(),
		ResetsSent:         c.resetsSent.Load(),
		BytesRead:          c.stats.bytesRead.Load(),
		BytesWritten:       c.stats.bytesWritten.Load(),
		StreamsOpenAtClose: c.stats.openAtClose.Load(),
	}
}
