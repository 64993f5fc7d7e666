package h2

import (
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// queue holds received bytes in chunks that come from pools, so that an empty queue holds nothing.
type chunkQueue struct {
	head, tail *chunk
	size       int
}

// chunk is a piece of a queue, and a [message.Block] once it has left the queue.
type chunk struct {
	next *chunk
	buf  []byte // the whole memory
	r, w int    // what is unread: buf[r:w]
}

// largeChunk holds a full frame. Before it there is room for what goes out before a block: frame headers, short frames, and
// what is left of the block before (output.gather); the sum is a size that Go's allocator has.
const (
	largeChunkSize = chunkHeadroom + defaultMaxFrameSize
	chunkHeadroom  = 2 << 10
)

// chunkSizes: a small answer, the smallest window, a page, a full frame. Chunks of one size are interchangeable, so the pools may be shared by all
// connections; they hold memory, no state.
var (
	chunkSizes = [...]int{1 << 10, 2 << 10, 4 << 10, largeChunkSize}
	chunkPools [len(chunkSizes)]sync.Pool
)

func newChunk(n int) *chunk {
	class := sizeClassFor(chunkSizes[:], n)
	c, ok := chunkPools[class].Get().(*chunk)
	if !ok {
		c = &chunk{buf: make([]byte, chunkSizes[class])}
	}
	if class == len(chunkSizes)-1 {
		c.r, c.w = chunkHeadroom, chunkHeadroom
	} else {
		c.r, c.w = 0, 0
	}
	return c
}

func (c *chunk) free() {
	c.next = nil
	chunkPools[slices.Index(chunkSizes[:], len(c.buf))].Put(c)
}

// sizeFor is the index of the first of some sizes, in ascending order, that is enough for n bytes, or of the last one.
func sizeClassFor(sizes []int, n int) int {
	i, _ := slices.BinarySearch(sizes, n)
	return min(i, len(sizes)-1)
}

// Bytes implements [message.Block].
func (c *chunk) Bytes() []byte { return c.buf[c.r:c.w] }

// Free implements [message.Block].
func (c *chunk) Free() { c.free() }

func (c *chunk) len() int { return c.w - c.r }

// room is the memory that is still free.
func (c *chunk) freeSpace() []byte { return c.buf[c.w:] }

// push copies p to the end of the queue.
func (q *chunkQueue) push(p []byte) {
	q.size += len(p)
	for len(p) > 0 {
		t := q.tail
		if t == nil || t.w == len(t.buf) {
			t = newChunk(len(p))
			q.linkTail(t)
		}
		n := copy(t.buf[t.w:], p)
		t.w += n
		p = p[n:]
	}
}

// link makes c, which must not be empty, the end of the queue.
func (q *chunkQueue) pushChunk(c *chunk) {
	q.size += c.len()
	q.linkTail(c)
}

func (q *chunkQueue) linkTail(c *chunk) {
	if q.tail == nil {
		q.head = c
	} else {
		q.tail.next = c
	}
	q.tail = c
}

// pop copies bytes from the beginning of the queue to p.
func (q *chunkQueue) pop(p []byte) int {
	n := 0
	for n < len(p) && q.head != nil {
		h := q.head
		k := copy(p[n:], h.buf[h.r:h.w])
		h.r += k
		n += k
		if h.r < h.w {
			break
		}
		q.unlinkHead()
		h.free()
	}
	q.size -= n
	return n
}

// take takes the first chunk out of the queue; nil if it is longer than limit.
func (q *chunkQueue) popChunk(limit int64) *chunk {
	h := q.head
	if h == nil || int64(h.len()) > limit {
		return nil
	}
	q.unlinkHead()
	q.size -= h.len()
	return h
}

// unlink takes the first chunk out of the list.
func (q *chunkQueue) unlinkHead() {
	h := q.head
	if q.head = h.next; q.head == nil {
		q.tail = nil
	}
	h.next = nil
}

// drop empties the queue and returns how many bytes were in it.
func (q *chunkQueue) discardAll() int {
	n := q.size
	for c := q.head; c != nil; {
		next := c.next
		c.free()
		c = next
	}
	*q = chunkQueue{}
	return n
}

var _ message.Block = (*chunk)(nil)
