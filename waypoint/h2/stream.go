package h2

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Stream is one exchange on a connection; it implements [message.Stream], which says what its methods do.
//
// On a server it belongs to the handler and must not be used after the handler has returned: what is not finished then is
// reset. On a client, whoever opened it reads it to its end or calls Reset; nothing else gives it back.
//
// Small fields stand together, so that all fit into 512 bytes: each request of HTTP/2 allocates two streams, and each idle tunnel keeps one.
type Stream struct {
	c  *Conn
	id uint32 // a client's is 0 until the request head is written

	closed atomic.Uint32 // closedRecv, closedSend, closedReset

	heard atomic.Uint32 // DATA frames that have come, by which this side knows that the peer has said something; it may wrap

	// Fixed once the request head is known.
	isHead     bool // a client's HEAD: the response has no body
	isConnect  bool // CONNECT: after 2xx the stream is a tunnel
	isExtended bool // extended CONNECT

	note any // see SetNote

	recv recvState
	send sendState
}

const (
	closedRecv  = 1 << iota // the peer sent END_STREAM
	closedSend              // this side did
	closedReset             // given up
	closedBoth  = closedRecv | closedSend
)

// recvState is the receiving side.
type recvState struct {
	mu    sync.Mutex
	ready sync.Cond

	head    *message.Head      // what ReadHead will give
	more    []queuedHead       // after head
	refused *message.Malformed // a server's: ReadHead gives it with the head, which is not whole

	data    queue
	trailer header.Fields // empty: none
	err     *message.ResetError

	onReset    func(*message.ResetError)
	unreported *message.ResetError // given up before OnReset was called
	telling    chan struct{}       // closed when onReset, which has been called, has returned; nil: it has not been called

	window window
	held   int64 // of the budget, for a long head or trailers

	park   park
	parked atomic.Bool // park.resume is set

	headEnd  bool // nothing follows head
	answered bool // a client's: a head has come
	end      bool // END_STREAM came; with data before it
	closed   bool // this side does not want to read any more
	deaf     bool // … and goes on writing: StopReading

	// Of the connection's reader only.
	fresh         bool // a server's: the handler has not been started
	touched       bool // in Conn.touched
	final         bool // the final head has come
	tunnel        bool // nothing but DATA may come
	bodiless      bool // a client's: the answer is one to HEAD, 204 or 304
	informational uint16
	fill          *chunk
	length        int64 // content-length; -1: unknown
	body          int64 // bytes that came
}

type queuedHead struct {
	head *message.Head
	end  bool
}

// sendState is the sending side; Conn.out.mu guards it.
type sendState struct {
	window   int64
	most     int64  // the largest window: most - window bytes have been sent, and the peer has given no credit for them
	read     int64  // of these, what the peer has read all the same; see turn
	said     int64  // … what had been sent when this side last began to answer
	heard    uint32 // Stream.heard at that time
	credited bool   // the peer has given credit once

	started  bool // the (final) head was written
	sentData bool // at least one byte of the body was written
	end      bool
	inSpace  bool // waits in output.space or output.heads
	waits    bool // with data, for the peer to take what came before it
	hasFrame bool
	lastAt   int32 // where the last frame begins, if lastGen is output.gen
	lastGen  uint64
	seen     lastFrame // when AtWork last looked

	credit sync.Cond // the stream's window opened
	err    *message.ResetError
}

var _ message.Stream = (*Stream)(nil)

// heads are reused: the memory of a head that the caller hands to ReadHead goes to a later message.
var heads = sync.Pool{New: func() any { return new(message.Head) }}

func newStream(c *Conn, id uint32) *Stream {
	s := &Stream{c: c, id: id}
	s.recv.ready.L = &s.recv.mu
	s.send.credit.L = &c.out.mu
	s.recv.length = -1
	return s
}

// Conn is the connection that carries the stream.
func (s *Stream) Conn() *Conn { return s.c }

// SetNote keeps something for whoever has the tunnel that the stream becomes: its Note returns it. It is set before anybody else has the tunnel.
func (s *Stream) SetNote(v any) { s.note = v }

// Version is always HTTP/2.
func (s *Stream) Version() message.Version { return message.HTTP2 }

// ReadHead implements [message.Stream].
func (s *Stream) ReadHead(h *message.Head) (end bool, err error) {
	r := &s.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.head == nil {
		switch {
		case r.err != nil:
			return false, r.err
		case r.closed:
			return false, io.ErrClosedPipe
		case r.end:
			return false, io.EOF
		}
		r.ready.Wait()
	}
	head, end := r.head, r.headEnd
	r.head, r.headEnd = nil, false
	if len(r.more) > 0 {
		r.head, r.headEnd = r.more[0].head, r.more[0].end
		r.more = append(r.more[:0], r.more[1:]...)
	}
	*h, *head = *head, *h
	head.Reset()
	heads.Put(head)
	if m := r.refused; m != nil {
		r.refused = nil
		return end, m
	}
	return end, nil
}

// Read implements [message.Stream].
func (s *Stream) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	r := &s.recv
	r.mu.Lock()
	if err := s.awaitData(); err != nil {
		r.mu.Unlock()
		return 0, err
	}
	n := r.data.pop(p)
	s.took(n)
	return n, nil
}

// took gives the peer credit for n bytes that have been read. Callers hold recv.mu, which it gives back.
func (s *Stream) took(n int) {
	r := &s.recv
	credit := uint32(0)
	if !r.end && r.err == nil {
		credit = r.window.taken(r.data.n, s.c)
	}
	r.mu.Unlock()
	s.c.opts.Budget.queue(-int64(n))
	if credit > 0 {
		s.c.windowUpdate(s.id, credit)
		s.c.measure()
	}
}

// ReadBlock implements [message.BlockReader].
func (s *Stream) ReadBlock(limit int64) (message.Block, error) {
	r := &s.recv
	r.mu.Lock()
	if err := s.awaitData(); err != nil {
		r.mu.Unlock()
		return nil, err
	}
	b := r.data.take(limit)
	if b == nil {
		r.mu.Unlock()
		return nil, nil //nolint:nilnil // as the interface says
	}
	s.took(b.len())
	return b, nil
}

// Await waits until Read would not block, so that whoever waits for a peer need not hold a buffer meanwhile.
// It returns what Read would return: nil if there are bytes, io.EOF, or *message.ResetError.
func (s *Stream) Await() error {
	s.recv.mu.Lock()
	defer s.recv.mu.Unlock()
	return s.awaitData()
}

func (s *Stream) awaitData() error {
	r := &s.recv
	for r.data.n == 0 {
		switch {
		case r.closed:
			return io.ErrClosedPipe
		case r.err != nil:
			return r.err
		case r.end:
			return io.EOF
		}
		r.ready.Wait()
	}
	return nil
}

// Buffered implements [message.Stream].
func (s *Stream) Buffered() (n int, complete bool) {
	s.recv.mu.Lock()
	defer s.recv.mu.Unlock()
	return s.recv.data.n, s.recv.end
}

// Trailer implements [message.Stream].
func (s *Stream) Trailer() *header.Fields {
	s.recv.mu.Lock()
	defer s.recv.mu.Unlock()
	if s.recv.trailer.Len() == 0 {
		return nil
	}
	return &s.recv.trailer
}

// OnReset implements [message.Stream].
func (s *Stream) OnReset(f func(*message.ResetError)) {
	s.recv.mu.Lock()
	s.recv.onReset = f
	missed, telling := s.recv.unreported, s.recv.telling
	if f != nil {
		s.recv.unreported = nil
	}
	s.recv.mu.Unlock()
	if f == nil && telling != nil {
		<-telling
	}
	if f != nil && missed != nil {
		f(missed)
	}
}

// notSent is why a head has not gone out: whoever wanted to send a request may try another connection.
func notSent(why error) error {
	return &message.ResetError{Code: message.RefusedStream, Lost: true, Cause: why}
}

var errAfterEnd = errors.New("h2: write after the end of the stream")

// mayWrite waits until the stream may append a frame. Callers hold out.mu.
func (s *Stream) mayWrite(data bool) error {
	o, w := &s.c.out, &s.send
	for {
		switch {
		case w.err != nil:
			return w.err
		case w.end:
			return errAfterEnd
		case data && !w.started:
			return errors.New("h2: body written before headers")
		case data && w.window <= 0:
			o.passOn()
			w.waits = true
			w.credit.Wait()
			w.waits = false
		case !data && !o.room() && (o.closing || o.err != nil): // nobody makes room any more
			return notSent(errEndedFirst)
		case !data && !o.room():
			w.inSpace = true
			o.heads.Wait() // not in space: those may be waiting for window, which a head does not need
			w.inSpace = false
		case data && (!o.room() || o.window <= 0):
			w.inSpace, w.waits = true, true
			o.wait()
			w.inSpace, w.waits = false, false
		case data && s.allowance() <= 0:
			w.waits = true
			s.awaitShare()
			w.waits = false
		default:
			return nil
		}
	}
}

// pieces are bytes that go out one after the other.
type pieces [3][]byte

func (p *pieces) len() int { return len(p[0]) + len(p[1]) + len(p[2]) }

// appendTo appends the first n bytes to b, and takes them out.
func (p *pieces) appendTo(b []byte, n int) []byte {
	for i := 0; n > 0; i++ {
		if k := min(n, len(p[i])); k > 0 {
			b = append(b, p[i][:k]...)
			p[i] = p[i][k:]
			n -= k
		}
	}
	return b
}

// Write implements [message.Stream].
func (s *Stream) Write(p []byte) (int, error) { return s.write(&pieces{p}) }

func (s *Stream) write(p *pieces) (n int, err error) {
	o := &s.c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.passOn()
	s.turn()
	s.c.fitWindows()
	for left := p.len(); left > 0; {
		if err := s.mayWrite(true); err != nil {
			return n, err
		}
		k := min(int64(left), s.send.window, s.allowance(), int64(min(o.peerMaxFrame, largestData)))
		b := s.frame(int(k), frameData, 0)
		b.b = p.appendTo(b.b, int(k))
		s.send.window -= k
		s.send.sentData = s.send.sentData || k > 0
		o.window -= k
		n += int(k)
		if left -= int(k); left == 0 || k >= dribble {
			o.dataFrames.Add(1)
		}
		o.dirty()
	}
	return n, nil
}

// WriteBlock implements [message.BlockWriter]: a block that a connection of this package received leaves from the memory in which
// it came. Short ones, and those that the windows do not have room for as a whole, are copied.
func (s *Stream) WriteBlock(b message.Block) error { return s.writeBlock(nil, b, nil) }

func (s *Stream) writeBlock(before []byte, b message.Block, after []byte) error {
	placed, err := s.place(before, b, after)
	if placed {
		return nil
	}
	if err == nil {
		_, err = s.write(&pieces{before, b.Bytes(), after})
	}
	b.Free()
	return err
}

// place puts a block into the output, and what goes before and after it into the same frame, if it is one that fits there.
func (s *Stream) place(before []byte, b message.Block, after []byte) (placed bool, err error) {
	o := &s.c.out
	k, ok := b.(*chunk)
	if !ok || o.bulk == nil || k.len() < blockSize {
		return false, nil
	}
	n := int64(len(before) + k.len() + len(after))
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.passOn()
	s.turn()
	s.c.fitWindows()
	if err := s.mayWrite(true); err != nil {
		return false, err
	}
	if n > s.send.window || n > s.allowance() || n > int64(o.peerMaxFrame) {
		return false, nil
	}
	h := s.frame(len(before)+len(after), frameData, 0)
	putFrameLength(h.b[s.send.lastAt:], int(n))
	h.b = append(h.b, before...)
	o.place(k)
	h.b = append(h.b, after...)
	s.send.window -= n
	s.send.sentData = true
	o.window -= n
	o.dataFrames.Add(1)
	o.dirty()
	return true, nil
}

// usualBlock is what most header blocks fit into; room for as much is made before one is encoded.
const usualBlock = 512

// frame appends a frame's header and remembers where it is. Callers hold out.mu.
func (s *Stream) frame(length int, typ frameType, flags uint8) *outputBuffer {
	o, w := &s.c.out, &s.send
	o.reserve(frameHeaderLen + max(length, usualBlock))
	b := o.pending()
	w.lastAt, w.lastGen, w.hasFrame = int32(len(b.b)), o.gen, true
	b.b = appendFrameHeader(b.b, length, typ, flags, s.id)
	return b
}

// Flush implements [message.Stream]. Nothing is held back: the writer has been woken already.
func (s *Stream) Flush() error {
	s.c.out.mu.Lock()
	defer s.c.out.mu.Unlock()
	if s.send.err != nil {
		return s.send.err
	}
	return nil
}

// WriteHead implements [message.Stream]. On a client the first call takes the stream's number. An upgrade becomes extended
// CONNECT, which the server must have offered.
func (s *Stream) WriteHead(h *message.Head, end bool) error {
	both, err := s.writeHead(h, end)
	if err != nil {
		if errors.Is(err, ErrGoAway) || errors.Is(err, ErrStreamIDs) {
			s.Reset(message.RefusedStream) // nothing was sent; gives the place back
		}
		return err
	}
	if both {
		s.c.unlinked(s)
	}
	return nil
}

func (s *Stream) writeHead(h *message.Head, end bool) (both bool, err error) {
	o := &s.c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.passOn()
	if s.send.started {
		return false, errors.New("h2: headers written twice")
	}
	if err := s.mayWrite(false); err != nil {
		return false, err
	}
	s.c.fitWindows()
	if s.c.client {
		if h.Upgrade != "" && !o.peerConnect {
			return false, errors.New("h2: server does not support extended CONNECT (SETTINGS_ENABLE_CONNECT_PROTOCOL)")
		}
		s.isHead = h.Method == "HEAD"
		s.isConnect = h.Method == "CONNECT" || h.Upgrade != ""
		s.isExtended = h.Upgrade != ""
		if err := s.c.register(s); err != nil {
			return false, err
		}
		s.send.started = true
	} else {
		s.send.started = !h.Informational()
	}
	s.block(end, func() {
		switch {
		case s.c.client:
			o.enc.request(h)
		case s.isExtended && h.Status == 101:
			granted := *h
			granted.Status = 200
			o.enc.response(&granted, true)
		default:
			o.enc.response(h, s.isConnect)
		}
	})
	return end && s.ended(closedSend), nil
}

// block appends HEADERS, and CONTINUATION if the block is longer than the peer's frames. Callers hold out.mu.
func (s *Stream) block(end bool, encode func()) {
	o := &s.c.out
	flags := uint8(flagEndHeaders)
	if end {
		flags |= flagEndStream
		s.send.end = true
	}
	b := s.frame(0, frameHeaders, flags)
	at := int(s.send.lastAt)
	encode()
	endBlock(b, at, s.id, o.peerMaxFrame)
	o.dataFrames.Add(1)
	o.dirty()
}

// endBlock puts the length into the HEADERS frame at b[at:], and cuts it into frames if it is too long for one.
func endBlock(b *outputBuffer, at int, id uint32, maxFrame int) {
	length := len(b.b) - at - frameHeaderLen
	if length <= maxFrame {
		putFrameLength(b.b[at:], length)
		return
	}
	rest := append([]byte(nil), b.b[at+frameHeaderLen+maxFrame:]...)
	b.b = b.b[:at+frameHeaderLen+maxFrame]
	putFrameLength(b.b[at:], maxFrame)
	b.b[at+4] &^= flagEndHeaders
	for len(rest) > 0 {
		n, flags := min(len(rest), maxFrame), uint8(0)
		if n == len(rest) {
			flags = flagEndHeaders
		}
		b.b = appendFrameHeader(b.b, n, frameContinuation, flags, id)
		b.b = append(b.b, rest[:n]...)
		rest = rest[n:]
	}
}

// CloseWrite implements [message.Stream].
func (s *Stream) CloseWrite(trailer *header.Fields) error {
	both, err := s.closeWrite(trailer)
	if both {
		s.c.unlinked(s)
	}
	return err
}

func (s *Stream) closeWrite(trailer *header.Fields) (both bool, err error) {
	o, w := &s.c.out, &s.send
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.passOn()
	if w.err != nil {
		return false, w.err
	}
	if w.end {
		return false, errAfterEnd
	}
	if !w.started {
		return false, errors.New("h2: stream ended before headers were written")
	}
	switch {
	case trailer != nil && trailer.Len() > 0:
		s.block(true, func() { o.enc.fields(trailer, true) })
	case w.hasFrame && w.lastGen == o.gen && o.buf != nil:
		o.buf.b[w.lastAt+4] |= flagEndStream // the last frame is still here: no need for an empty one
		w.end = true
	default:
		s.frame(0, frameData, flagEndStream)
		w.end = true
		o.dirty()
	}
	w.credit.Broadcast() // a Write that was waiting fails now
	if w.inSpace {
		o.space.Broadcast()
	}
	return s.ended(closedSend), nil
}
