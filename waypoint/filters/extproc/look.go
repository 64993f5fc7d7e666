package extproc

import (
	"errors"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// look shows the service a message, as far as its mode says, and does what it wants.
func (c *conversation) look(s side, h *message.Head) filter.Action {
	c.describe(s)
	if c.f.observes {
		return c.observe(s, h)
	}
	hasBody := c.x.HasBody()
	if p := c.mode[s]; h.Upgrade != "" && !p.streamed() {
		hasBody = false // what follows such a head has no end
	}
	p := &c.mode[s]
	var early *flow
	if p.head {
		begin := func() {
			if early == nil && hasBody && (p.duplex() || c.f.early && p.streamed()) {
				early = c.flow(s)
			}
		}
		a, err := c.ask(s, c.ofHead(s, h, !hasBody), begin)
		replaced := false
		if err == nil {
			replaced, err = c.obeyHead(s, h, a, early)
		}
		if action := c.after(err, early != nil && early.lost()); action != filter.Continue || replaced {
			return action
		}
	}
	if h.Upgrade != "" && !p.streamed() && early == nil {
		hasBody = false // The processor has overridden the mode.
	}
	if !hasBody || c.done() && early == nil {
		return filter.Continue
	}
	if p.body != extprocv3.ProcessingMode_NONE && !c.f.keepLength && (p.body != extprocv3.ProcessingMode_BUFFERED || !p.head) {
		h.Fields.Del(header.ContentLength) // the service may change how long the body is
	}
	switch {
	case early != nil:
		c.x.GiveBody(early)
	case p.streamed(), p.body == extprocv3.ProcessingMode_NONE && p.trailers:
		c.x.GiveBody(c.flow(s))
	case p.body != extprocv3.ProcessingMode_NONE:
		return c.whole(s, h)
	}
	return filter.Continue
}

// after says what becomes of the message when the request's goroutine has asked about a part of it. given is that of settle.
func (c *conversation) after(err error, given bool) filter.Action {
	if errors.Is(err, callout.ErrGone) {
		return filter.Abandon
	}
	if err != nil {
		if r := c.settle(err, given); r != nil {
			return c.x.Reply(*r)
		}
	}
	return filter.Continue
}

// describe notes what the service is told beside the message: the goroutines of bodies cannot look at the request.
func (c *conversation) describe(s side) {
	c.context[s] = callout.Metadata(c.tell, func(name string) *structpb.Struct {
		if m := c.x.Metadata.Struct(name); m != nil {
			return m
		}
		return c.x.Conn.Metadata.Struct(name)
	})
	c.facts[s] = c.attributes[s].of(c.x.Record, c.x.Response)
}

// question begins a question about a message, and notes that the service is shown something of it. The first one has the attributes.
func (c *conversation) question(s side) *question {
	q := &question{MetadataContext: c.context[s], Attributes: c.facts[s], ObservabilityMode: c.f.observes}
	c.facts[s] = nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.asked[s] = true
	return q
}

func (c *conversation) ofHead(s side, h *message.Head, end bool) *question {
	q, part := c.question(s), &servicev3.HttpHeaders{Headers: c.f.headers(callout.Of(h)), EndOfStream: end}
	if s == ofRequest {
		q.Request = &servicev3.ProcessingRequest_RequestHeaders{RequestHeaders: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseHeaders{ResponseHeaders: part}
	}
	return q
}

func (c *conversation) ofBody(s side, b []byte, end bool) *question {
	q, part := c.question(s), &servicev3.HttpBody{Body: b, EndOfStream: end}
	if s == ofRequest {
		q.Request = &servicev3.ProcessingRequest_RequestBody{RequestBody: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseBody{ResponseBody: part}
	}
	return q
}

func (c *conversation) ofTrailers(s side, t *header.Fields) *question {
	q, part := c.question(s), &servicev3.HttpTrailers{Trailers: c.f.headers(callout.Headers{Fields: t})}
	if s == ofRequest {
		q.Request = &servicev3.ProcessingRequest_RequestTrailers{RequestTrailers: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseTrailers{ResponseTrailers: part}
	}
	return q
}

// expect returns the part of an answer that is waited for: of the two, the one about that message. what names it.
func expect[T any](c *conversation, s side, what string, parts ...*T) (*T, error) {
	if parts[s] == nil {
		return nil, spurious("expected a response to " + what)
	}
	c.f.count("stream_msgs_received")
	return parts[s], nil
}

// limit is how long the service may take to answer.
func (c *conversation) limit(s side) time.Duration {
	if c.mode[s].duplex() {
		return 0
	}
	return max(c.f.timeout, time.Nanosecond)
}

// ask asks on the request's goroutine, and waits for the answer. begin is for a head, and is called in between; nil: it is about something else.
func (c *conversation) ask(s side, q *question, begin func()) (*answer, error) {
	if !c.x.OnGone(c.leave) {
		return nil, callout.ErrGone
	}
	defer c.x.OnGone(nil)
	w, err := c.exchange(s, q)
	if err != nil {
		return nil, err
	}
	if begin == nil {
		return c.await(s, w)
	}
	for ; ; w = c.startWait(s, c.limit(s), false) {
		begin()
		a, err := c.await(s, w)
		if err != nil || a.GetResponse() != nil || a.GetModeOverride() == nil || s != ofRequest {
			return a, err
		}
		// It says first how it wants to see the body.
		if was := c.mode[s].duplex(); !c.changeMode(a.GetModeOverride()) || was || !c.mode[s].duplex() {
			return nil, spurious("a message with only mode_override can only switch the request body mode to FULL_DUPLEX_STREAMED")
		}
	}
}

// changeMode does as the service asks, if it may.
func (c *conversation) changeMode(m *extprocv3.ProcessingMode) bool {
	if m == nil || !c.f.overrides || c.f.early || c.f.mode[ofRequest].duplex() || c.f.mode[ofAnswer].duplex() {
		return false
	}
	to := c.settings.mode.override(m)
	if !c.f.allows(to) {
		return false
	}
	c.mode = to
	return true
}

// obeyHead does what the service says of a head. replaced: it has given the whole message, and sees nothing more of it.
func (c *conversation) obeyHead(s side, h *message.Head, a *answer, early *flow) (replaced bool, _ error) {
	r, err := expect(c, s, "the headers", a.GetRequestHeaders(), a.GetResponseHeaders())
	if err != nil {
		return false, err
	}
	c.learn(a)
	m := r.GetResponse()
	replaced = m.GetStatus() == servicev3.CommonResponse_CONTINUE_AND_REPLACE
	if early == nil {
		c.changeMode(a.GetModeOverride()) // The new mode decides who controls content-length.
	}
	length := c.mode[s].body == extprocv3.ProcessingMode_BUFFERED || c.f.keepLength
	if err := c.f.change(callout.Headers{Head: h, Fields: &h.Fields, Length: length}, m.GetHeaderMutation(), replaced); err != nil {
		return false, err
	}
	c.reroute(s, m)
	if !replaced {
		return false, nil
	}
	c.mode[s] = parts{head: true}
	body, changed, err := changedBody(m.GetBodyMutation())
	if err != nil {
		return false, err
	}
	if !c.memory.Grow(len(body)) {
		return false, rpc.ErrNoMemory
	}
	if early != nil && early.bypass() && !changed {
		return false, wrong("CONTINUE_AND_REPLACE without a body would drop the part of the body that the processor has already received")
	}
	if changed {
		h.Fields.Del(header.ContentLength)
	}
	switch {
	case early != nil:
		if changed {
			early.replace(body)
		}
		c.x.GiveBody(early)
	case changed:
		c.x.SetBody(body)
	}
	return true, nil
}

// learn takes the metadata that the service may write.
func (c *conversation) learn(a *answer) {
	for _, name := range c.take {
		if s := a.GetDynamicMetadata().GetFields()[name].GetStructValue(); s != nil {
			c.x.Metadata.Merge(name, s)
		}
	}
}

// reroute routes the request anew if its head has changed and the service, or the configuration, wants it.
func (c *conversation) reroute(s side, m *servicev3.CommonResponse) {
	switch wanted := m.GetClearRouteCache(); {
	case s != ofRequest:
	case m.GetHeaderMutation() == nil:
		if wanted {
			c.f.count("clear_route_cache_ignored")
		}
	case c.f.rerouting == extprocv3.ExternalProcessor_CLEAR, c.f.rerouting == extprocv3.ExternalProcessor_DEFAULT && wanted:
		c.x.ClearRoute()
	case wanted:
		c.f.count("clear_route_cache_disabled")
	}
}

// whole shows the service the body in one piece, or its beginning if it may be longer than that.
func (c *conversation) whole(s side, h *message.Head) filter.Action {
	partial := c.mode[s].body == extprocv3.ProcessingMode_BUFFERED_PARTIAL
	bufferLimit := c.x.BodyLimit()
	limit := bufferLimit
	if !partial {
		limit++ // tells a body that is too long
	}
	body, complete, err := c.x.ReadBody(limit)
	switch {
	case err != nil:
		return callout.ReadFailed(c.x, err)
	case len(body) > bufferLimit:
		return c.x.Reply(callout.BodyTooLarge(s == ofAnswer, bufferLimit, "the external processor"))
	}
	trailers := c.x.Trailer()
	a, err := c.ask(s, c.ofBody(s, body, complete && trailers == nil), nil)
	if err == nil {
		err = c.obeyBody(s, h, a, len(body), partial)
	}
	if err == nil && trailers != nil && c.mode[s].trailers {
		if a, err = c.ask(s, c.ofTrailers(s, trailers), nil); err == nil {
			err = c.obeyTrailers(s, trailers, a)
		}
	}
	return c.after(err, false)
}

// obeyBody does what the service says of the body, or of its first part, which was that long.
func (c *conversation) obeyBody(s side, h *message.Head, a *answer, was int, partial bool) error {
	r, err := expect(c, s, "a body", a.GetRequestBody(), a.GetResponseBody())
	if err != nil {
		return err
	}
	c.learn(a)
	m := r.GetResponse()
	if err := c.f.change(callout.Headers{Head: h, Fields: &h.Fields, Length: !partial}, m.GetHeaderMutation(), false); err != nil {
		return err
	}
	c.reroute(s, m)
	body, changed, err := changedBody(m.GetBodyMutation())
	if err != nil {
		return err
	}
	if !c.memory.Grow(len(body)) {
		return rpc.ErrNoMemory
	}
	if n, err := strconv.Atoi(h.Fields.Value(header.ContentLength)); err == nil && !partial && (changed && n != len(body) || !changed && n != was) {
		return wrong("mismatch between content length and the length of the mutated body")
	}
	switch {
	case !changed:
	case partial:
		h.Fields.Del(header.ContentLength)
		c.x.PassBody(&front{old: was, with: body})
	default:
		c.x.SetBody(body)
	}
	return nil
}

func (c *conversation) obeyTrailers(s side, t *header.Fields, a *answer) error {
	r, err := expect(c, s, "trailers", a.GetRequestTrailers(), a.GetResponseTrailers())
	if err != nil {
		return err
	}
	return c.f.change(callout.Headers{Fields: t}, r.GetHeaderMutation(), false)
}

// front puts something in the place of the first bytes of a body.
type front struct {
	old  int
	with []byte
}

// Data implements [filter.Body].
func (f *front) Data(p []byte, _ *header.Fields) ([]byte, error) {
	n := min(f.old, len(p))
	f.old -= n
	if f.old > 0 || f.with == nil {
		return p[n:], nil
	}
	out := slices.Concat(f.with, p[n:])
	f.with = nil
	return out, nil
}
