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
func (c *session) processMessage(s direction, h *message.Head) filter.Action {
	c.captureContext(s)
	if c.f.observeOnly {
		return c.observe(s, h)
	}
	hasBody := c.x.HasBody()
	if p := c.mode[s]; h.Upgrade != "" && !p.isStreamed() {
		hasBody = false // what follows such a head has no end
	}
	p := &c.mode[s]
	var early *streamedBody
	if p.headers {
		startBody := func() {
			if early == nil && hasBody && (p.isDuplex() || c.f.sendBodyEarly && p.isStreamed()) {
				early = c.newStreamedBody(s)
			}
		}
		a, err := c.roundTrip(s, c.headersRequest(s, h, !hasBody), startBody)
		replaced := false
		if err == nil {
			replaced, err = c.applyHeadersResponse(s, h, a, early)
		}
		if action := c.actionForError(err, early != nil && early.isHeldByProcessor()); action != filter.Continue ||
			replaced {
			return action
		}
	}
	if h.Upgrade != "" && !p.isStreamed() && early == nil {
		hasBody = false // The processor has overridden the mode.
	}
	if !hasBody || c.isStopped() && early == nil {
		return filter.Continue
	}
	if p.body != extprocv3.ProcessingMode_NONE && !c.f.allowContentLength &&
		(p.body != extprocv3.ProcessingMode_BUFFERED || !p.headers) {
		h.Fields.Del(header.ContentLength) // the service may change how long the body is
	}
	switch {
	case early != nil:
		c.x.SetBodySource(early)
	case p.isStreamed(), p.body == extprocv3.ProcessingMode_NONE && p.trailers:
		c.x.SetBodySource(c.newStreamedBody(s))
	case p.body != extprocv3.ProcessingMode_NONE:
		return c.processBufferedBody(s, h)
	}
	return filter.Continue
}

// after says what becomes of the message when the request's goroutine has asked about a part of it. given is that of settle.
func (c *session) actionForError(err error, bodyLost bool) filter.Action {
	if errors.Is(err, callout.ErrAborted) {
		return filter.Abandon
	}
	if err != nil {
		if r := c.replyForError(err, bodyLost); r != nil {
			return c.x.Reply(*r)
		}
	}
	return filter.Continue
}

// describe notes what the service is told beside the message: the goroutines of bodies cannot look at the request.
func (c *session) captureContext(s direction) {
	c.metadataContext[s] = callout.SelectMetadata(c.forwardNamespaces, func(name string) *structpb.Struct {
		if m := c.x.Metadata.Struct(name); m != nil {
			return m
		}
		return c.x.Conn.Metadata.Struct(name)
	})
	c.attributeValues[s] = c.attributes[s].evaluate(c.x.Record, c.x.Response)
}

// question begins a question about a message, and notes that the service is shown something of it. The first one has the attributes.
func (c *session) newRequest(s direction) *procRequest {
	q := &procRequest{
		MetadataContext: c.metadataContext[s], Attributes: c.attributeValues[s], ObservabilityMode: c.f.observeOnly,
	}
	c.attributeValues[s] = nil
	c.mu.Lock()
	defer c.mu.Unlock()
	c.messageSent[s] = true
	return q
}

func (c *session) headersRequest(s direction, h *message.Head, end bool) *procRequest {
	q, part := c.newRequest(s),
		&servicev3.HttpHeaders{Headers: c.f.headerMap(callout.NewHeaderView(h)), EndOfStream: end}
	if s == dirRequest {
		q.Request = &servicev3.ProcessingRequest_RequestHeaders{RequestHeaders: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseHeaders{ResponseHeaders: part}
	}
	return q
}

func (c *session) bodyRequest(s direction, b []byte, end bool) *procRequest {
	q, part := c.newRequest(s), &servicev3.HttpBody{Body: b, EndOfStream: end}
	if s == dirRequest {
		q.Request = &servicev3.ProcessingRequest_RequestBody{RequestBody: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseBody{ResponseBody: part}
	}
	return q
}

func (c *session) trailersRequest(s direction, t *header.Fields) *procRequest {
	q, part := c.newRequest(s), &servicev3.HttpTrailers{Trailers: c.f.headerMap(callout.HeaderView{Fields: t})}
	if s == dirRequest {
		q.Request = &servicev3.ProcessingRequest_RequestTrailers{RequestTrailers: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseTrailers{ResponseTrailers: part}
	}
	return q
}

// expect returns the part of an answer that is waited for: of the two, the one about that message. what names it.
func expectResponse[T any](c *session, s direction, partName string, parts ...*T) (*T, error) {
	if parts[s] == nil {
		return nil, spuriousMessageError("expected a response to " + partName)
	}
	c.f.incCounter("stream_msgs_received")
	return parts[s], nil
}

// limit is how long the service may take to answer.
func (c *session) messageTimeout(s direction) time.Duration {
	if c.mode[s].isDuplex() {
		return 0
	}
	return max(c.f.timeout, time.Nanosecond)
}

// ask asks on the request's goroutine, and waits for the answer. begin is for a head, and is called in between; nil: it is about something else.
func (c *session) roundTrip(s direction, q *procRequest, startBody func()) (*procResponse, error) {
	if !c.x.OnAbort(c.cancelForDownstream) {
		return nil, callout.ErrAborted
	}
	defer c.x.OnAbort(nil)
	w, err := c.sendWithTimeout(s, q)
	if err != nil {
		return nil, err
	}
	if startBody == nil {
		return c.await(s, w)
	}
	for ; ; w = c.startWait(s, c.messageTimeout(s), false) {
		startBody()
		a, err := c.await(s, w)
		if err != nil || a.GetResponse() != nil || a.GetModeOverride() == nil || s != dirRequest {
			return a, err
		}
		// It says first how it wants to see the body.
		if was := c.mode[s].isDuplex(); !c.overrideMode(a.GetModeOverride()) || was || !c.mode[s].isDuplex() {
			return nil, spuriousMessageError(
				"a message with only mode_override can only switch the request body mode to FULL_DUPLEX_STREAMED")
		}
	}
}

// changeMode does as the service asks, if it may.
func (c *session) overrideMode(m *extprocv3.ProcessingMode) bool {
	if m == nil || !c.f.allowModeOverride || c.f.sendBodyEarly || c.f.mode[dirRequest].isDuplex() ||
		c.f.mode[dirResponse].isDuplex() {
		return false
	}
	to := c.settings.mode.withOverride(m)
	if !c.f.allowsMode(to) {
		return false
	}
	c.mode = to
	return true
}

// obeyHead does what the service says of a head. replaced: it has given the whole message, and sees nothing more of it.
func (c *session) applyHeadersResponse(
	s direction, h *message.Head, a *procResponse, early *streamedBody,
) (replaced bool, _ error) {
	r, err := expectResponse(c, s, "the headers", a.GetRequestHeaders(), a.GetResponseHeaders())
	if err != nil {
		return false, err
	}
	c.applyMetadata(a)
	m := r.GetResponse()
	replaced = m.GetStatus() == servicev3.CommonResponse_CONTINUE_AND_REPLACE
	if early == nil {
		c.overrideMode(a.GetModeOverride()) // The new mode decides who controls content-length.
	}
	length := c.mode[s].body == extprocv3.ProcessingMode_BUFFERED || c.f.allowContentLength
	if err := c.f.applyHeaderMutation(callout.HeaderView{Head: h, Fields: &h.Fields, AllowContentLength: length},
		m.GetHeaderMutation(), replaced); err != nil {
		return false, err
	}
	c.maybeClearRoute(s, m)
	if !replaced {
		return false, nil
	}
	c.mode[s] = messageMode{headers: true}
	body, changed, err := mutatedBody(m.GetBodyMutation())
	if err != nil {
		return false, err
	}
	if !c.memory.Grow(len(body)) {
		return false, rpc.ErrNoMemory
	}
	if early != nil && early.bypass() && !changed {
		return false,
			invalidMutationError("CONTINUE_AND_REPLACE without a body would drop the part of the body that the " +
				"processor has already received")
	}
	if changed {
		h.Fields.Del(header.ContentLength)
	}
	switch {
	case early != nil:
		if changed {
			early.replace(body)
		}
		c.x.SetBodySource(early)
	case changed:
		c.x.SetBody(body)
	}
	return true, nil
}

// learn takes the metadata that the service may write.
func (c *session) applyMetadata(a *procResponse) {
	for _, name := range c.receiveNamespaces {
		if s := a.GetDynamicMetadata().GetFields()[name].GetStructValue(); s != nil {
			c.x.Metadata.Merge(name, s)
		}
	}
}

// reroute routes the request anew if its head has changed and the service, or the configuration, wants it.
func (c *session) maybeClearRoute(s direction, m *servicev3.CommonResponse) {
	switch wanted := m.GetClearRouteCache(); {
	case s != dirRequest:
	case m.GetHeaderMutation() == nil:
		if wanted {
			c.f.incCounter("clear_route_cache_ignored")
		}
	case c.f.routeCacheAction == extprocv3.ExternalProcessor_CLEAR,
		c.f.routeCacheAction == extprocv3.ExternalProcessor_DEFAULT && wanted:
		c.x.ClearRoute()
	case wanted:
		c.f.incCounter("clear_route_cache_disabled")
	}
}

// whole shows the service the body in one piece, or its beginning if it may be longer than that.
func (c *session) processBufferedBody(s direction, h *message.Head) filter.Action {
	partial := c.mode[s].body == extprocv3.ProcessingMode_BUFFERED_PARTIAL
	bufferLimit := c.x.BodyLimit()
	limit := bufferLimit
	if !partial {
		limit++ // tells a body that is too long
	}
	body, complete, err := c.x.ReadBody(limit)
	switch {
	case err != nil:
		return callout.HandleReadError(c.x, err)
	case len(body) > bufferLimit:
		return c.x.Reply(callout.BodyTooLargeReply(s == dirResponse, bufferLimit, "the external processor"))
	}
	trailers := c.x.Trailer()
	a, err := c.roundTrip(s, c.bodyRequest(s, body, complete && trailers == nil), nil)
	if err == nil {
		err = c.applyBodyResponse(s, h, a, len(body), partial)
	}
	if err == nil && trailers != nil && c.mode[s].trailers {
		if a, err = c.roundTrip(s, c.trailersRequest(s, trailers), nil); err == nil {
			err = c.applyTrailersResponse(s, trailers, a)
		}
	}
	return c.actionForError(err, false)
}

// obeyBody does what the service says of the body, or of its first part, which was that long.
func (c *session) applyBodyResponse(s direction, h *message.Head, a *procResponse, was int, partial bool) error {
	r, err := expectResponse(c, s, "a body", a.GetRequestBody(), a.GetResponseBody())
	if err != nil {
		return err
	}
	c.applyMetadata(a)
	m := r.GetResponse()
	if err := c.f.applyHeaderMutation(callout.HeaderView{Head: h, Fields: &h.Fields, AllowContentLength: !partial},
		m.GetHeaderMutation(), false); err != nil {
		return err
	}
	c.maybeClearRoute(s, m)
	body, changed, err := mutatedBody(m.GetBodyMutation())
	if err != nil {
		return err
	}
	if !c.memory.Grow(len(body)) {
		return rpc.ErrNoMemory
	}
	if n, err := strconv.Atoi(h.Fields.Value(header.ContentLength)); err == nil && !partial &&
		(changed && n != len(body) || !changed && n != was) {
		return invalidMutationError("mismatch between content length and the length of the mutated body")
	}
	switch {
	case !changed:
	case partial:
		h.Fields.Del(header.ContentLength)
		c.x.AddBodyFilter(&prefixReplacer{remaining: was, replacement: body})
	default:
		c.x.SetBody(body)
	}
	return nil
}

func (c *session) applyTrailersResponse(s direction, t *header.Fields, a *procResponse) error {
	r, err := expectResponse(c, s, "trailers", a.GetRequestTrailers(), a.GetResponseTrailers())
	if err != nil {
		return err
	}
	return c.f.applyHeaderMutation(callout.HeaderView{Fields: t}, r.GetHeaderMutation(), false)
}

// front puts something in the place of the first bytes of a body.
type prefixReplacer struct {
	remaining   int
	replacement []byte
}

// Data implements [filter.Body].
func (f *prefixReplacer) Data(p []byte, _ *header.Fields) ([]byte, error) {
	n := min(f.remaining, len(p))
	f.remaining -= n
	if f.remaining > 0 || f.replacement == nil {
		return p[n:], nil
	}
	out := slices.Concat(f.replacement, p[n:])
	f.replacement = nil
	return out, nil
}
