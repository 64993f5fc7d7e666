package h1

import (
	"bytes"
	"io"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// bufferSize holds nearly every head whole, and a small body with it.
const bufferSize = 8 << 10

// keepSize is the largest buffer that goes back to the pool: a few long heads must not make every buffer long.
const maxPooledBufferSize = 16 << 10

// buffer holds bytes between the connection and the parser, or between the writer and the connection. data[pos:] is unread.
type buffer struct {
	data  []byte
	pos   int
	lines []headerLine // of the head being parsed
}

// buffers is shared by all connections: what one does not need at the moment, another uses.
var bufferPool = sync.Pool{New: func() any { return &buffer{data: make([]byte, 0, bufferSize)} }}

func getBuffer() *buffer { return bufferPool.Get().(*buffer) }

func putBuffer(b *buffer) {
	if b == nil || cap(b.data) > maxPooledBufferSize {
		return
	}
	b.data, b.pos, b.lines = b.data[:0], 0, b.lines[:0]
	bufferPool.Put(b)
}

// unread is what has come and was not taken yet.
func (b *buffer) unread() []byte { return b.data[b.pos:] }

// growth is how much more memory fill will take: none while there is space, before or behind the unread bytes.
func (b *buffer) growthNeeded() int64 {
	if len(b.data) < cap(b.data) || b.pos > 0 {
		return 0
	}
	return int64(cap(b.data))
}

// room makes space for at least one more byte after the unread ones.
func (b *buffer) ensureSpace() {
	switch {
	case len(b.data) < cap(b.data):
	case b.pos > 0:
		b.data, b.pos = b.data[:copy(b.data, b.data[b.pos:])], 0
	default:
		b.data = append(make([]byte, 0, 2*cap(b.data)), b.data...)
	}
}

// fill waits for more bytes from c.
func (b *buffer) fill(c message.Conn) error {
	b.ensureSpace()
	n, err := readSome(c, b.data[len(b.data):cap(b.data)])
	b.data = b.data[:len(b.data)+n]
	return err
}

// readSome reads at least one byte or returns an error. An error that comes with bytes will come again without them.
func readSome(c message.Conn, p []byte) (int, error) {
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

// scan finds the empty line that ends a head or a trailer section, looking at each byte once however the bytes arrive.
// seen is where it stopped last time. It fails on the first LF without CR: such a section may never end otherwise.
func findSectionEnd(b []byte, scanPos *int) (end int, bareLF bool) {
	for i := *scanPos; ; {
		k := bytes.IndexByte(b[i:], '\n')
		if k < 0 {
			*scanPos = len(b)
			return 0, false
		}
		i += k
		*scanPos = i // who asks again gets the same answer at once
		if i == 0 || b[i-1] != '\r' {
			return 0, true
		}
		if i == 1 || i >= 3 && b[i-2] == '\n' {
			return i + 1, false
		}
		i++
	}
}

// textBlock is how much memory is taken at once for the text of heads: room for a dozen of them.
const arenaSize = 4 << 10

// texts makes strings of heads. All names and values of a head are parts of one string, and the strings of several heads are parts
// of one block, so that a head costs a fraction of an allocation. A block lives as long as somebody holds a part of it: whoever
// keeps a name or a value for long clones it, which it had to do before for the rest of the head's sake.
type stringArena struct{ b strings.Builder }

// blocks are shared by all connections; a block that is begun goes on wherever the next head comes.
var arenaPool = sync.Pool{New: func() any { return new(stringArena) }}

// textOf returns p as a string that nobody changes.
func arenaString(p []byte) string {
	if len(p) > arenaSize/4 {
		return string(p)
	}
	t := arenaPool.Get().(*stringArena)
	if t.b.Cap()-t.b.Len() < len(p) {
		t.b.Reset()
		t.b.Grow(arenaSize)
	}
	at := t.b.Len()
	t.b.Write(p)
	s := t.b.String()[at:]
	arenaPool.Put(t)
	return s
}
