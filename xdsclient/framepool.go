package xdsclient

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/mem"
)

// frames is the memory into which gRPC reads a connection's DATA frames. It keeps those of a message until all have come, which are
// 3,000 for a listener of 45 MB. From gRPC's own pool each of them is 16 KiB of the heap, which costs page faults, and after one or
// two such messages a garbage collection in the middle of the next.
//
// Here they lie one after the other in a large block outside of the heap, in huge pages where the system has them, so that a message can
// be read where it came. A block is used again when nothing of it is in use, and given back to the system when
// nobody has needed it for a while. Short frames lie in a first block, which is on the heap and stays.
type framePool struct {
	mu           sync.Mutex
	buffersInUse int       // parts that gRPC, or a received message, has
	current      *memBlock // where the next part comes from
	remaining    []byte    // what is left of it
	atMessageEnd bool      // the last part was the end of a message
	heapBlock    *memBlock
	largeBlocks  *blockList
	trimTimer    *time.Timer
}

const (
	heapBlockSize = 64 << 10
	// longFrame is what frames of a message that is longer have, all but the last: the longest that HTTP/2 allows unless one asks for more.
	fullFrameSize  = 16 << 10
	largeBlockSize = 128 << 20 // address space: what is not touched of it costs nothing
	// shared is how much of a block messages may use together. The next one begins in another, so that with large messages that come one after the
	// other two blocks take turns, each no fuller than a message.
	maxSharedBytes = 16 << 20
	// keepBlocks is long enough for services that are added one after the other, which is when large messages come often.
	blockIdleTimeout = 2 * time.Second
)

// region is a block of memory that parts are taken from, one after the other.
type memBlock struct {
	memory       []byte
	buffersInUse int // parts of it that are in use
}

// has tells whether a part is of this block: the capacity of both goes on to the same end.
func (b *memBlock) contains(part []byte) bool {
	return &part[:cap(part)][cap(part)-1] == &b.memory[len(b.memory)-1]
}

// blocks are outside of the heap.
type blockList struct{ list []*memBlock }

// release gives back those that are not in use.
func (b *blockList) releaseUnused() {
	b.list = slices.DeleteFunc(b.list, func(blk *memBlock) bool {
		if blk.buffersInUse > 0 {
			return false
		}
		unmapMemory(blk.memory)
		return true
	})
}

func newFramePool() *framePool {
	f := &framePool{heapBlock: &memBlock{memory: make([]byte, heapBlockSize)}, largeBlocks: &blockList{}}
	// When a connection breaks, gRPC drops what it has not handed out. Whatever has a part has the pool too, to put it back.
	runtime.AddCleanup(f, func(b *blockList) {
		for _, blk := range b.list {
			unmapMemory(blk.memory)
		}
	}, f.largeBlocks)
	return f
}

// Get implements mem.BufferPool. The part's capacity goes on to the end of its block, which only together and has use, and is never 0.
func (f *framePool) Get(n int) *[]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.buffersInUse == 0 {
		f.switchTo(f.heapBlock)
	}
	long := n >= fullFrameSize
	full := f.atMessageEnd && len(f.current.memory)-len(f.remaining) > maxSharedBytes
	if n >= len(f.remaining) || long && (f.current == f.heapBlock || full) {
		f.switchTo(f.unusedLargeBlock(n))
	}
	f.atMessageEnd = !long
	return f.allocate(n)
}

func (f *framePool) switchTo(b *memBlock) { f.current, f.remaining = b, b.memory }

// unused returns a large block of which nothing is in use, with room for n bytes.
func (f *framePool) unusedLargeBlock(n int) *memBlock {
	for _, b := range f.largeBlocks.list {
		if b.buffersInUse == 0 && n < len(b.memory) {
			return b
		}
	}
	b := &memBlock{memory: mapMemory(max(n+1, largeBlockSize))}
	f.largeBlocks.list = append(f.largeBlocks.list, b)
	return b
}

func (f *framePool) allocate(n int) *[]byte {
	part := f.remaining[:n]
	f.remaining = f.remaining[n:]
	f.buffersInUse++
	f.current.buffersInUse++
	return &part
}

// read returns a message where it came, which is good until free is called, once. Frames that do not lie behind the first ones are copied
// into last: those after the end of a block, and a short one, for which gRPC has taken memory elsewhere.
func (f *framePool) readMessage(message mem.BufferSlice) (b, last []byte, free func()) {
	message.Ref()
	b, rest := contiguousPrefix(message)
	if len(rest) == 0 {
		return b, nil, message.Free
	}
	last = rest.Materialize()
	if tail := f.allocateAfter(b, len(last)); tail != nil {
		copy(*tail, last)
		return b[:len(b)+len(last)], nil, func() { f.Put(tail); message.Free() }
	}
	return b, last, message.Free
}

// behind is Get for n bytes that follow b, and nil if something else has come there.
func (f *framePool) allocateAfter(b []byte, n int) *[]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n > len(f.remaining) || !isAdjacent(b, f.remaining[:n]) {
		return nil
	}
	return f.allocate(n)
}

// together returns what lies in one piece from the beginning of a message, and the buffers that do not.
func contiguousPrefix(message mem.BufferSlice) (b []byte, rest mem.BufferSlice) {
	for i, buffer := range message {
		part := buffer.ReadOnlyData()
		switch {
		case i == 0:
			b = part
		case isAdjacent(b, part):
			b = b[:len(b)+len(part)]
		case len(part) > 0:
			return b, message[i:]
		}
	}
	return b, nil
}

// follows tells whether b begins where a ends, in the same block.
func isAdjacent(a, b []byte) bool {
	return len(b) > 0 && cap(a) >= len(a)+len(b) && &a[:len(a)+1][len(a)] == &b[0]
}

// Put implements mem.BufferPool.
func (f *framePool) Put(part *[]byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.buffersInUse--
	if f.heapBlock.contains(*part) {
		f.heapBlock.buffersInUse--
		return
	}
	for _, b := range f.largeBlocks.list {
		if !b.contains(*part) {
			continue
		}
		if b.buffersInUse--; b.buffersInUse == 0 {
			f.scheduleTrim()
		}
		return
	}
}

// later trims when nobody has needed a block for a while.
func (f *framePool) scheduleTrim() {
	if f.trimTimer == nil {
		f.trimTimer = time.AfterFunc(blockIdleTimeout, f.trim)
	} else {
		f.trimTimer.Reset(blockIdleTimeout)
	}
}

// trim gives the large blocks back of which nothing is in use.
func (f *framePool) trim() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.current != nil && f.current != f.heapBlock && f.current.buffersInUse == 0 {
		f.current, f.remaining = f.heapBlock, nil // what is left of the first is not known while parts of it are out
	}
	f.largeBlocks.releaseUnused()
}
