package conformance

import (
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

const (
	protocolHTTP1   = "HTTP/1.1"
	protocolHTTP2   = "HTTP/2"
	protocolGRPC    = "gRPC"
	protocolUpgrade = "WebSocket"
	protocolTCP     = "TCP"
)

// A transport is a way to send a request.
type transport struct {
	Protocol string `json:"protocol"`
	// Reused is true if the request shares a connection with the client's other
	// such requests to the same port.
	Reused bool `json:"reused,omitempty"`
}

func transports() []transport {
	return []transport{
		{Protocol: protocolHTTP1},
		{Protocol: protocolHTTP1, Reused: true},
		{Protocol: protocolHTTP2},
		{Protocol: protocolHTTP2, Reused: true},
		{Protocol: protocolGRPC},
		{Protocol: protocolUpgrade},
		{Protocol: protocolTCP},
	}
}

func (t transport) describe() string {
	if t.Reused {
		return t.Protocol + " on a reused connection"
	}
	return t.Protocol
}

func (t transport) usesHTTP2() bool { return t.Protocol == protocolHTTP2 || t.Protocol == protocolGRPC }

// A wireFormat holds the properties of a request that no policy can see.
type wireFormat struct {
	Body     string `json:"body,omitempty"`     // "sized" or "chunked"
	Absolute bool   `json:"absolute,omitempty"` // the request line has a full URL
	Padded   bool   `json:"padded,omitempty"`   // many other headers come first
}

// apply returns r as it is sent over t, or false if t cannot carry it. If
// anyMethod is set, a gRPC call may change the method to POST.
func (t transport) apply(r Request, anyMethod bool) (Request, bool) {
	r.transport = t
	q := &r.Query
	add := func(name, value string) {
		q.Headers = append(slices.Clip(q.Headers), query.Header{Name: name, Value: value})
	}
	ok := true
	switch t.Protocol {
	case protocolHTTP1:
		ok = q.Method == strings.ToUpper(q.Method)
	case protocolHTTP2:
		ok = !r.Absolute && !hasWhitespace(q)
	case protocolGRPC:
		mayBePost := anyMethod || q.Method == http.MethodPost
		hasContentType := slices.ContainsFunc(q.Headers, func(h query.Header) bool {
			return strings.EqualFold(h.Name, "content-type")
		})
		ok = mayBePost && !hasContentType
		q.Method = http.MethodPost
		add("content-type", "application/grpc")
	case protocolUpgrade:
		ok = q.Method == http.MethodGet
		add("connection", "upgrade")
		add("upgrade", "websocket")
	}
	carriesTCP := t.Protocol == protocolTCP
	return r, ok && q.IsTCPConnection == carriesTCP
}

// hasWhitespace reports whether the host or a header value of q has the marker for
// surrounding white space, which only HTTP/1.1 can carry.
func hasWhitespace(q *query.Query) bool {
	return strings.Contains(q.Host, whitespace) ||
		slices.ContainsFunc(q.Headers, func(h query.Header) bool { return strings.Contains(h.Value, whitespace) })
}

// plainRequest returns the generated query q as a valid request on a new
// connection. It returns false if no client would send its method.
func (rp *serviceRequestPlanner) plainRequest(q query.Query) (Request, bool) {
	if q.IsTCPConnection {
		return Request{Query: q, transport: transport{Protocol: protocolTCP}}, true
	}
	q.Headers = slices.Clone(q.Headers)
	for i := range q.Headers {
		q.Headers[i].Value = strings.Trim(q.Headers[i].Value, " \t") // as HTTP does
	}
	isReal := slices.Contains([]string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"}, q.Method)
	return Request{Query: q, transport: transport{Protocol: protocolHTTP1}}, isReal || rp.namesMethod(q.Method)
}

// namesMethod reports whether a policy lists method, and a request can have it.
func (rp *serviceRequestPlanner) namesMethod(method string) bool {
	for _, p := range rp.policies {
		for _, rule := range p.Spec.GetRules() {
			for _, to := range rule.GetTo() {
				if o := to.GetOperation(); slices.Contains(slices.Concat(o.GetMethods(), o.GetNotMethods()), method) {
					return method != http.MethodConnect && httpguts.ValidHeaderFieldName(method)
				}
			}
		}
	}
	return false
}

// isUncontrolled reports whether h would not reach the policies as it is.
func (rp *serviceRequestPlanner) isUncontrolled(h query.Header) bool {
	names := []string{
		"host", "connection", "proxy-connection", "keep-alive", "upgrade", "te", "trailer", "transfer-encoding",
		"content-length", "x-request-id", "x-envoy-internal", "x-forwarded-client-cert", TestRequestMarkerHeader,
	}
	if h.Value == "" {
		names = append(names, "user-agent") // net/http omits an empty one
	}
	for _, a := range rp.authentications {
		for _, rule := range a.Spec.GetJwtRules() {
			names = append(names, rule.GetOutputPayloadToHeader())
			for _, output := range rule.GetOutputClaimToHeaders() {
				names = append(names, output.GetHeader())
			}
		}
	}
	return !httpguts.ValidHeaderFieldName(h.Name) || !httpguts.ValidHeaderFieldValue(h.Value) ||
		slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, h.Name) })
}

// otherForms returns the planned request r over the other transports. If a DENY
// matches r, it adds the spellings that have bypassed such policies.
//
// An application gets no protocol that it may not speak, because its errors
// could make the waypoint eject it. Such forms are only sent to be denied.
func (rp *serviceRequestPlanner) otherForms(r Request) (all []candidateRequest) {
	add := func(form Request, mayBeAllowed bool) {
		if d, reason := rp.prepare(form); reason == "" && (mayBeAllowed || !d.ExpectAllowed) {
			d.reasonKey = d.describe() + decisionName(d.ExpectAllowed)
			all = append(all, d)
		}
	}
	// On a port without a declared protocol, the waypoint forwards HTTP/2 as it is.
	translates := !rp.manifests.IsSniffed(rp.service, r.Query.Port)
	for _, via := range transports() {
		if form, ok := via.apply(r, true); ok && via != r.transport {
			mayBeAllowed := via.Protocol == protocolHTTP1 || (via.Protocol == protocolHTTP2 && translates)
			add(form, mayBeAllowed)
		}
	}
	matchesDeny := !r.ExpectAllowed && r.MatchingAuthzPolicyName != ""
	if !matchesDeny || r.Query.IsTCPConnection {
		return all
	}
	r.mayReject = true
	for _, path := range []string{r.Query.Path + "#x", "/x/%2e%2e" + r.Query.Path, `/x\..` + r.Query.Path} {
		form := r
		form.Query.Path = path
		add(form, false)
	}
	// The decision for a lowercase method depends on the release.
	if rp.opts.Version != unknownVersion && rp.namesMethod(r.Query.Method) {
		form := r
		form.Protocol = protocolHTTP2
		form.Query.Method = strings.ToLower(r.Query.Method)
		add(form, false)
	}
	return all
}
