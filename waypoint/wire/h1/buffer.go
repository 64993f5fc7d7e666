package h1

import (
	"bytes"
	"io"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// bufferSize is the initial size of a buffer. It fits almost every header block
// together with a small body.
const bufferSize = 8 << 10

// maxPooledBufferSize is the size of the largest buffer that is returned to the
// pool, so that a few large header blocks do not make all buffers large.
const maxPooledBufferSize = 16 << 10

// A connBuffer holds bytes between the connection and the parser or writer.
// data[readPos:] is the unread part.
type connBuffer struct {
	data        []byte
	readPos     int
	headerLines []headerLine // of the header block being parsed
}

// bufferPool is shared by all connections, so that an idle connection does not
// tie up a buffer.
var bufferPool = sync.Pool{New: func() any { return &connBuffer{data: make([]byte, 0, bufferSize)} }}

func getBuffer() *connBuffer { return bufferPool.Get().(*connBuffer) }

func putBuffer(b *connBuffer) {
	if b == nil || cap(b.data) > maxPooledBufferSize {
		return
	}
	b.data = b.data[:0]
	b.readPos = 0
	b.headerLines = b.headerLines[:0]
	bufferPool.Put(b)
}

// unread returns the bytes that have been received but not yet consumed.
func (b *connBuffer) unread() []byte { return b.data[b.readPos:] }

// growthNeededForNextRead returns the number of additional bytes that the next
// call of [connBuffer.fill] will allocate. It returns 0 if the buffer has free
// space before or after the unread bytes.
func (b *connBuffer) growthNeededForNextRead() int64 {
	if len(b.data) < cap(b.data) || b.readPos > 0 {
		return 0
	}
	return int64(cap(b.data))
}

// ensureOneFreeByte makes space for at least one more byte after the unread
// bytes.
func (b *connBuffer) ensureOneFreeByte() {
	if len(b.data) < cap(b.data) {
		return
	}
	if b.readPos == 0 {
		b.data = append(make([]byte, 0, 2*cap(b.data)), b.data...)
		return
	}
	b.data = b.data[:copy(b.data, b.data[b.readPos:])]
	b.readPos = 0
}

// fill blocks until it has read more bytes from c into the buffer.
func (b *connBuffer) fill(c message.TransportConn) error {
	b.ensureOneFreeByte()
	n, err := readSome(c, b.data[len(b.data):cap(b.data)])
	b.data = b.data[:len(b.data)+n]
	return err
}

// readSome reads at least one byte or returns an error. It drops an error that
// is returned together with data, because the next Read returns that error
// again.
func readSome(c message.TransportConn, p []byte) (int, error) {
	for range 100 {
		n, err := c.Read(p)
		if n > 0 {
			return n, nil
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, io.ErrNoProgress
}

// findHeaderSectionEnd returns the offset after the empty line that ends a
// header or trailer section in b, or 0 if the section is incomplete. *scanPos
// records where the search stopped, so that each byte is scanned only once
// across calls. The result bareLF is true if b contains an LF without a CR,
// because such a section might never end.
func findHeaderSectionEnd(b []byte, scanPos *int) (end int, bareLF bool) {
	for i := *scanPos; ; {
		k := bytes.IndexByte(b[i:], '\n')
		if k < 0 {
			*scanPos = len(b)
			return 0, false
		}
		i += k
		*scanPos = i // a repeated call resumes at this LF
		if i == 0 || b[i-1] != '\r' {
			return 0, true
		}
		if i == 1 || (i >= 3 && b[i-2] == '\n') {
			return i + 1, false
		}
		i++
	}
}

// headerStringArenaBytes is the size of one allocation for header strings. It
// fits about a dozen header blocks.
const headerStringArenaBytes = 4 << 10

// A stringArena allocates strings from one shared buffer, so that several HTTP
// messages need only one allocation. Each message's header block is stored as
// one string, and its header names and values are substrings of that string.
//
// The whole buffer stays alive as long as any substring is referenced, so code
// that retains a name or value for a long time must clone it.
type stringArena struct{ b strings.Builder }

// arenaPool holds the buffers from which the strings of parsed HTTP headers are
// allocated (see [stringArena]). All connections share the pool, so any
// connection can use the space left in a partly filled buffer.
var arenaPool = sync.Pool{New: func() any { return new(stringArena) }}

// copyToPooledString returns a copy of p as a string. Small strings are
// allocated from a pooled arena.
func copyToPooledString(p []byte) string {
	if len(p) > headerStringArenaBytes/4 {
		return string(p)
	}
	t := arenaPool.Get().(*stringArena)
	if t.b.Cap()-t.b.Len() < len(p) {
		t.b.Reset()
		t.b.Grow(headerStringArenaBytes)
	}
	at := t.b.Len()
	t.b.Write(p)
	s := t.b.String()[at:]
	arenaPool.Put(t)
	return s
}
