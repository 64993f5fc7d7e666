package exchange

import (
	"io"
	"math"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A bodyFilterChain passes the body of one message through the body filters
// that were added for it. Each chunk passes all filters before the next chunk
// is read.
type bodyFilterChain struct {
	filters []filter.BodyFilter
	// none is the empty trailer set for a message without trailers, so that a
	// filter can add some.
	none header.Fields

	// buffered holds body bytes that have been read and may still be needed,
	// either for a filter that called ReadBody or for a retry. They have passed
	// the first filtersApplied filters.
	buffered       []byte
	filtersApplied int
	complete       bool           // the whole body has been read
	truncated      bool           // readAhead failed and dropped what it had read
	filterFailed   bool           // a body filter returned an error
	trailer        *header.Fields // after filtering; nil if there are none
	held           reservation    // for buffered

	sizeDelta int64            // net bytes that filters have added
	readErr   error            // error from reading ahead in a response
	detached  *filterOwnedBody // nil unless a filter took the body
}

// A bodyReader is the source of a body: the peer's stream, or the replacement
// that a filter supplies.
type bodyReader interface {
	Read(p []byte) (int, error)
	Buffered() (n int, complete bool)
	Trailer() *header.Fields
}

// runFilters passes chunk through the body filters, starting with the filter at
// the given index, and returns their output. trailers is nil except for the
// last chunk.
func (c *bodyFilterChain) runFilters(from int, chunk []byte, trailers *header.Fields) (_ []byte, err error) {
	received := len(chunk)
	for _, b := range c.filters[from:] {
		if chunk, err = b.Data(chunk, trailers); err != nil {
			c.filterFailed = true
			return nil, err
		}
	}
	c.sizeDelta += int64(len(chunk) - received)
	return chunk, nil
}

// filterChunk passes a chunk that was read from the given source through all
// body filters, and returns their output. If eof is true, it also passes the
// trailers and marks the body complete.
func (c *bodyFilterChain) filterChunk(chunk []byte, eof bool, from bodyReader) (_ []byte, err error) {
	var trailers *header.Fields
	if eof {
		trailers = c.finalTrailers(from.Trailer())
	}
	if len(c.filters) > 0 {
		chunk, err = c.runFilters(0, chunk, trailers)
	}
	if eof && err == nil {
		c.markComplete(trailers)
	}
	return chunk, err
}

// maxFilterChunkBytes is the size of the largest chunk that a body filter
// receives.
const maxFilterChunkBytes = message.LargeChunkSize

// maxChunkSize returns how many bytes of the body may be read at once. There is
// a limit only if the body has filters.
func (c *bodyFilterChain) maxChunkSize() int64 {
	if len(c.filters) > 0 {
		return maxFilterChunkBytes
	}
	return math.MaxInt64
}

// finalTrailers returns the trailers to pass to the filters with the last
// chunk. They are the received trailers, or an empty set to which filters can
// add.
func (c *bodyFilterChain) finalTrailers(received *header.Fields) *header.Fields {
	if received == nil && len(c.filters) > 0 {
		c.none.Reset()
		return &c.none
	}
	return received
}

// markComplete records that the whole body has passed the filters, and stores
// the resulting trailers.
func (c *bodyFilterChain) markComplete(trailers *header.Fields) {
	c.complete = true
	c.trailer = trailers
	if trailers != nil && trailers.Len() == 0 && len(c.filters) > 0 {
		c.trailer = nil
	}
}

// applyNewFilters passes the buffered bytes through the filters that were added
// after those bytes were read.
func (c *bodyFilterChain) applyNewFilters() error {
	from := c.filtersApplied
	c.filtersApplied = len(c.filters)
	if from == c.filtersApplied || (len(c.buffered) == 0 && !c.complete) {
		return nil
	}
	var trailers *header.Fields
	if c.complete {
		trailers = c.finalTrailers(c.trailer)
	}
	var out []byte // nil until a filter changes a chunk
	for done, all := 0, false; !all; {
		chunk, now := c.buffered[done:min(len(c.buffered), done+maxFilterChunkBytes)], (*header.Fields)(nil)
		all = done+len(chunk) == len(c.buffered)
		if all {
			now = trailers
		}
		changed, err := c.runFilters(from, chunk, now)
		if err != nil {
			return err
		}
		if out == nil && !message.SameSlice(changed, chunk) {
			out = append(make([]byte, 0, len(c.buffered)), c.buffered[:done]...)
		}
		if out != nil {
			out = append(out, changed...)
		}
		done += len(chunk)
	}
	if out != nil {
		c.buffered = out
	}
	if c.complete {
		c.markComplete(trailers)
	}
	return nil
}

// errNoMemory means that a body cannot be buffered, because the memory that all
// requests share for buffered bodies is used up.
var errNoMemory = filter.ErrNoMemory

// readAhead reads the body into c's buffer until the buffer holds limit bytes
// or the body ends. After each Read, it calls the function received with the
// byte count and error. The count is taken before the body filters change the
// data.
func (c *bodyFilterChain) readAhead(
	from bodyReader, limit int, budget clientBudget, received func(n int, err error),
) error {
	if err := c.applyNewFilters(); err != nil {
		return err
	}
	// The final size is unknown, or only the client's claim. The bytes are
	// therefore collected in pooled buffers and joined at the end.
	var chunks message.ChunkList
	defer chunks.Free()
	for !c.complete {
		available, all := from.Buffered()
		room := limit - len(c.buffered) - chunks.Len()
		if room <= 0 && (available > 0 || !all) {
			break
		}
		chunk, err := message.ReadChunk(func(b []byte) (int, error) {
			return from.Read(b[:min(len(b), max(room, 1))]) // without room, only EOF remains
		}, available)
		received(len(chunk.Bytes), err)
		var out []byte
		if err == nil || err == io.EOF {
			out, err = c.filterChunk(chunk.Bytes, err == io.EOF, from)
		}
		chunks.Append(out)
		chunk.Free()
		if err == nil && !c.held.resize(budget, len(c.buffered)+chunks.Cap()) {
			c.complete = false
			c.trailer = nil // the buffer lacks these chunks
			err = errNoMemory
		}
		if err != nil {
			c.truncated = true
			return err
		}
	}
	if size := len(c.buffered) + chunks.Len(); size > cap(c.buffered) {
		c.buffered = append(make([]byte, 0, size), c.buffered...)
	}
	c.buffered = chunks.AppendTo(c.buffered)
	return c.reserveBuffer(budget)
}

// reserveBuffer adjusts c's reservation to the size of its buffer. It returns
// errNoMemory if the buffer has grown by more than the budget allows.
func (c *bodyFilterChain) reserveBuffer(budget clientBudget) error {
	if !c.held.resize(budget, len(c.buffered)) {
		return errNoMemory
	}
	return nil
}

// peek returns at most limit bytes of the buffer, and reports whether they are
// the whole body.
func (c *bodyFilterChain) peek(limit int) (body []byte, complete bool) {
	return c.buffered[:min(len(c.buffered), limit)], c.complete && len(c.buffered) <= limit
}

// release clears c for the next message.
func (c *bodyFilterChain) release() {
	c.freeBuffer()
	clear(c.filters)
	c.filters = c.filters[:0]
	c.filtersApplied = 0
	c.sizeDelta = 0
	c.complete = false
	c.truncated = false
	c.filterFailed = false
	c.trailer = nil
	c.readErr = nil
	c.detached = nil
}

// freeBuffer empties c's buffer and returns its memory to the budget. It keeps
// a small buffer for reuse.
func (c *bodyFilterChain) freeBuffer() {
	c.held.release()
	if cap(c.buffered) > maxFilterChunkBytes {
		c.buffered = nil
	}
	c.buffered = c.buffered[:0]
}
