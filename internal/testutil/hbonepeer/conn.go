// Package hbonepeer simulates ztunnel's end of an HBONE connection. It acts as
// the client's ztunnel, which opens tunnels ([NewClientConn], [Pool]), or as
// the destination's ztunnel, which accepts them ([Serve], [NewServerConn]).
//
// The package is for testing how connections affect each other. It reproduces
// these behaviors of a real ztunnel, which a more lenient HTTP/2 implementation
// would hide:
//   - Flow control credit is returned only for data that has been read, for
//     streams and for the connection. As in Rust's h2, it is returned only when
//     it reaches half of the remaining window, which is after a third of the
//     window if no data is unread. A tunnel can therefore carry thousands of
//     small responses without a WINDOW_UPDATE.
//   - The window is 4 MiB per stream and 16 MiB per connection, and frames can
//     be up to 1 MiB.
//   - A PING is sent every ten seconds. In between, there may be no frame that
//     wakes up the other side.
//   - A stream ends with an empty DATA frame, which is sent in the same TLS
//     record as the last data if possible.
//   - An application's close, half-close and TCP reset all end the stream
//     normally. See [Tunnel].
//   - A connection carries up to 100 tunnels, and further tunnels need another
//     connection. Nothing is retried.
//
// If the waypoint exceeds a flow control window, the connection is closed with
// an error that [Conn.Err] returns. The contract in e2e/internal/ztunnel
// compares this package with a real ztunnel.
package hbonepeer

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// These HTTP/2 settings for flow control, the stream limit and pings are the
// values that a real ztunnel was observed to use.
const (
	StreamWindowBytes = 4 << 20
	ConnWindowBytes   = 16 << 20
	MaxFrameSize      = 1 << 20
	MaxTunnelsPerConn = 100

	pingInterval = 10 * time.Second
	pingTimeout  = 20 * time.Second

	defaultWindowBytes   = 1<<16 - 1 // initial HTTP/2 window (RFC 9113, 6.9.2)
	maxOutputBufferBytes = 256 << 10 // buffered bytes at which Write blocks
)

// A Conn is an HBONE connection.
type Conn struct {
	// HeadersFrameDelay delays the HEADERS frames of new tunnels, as on a busy
	// node. PINGs are still acknowledged in the meantime, as in Rust's h2. This
	// exposes a proxy that treats a PING acknowledgment as proof that no new
	// stream is in flight. Set HeadersFrameDelay before opening the first
	// tunnel.
	HeadersFrameDelay time.Duration

	netConn       net.Conn
	streamWindow  uint32
	framer        *http2.Framer
	tunnelHandler func(*Stream, string) // nil on a client connection
	hpackEncoder  *hpack.Encoder
	headerBlock   bytes.Buffer
	done          chan struct{}

	mu                sync.Mutex
	sendStateChanged  sync.Cond // signals changes to outBuf or send windows
	outBuf            []byte
	delayedHeaders    []byte // see HeadersFrameDelay
	streams           map[uint32]*Stream
	nextStreamID      uint32
	goAwayReceived    bool
	err               error
	recvWindow        receiveWindow
	sendWindow        int64 // connection-level flow control
	initialSendWindow int64
	peerMaxFrameSize  int
	pingSentAt        time.Time
}

// A receiveWindow tracks the flow control window for incoming data.
type receiveWindow struct {
	availableBytes int64 // bytes that the peer may still send
	unacked        int64
}

// recordBytesRead records that n more bytes have been read. It returns the
// increment to send in a WINDOW_UPDATE, or 0 if none is due yet.
func (w *receiveWindow) recordBytesRead(n int64) uint32 {
	w.unacked += n
	if w.unacked == 0 || w.unacked < w.availableBytes/2 {
		return 0
	}
	n = w.unacked
	w.availableBytes += n
	w.unacked = 0
	return uint32(n) // at most the window size
}

// An Option makes a connection differ from ztunnel's defaults.
type Option func(*Conn)

// WithStreamWindow replaces [StreamWindowBytes] with n, for a test that cannot
// afford to buffer that much for each stalled tunnel.
func WithStreamWindow(n uint32) Option { return func(c *Conn) { c.streamWindow = n } }

// NewClientConn starts the client end of an HBONE connection on nc, whose TLS
// handshake must be complete.
func NewClientConn(nc net.Conn, opts ...Option) (*Conn, error) {
	c := newConn(nc, opts)
	c.nextStreamID = 1
	c.outBuf = append(c.outBuf, http2.ClientPreface...)
	return c, c.start(http2.Setting{ID: http2.SettingEnablePush},
		http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 16 << 10})
}

// NewServerConn starts the destination end of an HBONE connection on nc. It
// calls handler for each tunnel with the authority of the CONNECT request. The
// handler must call [Stream.Respond].
func NewServerConn(nc net.Conn, handler func(*Stream, string), opts ...Option) (*Conn, error) {
	c := newConn(nc, opts)
	c.tunnelHandler = handler
	if _, err := io.ReadFull(nc, make([]byte, len(http2.ClientPreface))); err != nil {
		return nil, err
	}
	return c, c.start(http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 2 * MaxTunnelsPerConn},
		http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 64 << 10})
}

func newConn(nc net.Conn, opts []Option) *Conn {
	c := &Conn{
		netConn:           nc,
		streamWindow:      StreamWindowBytes,
		streams:           map[uint32]*Stream{},
		done:              make(chan struct{}),
		recvWindow:        receiveWindow{availableBytes: ConnWindowBytes},
		sendWindow:        defaultWindowBytes,
		initialSendWindow: defaultWindowBytes,
		peerMaxFrameSize:  16 << 10,
	}
	for _, apply := range opts {
		apply(c)
	}
	c.sendStateChanged.L = &c.mu
	c.hpackEncoder = hpack.NewEncoder(&c.headerBlock)
	c.framer = http2.NewFramer(frameWriter{c}, bufio.NewReaderSize(nc, 64<<10))
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.framer.SetMaxReadFrameSize(MaxFrameSize)
	return c
}

func (c *Conn) start(more ...http2.Setting) error {
	more = append(more, http2.Setting{ID: http2.SettingInitialWindowSize, Val: c.streamWindow},
		http2.Setting{ID: http2.SettingMaxFrameSize, Val: MaxFrameSize})
	c.mu.Lock()
	err := errors.Join(c.framer.WriteSettings(more...),
		c.framer.WriteWindowUpdate(0, ConnWindowBytes-defaultWindowBytes))
	c.mu.Unlock()
	go c.writeLoop()
	go func() {
		defer close(c.done)
		c.closeWithError(c.readLoop())
	}()
	go c.pingLoop()
	return err
}

// A frameWriter appends the framer's output to a connection's output buffer.
// The caller must hold the connection's mu.
type frameWriter struct{ conn *Conn }

func (w frameWriter) Write(p []byte) (int, error) {
	w.conn.outBuf = append(w.conn.outBuf, p...)
	w.conn.sendStateChanged.Broadcast()
	return len(p), nil
}

// writeLoop sends the output buffer to the network, with a single write for all
// buffered frames, until the connection is closed.
func (c *Conn) writeLoop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	var spare []byte
	for {
		for len(c.outBuf) == 0 && c.err == nil {
			c.sendStateChanged.Wait()
		}
		c.mu.Unlock()
		runtime.Gosched() // let concurrent frames share a TLS record
		c.mu.Lock()
		if c.err != nil {
			return
		}
		p := c.outBuf
		c.outBuf = spare[:0]
		c.mu.Unlock()
		_, err := c.netConn.Write(p)
		c.mu.Lock()
		spare = p
		c.sendStateChanged.Broadcast()
		if err != nil {
			c.closeWithErrorLocked(err)
			return
		}
	}
}

// pingLoop sends periodic PING frames until the connection is closed. It closes
// the connection if a PING is not acknowledged in time.
func (c *Conn) pingLoop() {
	t := time.NewTicker(pingInterval)
	defer t.Stop()
	for {
		select {
		case <-c.done:
			return
		case <-t.C:
		}
		c.mu.Lock()
		switch {
		case c.pingSentAt.IsZero():
			c.pingSentAt = time.Now()
			_ = c.framer.WritePing(false, [8]byte{}) // writes to a buffer and cannot fail
		case time.Since(c.pingSentAt) > pingTimeout:
			c.closeWithErrorLocked(errors.New("peer: PING was not acknowledged"))
		}
		c.mu.Unlock()
	}
}

// closeWithError closes the connection and fails its open streams with err.
func (c *Conn) closeWithError(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeWithErrorLocked(err)
}

// closeWithErrorLocked closes the connection and fails its open streams with
// err. Only the first call has an effect. The caller must hold c.mu.
func (c *Conn) closeWithErrorLocked(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	_ = c.netConn.Close() // err is the error to report
	for _, s := range c.streams {
		s.abortLocked(err)
	}
	c.sendStateChanged.Broadcast()
}

var errClosed = errors.New("peer: closed")

// ErrFlowControl is the error of a connection whose peer exceeded a flow
// control window.
var ErrFlowControl = errors.New("peer: received more data than the window allows")

// Close closes the connection and all of its tunnels.
func (c *Conn) Close() {
	c.closeWithError(errClosed)
	<-c.done
}

// Drain asks the client of a server connection to open new tunnels elsewhere,
// as ztunnel does on SIGTERM. Open tunnels continue.
func (c *Conn) Drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	_ = c.framer.WriteGoAway(1<<31-1, http2.ErrCodeNo, nil) // writes to a buffer and cannot fail
}

// Done returns a channel that is closed when the connection has closed.
func (c *Conn) Done() <-chan struct{} { return c.done }

func (c *Conn) isClosed() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// GoAwayReceived reports whether the peer has sent a GOAWAY frame.
func (c *Conn) GoAwayReceived() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.goAwayReceived
}

// TunnelCount returns the number of tunnels that are open in either direction.
func (c *Conn) TunnelCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.streams)
}

// Err returns the error that terminated the connection. It returns nil while
// the connection is open, and if it was closed by [Conn.Close].
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if errors.Is(c.err, errClosed) {
		return nil
	}
	return c.err
}

// readLoop reads and handles frames until an error occurs.
func (c *Conn) readLoop() error {
	for {
		f, err := c.framer.ReadFrame()
		var streamErr http2.StreamError
		switch {
		case errors.As(err, &streamErr):
			return fmt.Errorf("peer: malformed headers: %w", err)
		case err != nil:
			return err
		}
		c.mu.Lock()
		err = c.handleFrame(f)
		c.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

func (c *Conn) handleFrame(f http2.Frame) error {
	id := f.Header().StreamID
	s := c.streams[id]
	switch f := f.(type) {
	case *http2.SettingsFrame:
		return c.handleSettings(f)
	case *http2.PingFrame:
		if !f.IsAck() {
			return c.framer.WritePing(true, f.Data)
		}
		c.pingSentAt = time.Time{}
	case *http2.WindowUpdateFrame:
		if id == 0 {
			c.sendWindow += int64(f.Increment)
		} else if s != nil {
			s.sendWindow += int64(f.Increment)
		}
		c.sendStateChanged.Broadcast()
	case *http2.MetaHeadersFrame:
		return c.handleHeaders(f, s)
	case *http2.DataFrame:
		return c.handleData(f, s)
	case *http2.RSTStreamFrame:
		if s != nil {
			s.abortLocked(&ResetError{f.ErrCode})
		}
	case *http2.GoAwayFrame:
		c.goAwayReceived = true
		for id, s := range c.streams {
			if id > f.LastStreamID {
				s.abortLocked(fmt.Errorf("peer: GOAWAY before the tunnel was accepted: %v", f.ErrCode))
			}
		}
	}
	return nil
}

func (c *Conn) handleSettings(f *http2.SettingsFrame) error {
	if f.IsAck() {
		return nil
	}
	if v, ok := f.Value(http2.SettingInitialWindowSize); ok {
		for _, s := range c.streams {
			s.sendWindow += int64(v) - c.initialSendWindow
		}
		c.initialSendWindow = int64(v)
	}
	if v, ok := f.Value(http2.SettingMaxFrameSize); ok {
		c.peerMaxFrameSize = int(v)
	}
	c.sendStateChanged.Broadcast()
	return c.framer.WriteSettingsAck()
}

func (c *Conn) handleHeaders(f *http2.MetaHeadersFrame, s *Stream) error {
	if c.tunnelHandler != nil && s == nil {
		if f.PseudoValue("method") != "CONNECT" || len(f.PseudoFields()) != 2 {
			return c.framer.WriteRSTStream(f.StreamID, http2.ErrCodeProtocol)
		}
		s = c.newStream(f.StreamID)
		s.headers = f.RegularFields()
		go c.tunnelHandler(s, f.PseudoValue("authority"))
	}
	if s == nil {
		return nil // the stream has been reset
	}
	if status := f.PseudoValue("status"); status != "" && status[0] != '1' {
		s.responseStatus = status
		s.headers = f.RegularFields()
	}
	if f.StreamEnded() {
		s.markRemoteClosed()
	}
	s.readableCond.Broadcast()
	return nil
}

func (c *Conn) handleData(f *http2.DataFrame, s *Stream) error {
	n, data := int64(f.Length), f.Data()
	c.recvWindow.availableBytes -= n
	if c.recvWindow.availableBytes < 0 {
		return fmt.Errorf("%w: the connection's", ErrFlowControl)
	}
	if s == nil {
		return c.sendWindowUpdates(nil, n)
	}
	s.recvWindow.availableBytes -= n
	if s.recvWindow.availableBytes < 0 {
		return fmt.Errorf("%w: a stream's", ErrFlowControl)
	}
	s.recvBuf.Write(data)
	if f.StreamEnded() {
		s.markRemoteClosed()
	}
	if s.appClosed && len(data) > 0 {
		s.resetLocked(http2.ErrCodeConnect) // The closed socket answers with a TCP reset.
	}
	s.readableCond.Broadcast()
	return c.sendWindowUpdates(s, n-int64(len(data))) // padding counts as read
}

// sendWindowUpdates records that the application has read n more bytes. It
// sends a WINDOW_UPDATE frame for the connection, and for the stream s, if
// enough bytes have been read since the previous update. s may be nil. The
// caller must hold c.mu.
func (c *Conn) sendWindowUpdates(s *Stream, n int64) error {
	if n == 0 || c.err != nil {
		return nil //nolint:nilerr // a closed connection needs no credit
	}
	if k := c.recvWindow.recordBytesRead(n); k > 0 {
		if err := c.framer.WriteWindowUpdate(0, k); err != nil {
			return err
		}
	}
	if s != nil && !s.remoteClosed && s.err == nil {
		if k := s.recvWindow.recordBytesRead(n); k > 0 {
			return c.framer.WriteWindowUpdate(s.id, k)
		}
	}
	return nil
}
