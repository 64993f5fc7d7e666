package h2

import (
	"errors"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
)

// outputBound is how many bytes may wait before streams have to. As many again may be in the transport's Write at that time,
// which makes 256 KiB for a connection.
const maxPendingOutput = 128 << 10

// output is the sending half of a connection: frames that wait for the writer, and all that decides who may add some.
type output struct {
	mu            sync.Mutex
	buf           *outputBuffer // nil when empty: an idle connection holds none
	bufGeneration uint64        // counts buffers, so that a stream knows whether its last frame is still in this one

	bulk        BulkTransport // takes blocks; nil: the transport takes none
	blocks      []queuedBlock // in the order of their places in buf
	spareBlocks []queuedBlock // the memory of blocks that have gone out
	blockBytes  int           // bytes in blocks
	writeSlices [][]byte      // of the writer

	recentBatchSize int         // bytes of the last batches
	queuedControls  int         // control frames in buf
	window          int64       // the connection's sending window
	share           windowShare // how streams divide it
	initialWindow   initialWindowSetting
	dataWaiters     int // streams that wait in space

	peerWindow          int64 // SETTINGS_INITIAL_WINDOW_SIZE of the peer
	peerMaxFrame        int
	peerExtendedConnect bool // the peer takes extended CONNECT

	enc headerEncoder

	writerSleeping bool      // the writer waits in wake
	writerCond     sync.Cond // for the writer: there is something to do
	dataCond       sync.Cond // for streams with data: room in buf and window
	headersCond    sync.Cond // for streams with a head: room in buf
	closing        bool      // write what is there, then stop
	err            error     // nothing can be written any more

	dataFrames atomic.Int64 // sent since the reader looked
	full       atomic.Bool  // buf has reached outputBound
}

type outputBuffer struct{ b []byte }

// largestData is the longest DATA frame that is sent to a peer that takes longer ones: what a copy of a body writes at once.
const maxSendDataSize = 32 << 10

// outputSizes: a few heads, the answers of a batch, a busy connection, and all that a body's writer may queue: outputBound and
// the frame that goes beyond it. A buffer grows by moving into the next size, so that the memory of either is used again.
// The pools may be shared by all connections; they hold memory, no state.
var (
	outputSizes = [...]int{4 << 10, 16 << 10, 64 << 10, maxPendingOutput + maxSendDataSize + 4<<10}
	outputPools [len(outputSizes)]sync.Pool
)

// newOutputBuffer returns an empty buffer for n bytes, as far as there are buffers of that size.
func newOutputBuffer(n int) *outputBuffer {
	class := sizeClassFor(outputSizes[:], n)
	if b, ok := outputPools[class].Get().(*outputBuffer); ok {
		return b
	}
	return &outputBuffer{b: make([]byte, 0, outputSizes[class])}
}

func freeOutputBuffer(b *outputBuffer) {
	if class := slices.Index(outputSizes[:], cap(b.b)); class >= 0 { // else it has grown beyond all sizes
		b.b = b.b[:0]
		outputPools[class].Put(b)
	}
}

func (o *output) init(bulk BulkTransport) {
	o.bulk = bulk
	o.writerCond.L, o.dataCond.L, o.headersCond.L = &o.mu, &o.mu, &o.mu
	o.window, o.peerWindow, o.peerMaxFrame = defaultWindow, defaultWindow, defaultMaxFrameSize
	o.share.updateMarks(defaultWindow)
	o.enc.init(o)
}

// pending returns the buffer that frames are appended to. Callers hold mu.
func (o *output) pendingBuffer() *outputBuffer {
	if o.buf == nil {
		o.buf = newOutputBuffer(o.recentBatchSize)
	}
	return o.buf
}

// reserve makes room for n more bytes in the pending buffer. Callers hold mu. Whoever appends a little may do without: append
// finds memory by itself.
func (o *output) reserve(n int) {
	b := o.pendingBuffer()
	if len(b.b)+n <= cap(b.b) {
		return
	}
	larger := newOutputBuffer(len(b.b) + n)
	if len(b.b)+n > cap(larger.b) {
		return // beyond all sizes: a head of many fields
	}
	larger.b = append(larger.b, b.b...)
	o.buf = larger
	freeOutputBuffer(b)
}

// Write is where the HPACK encoder puts its bytes.
func (o *output) Write(p []byte) (int, error) {
	b := o.pendingBuffer()
	b.b = append(b.b, p...)
	return len(p), nil
}

// room tells whether streams may append.
func (o *output) hasRoom() bool { return o.buf == nil || len(o.buf.b)+o.blockBytes < maxPendingOutput }

// dirty wakes the writer. Callers hold mu and have appended something.
func (o *output) wakeWriter() {
	if o.writerSleeping {
		o.writerSleeping = false
		o.writerCond.Signal()
	}
	if !o.hasRoom() {
		o.full.Store(true)
	}
}

// wait blocks a stream until there may be room or window, or something else has changed. Whoever returns from it and leaves
// room passes the signal on (passOn), so that one event wakes as many as it can serve and no more.
func (o *output) waitForRoom() {
	o.dataWaiters++
	o.dataCond.Wait()
	o.dataWaiters--
}

func (o *output) wakeNextWaiter() {
	if o.dataWaiters > 0 && o.window > 0 && o.hasRoom() {
		o.dataCond.Signal()
	}
}

// control appends a control frame. It never waits; limit bounds how many may lie there.
func (o *output) queueControl(limit int, add func(b []byte) []byte) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.queueControlLocked(limit, add)
}

// controlLocked is control for callers that hold mu.
func (o *output) queueControlLocked(limit int, add func(b []byte) []byte) bool {
	if o.err != nil || o.closing {
		return true
	}
	if o.queuedControls >= limit {
		return false
	}
	o.queuedControls++
	b := o.pendingBuffer()
	b.b = add(b.b)
	o.wakeWriter()
	return true
}

var errWriterClosed = errors.New("h2: the connection's output is closed")

// run is the writer goroutine. It returns when the output is closed and written, or when the transport fails.
func (o *output) writeLoop(w io.Writer, wrote *atomic.Int64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	for {
		for o.buf == nil {
			if o.closing {
				o.err = errWriterClosed
				return nil
			}
			o.writerSleeping = true
			o.writerCond.Wait()
			o.writerSleeping = false
		}
		o.mu.Unlock()
		runtime.Gosched() // every stream that the reader has just woken adds its frames first
		o.mu.Lock()

		buf, blocks := o.buf, o.blocks
		o.buf, o.queuedControls = nil, 0
		o.blocks, o.blockBytes, o.spareBlocks = o.spareBlocks, 0, nil
		o.bufGeneration++
		o.wakeNextWaiter()
		o.headersCond.Broadcast()
		o.full.Store(false)
		o.mu.Unlock()
		size := len(buf.b)
		n, err := o.writeBatch(w, buf.b, blocks)
		wrote.Add(n)
		freeOutputBuffer(buf)
		o.mu.Lock()
		o.recentBatchSize = max(size, o.recentBatchSize-o.recentBatchSize/8) // so that the next buffer has the right size at once; forgotten slowly, since batches differ
		o.spareBlocks = blocks[:0]
		if err != nil {
			o.err = err
			o.headersCond.Broadcast() // streams that the connection does not know yet
			return err
		}
	}
}

// close lets the writer stop when it has written what is there; last is appended to that.
func (o *output) close(last func(b []byte) []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closing || o.err != nil {
		return
	}
	b := o.pendingBuffer()
	b.b = last(b.b)
	o.closing = true
	o.writerCond.Signal()
	o.dataCond.Broadcast()
	o.headersCond.Broadcast()
}

// placed is a block in the output: it goes out before buf.b[at:].
type queuedBlock struct {
	offset int
	chunk  *chunk
}

// place puts a block behind what is in the output. Callers hold mu.
func (o *output) queueBlock(c *chunk) {
	o.blocks = append(o.blocks, queuedBlock{len(o.pendingBuffer().b), c})
	o.blockBytes += c.len()
}

// write writes a batch. It is called without mu.
func (o *output) writeBatch(w io.Writer, b []byte, blocks []queuedBlock) (int64, error) {
	if len(blocks) == 0 {
		n, err := w.Write(b)
		return int64(n), err
	}
	o.writeSlices = gatherBuffers(o.writeSlices[:0], b, blocks)
	n, err := o.bulk.WriteBuffers(o.writeSlices)
	clear(o.writeSlices)
	for _, p := range blocks {
		p.chunk.free()
	}
	clear(blocks)
	return n, err
}

// recordSize is the most that a TLS record holds. A write that is not a multiple of it costs a further, short record.
const tlsRecordSize = 16 << 10

// gather cuts a batch into pieces for WriteBuffers, each a whole number of records as far as that goes. What is between two blocks
// (the second one's frame header, and short frames) and what the first one has beyond a whole record are copied into the second
// one's headroom.
func gatherBuffers(bufs [][]byte, b []byte, blocks []queuedBlock) [][]byte {
	from := 0
	var rest []byte // of the block before
	for _, p := range blocks {
		between := b[from:p.offset]
		from = p.offset
		k := p.chunk
		if before := len(rest) + len(between); before <= k.r {
			copy(k.buf[k.r-len(between):], between)
			copy(k.buf[k.r-before:], rest)
			rest = k.buf[k.r-before : k.w]
		} else {
			if len(rest) > 0 {
				bufs = append(bufs, rest)
			}
			bufs = append(bufs, between)
			rest = k.buf[k.r:k.w]
		}
		if whole := len(rest) / tlsRecordSize * tlsRecordSize; whole > 0 {
			bufs = append(bufs, rest[:whole])
			rest = rest[whole:]
		}
	}
	if len(rest) > 0 {
		bufs = append(bufs, rest)
	}
	if from < len(b) {
		bufs = append(bufs, b[from:])
	}
	return bufs
}
