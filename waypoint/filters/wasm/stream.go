package wasm

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// stream is a request in its plugin: a context, in the words of the ABI. It stays in one instance, and its fields belong to who is inside of that.
type stream struct {
	f  *httpFilter
	x  *filter.Exchange
	in *instance
	id uint32
	// sides are the request and its answer.
	sides [2]side
	// here: the request's own goroutine is inside, or waits for the plugin. Only then the exchange may be touched.
	here bool
	// seen is the record as it was when the last head went on, for events of bodies: these may come on another goroutine.
	seen *telemetry.Record
	// logging: the request is over. Both heads can be read, and nothing be changed.
	logging bool
	state   map[string]string // what set_property has set
	kept    int               // how much that was
	// added counts the bytes of headers and local responses from the plugin.
	// memory reserves them, and is nil until it is needed.
	added  int
	memory *filter.Reservation
	// bodyBytes is the size of the bodies that the plugin has seen.
	bodyBytes int
	reply     *filter.Reply
	// closed: the plugin ends the request without an answer.
	closed, over bool
	// off: the plugin has failed, and its policy lets the request go on without it. Bodies ask for that from outside.
	off atomic.Bool
	// ended is over, for the request's own goroutine.
	ended bool
}

// side is one direction of a request.
type side struct {
	head     *message.Head       // nil: it has gone on, or has not come
	trailers *header.Fields      // likewise
	passage  *passage            // carries the body; nil until it is taken
	body     *[]byte             // the piece that is on its way, or all that is held back
	memory   *filter.Reservation // for body
	status   uint32              // what the last callback returned
	resumed  bool                // the plugin has said that it goes on
	wake     chan struct{}       // there is news for who rests
}

const (
	request = iota
	response
)

var errBroken = errors.New("the plugin instance terminated and lost the request's state")

// join gives the request a context in an instance that the caller is inside of.
func (s *stream) join(in *instance) error {
	in.lastID++
	s.in, s.id = in, in.lastID
	in.streams[s.id] = s
	_, err := in.run(s, onContextCreate, uint64(s.id), rootID)
	return err
}

// back gets into the request's instance. If that is broken the request begins anew in another one: that sees the request's head again, and nothing comes of what it does
// with it. The stream from before stays with the bodies that know it.
func (s *stream) back() (*stream, error) {
	if s.in.back() {
		s.here = true
		return s, nil
	}
	in, err := s.f.plugin.enter()
	if err != nil {
		return s, err
	}
	anew := &stream{f: s.f, x: s.x, here: true}
	if err = anew.join(in); err == nil && s.x.Request != nil {
		head := &message.Head{}
		head.CopyFrom(s.x.Request)
		anew.sides[request].head = head
		_, err = in.run(anew, onRequestHeaders, uint64(anew.id), lines0(head), 1)
		anew.sides[request], anew.reply, anew.closed = side{}, nil, false
	}
	if err != nil {
		in.leave()
		return s, err
	}
	s.x.SetLocal(s.f, anew)
	s.x.OnEnd(anew.end)
	return anew, nil
}

// lines0 counts those of a head, as plugins are told.
func lines0(h *message.Head) (n uint64) {
	for _, p := range [...]string{h.Authority, h.Path, h.Method, h.Scheme, h.Upgrade, h.Connection} {
		if p != "" {
			n++
		}
	}
	if h.Status != 0 {
		n++
	}
	return n + uint64(h.Fields.Len()) //nolint:gosec // never negative
}

// show tells the plugin of a part of one side, which has that size. paused: it holds that back, and has sent no answer.
func (s *stream) show(which int, e event, size uint64, last bool) (paused bool, err error) {
	end := uint64(0)
	if last {
		end = 1
	}
	result, err := s.in.run(s, e, uint64(s.id), size, end)
	s.sides[which].status = result
	return result != 0 && s.reply == nil && !s.sides[which].resumed, err
}

// heads shows the plugin a head, and waits if it wants to.
func (s *stream) heads(which int, h *message.Head) error {
	d := &s.sides[which]
	d.head, d.resumed = h, false
	paused, err := s.show(which, eventsOf[which].head, lines0(h), !s.x.HasBody())
	switch {
	case !paused:
	case d.status == statusStopIteration && s.f.plugin.stopIteration && s.x.HasBody() && s.x.Request.Upgrade == "":
		err = s.readWhilePaused(which)
	default:
		err = s.rest(which, func(woken <-chan struct{}) error { return callout.Await(s.x, woken) })
	}
	d.head, d.resumed = nil, false
	return err
}

// statusStopIteration is the result of a headers callback that pauses only the
// headers, if allow_on_headers_stop_iteration is set.
const statusStopIteration = 1

// takeBody routes the body of the current message through the plugin.
func (s *stream) takeBody(which int) *passage {
	d := &s.sides[which]
	if d.passage == nil {
		if s.memory == nil {
			s.memory = s.x.Reserve() // Body callbacks cannot touch the exchange.
		}
		d.passage = newPassage(s, which, s.x.TakeBody())
	}
	return d.passage
}

// readWhilePaused passes the body to the plugin while the headers are paused. It
// returns when the plugin lets the message continue, or ends it.
func (s *stream) readWhilePaused(which int) error {
	b := s.takeBody(which)
	b.holdsHeaders, b.wake = true, s.news(which)
	if !s.x.OnGone(b.Close) {
		return callout.ErrGone
	}
	defer s.x.OnGone(nil)
	s.in.leave()
	for b.holdsHeaders && b.over == nil {
		b.next(message.LargePiece)
	}
	s.in.gate.enter()
	if reply, ok := errors.AsType[*filter.Reply](b.over); ok {
		s.reply = reply
	} else if b.holdsHeaders && which == response {
		// The plugin has not approved the headers, so they must not be sent.
		s.reply = &filter.Reply{
			Status: http.StatusBadGateway, Details: "wasm_response_aborted", Cause: failures.CutOff, Why: b.over.Error(),
		}
	} else if b.holdsHeaders {
		return callout.ErrGone
	}
	return nil
}

// rest leaves the instance until the plugin says that this side goes on, or ends the request; until the instance breaks, or wait ends with an error.
func (s *stream) rest(which int, wait func(woken <-chan struct{}) error) error {
	d := &s.sides[which]
	woken := s.news(which)
	for !d.resumed && !s.closed && s.reply == nil { // news may be for the other side, or from before
		if s.in.broken.Load() {
			return s.in.lost()
		}
		s.in.leave()
		err := wait(woken)
		s.in.gate.enter()
		if err != nil {
			return err
		}
	}
	return nil
}

// news returns what tells of news for one side, to who is inside.
func (s *stream) news(which int) <-chan struct{} {
	if s.sides[which].wake == nil {
		s.sides[which].wake = make(chan struct{}, 1)
	}
	return s.sides[which].wake
}

// wakeUp tells those who rest that there is news.
func (s *stream) wakeUp() {
	for i := range s.sides {
		select {
		case s.sides[i].wake <- struct{}{}:
		default: // nobody rests, or somebody has been told
		}
	}
}

// Request implements [filter.HTTP].
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := &stream{f: f, x: x, here: true}
	in, err := f.plugin.enter()
	if err != nil {
		return s.settle(nil, err)
	}
	if err = s.join(in); err == nil {
		x.SetLocal(f, s)
		x.OnEnd(s.end)
		err = s.heads(request, x.Request)
	}
	if err != nil {
		x.SetLocal(f, nil) // the answer is the proxy's own: to see that, the plugin would see again what it has failed at
	}
	return s.sendOn(request, err)
}

// sendOn leaves the instance when the plugin is through with a head, or has failed at it. The body follows through the plugin, if that wants to see it.
func (s *stream) sendOn(which int, err error) filter.Action {
	reply, has, e := s.take(), &s.f.plugin.module.has, eventsOf[which]
	if err == nil && reply == nil && s.x.HasBody() && (has[e.body] || has[e.trailers] || s.sides[which].passage != nil) {
		s.remember()
		s.x.GiveBody(s.takeBody(which))
	}
	s.here = false
	s.in.leave()
	return s.settle(reply, err)
}

// settle says what becomes of the message after the plugin's answer, or its error.
func (s *stream) settle(reply *filter.Reply, err error) filter.Action {
	if errors.Is(err, callout.ErrGone) {
		return filter.Abandon
	}
	if err != nil {
		reply = s.failed(err)
	}
	if reply != nil {
		return s.x.Reply(*reply)
	}
	return filter.Continue
}

// record is the request's, with the answer's head if the plugin is looking at that: the record itself has it only when it has been sent.
func (s *stream) record() *telemetry.Record {
	h := s.x.Response
	if h == nil || s.logging {
		return s.x.Record
	}
	r := *s.x.Record
	r.ResponseCode, r.ResponseHeaders = h.Status, h
	return &r
}

// remember keeps a copy of the record for the events of a body.
func (s *stream) remember() {
	copyOf := func(h *message.Head) *message.Head {
		out := &message.Head{}
		out.CopyFrom(h)
		return out
	}
	seen := *s.record()
	seen.RequestHeaders, seen.Metadata, seen.FilterState = copyOf(s.x.Request), nil, nil
	if s.x.Response != nil {
		seen.ResponseHeaders = copyOf(s.x.Response)
	}
	s.seen = &seen
}

// take returns the answer of a request that the plugin has ended: its own, or one for a request that it has closed without any.
func (s *stream) take() (r *filter.Reply) {
	if r, s.reply = s.reply, nil; r == nil && s.closed {
		r = answered(s.f.plugin, http.StatusServiceUnavailable, "wasm_close_stream", "", nil, 14)
	}
	return r
}

// Response implements [filter.Responder].
func (f *httpFilter) Response(x *filter.Exchange) {
	s, _ := x.Local(f).(*stream)
	if s == nil || s.off.Load() {
		return
	}
	s, err := s.back()
	if err != nil {
		s.settle(nil, err)
		return
	}
	s.sendOn(response, s.heads(response, x.Response))
}

// Finish implements [filter.Finisher]: the plugin may log the request.
func (f *httpFilter) Finish(x *filter.Exchange) {
	s, _ := x.Local(f).(*stream)
	if s == nil {
		return
	}
	x.SetLocal(f, nil)
	s.finish(true)
}

// end is called for a request that has only been asked about, too.
func (s *stream) end() { s.finish(false) }

func (s *stream) finish(log bool) {
	if s.ended {
		return
	}
	s.ended = true
	if !s.in.back() { // what it knew of the request is lost anyway
		return
	}
	defer s.in.leave()
	s.over, s.here, s.logging = true, true, true
	for _, e := range []event{onLog, onDone, onDelete} {
		if e == onLog && !log {
			continue
		}
		if _, err := s.in.run(s, e, uint64(s.id)); err != nil {
			s.f.plugin.mistake(err)
			break
		}
	}
	s.here = false
	delete(s.in.streams, s.id)
}

// failed is the answer to a request at which the plugin has failed; nil: by its policy the request goes on without it.
func (s *stream) failed(err error) *filter.Reply {
	f := s.f
	f.plugin.mistake(err)
	if f.open && !isLimit(err) {
		s.off.Store(true)
		return nil
	}
	return &filter.Reply{
		Status: http.StatusServiceUnavailable, Details: "wasm_fail_stream", GRPC: telemetry.GRPC(14), Cause: failures.FilterFailed,
		Why: "Wasm plugin " + f.plugin.name + " failed: " + err.Error(),
	}
}

// answered is the reply that a plugin sends in the place of the endpoint.
func answered(p *plugin, status int, details, body string, headers []string, grpc uint32) *filter.Reply {
	r := &filter.Reply{
		Status: status, Body: body, Details: strings.Join(strings.Fields(details), "_"), Headers: headers, Cause: failures.ConfiguredAnswer, Why: "Wasm plugin " + p.name + " sent the response",
	}
	if r.Details == "" {
		r.Details = "wasm_local_response"
	}
	if grpc <= 16 {
		r.GRPC = telemetry.GRPC(grpc)
	}
	return r
}
