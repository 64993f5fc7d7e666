package exchange

import (
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A headerUnderscoreFilter implements headers_with_underscores_action, which
// drops or rejects headers with an underscore in their name. Many servers treat
// an underscore like a dash, so they could mistake a client's X_User for the
// X-User that a filter has checked. The HTTP codecs do not perform this check,
// because the setting may change while a connection is open.
type headerUnderscoreFilter struct{ rejectsRequest bool }

// checkUnderscores drops or rejects request headers with an underscore in their
// name, and adds a body filter that does the same for the trailers. It returns
// false if it has rejected the request.
func (e *exchange) checkUnderscores() bool {
	u := headerUnderscoreFilter{rejectsRequest: e.hcm.RejectUnderscores}
	if u.apply(&e.fwd.req.Fields) {
		e.AddBodyFilter(u)
		return true
	}
	m := &message.MalformedError{
		Status:  http.StatusBadRequest,
		Details: "http1.unexpected_underscore",
		Reason:  "underscore in a header name",
	}
	if e.downstream.Version() == message.HTTP2 { // Envoy resets the stream without a reply
		m.Details = "http2.unexpected_underscore"
		e.recordMalformedReset(m)
		e.downstream.Reset(message.ProtocolError)
		return false
	}
	if c, ok := e.downstream.(http1Stream); ok {
		c.CloseAfterResponse()
	}
	e.sendLocalReply(e.malformedReply(m))
	return false
}

// apply handles the headers in f that have an underscore in their name. If
// u.rejectsRequest is set, it returns false if there are any. Otherwise it
// removes them and returns true.
func (u headerUnderscoreFilter) apply(f *header.Fields) bool {
	hasUnderscore := func(l *header.Field) bool { return strings.IndexByte(l.Name, '_') >= 0 }
	if !u.rejectsRequest {
		f.DelFunc(hasUnderscore)
		return true
	}
	return !slices.ContainsFunc(f.All(), func(l header.Field) bool { return hasUnderscore(&l) })
}

// Data implements [filter.BodyFilter]. It applies
// headers_with_underscores_action to the trailers, and passes the body bytes
// through unchanged.
func (u headerUnderscoreFilter) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if trailers != nil && !u.apply(trailers) {
		return nil, &filter.Reply{
			Status:  http.StatusBadRequest,
			Details: "unexpected_underscore",
			Body:    http.StatusText(http.StatusBadRequest),
			Cause:   failures.BadRequest,
			Reason:  "underscore in a trailer name",
		}
	}
	return p, nil
}
