package exchange

import (
	"io"
	"math"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// passage is the way of one message's body through the filters that asked for it. A piece passes all of them before the next one is read.
type bodyFilterChain struct {
	filters []filter.BodyFilter
	// none are the trailers of a message that has none: a filter may add some.
	none header.Fields

	// kept is what has been read of the body and may still be needed: for a filter that wants to see it before anything is sent, or for
	// another attempt. It has passed the first few of list.
	buffered       []byte
	filtersApplied int
	complete       bool           // all of the body has been read
	filterFailed   bool           // a filter has ended it
	trailer        *header.Fields // after the filters; nil: there are none
	reservedBytes  int64          // of Env.Budget

	sizeDelta int64         // by how much filters have made the body longer
	readErr   error         // of reading ahead in an answer
	detached  *detachedBody // by filters that have taken the body; nil: none has
}

// source is what a body is read from: the peer's stream, or what a filter gives in its place.
type bodyReader interface {
	Read(p []byte) (int, error)
	Buffered() (n int, complete bool)
	Trailer() *header.Fields
}

// pass gives a piece to those of list from the given one on, and returns what is left of it. trailers is nil until the last piece.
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

// through gives what a Read of from has given to all filters, and returns what is left of it. eof: the body ends with it.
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

// copySize is the most that a filter gets at a time.
const maxFilterChunk = message.LargeChunkSize

// longest is how much of the body is taken at a time.
func (p *bodyFilterChain) maxChunkSize() int64 {
	if len(p.filters) > 0 {
		return maxFilterChunk
	}
	return math.MaxInt64
}

// last is what pass gets with the last piece: the trailers that came, or room for some.
func (p *bodyFilterChain) finalTrailers(received *header.Fields) *header.Fields {
	if received == nil && len(p.filters) > 0 {
		p.none.Reset()
		return &p.none
	}
	return received
}

// end notes the trailers that are left when all of the body has passed.
func (p *bodyFilterChain) markComplete(trailers *header.Fields) {
	p.complete, p.trailer = true, trailers
	if trailers != nil && trailers.Len() == 0 && len(p.filters) > 0 {
		p.trailer = nil
	}
}

// catchUp makes what is kept pass the filters that have joined since it was read.
func (p *bodyFilterChain) filterBuffered() error {
	from := p.filtersApplied
	if p.filtersApplied = len(p.filters); from == p.filtersApplied || len(p.buffered) == 0 && !p.complete {
		return nil
	}
	var trailers *header.Fields
	if p.complete {
		trailers = p.finalTrailers(p.trailer)
	}
	var out []byte // nil: nothing has changed so far
	for done, all := 0, false; !all; {
		chunk, now := p.buffered[done:min(len(p.buffered), done+maxFilterChunk)], (*header.Fields)(nil)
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

// firstAhead is how much room a body gets at first that a filter wants to see.
const initialBufferSize = 4 << 10

// errNoRoom: all exchanges together hold as much of bodies as there may be.
var errNoMemory = filter.ErrNoMemory

// readAhead reads from a stream until so many bytes are kept, or all. came is told what each Read has given, before filters change it.
func (p *bodyFilterChain) readAhead(
	from bodyReader, limit int, budget *h2.Budget, received func(n int, err error),
) error {
	if err := p.filterBuffered(); err != nil {
		return err
	}
	for !p.complete {
		available, all := from.Buffered()
		full := len(p.buffered) >= limit
		if full && (available > 0 || !all) {
			break
		}
		maxRead := max(limit-len(p.buffered), 1) // of a full one only the end is left
		chunk, err := message.ReadChunk(func(b []byte) (int, error) {
			return from.Read(b[:min(len(b), maxRead)])
		}, available)
		received(len(chunk.Bytes), err)
		err = p.bufferChunk(chunk.Bytes, err, from, budget)
		chunk.Free()
		if err != nil {
			return err
		}
	}
	return nil
}

// keep adds what a Read has given to what is kept, and notes the body's end.
func (p *bodyFilterChain) bufferChunk(chunk []byte, err error, from bodyReader, budget *h2.Budget) error {
	if err != nil && err != io.EOF {
		return err
	}
	if chunk, err = p.filterChunk(chunk, err == io.EOF, from); err != nil {
		return err
	}
	if need := len(p.buffered) + len(chunk); need > cap(p.buffered) {
		// Counted twice, since who asks for the body makes a message of it.
		size := max(2*cap(p.buffered), initialBufferSize, need)
		more := 2*int64(size) - p.reservedBytes
		if !budget.Hold(more) {
			p.complete, p.trailer = false, nil // what is kept is not all of it
			return errNoMemory
		}
		p.reservedBytes += more
		p.buffered = append(make([]byte, 0, size), p.buffered...)
	}
	p.buffered = append(p.buffered, chunk...)
	return nil
}

// seen is what a filter gets to see of what is kept.
func (p *bodyFilterChain) peek(limit int) (body []byte, complete bool) {
	return p.buffered[:min(len(p.buffered), limit)], p.complete && len(p.buffered) <= limit
}

// release empties p, and keeps some of its memory for the next message.
func (p *bodyFilterChain) release(budget *h2.Budget) {
	p.releaseBudget(budget)
	clear(p.filters)
	if cap(p.buffered) > maxFilterChunk {
		p.buffered = nil
	}
	p.filters, p.buffered, p.filtersApplied, p.complete, p.trailer, p.sizeDelta, p.filterFailed, p.readErr, p.detached = p.filters[:0], p.buffered[:0], 0, false, nil, 0, false, nil, nil
}

// unhold gives back what keep took from the budget.
func (p *bodyFilterChain) releaseBudget(budget *h2.Budget) {
	if p.reservedBytes > 0 {
		budget.Release(p.reservedBytes)
		p.reservedBytes = 0
	}
}
