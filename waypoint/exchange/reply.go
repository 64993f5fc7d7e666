package exchange

import (
	"math"
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// reply answers without an upstream, as Envoy's sendLocalReply: a gRPC request gets HTTP 200 with grpc-status and
// grpc-message and no body, everybody else the status and a text/plain body. The answer runs through the response filters.
// After the response's head has gone out it can only reset.
func (e *exchange) sendLocalReply(r filter.Reply) {
	e.recordReply(&r)
	if e.headersSent {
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
		e.recordBodyFilterError(e.answer.readErr)
		e.downstream.Reset(message.InternalError)
		return
	}
	e.writeLocalReply(h, text, trailers)
}

// replyInstead answers with what a filter has put in the place of the answer that it saw. No filter sees it.
func (e *exchange) sendReplacementReply() {
	r := e.x.TakeReply()
	e.recordReply(&r)
	h, body := e.buildLocalReply(&r)
	e.writeLocalReply(h, []byte(body), nil)
}

// noteReply tells the record of an answer of our own.
func (e *exchange) recordReply(r *filter.Reply) {
	e.recordOutcome(r.Flag, r.Details)
	e.recordReplyFailure(r)
}

// compose makes the head of an answer of our own, and its body.
func (e *exchange) buildLocalReply(r *filter.Reply) (h *message.Head, body string) {
	h = &e.resp
	h.Reset()
	h.Status = r.Status
	// As in Envoy, a route has the last word on an answer that it gives itself, and a filter on its own.
	fromRoute := e.forwarding && e.route != nil && e.route.Forward == nil
	if !fromRoute {
		e.addRouteHeaders(h)
	}
	for i := 0; i+1 < len(r.Headers); i += 2 {
		h.Fields.Append(r.Headers[i], r.Headers[i+1])
	}
	if fromRoute {
		e.addRouteHeaders(h)
	}
	body = e.applyLocalReplyConfig(h, r)
	if statusForbidsBody(r.Status) {
		body = "" // whatever a route or a page is configured to say
	}
	if e.grpc {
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
		e.rec.GRPCStatus, e.rec.GRPCMessage = telemetry.GRPC(uint32(code)), body
		body = ""
	} else if body != "" {
		h.Fields.Set(header.ContentLength, strconv.Itoa(len(body)))
		if !h.Fields.Has(header.ContentType) {
			h.Fields.AppendID(header.ContentType, "text/plain")
		}
	} else {
		h.Fields.Del(header.ContentType) // a filter's; there is nothing that it would be the type of
		if r.Status >= 200 && !statusForbidsBody(r.Status) && !e.head {
			h.Fields.Set(header.ContentLength, "0")
		}
	}
	if e.head {
		body = ""
	}
	return h, body
}

// page makes of an answer what the configuration's error pages say, and returns its body.
func (e *exchange) applyLocalReplyConfig(h *message.Head, r *filter.Reply) string {
	if e.http.LocalReplies == nil {
		return r.Body
	}
	if !e.forwarding && e.isRoutable() {
		e.recordDestination(e.matchRoute()) // a page may name route and cluster
	}
	body := e.http.LocalReplies.Rewrite(h, r.Body, &e.rec)
	if h.Status != r.Status {
		r.Status, r.GRPCStatus = h.Status, 0
	}
	return body
}

// deliver sends an answer of our own.
func (e *exchange) writeLocalReply(h *message.Head, text []byte, trailers *header.Fields) {
	e.env.Stats.LocalReplies.Add(1)
	e.addStandardHeaders(h)
	if c, ok := e.downstream.(http1Stream); ok && e.body.isPartiallyRead() {
		c.CloseAfter()
	}
	end := len(text) == 0 && trailers == nil
	if e.writeHead(h, end) != nil || end {
		return
	}
	if n, err := e.downstream.Write(text); err == nil {
		e.rec.BytesSent += uint64(n)
		if e.downstream.CloseWrite(trailers) == nil {
			e.responseComplete = true
		}
	}
}

// routeHeaders gives an answer of our own the headers that the request's route adds: to a refusal by a filter, too, which comes before the request is routed.
func (e *exchange) addRouteHeaders(h *message.Head) {
	r := e.route
	if !e.forwarding {
		if !e.isRoutable() || e.http.Routes == nil || !e.http.Routes.ChangesResponses {
			return
		}
		if r = e.matchRoute(); r == nil || r.Forward == nil { // an answer that a route gives itself is not this one
			return
		}
	}
	if r != nil {
		r.ApplyResponse(h, e.weightedCluster, &e.rec)
		e.setAttemptCount(h)
	}
}

// ownBody shows an answer of our own to the filters, and returns what they leave of its body. false: one of them has failed.
func (e *exchange) filterLocalReply(h *message.Head, body string) (text []byte, trailers *header.Fields, ok bool) {
	if body != "" {
		e.ensureCold().localReplyBody = body
	}
	if !e.runResponseFilters(h, body == "") || e.answerEnds {
		return nil, nil, true
	}
	p := e.answer
	if p == nil || e.ensureCold().localReplyBody != "" { // no filter has looked at the body
		return []byte(body), nil, true
	}
	if p.readErr == nil {
		p.readErr = p.filterBuffered()
	}
	if p.readErr == nil && p.hasReplacement() {
		p.readErr = p.readAhead(p.detached.replacement, math.MaxInt32, e.env.Budget, func(int, error) {})
	}
	return p.buffered, p.trailer, p.readErr == nil
}

// bodiless tells whether answers of that status have no body (RFC 9110, 6.4.1).
func statusForbidsBody(status int) bool {
	return status == http.StatusNoContent || status == http.StatusNotModified
}

// lastOne is a stream of a connection that carries one exchange after the other; see h1.ServerStream.
type http1Stream interface {
	CloseAfter()
	HangUp()
}

// refuse answers that the configuration holds something that may not be passed over.
func (e *exchange) failClosed(err error) {
	e.env.Stats.Refused.Add(1)
	e.sendLocalReply(unsupportedConfig.replyWithReason(err.Error()))
}
