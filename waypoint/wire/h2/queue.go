package h2

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A pooledByteQueue is a FIFO queue of received bytes. It stores them in pooled
// chunks, so an empty queue holds no memory.
type pooledByteQueue struct {
	head, tail  *chunk
	queuedBytes int
}

// A chunk is a pooled buffer of received body data, linked into a stream's
// receive queue. It implements [message.Block], so a reader can take it from
// the queue and pass it to a writer without copying the data.
type chunk struct {
	next              *chunk
	buf               []byte // the entire buffer
	readPos, writePos int    // buf[readPos:writePos] is unread
	// extraOwners counts the calls to Retain that no Free has matched.
	extraOwners atomic.Int32
}

// largeChunkSize is the size of a pooled buffer that holds a full DATA frame
// payload, preceded by chunkHeadroom spare bytes. The writer fills the spare
// bytes with data that it sends just before the payload: frame headers, short
// frames and the end of the previous buffer. The total is one of the Go
// allocator's size classes.
const (
	largeChunkSize = chunkHeadroom + defaultMaxFrameSize
	chunkHeadroom  = 2 << 10
)

// chunkSizes lists the size classes of chunks. They fit small messages, the
// windows that shrink under load, and a full frame. Chunks of one size are
// interchangeable and hold no state, so all connections share the pools.
var (
	chunkSizes = [...]int{256, 1 << 10, 2 << 10, 4 << 10, 8 << 10, largeChunkSize}
	chunkPools [len(chunkSizes)]sync.Pool
)

func newChunk(n int) *chunk {
	class := sizeClassFor(chunkSizes[:], n)
	c, ok := chunkPools[class].Get().(*chunk)
	if !ok {
		c = &chunk{buf: make([]byte, chunkSizes[class])}
	}
	if class == len(chunkSizes)-1 {
		c.readPos = chunkHeadroom
		c.writePos = chunkHeadroom
	} else {
		c.readPos = 0
		c.writePos = 0
	}
	return c
}

func (c *chunk) free() {
	if c.extraOwners.Load() > 0 {
		if c.extraOwners.Add(-1) >= 0 {
			return
		}
		c.extraOwners.Store(0) // the other owner left after the Load
	}
	c.next = nil
	chunkPools[slices.Index(chunkSizes[:], len(c.buf))].Put(c)
}

// sizeClassFor returns the index of the smallest entry in sizes that fits n
// bytes, or the last index if none does. sizes must be in ascending order.
func sizeClassFor(sizes []int, n int) int {
	i, _ := slices.BinarySearch(sizes, n)
	return min(i, len(sizes)-1)
}

// Bytes implements [message.Block].
func (c *chunk) Bytes() []byte { return c.buf[c.readPos:c.writePos] }

// Free implements [message.Block].
func (c *chunk) Free() { c.free() }

// Retain implements [message.SharedBlock].
func (c *chunk) Retain() int {
	c.extraOwners.Add(1)
	return len(c.buf)
}

func (c *chunk) len() int { return c.writePos - c.readPos }

// freeSpace returns the unwritten part of the chunk's buffer.
func (c *chunk) freeSpace() []byte { return c.buf[c.writePos:] }

// push copies p to the end of the queue.
func (q *pooledByteQueue) push(p []byte) {
	q.queuedBytes += len(p)
	for len(p) > 0 {
		t := q.tail
		if t == nil || t.writePos == len(t.buf) {
			t = newChunk(max(len(p), min(q.queuedBytes, 1<<10))) // small frames share a chunk
			q.linkTail(t)
		}
		n := copy(t.buf[t.writePos:], p)
		t.writePos += n
		p = p[n:]
	}
}

// pushChunk adds c to the end of the queue without copying. c must not be
// empty.
func (q *pooledByteQueue) pushChunk(c *chunk) {
	q.queuedBytes += c.len()
	q.linkTail(c)
}

func (q *pooledByteQueue) linkTail(c *chunk) {
	if q.tail == nil {
		q.head = c
	} else {
		q.tail.next = c
	}
	q.tail = c
}

// pop moves up to len(p) bytes from the front of the queue into p and returns
// their number.
func (q *pooledByteQueue) pop(p []byte) int {
	n := 0
	for n < len(p) && q.head != nil {
		h := q.head
		k := copy(p[n:], h.buf[h.readPos:h.writePos])
		h.readPos += k
		n += k
		if h.readPos < h.writePos {
			break
		}
		q.unlinkHead()
		h.free()
	}
	q.queuedBytes -= n
	return n
}

// popChunk removes and returns the first chunk. It returns nil if the queue is
// empty or the chunk holds more than limit bytes.
func (q *pooledByteQueue) popChunk(limit int64) *chunk {
	h := q.head
	if h == nil || int64(h.len()) > limit {
		return nil
	}
	q.unlinkHead()
	q.queuedBytes -= h.len()
	return h
}

// unlinkHead removes the first buffer from the queue's linked list. It does not
// update q.queuedBytes.
func (q *pooledByteQueue) unlinkHead() {
	h := q.head
	q.head = h.next
	if q.head == nil {
		q.tail = nil
	}
	h.next = nil
}

// discardAll empties the queue and returns the number of bytes discarded.
func (q *pooledByteQueue) discardAll() int {
	n := q.queuedBytes
	for c := q.head; c != nil; {
		next := c.next
		c.free()
		c = next
	}
	*q = pooledByteQueue{}
	return n
}

var _ message.SharedBlock = (*chunk)(nil)
