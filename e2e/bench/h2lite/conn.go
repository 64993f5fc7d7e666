package h2lite

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"golang.org/x/net/http2/hpack"
)

// A Handler receives the headers and data that arrive on a connection. Its
// methods may call [Conn.QueueHeaders] and [Conn.QueueData].
type Handler interface {
	// OnHeaders is called for each block of headers or trailers. fields is
	// valid only during the call.
	OnHeaders(stream uint32, fields []hpack.HeaderField, end bool) error
	// OnData is called for each chunk of a body. p is valid only during the
	// call.
	OnData(stream uint32, p []byte, end bool) error
}

// Preface is the client connection preface (RFC 9113, Section 3.4).
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Frame types, flags and settings (RFC 9113, Section 6).
const (
	frameData         = 0
	frameHeaders      = 1
	framePriority     = 2
	frameRSTStream    = 3
	frameSettings     = 4
	framePing         = 6
	frameGoAway       = 7
	frameWindowUpdate = 8

	flagEndStream  = 0x1
	flagAck        = 0x1
	flagEndHeaders = 0x4
	flagPadded     = 0x8
	flagPriority   = 0x20

	settingHeaderTableSize = 1
	settingEnablePush      = 2
	settingInitialWindow   = 4

	frameHeaderLen        = 9
	maxFrameSize          = 16 << 10 // for this side; the protocol default
	hpackTableSize        = 4 << 10  // for both sides; the protocol default
	initialConnWindow     = 64<<10 - 1
	streamWindow          = 1 << 20 // larger than any benchmark message
	connWindow            = 1 << 30
	windowUpdateThreshold = 1 << 24 // bytes received per WINDOW_UPDATE
)

// A Conn is one side of an HTTP/2 connection. It is not safe for concurrent
// use.
type Conn struct {
	// OnGoAway, if non-nil, is called for a GOAWAY frame without an error code.
	// Otherwise, every GOAWAY frame is an error.
	OnGoAway func()

	rw          io.ReadWriter
	prefaceLeft string

	readBuf                []byte
	bufferedReadBytes      int // readBuf[:bufferedReadBytes] is a partial frame
	writeBuf               []byte
	blocked                []byte // frames waiting for window, in order
	sendWindow             int64  // the peer's connection window
	bytesSinceWindowUpdate uint32
	peerStreamWindow       int64 // the initial one
	largeBodies            map[uint32]*largeBody

	encoder *hpack.Encoder // for QueueFields; writes to encoded
	encoded bytes.Buffer

	hpackDecoder           *hpack.Decoder
	decodedHeaders         []hpack.HeaderField
	headersUsingHPACKTable *PreencodedHeaders
	indexedBlocks          int // number of headersUsingHPACKTable already sent
}

// NewClient returns the client side of a connection over rw. Nothing is written
// until [Conn.Flush] or [Conn.ReadAndHandleFrames] is called.
func NewClient(rw io.ReadWriter) *Conn {
	c := newConn(rw)
	c.writeBuf = append(c.writeBuf, Preface...)
	c.queueSettings(settingEnablePush, 0, settingInitialWindow, streamWindow)
	return c
}

// NewServer returns the server side of a connection over rw. read holds any
// bytes that have already been read from rw, and may be nil.
func NewServer(rw io.ReadWriter, read []byte) *Conn {
	c := newConn(rw)
	c.prefaceLeft = Preface
	c.bufferedReadBytes = copy(c.readBuf, read)
	c.queueSettings(settingInitialWindow, streamWindow)
	return c
}

func newConn(rw io.ReadWriter) *Conn {
	c := &Conn{
		rw:               rw,
		readBuf:          make([]byte, 2*(frameHeaderLen+maxFrameSize)),
		sendWindow:       initialConnWindow,
		hpackDecoder:     hpack.NewDecoder(hpackTableSize, nil),
		peerStreamWindow: initialConnWindow,
		largeBodies:      map[uint32]*largeBody{},
	}
	c.hpackDecoder.SetEmitFunc(func(f hpack.HeaderField) { c.decodedHeaders = append(c.decodedHeaders, f) })
	return c
}

func (c *Conn) queueSettings(settings ...uint32) {
	var p []byte
	for i := 0; i < len(settings); i += 2 {
		p = binary.BigEndian.AppendUint16(p, uint16(settings[i]))
		p = binary.BigEndian.AppendUint32(p, settings[i+1])
	}
	c.writeBuf = appendFrame(c.writeBuf, frameSettings, 0, 0, p)
	c.writeBuf = appendFrame(c.writeBuf, frameWindowUpdate, 0, 0,
		binary.BigEndian.AppendUint32(nil, connWindow-initialConnWindow))
}

func appendFrame(b []byte, typ, flags byte, stream uint32, p []byte) []byte {
	n := len(p)
	b = append(b, byte(n>>16), byte(n>>8), byte(n), typ, flags)
	b = binary.BigEndian.AppendUint32(b, stream)
	return append(b, p...)
}

// QueueHeaders queues a HEADERS frame with block i of h. If end is true, the
// frame ends the stream.
func (c *Conn) QueueHeaders(stream uint32, h *PreencodedHeaders, i int, end bool) {
	flags := byte(flagEndHeaders)
	if end {
		flags |= flagEndStream
	}
	c.queueFrame(frameHeaders, flags, stream, c.encodedBlock(h, i))
}

// QueueData queues a DATA frame with p, which must not exceed 16 KiB. If end is
// true, the frame ends the stream.
func (c *Conn) QueueData(stream uint32, p []byte, end bool) {
	flags := byte(0)
	if end {
		flags = flagEndStream
	}
	c.queueFrame(frameData, flags, stream, p)
}

// queueFrame appends a frame to the write buffer. If the peer's window is too
// small, the frame and all later frames are held in blocked.
func (c *Conn) queueFrame(typ, flags byte, stream uint32, p []byte) {
	if len(c.blocked) > 0 || (typ == frameData && !c.takeWindow(stream, int64(len(p)))) {
		c.blocked = appendFrame(c.blocked, typ, flags, stream, p)
		return
	}
	c.writeBuf = appendFrame(c.writeBuf, typ, flags, stream, p)
}

// queueUnblocked moves blocked frames to the write buffer, as far as the peer's
// window allows.
func (c *Conn) queueUnblocked() {
	at := 0
	for at < len(c.blocked) {
		n, typ := frameLen(c.blocked[at:]), c.blocked[at+3]
		if typ == frameData && !c.takeWindow(binary.BigEndian.Uint32(c.blocked[at+5:]), int64(n)) {
			break
		}
		c.writeBuf = append(c.writeBuf, c.blocked[at:at+frameHeaderLen+n]...)
		at += frameHeaderLen + n
	}
	c.blocked = append(c.blocked[:0], c.blocked[at:]...)
}

func frameLen(b []byte) int { return int(b[0])<<16 | int(b[1])<<8 | int(b[2]) }

// Flush writes the queued frames.
func (c *Conn) Flush() error {
	if len(c.writeBuf) == 0 {
		return nil
	}
	_, err := c.rw.Write(c.writeBuf)
	c.writeBuf = c.writeBuf[:0]
	return err
}

// ReadAndHandleFrames flushes the queued frames, reads at most once, passes the
// complete frames to h, and flushes the frames that h queued. It returns io.EOF
// if the peer closed the connection between frames.
func (c *Conn) ReadAndHandleFrames(h Handler) error {
	if err := c.Flush(); err != nil {
		return err
	}
	// Handle buffered frames before reading, because the peer may send nothing
	// more.
	if err := c.handleFrames(h); err != nil {
		return err
	}
	if len(c.writeBuf) == 0 {
		n, err := c.rw.Read(c.readBuf[c.bufferedReadBytes:])
		c.bufferedReadBytes += n
		if err != nil {
			if errors.Is(err, io.EOF) && c.bufferedReadBytes > 0 {
				return io.ErrUnexpectedEOF
			}
			return err
		}
		if err := c.handleFrames(h); err != nil {
			return err
		}
	}
	return c.Flush()
}

// handleFrames handles all complete frames in the read buffer.
func (c *Conn) handleFrames(h Handler) error {
	b := c.readBuf[:c.bufferedReadBytes]
	if n := min(len(b), len(c.prefaceLeft)); n > 0 {
		if string(b[:n]) != c.prefaceLeft[:n] {
			return fmt.Errorf("h2lite: invalid connection preface: %q", b[:n])
		}
		b = b[n:]
		c.prefaceLeft = c.prefaceLeft[n:]
	}
	for len(b) >= frameHeaderLen {
		n := frameLen(b)
		if n > maxFrameSize {
			return fmt.Errorf("h2lite: frame of %d bytes is too large", n)
		}
		if len(b) < frameHeaderLen+n {
			break
		}
		err := c.handleFrame(h, b[3], b[4], binary.BigEndian.Uint32(b[5:])&(1<<31-1),
			b[frameHeaderLen:frameHeaderLen+n])
		if err != nil {
			return err
		}
		b = b[frameHeaderLen+n:]
	}
	c.bufferedReadBytes = copy(c.readBuf, b)
	if c.bytesSinceWindowUpdate >= windowUpdateThreshold {
		c.writeBuf = appendFrame(c.writeBuf, frameWindowUpdate, 0, 0,
			binary.BigEndian.AppendUint32(nil, c.bytesSinceWindowUpdate))
		c.bytesSinceWindowUpdate = 0
	}
	return nil
}

func (c *Conn) handleFrame(h Handler, typ, flags byte, stream uint32, p []byte) error {
	end := flags&flagEndStream != 0
	switch typ {
	case frameData:
		c.bytesSinceWindowUpdate += uint32(len(p)) // at most maxFrameSize
		p, err := stripFramePadding(flags, p, 0)
		if err != nil {
			return err
		}
		return h.OnData(stream, p, end)
	case frameHeaders:
		return c.handleHeaders(h, flags, stream, p)
	case frameSettings:
		return c.handleSettings(flags, p)
	case framePing:
		if flags&flagAck == 0 {
			c.writeBuf = appendFrame(c.writeBuf, framePing, flagAck, 0, p)
		}
		return nil
	case frameWindowUpdate:
		if len(p) == 4 && stream == 0 {
			c.sendWindow += int64(binary.BigEndian.Uint32(p))
		} else if b := c.largeBodies[stream]; len(p) == 4 && b != nil {
			b.credit += int64(binary.BigEndian.Uint32(p))
		}
		c.queueUnblocked()
		return nil
	case framePriority:
		return nil
	case frameRSTStream:
		return fmt.Errorf("h2lite: stream %d was reset: %x", stream, p)
	case frameGoAway:
		if c.OnGoAway != nil && len(p) >= 8 && binary.BigEndian.Uint32(p[4:]) == 0 {
			c.OnGoAway()
			return nil
		}
		return fmt.Errorf("h2lite: received GOAWAY: %q", p)
	default:
		return fmt.Errorf("h2lite: unsupported frame type %d", typ)
	}
}

func (c *Conn) handleHeaders(h Handler, flags byte, stream uint32, p []byte) error {
	if flags&flagEndHeaders == 0 {
		return errors.New("h2lite: CONTINUATION frames are not supported")
	}
	skip := 0
	if flags&flagPriority != 0 {
		skip = 5
	}
	p, err := stripFramePadding(flags, p, skip)
	if err != nil {
		return err
	}
	c.decodedHeaders = c.decodedHeaders[:0]
	if _, err := c.hpackDecoder.Write(p); err != nil {
		return err
	}
	if err := c.hpackDecoder.Close(); err != nil {
		return err
	}
	return h.OnHeaders(stream, c.decodedHeaders, flags&flagEndStream != 0)
}

// stripFramePadding returns the frame payload p without its padding and without
// the skip bytes that precede the content.
func stripFramePadding(flags byte, p []byte, skip int) ([]byte, error) {
	pad := 0
	if flags&flagPadded != 0 && len(p) > 0 {
		pad = int(p[0])
		p = p[1:]
	}
	if len(p) < skip+pad {
		return nil, errors.New("h2lite: frame is shorter than its padding")
	}
	return p[skip : len(p)-pad], nil
}

// handleSettings acknowledges the peer's SETTINGS frame. It returns an error if
// the peer's header table or stream window is too small for this
// implementation.
func (c *Conn) handleSettings(flags byte, p []byte) error {
	if flags&flagAck != 0 {
		return nil
	}
	for ; len(p) >= 6; p = p[6:] {
		id, value := binary.BigEndian.Uint16(p), binary.BigEndian.Uint32(p[2:])
		switch {
		case id == settingHeaderTableSize && value < hpackTableSize:
			return fmt.Errorf("h2lite: the peer's header table size of %d bytes is too small", value)
		case id == settingInitialWindow && value < maxFrameSize:
			return fmt.Errorf("h2lite: the peer's initial window size of %d bytes is too small", value)
		case id == settingInitialWindow:
			c.peerStreamWindow = int64(value)
		}
	}
	c.writeBuf = appendFrame(c.writeBuf, frameSettings, flagAck, 0, nil)
	c.queueUnblocked()
	return nil
}
