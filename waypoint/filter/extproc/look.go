package extproc

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// maxBuffered is how long a body may be that the service sees in one piece: what Envoy buffers by default.
const maxBuffered = 1 << 20

// look shows the service a message, as far as its mode says, and does what it wants. A reply is for the client, in the place of the message. The error is
// consult.ErrGone: nobody waits for either.
func (c *conversation) look(s side, h *message.Head) (*filter.Reply, error) {
	c.describe(s)
	if c.f.observes {
		if reply := c.unheard(); reply != nil {
			return reply, nil
		}
		c.observe(s, h)
		return nil, nil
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
		a, err := c.askOfHead(s, h, !hasBody, begin)
		if errors.Is(err, consult.ErrGone) {
			return nil, consult.ErrGone
		}
		replaced := false
		if err == nil {
			replaced, err = c.obeyHead(s, h, a, early)
		}
		if err != nil {
			if reply := c.settle(err, early != nil && early.lost()); reply != nil {
				return reply, nil
			}
		}
		if replaced {
			return nil, nil
		}
	}
	if !hasBody || c.done() && early == nil {
		return nil, nil
	}
	if p.body != extprocv3.ProcessingMode_NONE && !c.f.keepLength && (p.body != extprocv3.ProcessingMode_BUFFERED || !p.head) {
		h.Fields.Del(header.ContentLength) // the service may change how long the body is
	}
	switch {
	case early != nil:
		c.x.GiveBody(early)
	case p.streamed(), p.body == extprocv3.ProcessingMode_NONE && p.trailers:
		f := c.flow(s)
		c.x.GiveBody(f)
	case p.body != extprocv3.ProcessingMode_NONE:
		return c.whole(s, h)
	}
	return nil, nil
}

// describe notes what the service is told beside the message: the goroutines of bodies cannot look at the request.
func (c *conversation) describe(s side) {
	c.context[s] = &corev3.Metadata{}
	for _, name := range c.tell {
		m := c.x.Metadata.Struct(name)
		if m == nil {
			m = c.x.Conn.Metadata.Struct(name)
		}
		if m != nil {
			if c.context[s].FilterMetadata == nil {
				c.context[s].FilterMetadata = map[string]*structpb.Struct{}
			}
			c.context[s].FilterMetadata[name] = m
		}
	}
	c.facts[s] = c.attributes[s].of(c.x.Record, c.x.Response)
}

// question begins a question about a message. The first one has the attributes.
func (c *conversation) question(s side) *question {
	q := &question{MetadataContext: c.context[s], Attributes: c.facts[s], ObservabilityMode: c.f.observes}
	c.facts[s] = nil
	return q
}

func headQuestion(q *question, s side, h *servicev3.HttpHeaders) *question {
	if s == ofRequest {
		q.Request = &servicev3.ProcessingRequest_RequestHeaders{RequestHeaders: h}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseHeaders{ResponseHeaders: h}
	}
	return q
}

func bodyQuestion(q *question, s side, b *servicev3.HttpBody) *question {
	if s == ofRequest {
		q.Request = &servicev3.ProcessingRequest_RequestBody{RequestBody: b}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseBody{ResponseBody: b}
	}
	return q
}

func trailersQuestion(q *question, s side, t *servicev3.HttpTrailers) *question {
	if s == ofRequest {
		q.Request = &servicev3.ProcessingRequest_RequestTrailers{RequestTrailers: t}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseTrailers{ResponseTrailers: t}
	}
	return q
}

// limit is how long the service may take to answer.
func (c *conversation) limit(s side) time.Duration {
	if c.mode[s].duplex() {
		return 0
	}
	return max(c.f.timeout, time.Nanosecond)
}

// askOfHead shows the head, and waits for the answer to it. begin is called in between.
func (c *conversation) askOfHead(s side, h *message.Head, end bool, begin func()) (*answer, error) {
	if !c.x.OnGone(c.leave) {
		return nil, consult.ErrGone
	}
	defer c.x.OnGone(nil)
	q := headQuestion(c.question(s), s, &servicev3.HttpHeaders{Headers: c.f.headers(consult.Of(h)), EndOfStream: end})
	if err := c.send(q); err != nil {
		return nil, c.why(err)
	}
	begin()
	for {
		a, err := c.next(s, c.limit(s))
		if err != nil || a.GetResponse() != nil || a.GetModeOverride() == nil || s != ofRequest {
			return a, err
		}
		// It says first how it wants to see the body.
		if was := c.mode[s].duplex(); !c.changeMode(a.GetModeOverride()) || was || !c.mode[s].duplex() {
			return nil, spurious("a mode alone can only change the request's body to FULL_DUPLEX_STREAMED")
		}
		begin()
	}
}

// why prefers the service's own word to the error of sending.
func (c *conversation) why(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	if c.err != nil {
		return c.err
	}
	return err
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
	r := a.GetRequestHeaders()
	if s == ofAnswer {
		r = a.GetResponseHeaders()
	}
	if r == nil {
		return false, spurious("it is no answer to a head")
	}
	c.f.count("stream_msgs_received")
	c.learn(a)
	m := r.GetResponse()
	replaced = m.GetStatus() == servicev3.CommonResponse_CONTINUE_AND_REPLACE
	length := c.mode[s].body == extprocv3.ProcessingMode_BUFFERED || c.f.keepLength
	if err := c.f.change(consult.Headers{Head: h, Fields: &h.Fields, Length: length}, m.GetHeaderMutation(), replaced); err != nil {
		return false, err
	}
	c.reroute(s, m)
	if early == nil {
		c.changeMode(a.GetModeOverride())
	}
	if !replaced {
		return false, nil
	}
	c.mode[s] = parts{head: true}
	if b := m.GetBodyMutation(); b != nil {
		h.Fields.Del(header.ContentLength)
		if early != nil {
			early.replace(b.GetBody())
			c.x.GiveBody(early)
		} else {
			c.x.SetBody(b.GetBody())
		}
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
func (c *conversation) whole(s side, h *message.Head) (*filter.Reply, error) {
	partial := c.mode[s].body == extprocv3.ProcessingMode_BUFFERED_PARTIAL
	limit := maxBuffered
	if !partial {
		limit++ // tells a body that is too long
	}
	body, complete, err := c.x.ReadBody(limit)
	switch {
	case err != nil && s == ofRequest:
		return nil, consult.ErrGone
	case err != nil:
		return nil, nil //nolint:nilerr // the exchange knows that the answer has broken off
	case len(body) > maxBuffered:
		return tooLong(s), nil
	}
	trailers := c.x.Trailer()
	a, err := c.ask(s, bodyQuestion(c.question(s), s, &servicev3.HttpBody{Body: body, EndOfStream: complete && trailers == nil}))
	if err == nil {
		err = c.obeyBody(s, h, a, len(body), partial)
	}
	if err == nil && trailers != nil && c.mode[s].trailers {
		if a, err = c.ask(s, trailersQuestion(c.question(s), s, &servicev3.HttpTrailers{Trailers: c.f.headers(consult.Headers{Fields: trailers})})); err == nil {
			err = c.obeyTrailers(s, trailers, a)
		}
	}
	switch {
	case errors.Is(err, consult.ErrGone):
		return nil, consult.ErrGone
	case err != nil:
		return c.settle(err, false), nil
	}
	return nil, nil
}

func tooLong(s side) *filter.Reply {
	if s == ofRequest {
		r := consult.TooLong("its body is longer than the 1 MiB that an external processor can be shown in one piece")
		return &r
	}
	return &filter.Reply{Status: http.StatusInternalServerError, Body: "Internal Server Error", Details: "response_payload_too_large", Cause: failures.FilterFailed,
		Why: "the answer's body is longer than the 1 MiB that an external processor can be shown in one piece"}
}

// ask asks on the request's goroutine.
func (c *conversation) ask(s side, q *question) (*answer, error) {
	if !c.x.OnGone(c.leave) {
		return nil, consult.ErrGone
	}
	defer c.x.OnGone(nil)
	if err := c.send(q); err != nil {
		return nil, c.why(err)
	}
	return c.next(s, c.limit(s))
}

// obeyBody does what the service says of the body, or of its first part, which was that long.
func (c *conversation) obeyBody(s side, h *message.Head, a *answer, was int, partial bool) error {
	r := a.GetRequestBody()
	if s == ofAnswer {
		r = a.GetResponseBody()
	}
	if r == nil {
		return spurious("it is no answer to a body")
	}
	c.f.count("stream_msgs_received")
	c.learn(a)
	m := r.GetResponse()
	if err := c.f.change(consult.Headers{Head: h, Fields: &h.Fields, Length: !partial}, m.GetHeaderMutation(), false); err != nil {
		return err
	}
	c.reroute(s, m)
	body, changed, err := changedBody(m.GetBodyMutation())
	if err != nil {
		return err
	}
	if n, ok := declared(&h.Fields); ok && !partial && (changed && n != len(body) || !changed && n != was) {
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
	r := a.GetRequestTrailers()
	if s == ofAnswer {
		r = a.GetResponseTrailers()
	}
	if r == nil {
		return spurious("it is no answer to trailers")
	}
	c.f.count("stream_msgs_received")
	return c.f.change(consult.Headers{Fields: t}, r.GetHeaderMutation(), false)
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
