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

	pingEvery    = 10 * time.Second
	pingPatience = 20 * time.Second

	firstWindow = 1<<16 - 1 // of every connection (RFC 9113, 6.9.2)
	outputLimit = 256 << 10 // bytes that wait for the transport before a writer does
)

// Conn is an HBONE connection.
type Conn struct {
	// Busy is how long the heads of new tunnels wait until they are sent, as on a node that has more to do; PINGs are answered meanwhile, as Rust's h2
	// does. Who takes such an answer for a sign that nothing is on its way is found out. It is to be set before the first tunnel.
	Busy time.Duration

	nc      net.Conn
	fr      *http2.Framer
	handler func(*Stream, string) // of a pod; nil: a client's
	enc     *hpack.Encoder
	block   bytes.Buffer
	done    chan struct{}

	mu      sync.Mutex
	changed sync.Cond // the output, or the sending windows
	out     []byte
	heads   []byte // see Busy
	streams map[uint32]*Stream
	next    uint32
	away    bool
	err     error
	in      credit
	window  int64 // for what is sent
	initial int64 // … on a new stream
	frame   int   // the longest that the other side takes
	pinged  time.Time
}

// credit is what the other side may send.
type credit struct {
	window int64 // … still
	read   int64 // of what it has sent, what has been read and not been given back
}

// give returns the credit that is due when n more bytes have been read.
func (c *credit) give(n int64) uint32 {
	if c.read += n; c.read == 0 || c.read < c.window/2 {
		return 0
	}
	n = c.read
	c.window += n
	c.read = 0
	return uint32(n) //nolint:gosec // at most a window
}

// Client makes the client's end of a connection whose TLS handshake is done.
func Client(nc net.Conn) (*Conn, error) {
	c := newConn(nc)
	c.next = 1
	c.out = append(c.out, http2.ClientPreface...)
	return c, c.begin(http2.Setting{ID: http2.SettingEnablePush}, http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 16 << 10})
}

// Server makes the pod's end. handler gets each tunnel with the authority of its CONNECT, and has to call [Stream.Answer].
func Server(nc net.Conn, handler func(*Stream, string)) (*Conn, error) {
	c := newConn(nc)
	c.handler = handler
	if _, err := io.ReadFull(nc, make([]byte, len(http2.ClientPreface))); err != nil {
		return nil, err
	}
	return c, c.begin(http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 2 * MaxTunnels}, http2.Setting{ID: http2.SettingMaxHeaderListSize, Val: 64 << 10})
}

func newConn(nc net.Conn) *Conn {
	c := &Conn{
		nc: nc, streams: map[uint32]*Stream{}, done: make(chan struct{}), in: credit{window: ConnWindow},
		window: firstWindow, initial: firstWindow, frame: 16 << 10,
	}
	c.changed.L = &c.mu
	c.enc = hpack.NewEncoder(&c.block)
	c.fr = http2.NewFramer(output{c}, bufio.NewReaderSize(nc, 64<<10))
	c.fr.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.fr.SetMaxReadFrameSize(MaxFrame)
	return c
}

func (c *Conn) begin(more ...http2.Setting) error {
	more = append(more, http2.Setting{ID: http2.SettingInitialWindowSize, Val: StreamWindow}, http2.Setting{ID: http2.SettingMaxFrameSize, Val: MaxFrame})
	c.mu.Lock()
	err := errors.Join(c.fr.WriteSettings(more...), c.fr.WriteWindowUpdate(0, ConnWindow-firstWindow))
	c.mu.Unlock()
	go c.write()
	go func() {
		defer close(c.done)
		c.end(c.read())
	}()
	go c.ping()
	return err
}

// output is where the framer puts frames. Whoever writes holds mu.
type output struct{ c *Conn }

func (o output) Write(p []byte) (int, error) {
	o.c.out = append(o.c.out, p...)
	o.c.changed.Broadcast()
	return len(p), nil
}

// write sends what has gathered, in one piece.
func (c *Conn) write() {
	c.mu.Lock()
	defer c.mu.Unlock()
	var spare []byte
	for {
		for len(c.out) == 0 && c.err == nil {
			c.changed.Wait()
		}
		c.mu.Unlock()
		runtime.Gosched() // what comes at the same time goes out in the same record
		c.mu.Lock()
		if c.err != nil {
			return
		}
		p := c.out
		c.out = spare[:0]
		c.mu.Unlock()
		_, err := c.nc.Write(p)
		c.mu.Lock()
		spare = p
		c.changed.Broadcast()
		if err != nil {
			c.fail(err)
			return
		}
	}
}

// ping asks for a sign of life, as long as the connection lasts.
func (c *Conn) ping() {
	t := time.NewTicker(pingEvery)
	defer t.Stop()
	for {
		select {
		case <-c.done:
			return
		case <-t.C:
		}
		c.mu.Lock()
		switch {
		case c.pinged.IsZero():
			c.pinged = time.Now()
			_ = c.fr.WritePing(false, [8]byte{}) // into memory
		case time.Since(c.pinged) > pingPatience:
			c.fail(errors.New("peer: no answer to PING"))
		}
		c.mu.Unlock()
	}
}

// end fails what is left.
func (c *Conn) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fail(err)
}

// fail ends the connection, once. Callers hold mu.
func (c *Conn) fail(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	_ = c.nc.Close() // the error says why
	for _, s := range c.streams {
		s.gone(err)
	}
	c.changed.Broadcast()
}

var errClosed = errors.New("peer: closed")

// ErrWindow is what a connection ends with whose other side has sent more than it may.
var ErrWindow = errors.New("peer: more has come than the window allows")

// Close ends the connection with its tunnels.
func (c *Conn) Close() {
	c.end(errClosed)
	<-c.done
}

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

func (c *Conn) ended() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Away tells whether a GOAWAY has come.
func (c *Conn) Away() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.away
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
func (c *Conn) read() error {
	for {
		f, err := c.fr.ReadFrame()
		var one http2.StreamError
		switch {
		case errors.As(err, &one):
			return fmt.Errorf("peer: a malformed head: %w", err)
		case err != nil:
			return err
		}
		c.mu.Lock()
		err = c.frameCame(f)
		c.mu.Unlock()
		if err != nil {
			return err
		}
	}
}

func (c *Conn) frameCame(f http2.Frame) error {
	id := f.Header().StreamID
	s := c.streams[id]
	switch f := f.(type) {
	case *http2.SettingsFrame:
		return c.settings(f)
	case *http2.PingFrame:
		if !f.IsAck() {
			return c.fr.WritePing(true, f.Data)
		}
		c.pinged = time.Time{}
	case *http2.WindowUpdateFrame:
		if id == 0 {
			c.window += int64(f.Increment)
		} else if s != nil {
			s.window += int64(f.Increment)
		}
		c.changed.Broadcast()
	case *http2.MetaHeadersFrame:
		return c.head(f, s)
	case *http2.DataFrame:
		return c.data(f, s)
	case *http2.RSTStreamFrame:
		if s != nil {
			s.gone(&ResetError{f.ErrCode})
		}
	case *http2.GoAwayFrame:
		c.away = true
		for id, s := range c.streams {
			if id > f.LastStreamID {
				s.gone(fmt.Errorf("peer: GOAWAY before the tunnel was taken: %v", f.ErrCode))
			}
		}
	}
	return nil
}

func (c *Conn) settings(f *http2.SettingsFrame) error {
	if f.IsAck() {
		return nil
	}
	if v, ok := f.Value(http2.SettingInitialWindowSize); ok {
		for _, s := range c.streams {
			s.window += int64(v) - c.initial
		}
		c.initial = int64(v)
	}
	if v, ok := f.Value(http2.SettingMaxFrameSize); ok {
		c.frame = int(v)
	}
	c.changed.Broadcast()
	return c.fr.WriteSettingsAck()
}

func (c *Conn) head(f *http2.MetaHeadersFrame, s *Stream) error {
	if c.handler != nil && s == nil {
		if f.PseudoValue("method") != "CONNECT" || len(f.PseudoFields()) != 2 {
			return c.fr.WriteRSTStream(f.StreamID, http2.ErrCodeProtocol)
		}
		s = c.stream(f.StreamID)
		go c.handler(s, f.PseudoValue("authority"))
	}
	if s == nil {
		return nil // it has been reset
	}
	if status := f.PseudoValue("status"); status != "" && status[0] != '1' {
		s.status, s.fields = status, f.RegularFields()
	}
	if f.StreamEnded() {
		s.end()
	}
	s.ready.Broadcast()
	return nil
}

func (c *Conn) data(f *http2.DataFrame, s *Stream) error {
	n, data := int64(f.Length), f.Data()
	if c.in.window -= n; c.in.window < 0 {
		return fmt.Errorf("%w: the connection's", ErrWindow)
	}
	if s == nil {
		return c.took(nil, n)
	}
	if s.in.window -= n; s.in.window < 0 {
		return fmt.Errorf("%w: a stream's", ErrWindow)
	}
	s.bytes.Write(data)
	if f.StreamEnded() {
		s.end()
	}
	s.ready.Broadcast()
	return c.took(s, n-int64(len(data))) // nobody reads padding
}

// took gives credit for n bytes that have been read. Callers hold mu.
func (c *Conn) took(s *Stream, n int64) error {
	if n == 0 || c.err != nil {
		return nil //nolint:nilerr // a connection that has ended needs no credit
	}
	if k := c.in.give(n); k > 0 {
		if err := c.fr.WriteWindowUpdate(0, k); err != nil {
			return err
		}
	}
	if s != nil && !s.ended && s.err == nil {
		if k := s.in.give(n); k > 0 {
			return c.fr.WriteWindowUpdate(s.id, k)
		}
	}
	return nil
}
