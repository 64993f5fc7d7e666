package wasm

import (
	"errors"
	"io"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// passage is a body on its way through the plugin.
type passage struct {
	s      *stream
	which  int
	from   filter.Source
	limit  int                 // on held, in bytes
	memory *filter.Reservation // for held and out
	// holdsHeaders is set while the headers wait for the plugin to release the body.
	holdsHeaders bool

	held     []byte          // the plugin wants to see more first
	coming   chan arrival    // from who reads meanwhile; nil: nobody does
	wake     <-chan struct{} // there is news of what is held; see side.wake
	out      []byte          // may go on
	trailers *header.Fields
	over     error // nil: there is more

	once sync.Once
	gone chan struct{} // closed when nobody wants the body any more
}

var _ filter.Source = (*passage)(nil)

func newPassage(s *stream, which int, from filter.Source) *passage {
	return &passage{s: s, which: which, from: from, limit: s.x.BodyLimit(), memory: s.x.Reserve(), gone: make(chan struct{})}
}

// Read implements [filter.Source].
func (b *passage) Read(p []byte) (int, error) {
	for len(b.out) == 0 {
		if b.over != nil {
			return 0, b.over
		}
		b.next(len(p))
	}
	n := copy(p, b.out)
	if b.out = b.out[n:]; len(b.out) == 0 {
		b.out = nil
		b.memory.Resize(cap(b.held))
	}
	return n, nil
}

// arrival is what a Read has given.
type arrival struct {
	piece []byte
	err   error
}

// wait waits for a piece. While the plugin holds something back, it may also let that go on before one comes: then b.out or b.over says so, and ok is false.
func (b *passage) wait(size int) (a arrival, ok bool) {
	read := func() arrival {
		piece := make([]byte, min(size, message.LargePiece))
		n, err := b.from.Read(piece)
		return arrival{piece[:n], err}
	}
	if b.coming == nil && len(b.held) == 0 && !b.holdsHeaders {
		return read(), true
	}
	if b.coming == nil {
		b.coming = make(chan arrival, 1)
		go func(to chan<- arrival) { to <- read() }(b.coming)
	}
	for {
		select {
		case a = <-b.coming:
			b.coming = nil
			return a, true
		case <-b.wake:
			held := b.holdsHeaders
			if b.hear(); len(b.out) > 0 || b.over != nil || held != b.holdsHeaders {
				return a, false
			}
		}
	}
}

// hear looks at what the plugin has said since it saw the last piece.
func (b *passage) hear() {
	s := b.s
	if !s.in.back() {
		b.over = b.failed(s.in.lost())
		return
	}
	defer s.in.leave()
	d := &s.sides[b.which]
	switch reply := s.take(); {
	case s.over:
		b.over = callout.ErrGone
	case reply != nil:
		b.over = reply
	case d.resumed:
		b.release()
		d.resumed = false
	}
}

// next reads up to size bytes and passes them to the plugin.
func (b *passage) next(size int) {
	a, ok := b.wait(size)
	if !ok {
		return
	}
	piece, err := a.piece, a.err
	n := len(piece)
	if n > 0 && err == nil {
		if more, complete := b.from.Buffered(); more == 0 && complete {
			_, err = b.from.Read(make([]byte, 1))
		}
	}
	if err != nil && err != io.EOF {
		b.over = err
		return
	}
	if err == io.EOF {
		if b.trailers = b.from.Trailer(); b.trailers == nil {
			b.trailers = &header.Fields{}
		}
	}
	if b.s.off.Load() {
		b.held = append(b.held, piece...)
		b.release()
	} else if wrong := b.show(piece, err == io.EOF); wrong != nil {
		b.over, b.held = wrong, nil
		b.memory.Resize(cap(b.out))
		return
	}
	if err == io.EOF {
		b.over = io.EOF
	}
}

func (b *passage) release() {
	if len(b.out) == 0 {
		b.out = b.held
	} else {
		b.out = append(b.out, b.held...)
	}
	b.held, b.holdsHeaders = nil, false
}

// show calls the plugin with what is held back and another piece, and with the trailers if these have come.
func (b *passage) show(piece []byte, last bool) error {
	s := b.s
	if !s.in.back() {
		b.held = append(b.held, piece...)
		return b.failed(s.in.lost())
	}
	defer s.in.leave()
	if s.over {
		return callout.ErrGone
	}
	d := &s.sides[b.which]
	if d.resumed { // since the last piece: that is for what was held back then, and not for this one
		b.release()
		d.resumed = false
	}
	if b.held = append(b.held, piece...); !b.memory.Resize(cap(b.held) + len(b.out)) {
		return new(callout.NoMemory("not enough memory to buffer the body for Wasm plugin " + s.f.plugin.name))
	}
	s.bodyBytes += len(piece)
	d.body, d.memory = &b.held, b.memory
	defer func() { d.body, d.trailers, d.resumed = nil, nil, false }()
	came := last && b.trailers.Len() > 0
	if last {
		d.trailers = b.trailers // the plugin may add some
	}
	paused, err := s.show(b.which, eventsOf[b.which].body, uint64(len(b.held)), last && !came)
	if err == nil && came && (!paused || s.f.plugin.module.has[eventsOf[b.which].trailers]) {
		paused, err = s.show(b.which, eventsOf[b.which].trailers, uint64(b.trailers.Len()), false)
	}
	if err == nil && paused && last {
		err = s.rest(b.which, func(woken <-chan struct{}) error {
			select {
			case <-woken:
				return nil
			case <-b.gone:
				return callout.ErrGone
			}
		})
		paused = false
	}
	switch reply := s.take(); {
	case errors.Is(err, callout.ErrGone):
		return err
	case err != nil:
		return b.failed(err)
	case reply != nil:
		return reply
	case paused && len(b.held) <= b.limit:
		b.wake = s.news(b.which)
	case paused:
		return new(callout.BodyTooLarge(b.which == response, b.limit, "Wasm plugin "+s.f.plugin.name))
	default:
		b.release()
	}
	return nil
}

// failed is what ends the body when the plugin has failed; nil: what is held back goes on, and so does the rest.
func (b *passage) failed(err error) error {
	if r := b.s.failed(err); r != nil {
		return r
	}
	b.release()
	return nil
}

// Buffered implements [filter.Source].
func (b *passage) Buffered() (n int, complete bool) { return len(b.out), b.over == io.EOF }

// Trailer implements [filter.Source].
func (b *passage) Trailer() *header.Fields {
	if b.trailers != nil && b.trailers.Len() == 0 {
		return nil
	}
	return b.trailers
}

// Close implements [filter.Source].
func (b *passage) Close() {
	b.once.Do(func() { close(b.gone) })
	b.from.Close()
}
