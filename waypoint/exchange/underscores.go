package exchange

import (
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// underscores is headers_with_underscores_action for the requests that it concerns. Many servers take an underscore for a dash, and read
// the X_User that a client has sent as the X-User that a filter has checked. The codecs know nothing of it: their connections may be older than
// the setting.
type underscoreFilter struct{ reject bool }

// checkNames looks at the names of the head's fields, and has those of the trailers looked at; false: the request is refused.
func (e *exchange) checkUnderscores() bool {
	u := underscoreFilter{reject: e.http.RejectUnderscores}
	if u.apply(&e.req.Fields) {
		e.AddBodyFilter(u)
		return true
	}
	if e.downstream.Version() == message.HTTP2 { // Envoy has no answer there
		e.env.Stats.Malformed.Add(1)
		e.rec.ResponseCodeDetails = "http2.unexpected_underscore"
		e.downstream.Reset(message.ProtocolError)
		return false
	}
	if c, ok := e.downstream.(http1Stream); ok {
		c.CloseAfter()
	}
	e.sendLocalReply(e.malformedReply(&message.MalformedError{
		Status: http.StatusBadRequest, Details: "http1.unexpected_underscore", Reason: "underscore in a header name",
	}))
	return false
}

// pass drops the fields concerned, or tells that there are some.
func (u underscoreFilter) apply(f *header.Fields) bool {
	hasUnderscore := func(l *header.Field) bool { return strings.IndexByte(l.Name, '_') >= 0 }
	if !u.reject {
		f.DelFunc(hasUnderscore)
		return true
	}
	return !slices.ContainsFunc(f.All(), func(l header.Field) bool { return hasUnderscore(&l) })
}

// Data implements [filter.Body] for trailers.
func (u underscoreFilter) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	if trailers != nil && !u.apply(trailers) {
		return nil, &filter.Reply{
			Status: http.StatusBadRequest, Details: "unexpected_underscore",
			Body: http.StatusText(http.StatusBadRequest),
		}
	}
	return p, nil
}
