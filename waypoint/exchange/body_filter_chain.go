package exchange

import (
	"io"
	"math"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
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
// the given index, and returns their output. The argument trailers is nil
// except for the last chunk.
func (p *bodyFilterChain) runFilters(from int, chunk []byte, trailers *header.Fields) (_ []byte, err error) {
	received := len(chunk)
	for _, b := range p.filters[from:] {
		if chunk, err = b.Data(chunk, trailers); err != nil {
			p.filterFailed = true
			return nil, err
		}
	}
	p.sizeDelta += int64(len(chunk) - received)
	return chunk, nil
}

// filterChunk passes a chunk that was read from the given source through all
// body filters, and returns their output. If eof is true, it also passes the
// trailers and marks the body complete.
func (p *bodyFilterChain) filterChunk(chunk []byte, eof bool, from bodyReader) (_ []byte, err error) {
	var trailers *header.Fields
	if eof {
		trailers = p.finalTrailers(from.Trailer())
	}
	if len(p.filters) > 0 {
		chunk, err = p.runFilters(0, chunk, trailers)
	}
	if eof && err == nil {
		p.markComplete(trailers)
	}
	return chunk, err
}

// maxFilterChunkBytes is the size of the largest chunk that a body filter
// receives.
const maxFilterChunkBytes = message.LargeChunkSize

// maxChunkSize returns how many bytes of the body may be read at once. There is
// a limit only if the body has filters.
func (p *bodyFilterChain) maxChunkSize() int64 {
	if len(p.filters) > 0 {
		return maxFilterChunkBytes
	}
	return math.MaxInt64
}

// finalTrailers returns the trailers to pass to the filters with the last
// chunk. They are the received trailers, or an empty set to which filters can
// add.
func (p *bodyFilterChain) finalTrailers(received *header.Fields) *header.Fields {
	if received == nil && len(p.filters) > 0 {
		p.none.Reset()
		return &p.none
	}
	return received
}

// markComplete records that the whole body has passed the filters, and stores
// the resulting trailers.
func (p *bodyFilterChain) markComplete(trailers *header.Fields) {
	p.complete, p.trailer = true, trailers
	if trailers != nil && trailers.Len() == 0 && len(p.filters) > 0 {
		p.trailer = nil
	}
}

// applyNewFilters passes the buffered bytes through the filters that were added
// after those bytes were read.
func (p *bodyFilterChain) applyNewFilters() error {
	from := p.filtersApplied
	if p.filtersApplied = len(p.filters); from == p.filtersApplied || len(p.buffered) == 0 && !p.complete {
		return nil
	}
	var trailers *header.Fields
	if p.complete {
		trailers = p.finalTrailers(p.trailer)
	}
	var out []byte // nil until a filter changes a chunk
	for done, all := 0, false; !all; {
		chunk, now := p.buffered[done:min(len(p.buffered), done+maxFilterChunkBytes)], (*header.Fields)(nil)
		if all = done+len(chunk) == len(p.buffered); all {
			now = trailers
		}
		changed, err := p.runFilters(from, chunk, now)
		if err != nil {
			return err
		}
		if out == nil && !message.SameSlice(changed, chunk) {
			out = append(make([]byte, 0, len(p.buffered)), p.buffered[:done]...)
		}
		if out != nil {
			out = append(out, changed...)
		}
		done += len(chunk)
	}
	if out != nil {
		p.buffered = out
	}
	if p.complete {
		p.markComplete(trailers)
	}
	return nil
}

// errNoMemory means that a body cannot be buffered, because the memory that all
// requests share for buffered bodies is used up.
var errNoMemory = filter.ErrNoMemory

// readAhead reads the body into p's buffer until the buffer holds limit bytes
// or the body ends. After each Read, it calls the function received with the
// byte count and error. The count is taken before the body filters change the
// data.
func (p *bodyFilterChain) readAhead(
	from bodyReader, limit int, budget clientBudget, received func(n int, err error),
) error {
	if err := p.applyNewFilters(); err != nil {
		return err
	}
	// The final size is unknown, or only the client's claim. The bytes are
	// therefore collected in pooled buffers and joined at the end.
	var chunks message.ChunkList
	defer chunks.Free()
	for !p.complete {
		available, all := from.Buffered()
		room := limit - len(p.buffered) - chunks.Len()
		if room <= 0 && (available > 0 || !all) {
			break
		}
		chunk, err := message.ReadChunk(func(b []byte) (int, error) {
			return from.Read(b[:min(len(b), max(room, 1))]) // without room, only EOF remains
		}, available)
		received(len(chunk.Bytes), err)
		var out []byte
		if err == nil || err == io.EOF {
			out, err = p.filterChunk(chunk.Bytes, err == io.EOF, from)
		}
		chunks.Append(out)
		chunk.Free()
		if err == nil && !p.held.resize(budget, len(p.buffered)+chunks.Cap()) {
			p.complete, p.trailer = false, nil // the buffer lacks these chunks
			err = errNoMemory
		}
		if err != nil {
			p.truncated = true
			return err
		}
	}
	if size := len(p.buffered) + chunks.Len(); size > cap(p.buffered) {
		p.buffered = append(make([]byte, 0, size), p.buffered...)
	}
	p.buffered = chunks.AppendTo(p.buffered)
	return p.reserveBuffer(budget)
}

// reserveBuffer adjusts p's reservation to the size of its buffer. It returns
// errNoMemory if the buffer has grown by more than the budget allows.
func (p *bodyFilterChain) reserveBuffer(budget clientBudget) error {
	if !p.held.resize(budget, len(p.buffered)) {
		return errNoMemory
	}
	return nil
}

// peek returns at most limit bytes of the buffer, and reports whether they are
// the whole body.
func (p *bodyFilterChain) peek(limit int) (body []byte, complete bool) {
	return p.buffered[:min(len(p.buffered), limit)], p.complete && len(p.buffered) <= limit
}

// release clears p for the next message.
func (p *bodyFilterChain) release() {
	p.freeBuffer()
	clear(p.filters)
	p.filters = p.filters[:0]
	p.filtersApplied, p.sizeDelta = 0, 0
	p.complete, p.truncated, p.filterFailed = false, false, false
	p.trailer, p.readErr, p.detached = nil, nil, nil
}

// freeBuffer empties p's buffer and returns its memory to the budget. It keeps
// a small buffer for reuse.
func (p *bodyFilterChain) freeBuffer() {
	p.held.release()
	if cap(p.buffered) > maxFilterChunkBytes {
		p.buffered = nil
	}
	p.buffered = p.buffered[:0]
}
