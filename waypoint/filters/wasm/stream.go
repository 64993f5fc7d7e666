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
type streamContext struct {
	f        *httpFilter
	x        *filter.Exchange
	instance *instance
	id       uint32
	// sides are the request and its answer.
	messages [2]messageState
	// here: the request's own goroutine is inside, or waits for the plugin. Only then the exchange may be touched.
	ownsExchange bool
	// seen is the record as it was when the last head went on, for events of bodies: these may come on another goroutine.
	recordSnapshot *telemetry.Record
	// logging: the request is over. Both heads can be read, and nothing be changed.
	logging       bool
	properties    map[string]string // what set_property has set
	propertyBytes int               // how much that was
	// added counts the bytes of headers and local responses from the plugin.
	// memory reserves them, and is nil until it is needed.
	addedBytes int
	memory     *filter.Reservation
	// bodyBytes is the size of the bodies that the plugin has seen.
	bodyBytes int
	reply     *filter.Reply
	// closed: the plugin ends the request without an answer.
	closeRequested, finished bool
	// off: the plugin has failed, and its policy lets the request go on without it. Bodies ask for that from outside.
	bypassed atomic.Bool
	// ended is over, for the request's own goroutine.
	finishCalled bool
}

// side is one direction of a request.
type messageState struct {
	head       *message.Head       // nil: it has gone on, or has not come
	trailers   *header.Fields      // likewise
	pluginBody *pluginBody         // carries the body; nil until it is taken
	body       *[]byte             // the piece that is on its way, or all that is held back
	memory     *filter.Reservation // for body
	lastStatus uint32              // what the last callback returned
	resumed    bool                // the plugin has said that it goes on
	wake       chan struct{}       // there is news for who rests
}

const (
	dirRequest = iota
	dirResponse
)

var errInstanceTerminated = errors.New("the plugin instance terminated and lost the request's state")

// join gives the request a context in an instance that the caller is inside of.
func (s *streamContext) createContext(in *instance) error {
	in.lastContextID++
	s.instance, s.id = in, in.lastContextID
	in.streams[s.id] = s
	_, err := in.invoke(s, onContextCreate, uint64(s.id), rootContextID)
	return err
}

// back gets into the request's instance. If that is broken the request begins anew in another one: that sees the request's head again, and nothing comes of what it does
// with it. The stream from before stays with the bodies that know it.
func (s *streamContext) lockOrMigrate() (*streamContext, error) {
	if s.instance.lockIfHealthy() {
		s.ownsExchange = true
		return s, nil
	}
	in, err := s.f.plugin.acquireInstance()
	if err != nil {
		return s, err
	}
	migrated := &streamContext{f: s.f, x: s.x, ownsExchange: true}
	if err = migrated.createContext(in); err == nil && s.x.Request != nil {
		head := &message.Head{}
		head.CopyFrom(s.x.Request)
		migrated.messages[dirRequest].head = head
		_, err = in.invoke(migrated, onRequestHeaders, uint64(migrated.id), countHeaders(head), 1)
		migrated.messages[dirRequest], migrated.reply, migrated.closeRequested = messageState{}, nil, false
	}
	if err != nil {
		in.unlock()
		return s, err
	}
	s.x.SetLocal(s.f, migrated)
	s.x.OnEnd(migrated.end)
	return migrated, nil
}

// lines0 counts those of a head, as plugins are told.
func countHeaders(h *message.Head) (n uint64) {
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
func (s *streamContext) invokeCallback(
	direction int, e pluginCallback, size uint64, last bool,
) (paused bool, err error) {
	end := uint64(0)
	if last {
		end = 1
	}
	result, err := s.instance.invoke(s, e, uint64(s.id), size, end)
	s.messages[direction].lastStatus = result
	return result != 0 && s.reply == nil && !s.messages[direction].resumed, err
}

// heads shows the plugin a head, and waits if it wants to.
func (s *streamContext) processHeaders(direction int, h *message.Head) error {
	d := &s.messages[direction]
	d.head, d.resumed = h, false
	paused, err := s.invokeCallback(direction, messageCallbacks[direction].head, countHeaders(h), !s.x.HasBody())
	switch {
	case !paused:
	case d.lastStatus == statusStopIteration && s.f.plugin.allowStopIteration && s.x.HasBody() &&
		s.x.Request.Upgrade == "":
		err = s.readWhilePaused(direction)
	default:
		err = s.waitForResume(direction, func(woken <-chan struct{}) error { return callout.WaitFor(s.x, woken) })
	}
	d.head, d.resumed = nil, false
	return err
}

// statusStopIteration is the result of a headers callback that pauses only the
// headers, if allow_on_headers_stop_iteration is set.
const statusStopIteration = 1

// takeBody routes the body of the current message through the plugin.
func (s *streamContext) takeBody(direction int) *pluginBody {
	d := &s.messages[direction]
	if d.pluginBody == nil {
		if s.memory == nil {
			s.memory = s.x.Reserve() // Body callbacks cannot touch the exchange.
		}
		d.pluginBody = newPluginBody(s, direction, s.x.TakeBody())
	}
	return d.pluginBody
}

// readWhilePaused passes the body to the plugin while the headers are paused. It
// returns when the plugin lets the message continue, or ends it.
func (s *streamContext) readWhilePaused(direction int) error {
	b := s.takeBody(direction)
	b.holdsHeaders, b.wake = true, s.wakeChannel(direction)
	if !s.x.OnAbort(b.Close) {
		return callout.ErrAborted
	}
	defer s.x.OnAbort(nil)
	s.instance.unlock()
	for b.holdsHeaders && b.err == nil {
		b.processNextChunk(message.LargeChunkSize)
	}
	s.instance.mu.lock()
	if reply, ok := errors.AsType[*filter.Reply](b.err); ok {
		s.reply = reply
	} else if b.holdsHeaders && direction == dirResponse {
		// The plugin has not approved the headers, so they must not be sent.
		s.reply = &filter.Reply{
			Status: http.StatusBadGateway, Details: "wasm_response_aborted", Cause: failures.CutOff,
			Reason: b.err.Error(),
		}
	} else if b.holdsHeaders {
		return callout.ErrAborted
	}
	return nil
}

// rest leaves the instance until the plugin says that this side goes on, or ends the request; until the instance breaks, or wait ends with an error.
func (s *streamContext) waitForResume(direction int, wait func(woken <-chan struct{}) error) error {
	d := &s.messages[direction]
	woken := s.wakeChannel(direction)
	for !d.resumed && !s.closeRequested && s.reply == nil { // news may be for the other side, or from before
		if s.instance.broken.Load() {
			return s.instance.terminatedError()
		}
		s.instance.unlock()
		err := wait(woken)
		s.instance.mu.lock()
		if err != nil {
			return err
		}
	}
	return nil
}

// news returns what tells of news for one side, to who is inside.
func (s *streamContext) wakeChannel(direction int) <-chan struct{} {
	if s.messages[direction].wake == nil {
		s.messages[direction].wake = make(chan struct{}, 1)
	}
	return s.messages[direction].wake
}

// wakeUp tells those who rest that there is news.
func (s *streamContext) wakeUp() {
	for i := range s.messages {
		select {
		case s.messages[i].wake <- struct{}{}:
		default: // nobody rests, or somebody has been told
		}
	}
}

// Request implements [filter.HTTP].
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := &streamContext{f: f, x: x, ownsExchange: true}
	in, err := f.plugin.acquireInstance()
	if err != nil {
		return s.filterAction(nil, err)
	}
	if err = s.createContext(in); err == nil {
		x.SetLocal(f, s)
		x.OnEnd(s.end)
		err = s.processHeaders(dirRequest, x.Request)
	}
	if err != nil {
		x.SetLocal(f, nil) // the answer is the proxy's own: to see that, the plugin would see again what it has failed at
	}
	return s.finishHeaders(dirRequest, err)
}

// sendOn leaves the instance when the plugin is through with a head, or has failed at it. The body follows through the plugin, if that wants to see it.
func (s *streamContext) finishHeaders(direction int, err error) filter.Action {
	reply, has, e := s.takeReply(), &s.f.plugin.module.hasCallback, messageCallbacks[direction]
	if err == nil && reply == nil && s.x.HasBody() &&
		(has[e.body] || has[e.trailers] || s.messages[direction].pluginBody != nil) {
		s.snapshotRecord()
		s.x.SetBodySource(s.takeBody(direction))
	}
	s.ownsExchange = false
	s.instance.unlock()
	return s.filterAction(reply, err)
}

// settle says what becomes of the message after the plugin's answer, or its error.
func (s *streamContext) filterAction(reply *filter.Reply, err error) filter.Action {
	if errors.Is(err, callout.ErrAborted) {
		return filter.Abandon
	}
	if err != nil {
		reply = s.failureReply(err)
	}
	if reply != nil {
		return s.x.Reply(*reply)
	}
	return filter.Continue
}

// record is the request's, with the answer's head if the plugin is looking at that: the record itself has it only when it has been sent.
func (s *streamContext) record() *telemetry.Record {
	h := s.x.Response
	if h == nil || s.logging {
		return s.x.Record
	}
	r := *s.x.Record
	r.ResponseCode, r.ResponseHeaders = h.Status, h
	return &r
}

// remember keeps a copy of the record for the events of a body.
func (s *streamContext) snapshotRecord() {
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
	s.recordSnapshot = &seen
}

// take returns the answer of a request that the plugin has ended: its own, or one for a request that it has closed without any.
func (s *streamContext) takeReply() (r *filter.Reply) {
	if r, s.reply = s.reply, nil; r == nil && s.closeRequested {
		r = newLocalReply(s.f.plugin, http.StatusServiceUnavailable, "wasm_close_stream", "", nil, 14)
	}
	return r
}

// Response implements [filter.Responder].
func (f *httpFilter) Response(x *filter.Exchange) {
	s, _ := x.Local(f).(*streamContext)
	if s == nil || s.bypassed.Load() {
		return
	}
	s, err := s.lockOrMigrate()
	if err != nil {
		s.filterAction(nil, err)
		return
	}
	s.finishHeaders(dirResponse, s.processHeaders(dirResponse, x.Response))
}

// Finish implements [filter.Finisher]: the plugin may log the request.
func (f *httpFilter) Finish(x *filter.Exchange) {
	s, _ := x.Local(f).(*streamContext)
	if s == nil {
		return
	}
	x.SetLocal(f, nil)
	s.finish(true)
}

// end is called for a request that has only been asked about, too.
func (s *streamContext) end() { s.finish(false) }

func (s *streamContext) finish(log bool) {
	if s.finishCalled {
		return
	}
	s.finishCalled = true
	if !s.instance.lockIfHealthy() { // what it knew of the request is lost anyway
		return
	}
	defer s.instance.unlock()
	s.finished, s.ownsExchange, s.logging = true, true, true
	for _, e := range []pluginCallback{onLog, onDone, onDelete} {
		if e == onLog && !log {
			continue
		}
		if _, err := s.instance.invoke(s, e, uint64(s.id)); err != nil {
			s.f.plugin.reportError(err)
			break
		}
	}
	s.ownsExchange = false
	delete(s.instance.streams, s.id)
}

// failed is the answer to a request at which the plugin has failed; nil: by its policy the request goes on without it.
func (s *streamContext) failureReply(err error) *filter.Reply {
	f := s.f
	f.plugin.reportError(err)
	if f.failOpen && !isLimitError(err) {
		s.bypassed.Store(true)
		return nil
	}
	return &filter.Reply{
		Status: http.StatusServiceUnavailable, Details: "wasm_fail_stream", GRPCStatus: telemetry.GRPC(14),
		Cause:  failures.FilterFailed,
		Reason: "Wasm plugin " + f.plugin.name + " failed: " + err.Error(),
	}
}

// answered is the reply that a plugin sends in the place of the endpoint.
func newLocalReply(p *plugin, status int, details, body string, headers []string, grpc uint32) *filter.Reply {
	r := &filter.Reply{
		Status: status, Body: body, Details: strings.Join(strings.Fields(details), "_"), Headers: headers,
		Cause: failures.ConfiguredAnswer, Reason: "Wasm plugin " + p.name + " sent the response",
	}
	if r.Details == "" {
		r.Details = "wasm_local_response"
	}
	if grpc <= 16 {
		r.GRPCStatus = telemetry.GRPC(grpc)
	}
	return r
}
