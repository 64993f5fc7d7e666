package authz

import (
	"sync"
	"unsafe"
)

// lines has the headers that a request holds on several lines, each read once: of ten thousand policies each may ask for the same
// header, and a front end may have to go through all that the client sent to find one line. Reused from request to request.
type headerLineCache struct {
	headers []repeatedHeader
	values  []string // of all these headers
	joined  []byte   // likewise
}

// severalLines is one header: its lines, and its lines joined with commas.
type repeatedHeader struct {
	name                   string
	valuesStart, valuesEnd int // in lines.values
	joinedStart, joinedEnd int // in lines.joined
}

// linesOf returns the lines of a header that has several, and what a backend gets that reads them as one list. Both are good until
// the evaluation ends.
func (e *evaluation) repeatedHeaderLines(name string) (values []string, joined string) {
	if e.headerLines == nil {
		e.headerLines = e.set.lineCachePool.Get().(*headerLineCache)
	}
	l := e.headerLines
	for i := range l.headers {
		if l.headers[i].name == name {
			return l.valuesOf(&l.headers[i])
		}
	}
	h := repeatedHeader{name: name, valuesStart: len(l.values), joinedStart: len(l.joined)}
	coalesced := OneLine(name)
	for i := 0; ; i++ {
		line, ok := e.headerLine(name, i)
		if !ok {
			break
		}
		l.values = append(l.values, line)
		l.joined = appendLine(l.joined, h.joinedStart, i, line, coalesced)
	}
	h.valuesEnd, h.joinedEnd = len(l.values), len(l.joined)
	l.headers = append(l.headers, h)
	return l.valuesOf(&h)
}

func (l *headerLineCache) valuesOf(h *repeatedHeader) (values []string, joined string) {
	b := l.joined[h.joinedStart:h.joinedEnd]
	// No copy: the bytes are not written again before release, after which nobody has the string.
	return l.values[h.valuesStart:h.valuesEnd], unsafe.String(unsafe.SliceData(b), len(b))
}

// appendLine appends the i-th line of a header to those joined so far, which begin at b[from]. On the line of a [OneLine] header
// Envoy leaves out empty values, with their commas.
func appendLine(b []byte, from, i int, line string, oneLine bool) []byte {
	comma := i > 0
	if oneLine {
		comma = len(b) > from && line != ""
	}
	if comma {
		b = append(b, ',')
	}
	return append(b, line...)
}

// release ends the evaluation and forgets the request.
func (e *evaluation) release() {
	if e.headerLines != nil {
		e.headerLines.release(&e.set.lineCachePool)
	}
}

func (l *headerLineCache) release(pool *sync.Pool) {
	if cap(l.values) > maxPooledCapacity || cap(l.joined) > maxPooledCapacity {
		return
	}
	clear(l.headers)
	clear(l.values)
	l.headers, l.values, l.joined = l.headers[:0], l.values[:0], l.joined[:0]
	pool.Put(l)
}
