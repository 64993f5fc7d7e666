package extproc

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// flow is a streamed body on its way: feed reads it and shows it to the service, and whoever sends the message on reads what the service makes of it.
//
// In the mode STREAMED the service says of each piece what becomes of it, and the pieces wait for that. In FULL_DUPLEX_STREAMED it has the pieces, and
// gives others. In the mode NONE the pieces pass, and only the trailers are shown.
type flow struct {
	c *conversation
	s side
	parts
	from    filter.Source
	memory  *filter.Reservation // for pieces
	sending atomic.Bool         // feed is sending a piece to the processor

	// These are guarded by conversation.mu.
	pieces []piece        // that have come, and have not been sent on
	size   int            // of them
	given  bool           // the service has some of the body, and nobody else has
	ended  bool           // all has come
	tail   *header.Fields // its trailers
	failed error          // of from
	closed bool
	// bypassed is written before the first Read, so the reader needs no lock.
	bypassed bool

	// These are the reader's.
	started  bool
	rest     []byte
	done     bool
	trailer  *header.Fields
	replaced bool // the service has given the whole message at once
}

type piece struct {
	bytes []byte
	shown bool // the service says what becomes of it
	at    time.Time
}

// maxPieces is how much of a body may wait for the service's word.
const maxPieces = 256 << 10

// flow takes the body of the current message, which must have one.
func (c *conversation) flow(s side) *flow {
	f := &flow{c: c, s: s, parts: c.mode[s], from: c.x.TakeBody(), memory: c.x.Reserve()}
	c.x.OnEnd(f.Close) // A local response may take the place of the message.
	// The data of an upgraded connection cannot be read before the upstream has
	// accepted the upgrade, so the first Read starts it.
	if s == ofAnswer || c.x.Request.Upgrade == "" {
		f.start()
	}
	return f
}

func (f *flow) start() {
	f.started = true
	go f.feed()
}

// bypass stops sending the body to the processor, and lets it pass unchanged. It
// reports whether a part of the body is lost because only the processor has it.
func (f *flow) bypass() (lost bool) {
	c := f.c
	c.mu.Lock()
	defer c.mu.Unlock()
	f.bypassed, c.ignored[f.s] = true, true
	for _, a := range c.said[f.s] {
		c.size -= queuedSize(a)
		c.memory.Grow(-queuedSize(a))
	}
	c.said[f.s] = nil
	// No response is awaited any more, so nothing else would end a blocked send.
	time.AfterFunc(c.f.timeout, func() {
		if f.sending.Load() {
			c.cancel(errLate)
		}
	})
	c.changed.Broadcast()
	return f.given
}

// lost tells whether a part of the body is lost if the service says no more.
func (f *flow) lost() bool {
	f.c.mu.Lock()
	defer f.c.mu.Unlock()
	return f.given
}

// replace makes b the body, whatever comes.
func (f *flow) replace(b []byte) { f.rest, f.done, f.replaced = b, true, true }

// feed shows the service the body as it comes.
func (f *flow) feed() {
	buf := make([]byte, 32<<10)
	for {
		n, err := 0, error(nil)
		for n < len(buf) && err == nil { // with what is there already, the end perhaps
			var m int
			m, err = f.from.Read(buf[n:])
			n += m
			if there, all := f.from.Buffered(); there == 0 && !all {
				break
			}
		}
		if n == 0 && err == nil {
			continue
		}
		if !f.show(buf[:n], err) {
			return
		}
	}
}

// show shows a piece, and with io.EOF the end. false: there is nothing more to show.
func (f *flow) show(b []byte, err error) (more bool) {
	c := f.c
	var tail *header.Fields
	if err == io.EOF {
		tail = f.from.Trailer()
	}
	c.mu.Lock()
	for f.size > maxPieces-len(b) && f.size > 0 && !f.closed {
		c.changed.Wait()
	}
	if f.closed {
		c.mu.Unlock()
		return false
	}
	if !f.memory.Resize(f.size + len(b)) {
		b, tail, err = nil, nil, new(callout.NoMemory("not enough memory to buffer the body for the external processor"))
	}
	asks := !c.over && !f.bypassed && f.body != extprocv3.ProcessingMode_NONE
	last := err == io.EOF && tail == nil
	sends := asks && (len(b) > 0 || last)
	if f.duplex() && asks {
		f.given = f.given || sends
	} else if len(b) > 0 || sends {
		f.pieces = append(f.pieces, piece{bytes: bytes.Clone(b), shown: sends, at: time.Now()})
		f.size += len(b)
	}
	f.tail, f.ended = tail, err == io.EOF
	if err != nil && err != io.EOF {
		f.failed = err
		c.gone[f.s] = c.gone[f.s] || f.duplex() // The reader waits for the processor without a timeout.
	}
	over := c.over || f.bypassed
	f.sending.Store(sends)
	defer f.sending.Store(false)
	c.changed.Broadcast()
	c.mu.Unlock()
	if sends {
		_ = c.send(c.ofBody(f.s, bytes.Clone(b), last)) // it shows where the answer is waited for
	}
	if tail != nil && f.trailers && !over {
		_ = c.send(c.ofTrailers(f.s, tail)) // as above
	}
	return err == nil
}

// Read implements [filter.Source].
func (f *flow) Read(p []byte) (int, error) {
	if !f.started {
		f.start()
	}
	for len(f.rest) == 0 {
		if f.done {
			return 0, io.EOF
		}
		if err := f.next(); err != nil {
			return 0, err
		}
	}
	n := copy(p, f.rest)
	f.rest = f.rest[n:]
	return n, nil
}

// next waits for the next piece that goes on.
func (f *flow) next() error {
	if f.duplex() && !f.bypassed && (f.lost() || !f.c.done()) {
		return f.nextGiven()
	}
	c := f.c
	c.mu.Lock()
	for len(f.pieces) == 0 && !f.ended && f.failed == nil && !f.closed {
		c.changed.Wait()
	}
	switch {
	case f.closed:
		c.mu.Unlock()
		return errOver
	case len(f.pieces) == 0 && f.failed != nil:
		c.mu.Unlock()
		return f.failed
	case len(f.pieces) == 0:
		c.mu.Unlock()
		return f.end()
	}
	p, over := f.pieces[0], c.over
	c.mu.Unlock()
	b := p.bytes
	if p.shown && !over && !f.bypassed {
		if out, err := f.obey(p); err == nil {
			b = out
		} else if err = f.fail(err); err != nil {
			return err
		}
	}
	c.mu.Lock()
	f.pieces[0] = piece{}
	f.pieces = f.pieces[1:]
	f.size -= len(p.bytes)
	f.memory.Resize(f.size)
	c.changed.Broadcast()
	c.mu.Unlock()
	f.rest = b
	return nil
}

// obey waits for what the service says of a piece, and returns what goes on in its place.
func (f *flow) obey(p piece) ([]byte, error) {
	a, err := f.c.next(f.s, max(f.c.f.timeout-time.Since(p.at), time.Nanosecond))
	if err != nil {
		return nil, err
	}
	r, err := expect(f.c, f.s, "a body", a.GetRequestBody(), a.GetResponseBody())
	if err != nil {
		return nil, err
	}
	out, changed, err := changedBody(r.GetResponse().GetBodyMutation())
	if err != nil || !changed {
		return p.bytes, err
	}
	return out, nil
}

// end waits for what the service says of the trailers.
func (f *flow) end() error {
	f.done, f.trailer = true, f.tail
	if f.tail == nil || !f.trailers || f.bypassed || f.c.done() {
		return nil
	}
	a, err := f.c.next(f.s, f.c.f.timeout)
	if err == nil {
		err = f.c.obeyTrailers(f.s, f.tail, a)
	}
	if err != nil {
		return f.fail(err)
	}
	return nil
}

// nextGiven waits for the next piece that the service gives.
func (f *flow) nextGiven() error {
	a, err := f.c.next(f.s, 0)
	if err != nil {
		f.c.mu.Lock()
		failed, closed := f.failed, f.closed
		f.c.mu.Unlock()
		switch {
		case failed != nil:
			return failed
		case closed:
			return errOver
		}
		return f.fail(err)
	}
	r, t := a.GetRequestBody(), a.GetRequestTrailers()
	if f.s == ofAnswer {
		r, t = a.GetResponseBody(), a.GetResponseTrailers()
	}
	switch given := r.GetResponse().GetBodyMutation().GetStreamedResponse(); {
	case given != nil:
		f.c.f.count("stream_msgs_received")
		f.rest, f.done = given.GetBody(), given.GetEndOfStream()
	case t != nil:
		f.done = true
		f.c.mu.Lock()
		f.trailer = f.tail
		f.c.mu.Unlock()
		if f.trailer == nil {
			f.trailer = &header.Fields{}
		}
		if err := f.c.obeyTrailers(f.s, f.trailer, a); err != nil {
			return f.fail(err)
		}
	default:
		return f.fail(spurious("FULL_DUPLEX_STREAMED requires a streamed_response"))
	}
	if f.done {
		f.c.mu.Lock()
		f.given = false
		f.c.mu.Unlock()
	}
	return nil
}

// fail says what becomes of the body after an error; nil: the rest passes as it comes.
func (f *flow) fail(err error) error {
	if r := f.c.settle(err, f.lost()); r != nil {
		return r
	}
	return nil
}

// Buffered implements [filter.Source].
func (f *flow) Buffered() (n int, complete bool) { return len(f.rest), f.done && f.trailer == nil }

// Trailer implements [filter.Source].
func (f *flow) Trailer() *header.Fields { return f.trailer }

// Close implements [filter.Source].
func (f *flow) Close() {
	c := f.c
	c.mu.Lock()
	defer c.mu.Unlock()
	f.closed = true
	if w := c.waiting[f.s]; w != nil { // the reader is the only one who may wait for this message now
		c.gone[f.s] = true
	}
	c.changed.Broadcast()
}
