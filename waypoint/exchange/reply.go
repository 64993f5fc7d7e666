package exchange

import (
	"math"
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// sendLocalReply sends the local reply r through the response filters to the
// client, like Envoy's function of the same name. A gRPC request gets HTTP 200
// with grpc-status and grpc-message and no body. Any other request gets the
// status and a text/plain body. If response headers have already been sent, it
// resets the stream instead.
func (e *exchange) sendLocalReply(r filter.Reply) {
	e.recordLocalReply(&r)
	if e.phase >= phaseSendingResponse {
		e.downstream.Reset(message.InternalError)
		return
	}
	h, body := e.buildLocalReply(&r)
	text, trailers, ok := e.filterLocalReply(h, body)
	if e.x.HasReply() {
		e.sendReplacementReply()
		return
	}
	if !ok {
		e.recordBodyFilterError(e.responseFilters.readErr)
		e.downstream.Reset(message.InternalError)
		return
	}
	e.writeLocalReply(h, text, trailers)
}

// sendReplacementReply sends the local reply with which a response filter has
// replaced the response. No filter sees this reply.
func (e *exchange) sendReplacementReply() {
	r := e.x.TakeReply()
	e.recordLocalReply(&r)
	h, body := e.buildLocalReply(&r)
	e.writeLocalReply(h, []byte(body), nil)
}

// recordLocalReply stores the response flag, the response code details and the
// failure cause of the local reply r in the telemetry record.
func (e *exchange) recordLocalReply(r *filter.Reply) {
	e.recordReason(r.ResponseFlag, r.Details)
	e.recordReplyFailure(r)
}

// buildLocalReply builds the headers of the local reply r in e.fwd.resp, and
// returns them with the body.
func (e *exchange) buildLocalReply(r *filter.Reply) (h *message.Head, body string) {
	h = &e.fwd.resp
	h.Reset()
	h.Status = r.Status
	// As in Envoy, a route's header rules are applied last to the route's own
	// reply, but before the headers of a filter's reply.
	fromRoute := e.accepted && e.fwd.route != nil && e.fwd.route.Forward == nil
	if !fromRoute {
		e.addRouteResponseHeaders(h)
	}
	for i := 0; i+1 < len(r.Headers); i += 2 {
		h.Fields.Append(r.Headers[i], r.Headers[i+1])
	}
	if fromRoute {
		e.addRouteResponseHeaders(h)
	}
	body = e.applyLocalReplyConfig(h, r)
	if statusForbidsBody(r.Status) {
		body = "" // even if a route or mapper sets a body
	}
	if e.isGRPC {
		code, ok := r.GRPCStatus.Code()
		if !ok {
			code = message.GRPCStatusFromHTTP(r.Status)
		}
		h.Status = http.StatusOK
		h.Fields.Set(header.ContentType, "application/grpc")
		h.Fields.Set(header.GRPCStatus, strconv.Itoa(code))
		if body != "" {
			h.Fields.Set(header.GRPCMessage, message.EncodeGRPCMessage(body))
		}
		e.fwd.rec.GRPCStatus = telemetry.GRPC(uint32(code))
		e.fwd.rec.GRPCMessage = body
		body = ""
	} else if body != "" {
		h.Fields.Set(header.ContentLength, strconv.Itoa(len(body)))
		if !h.Fields.Has(header.ContentType) {
			h.Fields.AppendByID(header.ContentType, "text/plain")
		}
	} else {
		h.Fields.Del(header.ContentType) // a filter may have set it; there is no body
		if r.Status >= 200 && !statusForbidsBody(r.Status) && !e.isHEAD {
			h.Fields.Set(header.ContentLength, "0")
		}
	}
	if e.isHEAD {
		body = ""
	}
	return h, body
}

// applyLocalReplyConfig rewrites a local reply according to local_reply_config,
// and returns its new body.
func (e *exchange) applyLocalReplyConfig(h *message.Head, r *filter.Reply) string {
	if e.hcm.LocalReplies == nil {
		return r.Body
	}
	if !e.accepted && e.isRoutable() {
		e.recordDestination(e.matchRoute()) // a format may use the route and cluster
	}
	body := e.hcm.LocalReplies.Rewrite(h, r.Body, &e.fwd.rec)
	if h.Status != r.Status {
		r.Status = h.Status
		r.GRPCStatus = 0
	}
	return body
}

// writeLocalReply writes the headers, body and trailers of a local reply to the
// client.
func (e *exchange) writeLocalReply(h *message.Head, text []byte, trailers *header.Fields) {
	e.fwd.proxy.Stats.LocalReplies.Add(1)
	e.addStandardHeaders(h)
	if c, ok := e.downstream.(http1Stream); ok && e.fwd.body.isPartiallyRead() {
		c.CloseAfterResponse()
	}
	end := len(text) == 0 && trailers == nil
	if e.writeHead(h, end) != nil || end {
		return
	}
	if n, err := e.downstream.Write(text); err == nil {
		e.fwd.rec.BytesSent += uint64(n)
		if e.downstream.CloseWrite(trailers) == nil {
			e.phase = phaseComplete
		}
	}
}

// addRouteResponseHeaders applies the response header rules of the request's
// route to the local reply h. If a filter denied the request before it was
// routed, addRouteResponseHeaders first looks up the route.
func (e *exchange) addRouteResponseHeaders(h *message.Head) {
	r := e.fwd.route
	if !e.accepted {
		if !e.isRoutable() || e.hcm.Routes == nil || !e.hcm.Routes.ChangesResponses {
			return
		}
		// The rules of a redirect or direct response do not apply to a filter's
		// reply.
		if r = e.matchRoute(); r == nil || r.Forward == nil {
			return
		}
	}
	if r != nil {
		r.ApplyResponse(h, e.weightedCluster, &e.fwd.rec)
		e.setAttemptCount(h)
	}
}

// filterLocalReply runs the response filters on a local reply, and returns the
// resulting body and trailers. ok is false if a filter failed to process the
// body.
func (e *exchange) filterLocalReply(h *message.Head, body string) (text []byte, trailers *header.Fields, ok bool) {
	if body != "" {
		e.ensureOptional().replyBody = body
	}
	if !e.runResponseFilters(h, body == "") || e.noResponseBody {
		return nil, nil, true
	}
	c := e.responseFilters
	// No filter has accessed the body.
	if c == nil || e.ensureOptional().replyBody != "" {
		return []byte(body), nil, true
	}
	if c.readErr == nil {
		c.readErr = c.applyNewFilters()
	}
	if c.readErr == nil && c.hasReplacementBody() {
		c.readErr = c.readAhead(c.detached.replacementBody, math.MaxInt32, e.budget(), func(int, error) {})
	}
	return c.buffered, c.trailer, c.readErr == nil
}

// statusForbidsBody reports whether responses with the given status must not
// have a body (RFC 9110, 6.4.1).
func statusForbidsBody(status int) bool {
	return status == http.StatusNoContent || status == http.StatusNotModified
}

// An http1Stream is a stream whose connection carries one request at a time and
// can be closed after the response; see [h1.ServerStream].
type http1Stream interface {
	CloseAfterResponse()
	HalfCloseAfterResponse()
}

// failClosed rejects the request with a 500 because its configuration is
// unsupported and cannot safely be ignored. err describes the configuration.
func (e *exchange) failClosed(err error) {
	e.fwd.proxy.Stats.Refused.Add(1)
	e.sendLocalReply(endReasonUnsupportedConfig.explainedReply(err.Error()))
}
