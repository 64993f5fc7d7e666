package message

import "io"

// A ChunkList holds a part of a body in pooled buffers. Unlike a growing slice,
// it copies each byte at most once, leaves no garbage and has little spare
// capacity. The zero value is an empty list. A ChunkList is not safe for
// concurrent use, except that several goroutines may read it.
type ChunkList struct {
	chunks         []Chunk
	size, capacity int
}

// minSharedBlockBytes is the size below which [ChunkList.Keep] copies a block,
// so that a client cannot pin a large buffer with each byte that it sends.
const minSharedBlockBytes = MediumChunkSize

// Len returns the number of bytes in l.
func (l *ChunkList) Len() int { return l.size }

// Cap returns the size in bytes of the buffers that l holds.
func (l *ChunkList) Cap() int { return l.capacity }

// Keep adds the bytes of c to l. It shares c's buffer if it can, and otherwise
// copies the bytes. The caller still owns c, but must not modify its bytes.
func (l *ChunkList) Keep(c Chunk) {
	b, ok := c.zeroCopyBlock.(SharedBlock)
	if !ok || len(c.Bytes) < minSharedBlockBytes || !SameSlice(c.Bytes, b.Bytes()) {
		l.Append(c.Bytes)
		return
	}
	l.capacity += b.Retain()
	l.size += len(c.Bytes)
	l.chunks = append(l.chunks, c)
}

// Append adds a copy of p to l.
func (l *ChunkList) Append(p []byte) {
	l.size += len(p)
	for len(p) > 0 {
		last := l.tail(len(p))
		n := min(len(p), cap(last.Bytes)-len(last.Bytes))
		last.Bytes = append(last.Bytes, p[:n]...)
		p = p[n:]
	}
}

// tail returns the last chunk of l. If that chunk is full or shared, tail first
// adds an empty one for about n bytes.
func (l *ChunkList) tail(n int) *Chunk {
	if len(l.chunks) > 0 {
		last := &l.chunks[len(l.chunks)-1]
		if last.pooledBuf != nil && len(last.Bytes) < cap(last.Bytes) {
			return last
		}
	}
	buf := getChunkBuffer(n)
	l.capacity += len(*buf)
	l.chunks = append(l.chunks, Chunk{Bytes: (*buf)[:0], pooledBuf: buf})
	return &l.chunks[len(l.chunks)-1]
}

// AppendTo appends the bytes of l to b and returns the result.
func (l *ChunkList) AppendTo(b []byte) []byte {
	for _, c := range l.chunks {
		b = append(b, c.Bytes...)
	}
	return b
}

// CopyTo writes the bytes of l to w and keeps them in l.
func (l *ChunkList) CopyTo(w io.Writer) error {
	for _, c := range l.chunks {
		if _, err := w.Write(c.Bytes); err != nil {
			return err
		}
	}
	return nil
}

// Free empties l and releases its buffers.
func (l *ChunkList) Free() {
	for _, c := range l.chunks {
		c.Free()
	}
	*l = ChunkList{}
}
