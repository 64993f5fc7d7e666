package telemetry

import (
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// CalledService returns the host name of the Service that the client addressed.
// It can differ from [Record.BackendService], the Service that a route
// forwarded the request to.
//
// If the client addressed a pod instead of a Service, CalledService returns the
// filter chain's name. If no filter chain matched, it returns the destination
// IP address.
func (r *Record) CalledService() string {
	if host := istioname.ClusterHost(r.FilterChain); host != "" {
		return host
	}
	switch {
	case r.Service != nil:
		return r.Service.Host
	case r.FilterChain != "":
		return r.FilterChain
	}
	return r.DownstreamLocal.Addr().String()
}

// BackendService returns the host name of the Service that a route sent the
// request to. It returns "" if that is the Service that the client called.
func (r *Record) BackendService() string {
	if r.Service == nil || r.Service.Host == r.CalledService() {
		return ""
	}
	return r.Service.Host
}

// OriginalPath returns the request's path and query before a route rewrote
// them. It never returns a path that the client only claimed in a header.
func (r *Record) OriginalPath() string {
	if original, ok := r.RequestHeader("x-envoy-original-path"); ok && !r.OriginalPathFromClient {
		return original
	}
	return r.Path
}

// TokenParams returns the names of the query parameters from which the request's
// filters read a credential. The record's FilterState provides them.
func (r *Record) TokenParams() []string {
	if filters, ok := r.FilterState.(interface{ TokenParams() []string }); ok {
		return filters.TokenParams()
	}
	return nil
}

// FromApplication reports whether the response status came from an endpoint,
// and not from the proxy or one of its filters.
func (r *Record) FromApplication() bool { return r.ResponseCodeDetails == "via_upstream" }

// Denied reports whether an authorization policy denied the request or TCP
// session.
func (r *Record) Denied() bool { return r.Authz.Verdict != nil && !r.Authz.Allowed }

// Failed reports whether the request or TCP session counts as an error. Errors
// are those with a [Record.Failure], a 5xx status, a gRPC status that indicates
// a server error, or no response at all. Check [Record.Denied] first, because a
// denied TCP session also has no response.
func (r *Record) Failed() bool {
	if r.Failure != nil {
		return true
	}
	if r.Protocol == "" {
		return r.Flags != 0
	}
	if code, ok := r.GRPCStatus.Code(); ok && r.GRPC && ServerError(code) {
		return true
	}
	return r.ResponseCode == 0 || r.ResponseCode >= 500
}
