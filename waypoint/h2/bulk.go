package h2

import (
	"runtime"
)

// Bulk is what a transport may offer to connections that carry long bodies.
type Bulk interface {
	// Bulk tells whether the rest is of use.
	Bulk() bool
	// ReadReady is a Read that does not wait: ErrNotReady says that nothing has come.
	ReadReady(p []byte) (int, error)
	// WriteBuffers writes all of bufs, in their order, with as few system calls as it can. It returns how many bytes it wrote.
	WriteBuffers(bufs [][]byte) (int64, error)
}

// ErrNotReady is what Bulk.ReadReady returns instead of waiting. It is a temporary net.Error: crypto/tls, which may see it from
// below, then reads on as if nothing had happened.
var ErrNotReady error = notReady{}

type notReady struct{}

func (notReady) Error() string   { return "h2: no data available yet" }
func (notReady) Timeout() bool   { return true }
func (notReady) Temporary() bool { return true }

// blockSize is the least that is handed on as a block; less is copied, so that a block's memory is half full at least.
const blockSize = defaultMaxFrameSize / 2

// direct tells whether the reader is in a long DATA frame that a stream wants.
func (c *Conn) direct() bool {
	d := &c.reader.data
	return c.bulk != nil && d.long && d.stream != nil
}

// bodies reads the rest of the DATA frame that the reader is in, and long DATA frames after it, from the transport into the memory
// in which their streams queue them. Bytes are given to the streams when there are none to be had without waiting, or when there
// are yieldAfter of them. What has been read of a frame that is not long DATA is left in head: n bytes. After an error
// the batch that follows gives the streams their bytes.
func (c *Conn) bodies(head []byte) (n int, err error) {
	d := &c.reader.data
	for {
		for d.open {
			if err := c.directData(); err != nil {
				return 0, err
			}
		}
		for n = 0; n < frameHeaderLen; {
			k, err := c.bulk.ReadReady(head[n:])
			if err == ErrNotReady { //nolint:errorlint // it is not wrapped
				c.deliver()
				return n, nil
			}
			c.stats.bytesRead.Add(int64(k))
			if n += k; err != nil {
				return n, err
			}
		}
		h := parseFrameHeader(head)
		if h.typ != frameData || h.has(flagPadded) || h.length < blockSize || h.length > int(c.opts.MaxFrameSize) {
			c.deliver()
			return n, nil
		}
		if _, err := c.beginData(h, nil); err != nil {
			return 0, err
		}
		if d.open && d.stream == nil { // nobody wants it
			c.deliver()
			return 0, nil
		}
	}
}

// directData reads bytes of the open DATA frame into the memory of its stream, which only the reader sees until publish.
func (c *Conn) directData() error {
	r := &c.reader
	d, v := &r.data, &r.data.stream.recv
	if r.unyielded+r.queued+r.unpublished >= yieldAfter {
		c.deliver()
	}
	space := c.space()
	n, err := c.bulk.ReadReady(space)
	if err == ErrNotReady { //nolint:errorlint // it is not wrapped
		c.deliver()
		space = c.space()
		n, err = c.rw.Read(space)
	}
	if n > 0 {
		c.stats.bytesRead.Add(int64(n))
		v.fill.w += n
		r.unpublished += int64(n)
		d.left -= n
		r.touch(d.stream)
		if len(v.fill.room()) == 0 {
			c.publish(d.stream)
		}
		c.endData()
	}
	return err
}

// space is where the next bytes of the open DATA frame go.
func (c *Conn) space() []byte {
	d := &c.reader.data
	v := &d.stream.recv
	if v.fill == nil {
		v.fill = newChunk(largeChunk)
	}
	room := v.fill.room()
	return room[:min(len(room), d.left)]
}

// publish gives the stream what was read for it directly.
func (c *Conn) publish(s *Stream) {
	v := &s.recv
	b := v.fill
	if b == nil {
		return
	}
	v.fill = nil
	n := b.len()
	c.reader.unpublished -= int64(n)
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case n == 0:
	case v.err != nil || v.closed:
	default:
		c.reader.queued += int64(n)
		if n >= blockSize {
			v.data.link(b)
			return
		}
		v.data.push(b.Bytes())
	}
	b.free()
}

// deliver ends a batch: it gives back the connection's credit, and wakes the streams that something has come for.
func (c *Conn) deliver() {
	r := &c.reader
	for _, s := range r.touched {
		c.publish(s)
	}
	c.opts.Budget.queue(r.queued)
	if r.acked && r.first != c.opts.Budget.window(c.opts.InitialWindow, c.client) {
		c.out.mu.Lock()
		c.fitWindows()
		c.out.mu.Unlock()
	}
	r.unyielded += r.queued
	r.queued = 0
	if r.consumed >= int64(c.opts.ConnWindow)/4 {
		// Connection credit goes back whether streams are read or not: a stalled one must not hold up the others.
		c.windowUpdate(0, uint32(r.consumed))
		r.window += r.consumed
		r.consumed = 0
	}
	for i, s := range r.touched {
		r.touched[i] = nil
		s.recv.touched = false
		if s.recv.fresh || s.recv.parked.Load() {
			if r.started++; r.started%yieldStarts == 0 {
				runtime.Gosched()
			}
		}
		if s.recv.fresh {
			s.recv.fresh = false
			c.opts.Workers.start(job{s: s})
		} else {
			s.wake()
		}
	}
	r.touched = r.touched[:0]
	if r.unyielded >= yieldAfter {
		r.unyielded = 0
		runtime.Gosched()
	}
}

// yieldStarts is how many goroutines the reader starts before it lets them run. Most of them end, or wait with little; thousands that
// wait for their turn, as when all clients come back at once, would take 8 KiB of stack each.
const yieldStarts = 32

// yieldAfter is how many body bytes the reader puts into queues before it lets the streams run that they are for. A reader that
// goes on for as long as the transport has bytes fills queues with more than a processor's cache holds, and every copy
// from there on waits for memory.
const yieldAfter = 64 << 10
