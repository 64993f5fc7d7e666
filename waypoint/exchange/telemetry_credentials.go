package exchange

import (
	"github.com/gowaypoint/gowaypoint/authz/x/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// maskCredentials removes the credentials in URLs from the telemetry record. The
// record gets a copy of the request if there are any, so that filters and rechecks
// never see a masked value.
func (e *exchange) maskCredentials() {
	r, request := &e.fwd.rec, &e.fwd.req
	if r.GRPCMessage != "" && e.span.Sampled() {
		decoded := message.PercentDecode(r.GRPCMessage)
		if text := e.x.Redact(decoded); text != decoded {
			r.GRPCMessage = text
		}
	}
	var masked *message.Head
	copyRequest := func() {
		if masked == nil {
			masked = &message.Head{}
			masked.CopyFrom(request)
			r.RequestHeaders = (*headerView)(masked)
		}
	}
	if path := redact.MaskCredentials(request.Path, r.TokenParams...); path != request.Path {
		copyRequest()
		masked.Path = path
		r.Path = path
	}
	if host := redact.Host(request.Authority); host != request.Authority {
		copyRequest()
		masked.Authority = host
		r.Authority = host
	}
	for i := range request.Fields.Len() {
		field := request.Fields.At(i)
		// These hold a path or URL, and some logs contain them by default.
		if field.WellKnownID != header.XEnvoyOriginalPath && field.Name != "referer" {
			continue
		}
		if value := redact.MaskCredentials(field.Value, r.TokenParams...); value != field.Value {
			copyRequest()
			masked.Fields.At(i).Value = value
		}
	}
}

// tokenParams returns the query parameters from which the chain's filters read a
// credential.
func (e *exchange) tokenParams() (names []string) {
	for i := range e.hcm.Filters {
		if own := e.hcm.Filters[i].TokenParams; names == nil {
			names = own
		} else {
			names = append(names, own...) // copies, because own has no spare capacity
		}
	}
	return names
}
