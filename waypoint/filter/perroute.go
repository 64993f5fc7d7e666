package filter

// A PerRouteEnabledFlag is a per-route configuration that only enables or
// disables a filter.
type PerRouteEnabledFlag bool

// A PerRouteEnabler is an HTTP filter that turns other filters on or off for a
// request, according to the request's route. It runs first in the chain and
// decides once for all filters, as Envoy does. If a later filter changes the
// route, the filters enabled by the original route still run.
type PerRouteEnabler struct{ filters []*perRouteEnabledFilter }

// Name implements [HTTPFilter]. It returns "", because a PerRouteEnabler has no
// per-route configuration.
func (e *PerRouteEnabler) Name() string { return "" }

// WrapFilter returns a wrapper for the filter f that runs f only if the
// request's route enables it. Routes without a configuration for f default to
// the value of on. A route can override the default with a
// [PerRouteEnabledFlag] value. Any other per-route configuration for f enables
// the filter.
func (e *PerRouteEnabler) WrapFilter(f HTTPFilter, on bool) HTTPFilter {
	s := &perRouteEnabledFilter{HTTPFilter: f, enabledByDefault: on}
	s.responder, _ = f.(ResponseFilter)
	s.requestEndHook, _ = f.(RequestEndObserver)
	e.filters = append(e.filters, s)
	return s
}

// Request implements [HTTPFilter].
func (e *PerRouteEnabler) Request(x *Exchange) Action {
	for _, f := range e.filters {
		x.SetPrivateData(f, f.isEnabledOnRoute(x))
	}
	return Continue
}

type perRouteEnabledFilter struct {
	HTTPFilter
	responder        ResponseFilter
	requestEndHook   RequestEndObserver
	enabledByDefault bool
}

// isEnabledOnRoute reports whether the filter is enabled on the request's
// route.
func (f *perRouteEnabledFilter) isEnabledOnRoute(x *Exchange) PerRouteEnabledFlag {
	switch c := x.PerRouteFilterConfig(f.Name()).(type) {
	case nil:
		return PerRouteEnabledFlag(f.enabledByDefault)
	case PerRouteEnabledFlag:
		return c
	}
	return true
}

func (f *perRouteEnabledFilter) Request(x *Exchange) Action {
	if x.PrivateData(f) == PerRouteEnabledFlag(false) {
		return Continue
	}
	return f.HTTPFilter.Request(x)
}

func (f *perRouteEnabledFilter) Response(x *Exchange) {
	if f.responder != nil && x.PrivateData(f) == PerRouteEnabledFlag(true) {
		f.responder.Response(x)
	}
}

// OnLocalReply implements [LocalReplyObserver] by calling the wrapped filter,
// if the request's route enables that filter. If the request was rejected
// before any filter ran, OnLocalReply checks the route itself.
func (f *perRouteEnabledFilter) OnLocalReply(x *Exchange) {
	on := x.PrivateData(f)
	if on == nil {
		on = f.isEnabledOnRoute(x)
	}
	if b, ok := f.HTTPFilter.(LocalReplyObserver); ok && on == PerRouteEnabledFlag(true) {
		b.OnLocalReply(x)
	}
}

// Finish implements [RequestEndObserver] by calling the wrapped filter at the
// end of a request, unless the route disabled that filter. The wrapped filter
// is also called if the request got a local reply before any filter ran.
func (f *perRouteEnabledFilter) Finish(x *Exchange) {
	if f.requestEndHook != nil && x.PrivateData(f) != PerRouteEnabledFlag(false) {
		f.requestEndHook.Finish(x)
	}
}

// AuthzPolicyNames implements [PolicyHolder].
func (f *perRouteEnabledFilter) AuthzPolicyNames() []string {
	if e, ok := f.HTTPFilter.(PolicyHolder); ok {
		return e.AuthzPolicyNames()
	}
	return nil
}
