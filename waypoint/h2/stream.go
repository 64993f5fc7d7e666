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
	conn *Conn
	id   uint32 // a client's is 0 until the request head is written

	closeFlags atomic.Uint32 // closedRecv, closedSend, closedReset

	dataFramesReceived atomic.Uint32 // DATA frames that have come, by which this side knows that the peer has said something; it may wrap

	// Fixed once the request head is known.
	isHead            bool // a client's HEAD: the response has no body
	isConnect         bool // CONNECT: after 2xx the stream is a tunnel
	isExtendedConnect bool // extended CONNECT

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

	head        *message.Head           // what ReadHead will give
	queuedHeads []queuedHead            // after head
	limitErr    *message.MalformedError // a server's: ReadHead gives it with the head, which is not whole

	data    chunkQueue
	trailer header.Fields // empty: none
	err     *message.ResetError

	onReset         func(*message.ResetError)
	unreportedReset *message.ResetError // given up before OnReset was called
	callbackDone    chan struct{}       // closed when onReset, which has been called, has returned; nil: it has not been called

	window    recvWindow
	heldBytes int64 // of the budget, for a long head or trailers

	park   parkState
	parked atomic.Bool // park.resume is set

	headEndsStream  bool // nothing follows head
	responseStarted bool // a client's: a head has come
	endStream       bool // END_STREAM came; with data before it
	readClosed      bool // this side does not want to read any more
	writeStillOpen  bool // … and goes on writing: StopReading

	// Of the connection's reader only.
	needsHandler       bool // a server's: the handler has not been started
	wakePending        bool // in Conn.touched
	finalHeadersSeen   bool // the final head has come
	isTunnel           bool // nothing but DATA may come
	bodiless           bool // a client's: the answer is one to HEAD, 204 or 304
	informationalCount uint16
	pendingChunk       *chunk
	contentLength      int64 // content-length; -1: unknown
	bodyBytes          int64 // bytes that came
}

type queuedHead struct {
	head      *message.Head
	endStream bool
}

// sendState is the sending side; Conn.out.mu guards it.
type sendState struct {
	window          int64
	peakWindow      int64  // the largest window: most - window bytes have been sent, and the peer has given no credit for them
	peerReadBytes   int64  // of these, what the peer has read all the same; see turn
	sentBeforeReply int64  // … what had been sent when this side last began to answer
	framesAtReply   uint32 // Stream.heard at that time
	creditReceived  bool   // the peer has given credit once

	headersSent         bool // the (final) head was written
	sentData            bool // at least one byte of the body was written
	endStreamSent       bool
	waitingForRoom      bool // waits in output.space or output.heads
	dataBlocked         bool // with data, for the peer to take what came before it
	frameQueued         bool
	lastFrameOffset     int32 // where the last frame begins, if lastGen is output.gen
	lastFrameGeneration uint64
	frameAtLastCheck    framePosition // when AtWork last looked

	creditCond sync.Cond // the stream's window opened
	err        *message.ResetError
}

var _ message.Stream = (*Stream)(nil)

// heads are reused: the memory of a head that the caller hands to ReadHead goes to a later message.
var headPool = sync.Pool{New: func() any { return new(message.Head) }}

func newStream(c *Conn, id uint32) *Stream {
	s := &Stream{conn: c, id: id}
	s.recv.ready.L = &s.recv.mu
	s.send.creditCond.L = &c.out.mu
	s.recv.contentLength = -1
	return s
}

// Conn is the connection that carries the stream.
func (s *Stream) Conn() *Conn { return s.conn }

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
		case r.readClosed:
			return false, io.ErrClosedPipe
		case r.endStream:
			return false, io.EOF
		}
		r.ready.Wait()
	}
	head, end := r.head, r.headEndsStream
	r.head, r.headEndsStream = nil, false
	if len(r.queuedHeads) > 0 {
		r.head, r.headEndsStream = r.queuedHeads[0].head, r.queuedHeads[0].endStream
		r.queuedHeads = append(r.queuedHeads[:0], r.queuedHeads[1:]...)
	}
	*h, *head = *head, *h
	head.Reset()
	headPool.Put(head)
	if m := r.limitErr; m != nil {
		r.limitErr = nil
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
	s.returnCreditAndUnlock(n)
	return n, nil
}

// took gives the peer credit for n bytes that have been read. Callers hold recv.mu, which it gives back.
func (s *Stream) returnCreditAndUnlock(n int) {
	r := &s.recv
	credit := uint32(0)
	if !r.endStream && r.err == nil {
		credit = r.window.creditAfterRead(r.data.size, s.conn)
	}
	r.mu.Unlock()
	s.conn.opts.Budget.addQueued(-int64(n))
	if credit > 0 {
		s.conn.sendWindowUpdate(s.id, credit)
		s.conn.maybeProbeRTT()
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
	b := r.data.popChunk(limit)
	if b == nil {
		r.mu.Unlock()
		return nil, nil //nolint:nilnil // as the interface says
	}
	s.returnCreditAndUnlock(b.len())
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
	for r.data.size == 0 {
		switch {
		case r.readClosed:
			return io.ErrClosedPipe
		case r.err != nil:
			return r.err
		case r.endStream:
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
	return s.recv.data.size, s.recv.endStream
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
	missed, callbackDone := s.recv.unreportedReset, s.recv.callbackDone
	if f != nil {
		s.recv.unreportedReset = nil
	}
	s.recv.mu.Unlock()
	if f == nil && callbackDone != nil {
		<-callbackDone
	}
	if f != nil && missed != nil {
		f(missed)
	}
}

// notSent is why a head has not gone out: whoever wanted to send a request may try another connection.
func notSentError(cause error) error {
	return &message.ResetError{Code: message.RefusedStream, ConnLost: true, Cause: cause}
}

var errWriteAfterEnd = errors.New("h2: write after the end of the stream")

// mayWrite waits until the stream may append a frame. Callers hold out.mu.
func (s *Stream) waitWritable(data bool) error {
	o, w := &s.conn.out, &s.send
	for {
		switch {
		case w.err != nil:
			return w.err
		case w.endStreamSent:
			return errWriteAfterEnd
		case data && !w.headersSent:
			return errors.New("h2: body written before headers")
		case data && w.window <= 0:
			o.wakeNextWaiter()
			w.dataBlocked = true
			w.creditCond.Wait()
			w.dataBlocked = false
		case !data && !o.hasRoom() && (o.closing || o.err != nil): // nobody makes room any more
			return notSentError(errClosedBeforeSend)
		case !data && !o.hasRoom():
			w.waitingForRoom = true
			o.headersCond.Wait() // not in space: those may be waiting for window, which a head does not need
			w.waitingForRoom = false
		case data && (!o.hasRoom() || o.window <= 0):
			w.waitingForRoom, w.dataBlocked = true, true
			o.waitForRoom()
			w.waitingForRoom, w.dataBlocked = false, false
		case data && s.sendAllowance() <= 0:
			w.dataBlocked = true
			s.waitForShare()
			w.dataBlocked = false
		default:
			return nil
		}
	}
}

// pieces are bytes that go out one after the other.
type payloadParts [3][]byte

func (p *payloadParts) len() int { return len(p[0]) + len(p[1]) + len(p[2]) }

// appendTo appends the first n bytes to b, and takes them out.
func (p *payloadParts) appendTo(b []byte, n int) []byte {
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
func (s *Stream) Write(p []byte) (int, error) { return s.write(&payloadParts{p}) }

func (s *Stream) write(p *payloadParts) (n int, err error) {
	o := &s.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.wakeNextWaiter()
	s.inferPeerReads()
	s.conn.announceInitialWindow()
	for left := p.len(); left > 0; {
		if err := s.waitWritable(true); err != nil {
			return n, err
		}
		k := min(int64(left), s.send.window, s.sendAllowance(), int64(min(o.peerMaxFrame, maxSendDataSize)))
		b := s.beginFrame(int(k), frameData, 0)
		b.b = p.appendTo(b.b, int(k))
		s.send.window -= k
		s.send.sentData = s.send.sentData || k > 0
		o.window -= k
		n += int(k)
		if left -= int(k); left == 0 || k >= minEarningFrameSize {
			o.dataFrames.Add(1)
		}
		o.wakeWriter()
	}
	return n, nil
}

// WriteBlock implements [message.BlockWriter]: a block that a connection of this package received leaves from the memory in which
// it came. Short ones, and those that the windows do not have room for as a whole, are copied.
func (s *Stream) WriteBlock(b message.Block) error { return s.writeBlock(nil, b, nil) }

func (s *Stream) writeBlock(before []byte, b message.Block, after []byte) error {
	placed, err := s.tryQueueBlock(before, b, after)
	if placed {
		return nil
	}
	if err == nil {
		_, err = s.write(&payloadParts{before, b.Bytes(), after})
	}
	b.Free()
	return err
}

// place puts a block into the output, and what goes before and after it into the same frame, if it is one that fits there.
func (s *Stream) tryQueueBlock(before []byte, b message.Block, after []byte) (placed bool, err error) {
	o := &s.conn.out
	k, ok := b.(*chunk)
	if !ok || o.bulk == nil || k.len() < minBlockSize {
		return false, nil
	}
	n := int64(len(before) + k.len() + len(after))
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.wakeNextWaiter()
	s.inferPeerReads()
	s.conn.announceInitialWindow()
	if err := s.waitWritable(true); err != nil {
		return false, err
	}
	if n > s.send.window || n > s.sendAllowance() || n > int64(o.peerMaxFrame) {
		return false, nil
	}
	h := s.beginFrame(len(before)+len(after), frameData, 0)
	putFrameLength(h.b[s.send.lastFrameOffset:], int(n))
	h.b = append(h.b, before...)
	o.queueBlock(k)
	h.b = append(h.b, after...)
	s.send.window -= n
	s.send.sentData = true
	o.window -= n
	o.dataFrames.Add(1)
	o.wakeWriter()
	return true, nil
}

// usualBlock is what most header blocks fit into; room for as much is made before one is encoded.
const typicalHeaderBlockSize = 512

// frame appends a frame's header and remembers where it is. Callers hold out.mu.
func (s *Stream) beginFrame(length int, typ frameType, flags uint8) *outputBuffer {
	o, w := &s.conn.out, &s.send
	o.reserve(frameHeaderLen + max(length, typicalHeaderBlockSize))
	b := o.pendingBuffer()
	w.lastFrameOffset, w.lastFrameGeneration, w.frameQueued = int32(len(b.b)), o.bufGeneration, true
	b.b = appendFrameHeader(b.b, length, typ, flags, s.id)
	return b
}

// Flush implements [message.Stream]. Nothing is held back: the writer has been woken already.
func (s *Stream) Flush() error {
	s.conn.out.mu.Lock()
	defer s.conn.out.mu.Unlock()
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
		s.conn.finishStream(s)
	}
	return nil
}

func (s *Stream) writeHead(h *message.Head, end bool) (both bool, err error) {
	o := &s.conn.out
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.wakeNextWaiter()
	if s.send.headersSent {
		return false, errors.New("h2: headers written twice")
	}
	if err := s.waitWritable(false); err != nil {
		return false, err
	}
	s.conn.announceInitialWindow()
	if s.conn.isClient {
		if h.Upgrade != "" && !o.peerExtendedConnect {
			return false, errors.New("h2: server does not support extended CONNECT (SETTINGS_ENABLE_CONNECT_PROTOCOL)")
		}
		s.isHead = h.Method == "HEAD"
		s.isConnect = h.Method == "CONNECT" || h.Upgrade != ""
		s.isExtendedConnect = h.Upgrade != ""
		if err := s.conn.assignStreamID(s); err != nil {
			return false, err
		}
		s.send.headersSent = true
	} else {
		s.send.headersSent = !h.IsInformational()
	}
	s.writeHeaderBlock(end, func() {
		switch {
		case s.conn.isClient:
			o.enc.writeRequest(h)
		case s.isExtendedConnect && h.Status == 101:
			granted := *h
			granted.Status = 200
			o.enc.writeResponse(&granted, true)
		default:
			o.enc.writeResponse(h, s.isConnect)
		}
	})
	return end && s.markHalfClosed(closedSend), nil
}

// block appends HEADERS, and CONTINUATION if the block is longer than the peer's frames. Callers hold out.mu.
func (s *Stream) writeHeaderBlock(end bool, encode func()) {
	o := &s.conn.out
	flags := uint8(flagEndHeaders)
	if end {
		flags |= flagEndStream
		s.send.endStreamSent = true
	}
	b := s.beginFrame(0, frameHeaders, flags)
	at := int(s.send.lastFrameOffset)
	encode()
	finishHeaderBlock(b, at, s.id, o.peerMaxFrame)
	o.dataFrames.Add(1)
	o.wakeWriter()
}

// endBlock puts the length into the HEADERS frame at b[at:], and cuts it into frames if it is too long for one.
func finishHeaderBlock(b *outputBuffer, at int, id uint32, maxFrame int) {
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
		s.conn.finishStream(s)
	}
	return err
}

func (s *Stream) closeWrite(trailer *header.Fields) (both bool, err error) {
	o, w := &s.conn.out, &s.send
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.wakeNextWaiter()
	if w.err != nil {
		return false, w.err
	}
	if w.endStreamSent {
		return false, errWriteAfterEnd
	}
	if !w.headersSent {
		return false, errors.New("h2: stream ended before headers were written")
	}
	switch {
	case trailer != nil && trailer.Len() > 0:
		s.writeHeaderBlock(true, func() { o.enc.writeFields(trailer, true) })
	case w.frameQueued && w.lastFrameGeneration == o.bufGeneration && o.buf != nil:
		o.buf.b[w.lastFrameOffset+4] |= flagEndStream // the last frame is still here: no need for an empty one
		w.endStreamSent = true
	default:
		s.beginFrame(0, frameData, flagEndStream)
		w.endStreamSent = true
		o.wakeWriter()
	}
	w.creditCond.Broadcast() // a Write that was waiting fails now
	if w.waitingForRoom {
		o.dataCond.Broadcast()
	}
	return s.markHalfClosed(closedSend), nil
}
