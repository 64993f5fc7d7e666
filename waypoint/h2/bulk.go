package h2

import (
	"runtime"
)

// Bulk is what a transport may offer to connections that carry long bodies.
type BulkTransport interface {
	// Bulk tells whether the rest is of use.
	SupportsBulk() bool
	// ReadReady is a Read that does not wait: ErrNotReady says that nothing has come.
	ReadReady(p []byte) (int, error)
	// WriteBuffers writes all of bufs, in their order, with as few system calls as it can. It returns how many bytes it wrote.
	WriteBuffers(bufs [][]byte) (int64, error)
}

// ErrNotReady is what Bulk.ReadReady returns instead of waiting. It is a temporary net.Error: crypto/tls, which may see it from
// below, then reads on as if nothing had happened.
var ErrNotReady error = notReadyError{}

type notReadyError struct{}

func (notReadyError) Error() string   { return "h2: no data available yet" }
func (notReadyError) Timeout() bool   { return true }
func (notReadyError) Temporary() bool { return true }

// blockSize is the least that is handed on as a block; less is copied, so that a block's memory is half full at least.
const minBlockSize = defaultMaxFrameSize / 2

// direct tells whether the reader is in a long DATA frame that a stream wants.
func (c *Conn) canReadDirect() bool {
	d := &c.reader.data
	return c.bulk != nil && d.large && d.stream != nil
}

// bodies reads the rest of the DATA frame that the reader is in, and long DATA frames after it, from the transport into the memory
// in which their streams queue them. Bytes are given to the streams when there are none to be had without waiting, or when there
// are yieldAfter of them. What has been read of a frame that is not long DATA is left in head: n bytes. After an error
// the batch that follows gives the streams their bytes.
func (c *Conn) readDirectFrames(head []byte) (n int, err error) {
	d := &c.reader.data
	for {
		for d.inProgress {
			if err := c.readDirectData(); err != nil {
				return 0, err
			}
		}
		for n = 0; n < frameHeaderLen; {
			k, err := c.bulk.ReadReady(head[n:])
			if err == ErrNotReady { //nolint:errorlint // it is not wrapped
				c.finishBatch()
				return n, nil
			}
			c.stats.bytesRead.Add(int64(k))
			if n += k; err != nil {
				return n, err
			}
		}
		h := parseFrameHeader(head)
		if h.typ != frameData || h.has(flagPadded) || h.length < minBlockSize || h.length > int(c.opts.MaxFrameSize) {
			c.finishBatch()
			return n, nil
		}
		if _, err := c.beginData(h, nil); err != nil {
			return 0, err
		}
		if d.inProgress && d.stream == nil { // nobody wants it
			c.finishBatch()
			return 0, nil
		}
	}
}

// directData reads bytes of the open DATA frame into the memory of its stream, which only the reader sees until publish.
func (c *Conn) readDirectData() error {
	r := &c.reader
	d, v := &r.data, &r.data.stream.recv
	if r.bytesSinceYield+r.queuedBytes+r.unpublishedBytes >= yieldAfterBytes {
		c.finishBatch()
	}
	space := c.directReadSpace()
	n, err := c.bulk.ReadReady(space)
	if err == ErrNotReady { //nolint:errorlint // it is not wrapped
		c.finishBatch()
		space = c.directReadSpace()
		n, err = c.rw.Read(space)
	}
	if n > 0 {
		c.stats.bytesRead.Add(int64(n))
		v.pendingChunk.w += n
		r.unpublishedBytes += int64(n)
		d.remaining -= n
		r.markForWake(d.stream)
		if len(v.pendingChunk.freeSpace()) == 0 {
			c.publishChunk(d.stream)
		}
		c.endData()
	}
	return err
}

// space is where the next bytes of the open DATA frame go.
func (c *Conn) directReadSpace() []byte {
	d := &c.reader.data
	v := &d.stream.recv
	if v.pendingChunk == nil {
		v.pendingChunk = newChunk(largeChunkSize)
	}
	room := v.pendingChunk.freeSpace()
	return room[:min(len(room), d.remaining)]
}

// publish gives the stream what was read for it directly.
func (c *Conn) publishChunk(s *Stream) {
	v := &s.recv
	b := v.pendingChunk
	if b == nil {
		return
	}
	v.pendingChunk = nil
	n := b.len()
	c.reader.unpublishedBytes -= int64(n)
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case n == 0:
	case v.err != nil || v.readClosed:
	default:
		c.reader.queuedBytes += int64(n)
		if n >= minBlockSize {
			v.data.pushChunk(b)
			return
		}
		v.data.push(b.Bytes())
	}
	b.free()
}

// deliver ends a batch: it gives back the connection's credit, and wakes the streams that something has come for.
func (c *Conn) finishBatch() {
	r := &c.reader
	for _, s := range r.streamsToWake {
		c.publishChunk(s)
	}
	c.opts.Budget.addQueued(r.queuedBytes)
	if r.settingsAcked && r.initialWindow != c.opts.Budget.initialWindow(c.opts.InitialWindow, c.isClient) {
		c.out.mu.Lock()
		c.announceInitialWindow()
		c.out.mu.Unlock()
	}
	r.bytesSinceYield += r.queuedBytes
	r.queuedBytes = 0
	if r.unreturnedCredit >= int64(c.opts.ConnWindow)/4 {
		// Connection credit goes back whether streams are read or not: a stalled one must not hold up the others.
		c.sendWindowUpdate(0, uint32(r.unreturnedCredit))
		r.window += r.unreturnedCredit
		r.unreturnedCredit = 0
	}
	for i, s := range r.streamsToWake {
		r.streamsToWake[i] = nil
		s.recv.wakePending = false
		if s.recv.needsHandler || s.recv.parked.Load() {
			if r.startedGoroutines++; r.startedGoroutines%yieldAfterStarts == 0 {
				runtime.Gosched()
			}
		}
		if s.recv.needsHandler {
			s.recv.needsHandler = false
			c.opts.Workers.start(handlerJob{stream: s})
		} else {
			s.wakeReader()
		}
	}
	r.streamsToWake = r.streamsToWake[:0]
	if r.bytesSinceYield >= yieldAfterBytes {
		r.bytesSinceYield = 0
		runtime.Gosched()
	}
}

// yieldStarts is how many goroutines the reader starts before it lets them run. Most of them end, or wait with little; thousands that
// wait for their turn, as when all clients come back at once, would take 8 KiB of stack each.
const yieldAfterStarts = 32

// yieldAfter is how many body bytes the reader puts into queues before it lets the streams run that they are for. A reader that
// goes on for as long as the transport has bytes fills queues with more than a processor's cache holds, and every copy
// from there on waits for memory.
const yieldAfterBytes = 64 << 10
