package extproc

import (
	"errors"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// sendAndApply sends the message with the headers h to the processor, as the
// processing mode requires, and applies the processor's responses.
func (se *session) sendAndApply(s httpDirection, h *message.Head) filter.Action {
	se.saveMetadataForProcessor(s)
	if se.parentFilter.observabilityMode {
		return se.sendInObservabilityMode(s, h)
	}
	hasBody := se.exchange.HasBody()
	if m := se.mode[s]; h.Upgrade != "" && !m.isStreamed() {
		hasBody = false // an upgraded stream cannot be buffered
	}
	p := &se.mode[s]
	var early *streamedBody
	if p.sendHeaders {
		startBody := func() {
			if early == nil && hasBody && (p.isDuplex() || (se.parentFilter.eagerBody && p.isStreamed())) {
				early = se.newStreamedBody(s)
			}
		}
		a, err := se.roundTrip(s, se.headersRequest(s, h, !hasBody), startBody)
		replaced := false
		if err == nil {
			replaced, err = se.applyHeadersResponse(s, h, a, early)
		}
		action := se.actionForError(err, early != nil && early.holdsData())
		if action != filter.Continue || replaced {
			return action
		}
	}
	if h.Upgrade != "" && !p.isStreamed() && early == nil {
		hasBody = false // the processor has overridden the mode
	}
	if !hasBody || (se.isStopped() && early == nil) {
		return filter.Continue
	}
	if p.bodyMode != extprocv3.ProcessingMode_NONE && !se.parentFilter.allowContentLengthHeader &&
		(p.bodyMode != extprocv3.ProcessingMode_BUFFERED || !p.sendHeaders) {
		h.Fields.Del(header.ContentLength) // the processor may change the length
	}
	switch {
	case early != nil:
		se.exchange.SetBodySource(early)
	case p.isStreamed(), p.bodyMode == extprocv3.ProcessingMode_NONE && p.sendTrailers:
		se.exchange.SetBodySource(se.newStreamedBody(s))
	case p.bodyMode != extprocv3.ProcessingMode_NONE:
		return se.processBufferedBody(s, h)
	}
	return filter.Continue
}

// actionForError returns the filter's action after a call to the external
// processor has returned err, which may be nil. bodyLost is true if the proxy
// sent part of the body to the processor without keeping a copy, so that the
// request cannot continue without the processor. actionForError must run on the
// request's goroutine.
func (se *session) actionForError(err error, bodyLost bool) filter.Action {
	if errors.Is(err, callout.ErrAborted) {
		return filter.Abandon
	}
	if err != nil {
		if r := se.replyForError(err, bodyLost); r != nil {
			return se.exchange.SendLocalReply(*r)
		}
		se.recordFailOpen(se.exchange)
	}
	return filter.Continue
}

// recordFailOpen reports to x if the request has continued without the
// processor.
func (se *session) recordFailOpen(x *filter.Exchange) {
	if err := se.failedOpen.Load(); err != nil {
		x.RecordFailOpen(failures.FilterFailed, failurereason.ExternalProcessor+se.clusterName()+" failed: "+(*err).Error())
	}
}

// saveMetadataForProcessor takes a snapshot of the dynamic metadata and
// attributes to send to the external processor. s selects the HTTP request or
// the response. A snapshot is needed because the goroutines that stream bodies
// must not access the [filter.Exchange].
func (se *session) saveMetadataForProcessor(s httpDirection) {
	se.metadataContext[s] = callout.SelectMetadata(se.forwardedMetadataNamespaces, func(name string) *structpb.Struct {
		if m := se.exchange.Metadata.NamespaceAsStruct(name); m != nil {
			return m
		}
		return se.exchange.Conn.Metadata.NamespaceAsStruct(name)
	})
	se.unsentAttributes[s] = se.attributes[s].evaluateForRequest(se.exchange.Record, se.exchange.Response)
}

// newRequest returns a ProcessingRequest with the common fields set. The caller
// adds the headers, body or trailers. s selects whether the message concerns
// the HTTP request or the response. Only the first message for each of the two
// includes the attributes. newRequest also records that the processor has been
// sent data for s.
func (se *session) newRequest(s httpDirection) *procRequest {
	q := &procRequest{
		MetadataContext:   se.metadataContext[s],
		Attributes:        se.unsentAttributes[s],
		ObservabilityMode: se.parentFilter.observabilityMode,
	}
	se.unsentAttributes[s] = nil
	se.mu.Lock()
	defer se.mu.Unlock()
	se.startedSendingByDirection[s] = true
	return q
}

func (se *session) headersRequest(s httpDirection, h *message.Head, end bool) *procRequest {
	q := se.newRequest(s)
	part := &servicev3.HttpHeaders{Headers: se.parentFilter.headerMap(callout.NewHeaderView(h)), EndOfStream: end}
	if s == dirRequest {
		q.Request = &servicev3.ProcessingRequest_RequestHeaders{RequestHeaders: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseHeaders{ResponseHeaders: part}
	}
	return q
}

func (se *session) bodyRequest(s httpDirection, b []byte, end bool) *procRequest {
	q, part := se.newRequest(s), &servicev3.HttpBody{Body: b, EndOfStream: end}
	if s == dirRequest {
		q.Request = &servicev3.ProcessingRequest_RequestBody{RequestBody: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseBody{ResponseBody: part}
	}
	return q
}

func (se *session) trailersRequest(s httpDirection, t *header.Fields) *procRequest {
	se.seen.AddTrailers(t)
	q := se.newRequest(s)
	part := &servicev3.HttpTrailers{Trailers: se.parentFilter.headerMap(callout.HeaderView{Fields: t})}
	if s == dirRequest {
		q.Request = &servicev3.ProcessingRequest_RequestTrailers{RequestTrailers: part}
	} else {
		q.Request = &servicev3.ProcessingRequest_ResponseTrailers{ResponseTrailers: part}
	}
	return q
}

// expectResponse checks that a ProcessingResponse is of the expected kind, and
// returns its payload. The caller passes two fields of the response as parts,
// for example request_headers and response_headers. s selects the field that
// must be set. If that field is nil, the result is a spuriousMessageError that
// mentions partName, such as "the headers".
func expectResponse[T any](se *session, s httpDirection, partName string, parts ...*T) (*T, error) {
	if parts[s] == nil {
		return nil, spuriousMessageError("expected a response to " + partName)
	}
	se.parentFilter.incCounter("stream_msgs_received")
	return parts[s], nil
}

// messageTimeout returns how long the external processor may take to respond
// about the HTTP request or response, as selected by s. It returns 0, which
// means no timeout, in FULL_DUPLEX_STREAMED mode.
func (se *session) messageTimeout(s httpDirection) time.Duration {
	if se.mode[s].isDuplex() {
		return 0
	}
	return max(se.parentFilter.messageTimeout, time.Nanosecond)
}

// roundTrip sends the request q to the external processor and waits for its
// response. If q carries headers, the callback startBody is not nil, and
// roundTrip calls it after sending q and before waiting. roundTrip must be
// called on the request's goroutine.
func (se *session) roundTrip(s httpDirection, q *procRequest, startBody func()) (*procResponse, error) {
	if !se.exchange.OnAbort(se.cancelOnDownstreamAbort) {
		return nil, callout.ErrAborted
	}
	defer se.exchange.OnAbort(nil)
	w, err := se.sendWithTimeout(s, q)
	if err != nil {
		return nil, err
	}
	if startBody == nil {
		return se.awaitResponse(s, w)
	}
	for ; ; w = se.startResponseWait(s, se.messageTimeout(s), false) {
		startBody()
		a, err := se.awaitResponse(s, w)
		if err != nil || a.GetResponse() != nil || a.GetModeOverride() == nil || s != dirRequest {
			return a, err
		}
		// The processor may override the body mode before it responds to the
		// headers.
		sentBytes := se.mode[s].isDuplex()
		if !se.overrideMode(a.GetModeOverride()) || sentBytes || !se.mode[s].isDuplex() {
			return nil, spuriousMessageError(
				"a message with only mode_override can only switch the request body mode to FULL_DUPLEX_STREAMED")
		}
	}
}

// overrideMode applies the processor's mode override m if the configuration
// allows it, and reports whether it did.
func (se *session) overrideMode(m *extprocv3.ProcessingMode) bool {
	if m == nil || !se.parentFilter.allowModeOverride || se.parentFilter.eagerBody ||
		se.parentFilter.processingMode[dirRequest].isDuplex() ||
		se.parentFilter.processingMode[dirResponse].isDuplex() {
		return false
	}
	to := se.routeOverridableSettings.processingMode.withOverride(m)
	if !se.parentFilter.allowsMode(to) {
		return false
	}
	se.mode = to
	return true
}

// applyHeadersResponse applies a, the external processor's response to request
// or response headers, to the headers h. early is the body if it is already
// being streamed to the processor, and is nil otherwise.
//
// The result replaced is true if the processor's status is
// CONTINUE_AND_REPLACE. The original body and trailers are then not sent to the
// processor.
func (se *session) applyHeadersResponse(
	s httpDirection, h *message.Head, a *procResponse, early *streamedBody,
) (replaced bool, _ error) {
	r, err := expectResponse(se, s, "the headers", a.GetRequestHeaders(), a.GetResponseHeaders())
	if err != nil {
		return false, err
	}
	se.storeReturnedDynamicMetadata(a)
	m := r.GetResponse()
	replaced = m.GetStatus() == servicev3.CommonResponse_CONTINUE_AND_REPLACE
	if early == nil {
		// The new mode decides whether the processor controls content-length.
		se.overrideMode(a.GetModeOverride())
	}
	length := se.mode[s].bodyMode == extprocv3.ProcessingMode_BUFFERED || se.parentFilter.allowContentLengthHeader
	if err := se.parentFilter.applyHeaderMutation(callout.HeaderView{
		Head:              h,
		Fields:            &h.Fields,
		AllowLengthChange: length,
	},
		m.GetHeaderMutation(), replaced); err != nil {
		return false, err
	}
	se.maybeClearRoute(s, m)
	if !replaced {
		return false, nil
	}
	se.mode[s] = httpMessageSendModes{sendHeaders: true}
	body, changed, err := mutatedBody(m.GetBodyMutation())
	if err != nil {
		return false, err
	}
	if !se.responseMemory.Grow(len(body)) {
		return false, rpc.ErrNoMemory
	}
	if early != nil && early.bypassProcessor() && !changed {
		return false,
			invalidMutationError("CONTINUE_AND_REPLACE without a body would drop the part of the body that the processor has already received")
	}
	if changed {
		h.Fields.Del(header.ContentLength)
	}
	switch {
	case early != nil:
		if changed {
			early.replaceWholeBody(body)
		}
		se.exchange.SetBodySource(early)
	case changed:
		se.exchange.SetBody(body)
	}
	return true, nil
}

// storeReturnedDynamicMetadata stores the dynamic metadata from the processor's
// response, for the namespaces that the processor may write.
func (se *session) storeReturnedDynamicMetadata(a *procResponse) {
	for _, name := range se.receivedMetadataNamespaces {
		if s := a.GetDynamicMetadata().GetFields()[name].GetStructValue(); s != nil {
			se.exchange.Metadata.Merge(name, s)
		}
	}
}

// maybeClearRoute clears the request's cached route, so that the request is
// routed again. It does so only if the external processor has changed the
// request headers, and either the processor's response or route_cache_action
// calls for it.
func (se *session) maybeClearRoute(s httpDirection, m *servicev3.CommonResponse) {
	wanted := m.GetClearRouteCache()
	switch {
	case s != dirRequest:
	case m.GetHeaderMutation() == nil:
		if wanted {
			se.parentFilter.incCounter("clear_route_cache_ignored")
		}
	case se.parentFilter.routeCacheAction == extprocv3.ExternalProcessor_CLEAR,
		se.parentFilter.routeCacheAction == extprocv3.ExternalProcessor_DEFAULT && wanted:
		se.exchange.ClearRoute()
	case wanted:
		se.parentFilter.incCounter("clear_route_cache_disabled")
	}
}

// processBufferedBody buffers the body, sends it to the processor in one
// message and applies the response. In BUFFERED_PARTIAL mode, it sends only as
// much as fits in the buffer.
func (se *session) processBufferedBody(s httpDirection, h *message.Head) filter.Action {
	partial := se.mode[s].bodyMode == extprocv3.ProcessingMode_BUFFERED_PARTIAL
	bufferLimit := se.exchange.BodyLimit()
	limit := bufferLimit
	if !partial {
		limit++ // one more byte detects an oversized body
	}
	body, complete, err := se.exchange.ReadBody(limit)
	switch {
	case err != nil:
		return callout.HandleReadError(se.exchange, err)
	case len(body) > bufferLimit:
		return se.exchange.SendLocalReply(callout.BodyTooLargeReply(s == dirResponse, bufferLimit,
			"the external processor"))
	}
	// The message to the processor holds a copy of the body.
	memory := se.exchange.NewReservation()
	defer memory.Close()
	if !memory.Resize(len(body)) {
		return se.exchange.SendLocalReply(callout.NoMemoryReply("not enough memory to send the body to the external processor"))
	}
	trailers := se.exchange.Trailer()
	a, err := se.roundTrip(s, se.bodyRequest(s, body, complete && trailers == nil), nil)
	if err == nil {
		err = se.applyBodyResponse(s, h, a, len(body), partial)
	}
	if err == nil && trailers != nil && se.mode[s].sendTrailers {
		if a, err = se.roundTrip(s, se.trailersRequest(s, trailers), nil); err == nil {
			err = se.applyTrailers(s, trailers, a)
		}
	}
	return se.actionForError(err, false)
}

// applyBodyResponse applies the processor's response to a buffered body.
// sentBytes is the number of bytes that were sent to the processor. If partial
// is true, they may be only a prefix of the body.
func (se *session) applyBodyResponse(
	s httpDirection, h *message.Head, a *procResponse, sentBytes int, partial bool,
) error {
	r, err := expectResponse(se, s, "a body", a.GetRequestBody(), a.GetResponseBody())
	if err != nil {
		return err
	}
	se.storeReturnedDynamicMetadata(a)
	m := r.GetResponse()
	if err := se.parentFilter.applyHeaderMutation(callout.HeaderView{
		Head:              h,
		Fields:            &h.Fields,
		AllowLengthChange: !partial,
	},
		m.GetHeaderMutation(), false); err != nil {
		return err
	}
	se.maybeClearRoute(s, m)
	body, changed, err := mutatedBody(m.GetBodyMutation())
	if err != nil {
		return err
	}
	// The exchange accounts for a body that is replaced whole.
	if partial && !se.responseMemory.Grow(len(body)) {
		return rpc.ErrNoMemory
	}
	n, err := strconv.Atoi(h.Fields.Value(header.ContentLength))
	if err == nil && !partial && ((changed && n != len(body)) || (!changed && n != sentBytes)) {
		return invalidMutationError("mismatch between content length and the length of the mutated body")
	}
	switch {
	case !changed:
	case partial:
		h.Fields.Del(header.ContentLength)
		se.exchange.AddBodyFilter(&bodyPrefixReplacer{dropBytes: sentBytes, replacement: body})
	default:
		se.exchange.SetBody(body)
	}
	return nil
}

func (se *session) applyTrailers(s httpDirection, t *header.Fields, a *procResponse) error {
	r, err := expectResponse(se, s, "trailers", a.GetRequestTrailers(), a.GetResponseTrailers())
	if err != nil {
		return err
	}
	return se.parentFilter.applyHeaderMutation(callout.HeaderView{Fields: t}, r.GetHeaderMutation(), false)
}

// A bodyPrefixReplacer is a body filter that replaces the first bytes of a
// body.
type bodyPrefixReplacer struct {
	dropBytes   int
	replacement []byte
}

// Data implements [filter.BodyFilter].
func (r *bodyPrefixReplacer) Data(p []byte, _ *header.Fields) ([]byte, error) {
	n := min(r.dropBytes, len(p))
	r.dropBytes -= n
	if r.dropBytes > 0 || r.replacement == nil {
		return p[n:], nil
	}
	out := slices.Concat(r.replacement, p[n:])
	r.replacement = nil
	return out, nil
}
