package filter

// A PrefixRewriter is a route, which may replace the start of a request's path.
type PrefixRewriter interface {
	// PrefixRewrite returns the start of path that the route removes, and the text that
	// replaces it. Both are empty if the route rewrites no prefix.
	PrefixRewrite(path string) (prefix, replacement string)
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
func (x *Exchange) PrefixRewrite() (prefix, replacement string) {
	var route any
	if x.Callbacks != nil {
		route, _ = x.Route()
	} else {
		route = x.PrivateData(forwardedRouteKey{})
	}
	if r, ok := route.(PrefixRewriter); ok {
		return r.PrefixRewrite(x.Request.Path)
	}
	return "", ""
}
