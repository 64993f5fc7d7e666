// Package peer is a ztunnel as a waypoint meets it on the wire: the client's, which opens tunnels ([Client], [Pool]), and the pod's, which takes them
// ([Server]). It is for tests of what one connection does to another, where a kinder stand-in hides what a real ztunnel shows:
//
//   - Credit is given for what has been read only, to a stream as well as to the connection, and only when it is half of what may still be sent:
//     after a third of the window, if nothing is unread (Rust's h2). A tunnel with small answers has none for thousands of them.
//   - Windows are 4 MiB for a stream and 16 MiB for the connection, frames have up to 1 MiB.
//   - A PING comes every ten seconds. In between there may be nothing that makes the other side look at what it has.
//   - The end of a stream is an empty DATA frame, behind the last bytes in the same record if it can be.
//   - A connection has up to 100 tunnels; whoever wants more opens another. Nothing is tried again.
//
// A waypoint that sends more than it may ends the connection with an error, which [Conn.Err] tells.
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

// What a ztunnel sets (observed).
const (
	StreamWindow = 4 << 20
	ConnWindow   = 16 << 20
	MaxFrame     = 1 << 20
	MaxTunnels   = 100

	pingInterval = 10 * time.Second
	pingTimeout  = 20 * time.Second

	defaultWindow = 1<<16 - 1 // of every connection (RFC 9113, 6.9.2)
	outputLimit   = 256 << 10 // bytes that wait for the transport before a writer does
)

// Conn is an HBONE connection.
type Conn struct {
	// Busy is how long the heads of new tunnels wait until they are sent, as on a node that has more to do; PINGs are answered meanwhile, as Rust's h2
	// does. Who takes such an answer for a sign that nothing is on its way is found out. It is to be set before the first tunnel.
	HeadersDelay time.Duration

	netConn      net.Conn
	framer       *http2.Framer
	handler      func(*Stream, string) // of a pod; nil: a client's
	hpackEncoder *hpack.Encoder
	headerBlock  bytes.Buffer
	done         chan struct{}

	mu                sync.Mutex
	changed           sync.Cond // the output, or the sending windows
	outBuf            []byte
	delayedHeaders    []byte // see Busy
	streams           map[uint32]*Stream
	nextStreamID      uint32
	goAwayReceived    bool
	err               error
	recvWindow        receiveWindow
	sendWindow        int64 // for what is sent
	initialSendWindow int64 // … on a new stream
	peerMaxFrameSize  int   // the longest that the other side takes
	pingSentAt        time.Time
}

// credit is what the other side may send.
type receiveWindow struct {
	available int64 // … still
	consumed  int64 // of what it has sent, what has been read and not been given back
}

// give returns the credit that is due when n more bytes have been read.
func (c *receiveWindow) consume(n int64) uint32 {
	if c.consumed += n; c.consumed == 0 || c.consumed < c.available/2 {
		return 0
	}
	n = c.consumed
	c.available += n
	c.consumed = 0
	return uint32(n) //nolint:gosec // at most a window
}

// Client makes the client's end of a connection whose TLS handshake is done.
func NewClientConn(nc net.Conn) (*Conn, error) {
	c := newConn(nc)
	c.nextStreamID = 1
	c.outBuf = append(c.outBuf, http2.ClientPreface...)
	return c, c.start(http2.Setting{ID: http2.SettingEnablePush},
		http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 16 << 10})
}

// Server makes the pod's end. handler gets each tunnel with the authority of its CONNECT, and has to call [Stream.Answer].
func NewServerConn(nc net.Conn, handler func(*Stream, string)) (*Conn, error) {
	c := newConn(nc)
	c.handler = handler
	if _, err := io.ReadFull(nc, make([]byte, len(http2.ClientPreface))); err != nil {
		return nil, err
	}
	return c, c.start(http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 2 * MaxTunnels},
		http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 64 << 10})
}

func newConn(nc net.Conn) *Conn {
	c := &Conn{
		netConn: nc, streams: map[uint32]*Stream{}, done: make(chan struct{}),
		recvWindow: receiveWindow{available: ConnWindow},
		sendWindow: defaultWindow, initialSendWindow: defaultWindow, peerMaxFrameSize: 16 << 10,
	}
	c.changed.L = &c.mu
	c.hpackEncoder = hpack.NewEncoder(&c.headerBlock)
	c.framer = http2.NewFramer(frameWriter{c}, bufio.NewReaderSize(nc, 64<<10))
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.framer.SetMaxReadFrameSize(MaxFrame)
	return c
}

func (c *Conn) start(more ...http2.Setting) error {
	more = append(more, http2.Setting{ID: http2.SettingInitialWindowSize, Val: StreamWindow},
		http2.Setting{ID: http2.SettingMaxFrameSize, Val: MaxFrame})
	c.mu.Lock()
	err := errors.Join(c.framer.WriteSettings(more...), c.framer.WriteWindowUpdate(0, ConnWindow-defaultWindow))
	c.mu.Unlock()
	go c.writeLoop()
	go func() {
		defer close(c.done)
		c.closeWithError(c.readLoop())
	}()
	go c.pingLoop()
	return err
}

// output is where the framer puts frames. Whoever writes holds mu.
type frameWriter struct{ c *Conn }

func (o frameWriter) Write(p []byte) (int, error) {
	o.c.outBuf = append(o.c.outBuf, p...)
	o.c.changed.Broadcast()
	return len(p), nil
}

// write sends what has gathered, in one piece.
func (c *Conn) writeLoop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	var spare []byte
	for {
		for len(c.outBuf) == 0 && c.err == nil {
			c.changed.Wait()
		}
		c.mu.Unlock()
		runtime.Gosched() // what comes at the same time goes out in the same record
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
		c.changed.Broadcast()
		if err != nil {
			c.closeWithErrorLocked(err)
			return
		}
	}
}

// ping asks for a sign of life, as long as the connection lasts.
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
			_ = c.framer.WritePing(false, [8]byte{}) // into memory
		case time.Since(c.pingSentAt) > pingTimeout:
			c.closeWithErrorLocked(errors.New("peer: no answer to PING"))
		}
		c.mu.Unlock()
	}
}

// end fails what is left.
func (c *Conn) closeWithError(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeWithErrorLocked(err)
}

// fail ends the connection, once. Callers hold mu.
func (c *Conn) closeWithErrorLocked(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	_ = c.netConn.Close() // the error says why
	for _, s := range c.streams {
		s.abortLocked(err)
	}
	c.changed.Broadcast()
}

var errClosed = errors.New("peer: closed")

// ErrWindow is what a connection ends with whose other side has sent more than it may.
var ErrFlowControl = errors.New("peer: more has come than the window allows")

// Close ends the connection with its tunnels.
func (c *Conn) Close() {
	c.closeWithError(errClosed)
	<-c.done
}

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

func (c *Conn) isClosed() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Away tells whether a GOAWAY has come.
func (c *Conn) GoAwayReceived() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.goAwayReceived
}

// Err is why the connection has ended; nil while it lasts, and after Close.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if errors.Is(c.err, errClosed) {
		return nil
	}
	return c.err
}

// read handles what comes.
func (c *Conn) readLoop() error {
	for {
		f, err := c.framer.ReadFrame()
		var streamErr http2.StreamError
		switch {
		case errors.As(err, &streamErr):
			return fmt.Errorf("peer: a malformed head: %w", err)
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
		c.changed.Broadcast()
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
				s.abortLocked(fmt.Errorf("peer: GOAWAY before the tunnel was taken: %v", f.ErrCode))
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
	c.changed.Broadcast()
	return c.framer.WriteSettingsAck()
}

func (c *Conn) handleHeaders(f *http2.MetaHeadersFrame, s *Stream) error {
	if c.handler != nil && s == nil {
		if f.PseudoValue("method") != "CONNECT" || len(f.PseudoFields()) != 2 {
			return c.framer.WriteRSTStream(f.StreamID, http2.ErrCodeProtocol)
		}
		s = c.newStream(f.StreamID)
		go c.handler(s, f.PseudoValue("authority"))
	}
	if s == nil {
		return nil // it has been reset
	}
	if status := f.PseudoValue("status"); status != "" && status[0] != '1' {
		s.status, s.responseHeaders = status, f.RegularFields()
	}
	if f.StreamEnded() {
		s.markRemoteClosed()
	}
	s.ready.Broadcast()
	return nil
}

func (c *Conn) handleData(f *http2.DataFrame, s *Stream) error {
	n, data := int64(f.Length), f.Data()
	if c.recvWindow.available -= n; c.recvWindow.available < 0 {
		return fmt.Errorf("%w: the connection's", ErrFlowControl)
	}
	if s == nil {
		return c.returnCredit(nil, n)
	}
	if s.recvWindow.available -= n; s.recvWindow.available < 0 {
		return fmt.Errorf("%w: a stream's", ErrFlowControl)
	}
	s.recvBuf.Write(data)
	if f.StreamEnded() {
		s.markRemoteClosed()
	}
	s.ready.Broadcast()
	return c.returnCredit(s, n-int64(len(data))) // nobody reads padding
}

// took gives credit for n bytes that have been read. Callers hold mu.
func (c *Conn) returnCredit(s *Stream, n int64) error {
	if n == 0 || c.err != nil {
		return nil //nolint:nilerr // a connection that has ended needs no credit
	}
	if k := c.recvWindow.consume(n); k > 0 {
		if err := c.framer.WriteWindowUpdate(0, k); err != nil {
			return err
		}
	}
	if s != nil && !s.remoteClosed && s.err == nil {
		if k := s.recvWindow.consume(n); k > 0 {
			return c.framer.WriteWindowUpdate(s.id, k)
		}
	}
	return nil
}
