package filter

import "github.com/gowaypoint/gowaypoint/authz"

// A PrefixRewriter is a route, which may replace the start of a request's path.
type PrefixRewriter interface {
	// PrefixRewrite returns the change that the route makes to path, as policies need it.
	PrefixRewrite(path string) authz.PrefixRewrite
}

// forwardedRouteKey owns the private data that [Exchange.SetForwardedRoute] stores.
type forwardedRouteKey struct{}

// SetForwardedRoute sets the route of a request that has been forwarded, and so has no
// Callbacks. r may be nil.
func (x *Exchange) SetForwardedRoute(r PrefixRewriter) {
	x.SetPrivateData(forwardedRouteKey{}, r)
}

// PrefixRewrite returns the result of [PrefixRewriter] for the request's route and path.
// It routes the request if it has not been routed yet.
func (x *Exchange) PrefixRewrite() authz.PrefixRewrite {
	if r, ok := x.RouteForPolicies().(PrefixRewriter); ok {
		return r.PrefixRewrite(x.Request.Path)
	}
	return authz.PrefixRewrite{}
}

// RouteForPolicies returns the route whose rewrite policies must consider, or nil. Unlike
// Route, it also works for an open request that is evaluated again.
func (x *Exchange) RouteForPolicies() any {
	if x.Callbacks == nil {
		return x.PrivateData(forwardedRouteKey{})
	}
	route, _ := x.Route()
	return route
}
