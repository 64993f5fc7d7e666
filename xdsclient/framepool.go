package xdsclient

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/mem"
)

// A framePool is the buffer pool into which gRPC reads a connection's DATA
// frames. gRPC holds all frames of a message until the message is complete,
// which means 3,000 frames for a listener of 45 MB. With gRPC's own pool, each
// frame is a 16 KiB heap allocation. That causes page faults and, after one or
// two such messages, a garbage collection in the middle of the next one.
//
// A framePool instead places frames contiguously in a large block outside the
// Go heap, using huge pages if available, so that a message can be decoded in
// place. A block is reused when none of its buffers is in use, and is returned
// to the operating system after blockIdleTimeout. Short frames use a small heap
// block, which is never released.
type grpcFrameBufferPool struct {
	mu                    sync.Mutex
	buffersInUse          int       // held by gRPC or a pooledResponse
	currentBlock          *memBlock // the block for the next buffer
	unallocatedSpace      []byte    // the unallocated rest of current
	atGRPCMessageBoundary bool      // the last buffer ended a message
	goHeapMemoryBlock     *memBlock
	offHeapBlocks         *memBlockList
	idleBlockReleaseTimer *time.Timer
}

const (
	heapBlockSize = 64 << 10
	// fullDataFrameSize is the size of all frames of a long message except the
	// last. It is HTTP/2's default maximum frame size.
	fullDataFrameSize = 16 << 10
	// largeBlockSize is only reserved address space. Pages that are never
	// touched use no memory.
	largeBlockSize = 128 << 20
	// blockBytesBeforeSwitching is the amount of a block after which the next
	// message starts in another block. Consecutive large messages thus
	// alternate between two blocks, and each block uses no more memory than one
	// message.
	blockBytesBeforeSwitching = 16 << 20
	// blockIdleTimeout is how long an unused large block is kept. It covers the
	// gap between services that are added in succession, which is when large
	// messages are frequent.
	blockIdleTimeout = 2 * time.Second
)

// A memBlock is a block of memory from which buffers are allocated
// sequentially.
type memBlock struct {
	memory       []byte
	buffersInUse int
}

// contains reports whether the given buffer was allocated from the memory block
// b. Every buffer's capacity extends to the end of its memory block, so it is
// enough to check whether the two end at the same address.
func (b *memBlock) contains(part []byte) bool {
	return &part[:cap(part)][cap(part)-1] == &b.memory[len(b.memory)-1]
}

// A memBlockList holds the large blocks of a framePool, which are allocated
// outside the Go heap.
type memBlockList struct{ blocks []*memBlock }

// releaseUnused unmaps the blocks that have no buffers in use and removes them
// from the list.
func (b *memBlockList) releaseUnused() {
	b.blocks = slices.DeleteFunc(b.blocks, func(blk *memBlock) bool {
		if blk.buffersInUse > 0 {
			return false
		}
		freeOffHeapMemory(blk.memory)
		return true
	})
}

func newFramePool() *grpcFrameBufferPool {
	f := &grpcFrameBufferPool{goHeapMemoryBlock: &memBlock{memory: make([]byte, heapBlockSize)}, offHeapBlocks: &memBlockList{}}
	// When a connection breaks, gRPC drops undelivered buffers without
	// returning them, so unmap the blocks once the pool is unreachable. This is
	// safe because every holder of a buffer also references the pool in order
	// to return the buffer.
	runtime.AddCleanup(f, func(b *memBlockList) {
		for _, blk := range b.blocks {
			freeOffHeapMemory(blk.memory)
		}
	}, f.offHeapBlocks)
	return f
}

// Get implements mem.BufferPool and returns a buffer of n bytes. The buffer's
// capacity is never 0, and extends to the end of the memory block that it was
// allocated from. Only contiguousPrefix and memBlock.contains rely on that
// extra capacity.
func (f *grpcFrameBufferPool) Get(n int) *[]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.buffersInUse == 0 {
		f.switchToBlock(f.goHeapMemoryBlock)
	}
	long := n >= fullDataFrameSize
	full := f.atGRPCMessageBoundary && len(f.currentBlock.memory)-len(f.unallocatedSpace) > blockBytesBeforeSwitching
	if n >= len(f.unallocatedSpace) || long && (f.currentBlock == f.goHeapMemoryBlock || full) {
		f.switchToBlock(f.unusedLargeBlock(n))
	}
	f.atGRPCMessageBoundary = !long
	return f.allocate(n)
}

func (f *grpcFrameBufferPool) switchToBlock(b *memBlock) {
	f.currentBlock, f.unallocatedSpace = b, b.memory
}

// unusedLargeBlock returns a large block that has no buffers in use and can
// hold n bytes. It maps a new block if necessary. The caller must hold f.mu.
func (f *grpcFrameBufferPool) unusedLargeBlock(n int) *memBlock {
	for _, b := range f.offHeapBlocks.blocks {
		if b.buffersInUse == 0 && n < len(b.memory) {
			return b
		}
	}
	b := &memBlock{memory: allocOffHeapMemory(max(n+1, largeBlockSize))}
	f.offHeapBlocks.blocks = append(f.offHeapBlocks.blocks, b)
	return b
}

func (f *grpcFrameBufferPool) allocate(n int) *[]byte {
	part := f.unallocatedSpace[:n]
	f.unallocatedSpace = f.unallocatedSpace[n:]
	f.buffersInUse++
	f.currentBlock.buffersInUse++
	return &part
}

// readMessage returns the bytes of a received gRPC message as two slices,
// copying as little as possible. The first slice is the part that is contiguous
// in the pool, and the second is a copy of any remaining frames. Both are valid
// until the caller calls the returned function, which it must do exactly once.
//
// Frames are not contiguous if the message crosses the end of a memory block,
// or if gRPC allocated a short final frame outside the pool.
func (f *grpcFrameBufferPool) readMessage(message mem.BufferSlice) (b, last []byte, free func()) {
	message.Ref()
	b, rest := splitContiguousLeadingBuffers(message)
	if len(rest) == 0 {
		return b, nil, message.Free
	}
	last = rest.Materialize()
	if tail := f.allocateDirectlyAfter(b, len(last)); tail != nil {
		copy(*tail, last)
		return b[:len(b)+len(last)], nil, func() { f.Put(tail); message.Free() }
	}
	return b, last, message.Free
}

// allocateAdjacentTo allocates the n bytes that directly follow b in the
// current block. It returns nil if those bytes are not available.
func (f *grpcFrameBufferPool) allocateDirectlyAfter(b []byte, n int) *[]byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n > len(f.unallocatedSpace) || !slicesAreAdjacentInMemory(b, f.unallocatedSpace[:n]) {
		return nil
	}
	return f.allocate(n)
}

// contiguousPrefix returns the longest prefix of message that is contiguous in
// memory, and the remaining buffers.
func splitContiguousLeadingBuffers(message mem.BufferSlice) (b []byte, rest mem.BufferSlice) {
	for i, buffer := range message {
		part := buffer.ReadOnlyData()
		switch {
		case i == 0:
			b = part
		case slicesAreAdjacentInMemory(b, part):
			b = b[:len(b)+len(part)]
		case len(part) > 0:
			return b, message[i:]
		}
	}
	return b, nil
}

// isAdjacent reports whether the second slice starts exactly where the first
// ends, within the same memory block.
func slicesAreAdjacentInMemory(a, b []byte) bool {
	return len(b) > 0 && cap(a) >= len(a)+len(b) && &a[:len(a)+1][len(a)] == &b[0]
}

// Put implements mem.BufferPool.
func (f *grpcFrameBufferPool) Put(part *[]byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.buffersInUse--
	if f.goHeapMemoryBlock.contains(*part) {
		f.goHeapMemoryBlock.buffersInUse--
		return
	}
	for _, b := range f.offHeapBlocks.blocks {
		if !b.contains(*part) {
			continue
		}
		if b.buffersInUse--; b.buffersInUse == 0 {
			f.scheduleIdleBlockRelease()
		}
		return
	}
}

// scheduleIdleBlockRelease arranges for releaseIdleBlocks to run after
// blockIdleTimeout, replacing any earlier schedule. The caller must hold f.mu.
func (f *grpcFrameBufferPool) scheduleIdleBlockRelease() {
	if f.idleBlockReleaseTimer == nil {
		f.idleBlockReleaseTimer = time.AfterFunc(blockIdleTimeout, f.releaseIdleBlocks)
	} else {
		f.idleBlockReleaseTimer.Reset(blockIdleTimeout)
	}
}

// releaseIdleBlocks returns the large blocks that have no buffers in use to the
// operating system.
func (f *grpcFrameBufferPool) releaseIdleBlocks() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.currentBlock != nil && f.currentBlock != f.goHeapMemoryBlock && f.currentBlock.buffersInUse == 0 {
		// Leave remaining empty, because the free space of the heap block is
		// unknown while some of its buffers are in use.
		f.currentBlock, f.unallocatedSpace = f.goHeapMemoryBlock, nil
	}
	f.offHeapBlocks.releaseUnused()
}
