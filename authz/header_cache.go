package authz

import (
	"sync"
	"unsafe"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// A repeatedHeaderCache holds the repeated headers of one request, so that each
// is read only once. Ten thousand policies may all test the same header, and a
// [Headers] implementation may have to scan every request header to find one
// line. Caches are pooled and reused across requests.
type repeatedHeaderCache struct {
	headers      []headerOffsetsInCache
	values       []string // lines of all cached headers
	joinedValues []byte   // joined values of all cached headers
}

// A headerOffsetsInCache records where a repeatedHeaderCache stores one header
// that occurs several times in a request. One range of offsets covers the
// header's individual values. The other range covers the same values joined by
// commas.
type headerOffsetsInCache struct {
	name                   string
	valuesStart, valuesEnd int // range in repeatedHeaderCache.values
	joinedStart, joinedEnd int // range in repeatedHeaderCache.joinedValues
}

// headerValues returns the lines of the named repeated header, and the
// comma-joined value that a backend sees if it reads them as one list. Both
// results are valid until the evaluation is released.
func (e *requestEvaluator) headerValues(name string) (values []string, joined string) {
	if e.repeatedHeaders == nil {
		e.repeatedHeaders = e.policySet.repeatedHeaderCachePool.Get().(*repeatedHeaderCache)
	}
	c := e.repeatedHeaders
	for i := range c.headers {
		if c.headers[i].name == name {
			return c.lookup(&c.headers[i])
		}
	}
	h := headerOffsetsInCache{name: name, valuesStart: len(c.values), joinedStart: len(c.joinedValues)}
	coalesced := httpsyntax.OneLine(name)
	for i := 0; ; i++ {
		line, ok := e.headerLine(name, i)
		if !ok {
			break
		}
		c.values = append(c.values, line)
		c.joinedValues = appendHeaderLine(c.joinedValues, h.joinedStart, i, line, coalesced)
	}
	h.valuesEnd = len(c.values)
	h.joinedEnd = len(c.joinedValues)
	c.headers = append(c.headers, h)
	return c.lookup(&h)
}

func (c *repeatedHeaderCache) lookup(h *headerOffsetsInCache) (values []string, joined string) {
	b := c.joinedValues[h.joinedStart:h.joinedEnd]
	// Skipping the copy is safe because the bytes are not modified before
	// release, and the string is not used afterward.
	return c.values[h.valuesStart:h.valuesEnd], unsafe.String(unsafe.SliceData(b), len(b))
}

// appendHeaderLine appends one value of a repeated header to b, preceded by a
// comma if necessary, and returns the extended buffer. line is the header's
// i-th value, and b[joinedStart:] holds the earlier values.
//
// If oneLine is set, an empty value adds no comma. Envoy joins the headers
// listed by [httpsyntax.OneLine] in that way.
func appendHeaderLine(b []byte, joinedStart, i int, line string, oneLine bool) []byte {
	comma := i > 0
	if oneLine {
		comma = len(b) > joinedStart && line != ""
	}
	if comma {
		b = append(b, ',')
	}
	return append(b, line...)
}

// releaseHeaders ends the evaluation and returns its header buffers to the
// pool, dropping their references to the request.
func (e *requestEvaluator) releaseHeaders() {
	if e.repeatedHeaders != nil {
		e.repeatedHeaders.release(&e.policySet.repeatedHeaderCachePool)
	}
}

func (c *repeatedHeaderCache) release(pool *sync.Pool) {
	if cap(c.values) > maxPooledBufferCapacity || cap(c.joinedValues) > maxPooledBufferCapacity {
		return
	}
	clear(c.headers)
	clear(c.values)
	c.headers = c.headers[:0]
	c.values = c.values[:0]
	c.joinedValues = c.joinedValues[:0]
	pool.Put(c)
}
