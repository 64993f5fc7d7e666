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
type passage struct {
	list []filter.Body
	// none are the trailers of a message that has none: a filter may add some.
	none header.Fields

	// kept is what has been read of the body and may still be needed: for a filter that wants to see it before anything is sent, or for
	// another attempt. It has passed the first few of list.
	kept     []byte
	passed   int
	complete bool           // all of the body has been read
	cut      bool           // a filter has ended it
	trailer  *header.Fields // after the filters; nil: there are none
	held     int64          // of Env.Budget

	changed int64   // by how much filters have made the body longer
	failed  error   // of reading ahead in an answer
	detour  *detour // by filters that have taken the body; nil: none has
}

// source is what a body is read from: the peer's stream, or what a filter gives in its place.
type source interface {
	Read(p []byte) (int, error)
	Buffered() (n int, complete bool)
	Trailer() *header.Fields
}

// pass gives a piece to those of list from the given one on, and returns what is left of it. trailers is nil until the last piece.
func (p *passage) pass(from int, piece []byte, trailers *header.Fields) (_ []byte, err error) {
	came := len(piece)
	for _, b := range p.list[from:] {
		if piece, err = b.Data(piece, trailers); err != nil {
			p.cut = true
			return nil, err
		}
	}
	p.changed += int64(len(piece) - came)
	return piece, nil
}

// through gives what a Read of from has given to all filters, and returns what is left of it. eof: the body ends with it.
func (p *passage) through(piece []byte, eof bool, from source) (_ []byte, err error) {
	var trailers *header.Fields
	if eof {
		trailers = p.last(from.Trailer())
	}
	if len(p.list) > 0 {
		piece, err = p.pass(0, piece, trailers)
	}
	if eof && err == nil {
		p.end(trailers)
	}
	return piece, err
}

// copySize is the most that a filter gets at a time.
const copySize = message.LargePiece

// longest is how much of the body is taken at a time.
func (p *passage) longest() int64 {
	if len(p.list) > 0 {
		return copySize
	}
	return math.MaxInt64
}

// last is what pass gets with the last piece: the trailers that came, or room for some.
func (p *passage) last(came *header.Fields) *header.Fields {
	if came == nil && len(p.list) > 0 {
		p.none.Reset()
		return &p.none
	}
	return came
}

// end notes the trailers that are left when all of the body has passed.
func (p *passage) end(trailers *header.Fields) {
	p.complete, p.trailer = true, trailers
	if trailers != nil && trailers.Len() == 0 && len(p.list) > 0 {
		p.trailer = nil
	}
}

// catchUp makes what is kept pass the filters that have joined since it was read.
func (p *passage) catchUp() error {
	from := p.passed
	if p.passed = len(p.list); from == p.passed || len(p.kept) == 0 && !p.complete {
		return nil
	}
	var trailers *header.Fields
	if p.complete {
		trailers = p.last(p.trailer)
	}
	var out []byte // nil: nothing has changed so far
	for done, all := 0, false; !all; {
		piece, now := p.kept[done:min(len(p.kept), done+copySize)], (*header.Fields)(nil)
		if all = done+len(piece) == len(p.kept); all {
			now = trailers
		}
		changed, err := p.pass(from, piece, now)
		if err != nil {
			return err
		}
		if out == nil && !message.Same(changed, piece) {
			out = append(make([]byte, 0, len(p.kept)), p.kept[:done]...)
		}
		if out != nil {
			out = append(out, changed...)
		}
		done += len(piece)
	}
	if out != nil {
		p.kept = out
	}
	if p.complete {
		p.end(trailers)
	}
	return nil
}

// firstAhead is how much room a body gets at first that a filter wants to see.
const firstAhead = 4 << 10

// errNoRoom: all exchanges together hold as much of bodies as there may be.
var errNoRoom = filter.ErrNoMemory

// readAhead reads from a stream until so many bytes are kept, or all. came is told what each Read has given, before filters change it.
func (p *passage) readAhead(from source, limit int, budget *h2.Budget, came func(n int, err error)) error {
	if err := p.catchUp(); err != nil {
		return err
	}
	for !p.complete {
		there, all := from.Buffered()
		full := len(p.kept) >= limit
		if full && (there > 0 || !all) {
			break
		}
		most := max(limit-len(p.kept), 1) // of a full one only the end is left
		piece, err := message.ReadPiece(func(b []byte) (int, error) { return from.Read(b[:min(len(b), most)]) }, there)
		came(len(piece.Bytes), err)
		err = p.keep(piece.Bytes, err, from, budget)
		piece.Free()
		if err != nil {
			return err
		}
	}
	return nil
}

// keep adds what a Read has given to what is kept, and notes the body's end.
func (p *passage) keep(piece []byte, err error, from source, budget *h2.Budget) error {
	if err != nil && err != io.EOF {
		return err
	}
	if piece, err = p.through(piece, err == io.EOF, from); err != nil {
		return err
	}
	if need := len(p.kept) + len(piece); need > cap(p.kept) {
		// Counted twice, since who asks for the body makes a message of it.
		size := max(2*cap(p.kept), firstAhead, need)
		more := 2*int64(size) - p.held
		if !budget.Hold(more) {
			p.complete, p.trailer = false, nil // what is kept is not all of it
			return errNoRoom
		}
		p.held += more
		p.kept = append(make([]byte, 0, size), p.kept...)
	}
	p.kept = append(p.kept, piece...)
	return nil
}

// seen is what a filter gets to see of what is kept.
func (p *passage) seen(limit int) (body []byte, complete bool) {
	return p.kept[:min(len(p.kept), limit)], p.complete && len(p.kept) <= limit
}

// release empties p, and keeps some of its memory for the next message.
func (p *passage) release(budget *h2.Budget) {
	p.unhold(budget)
	clear(p.list)
	if cap(p.kept) > copySize {
		p.kept = nil
	}
	p.list, p.kept, p.passed, p.complete, p.trailer, p.changed, p.cut, p.failed, p.detour = p.list[:0], p.kept[:0], 0, false, nil, 0, false, nil, nil
}

// unhold gives back what keep took from the budget.
func (p *passage) unhold(budget *h2.Budget) {
	if p.held > 0 {
		budget.Release(p.held)
		p.held = 0
	}
}
