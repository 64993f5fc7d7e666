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
func (b *PerRouteEnabler) Name() string { return "" }

// WrapFilter returns a wrapper for the filter f that runs f only if the
// request's route enables it. Routes without a configuration for f default to
// the value of on. A route can override the default with an
// [PerRouteEnabledFlag] value. Any other per-route configuration for f enables
// the filter.
func (b *PerRouteEnabler) WrapFilter(f HTTPFilter, on bool) HTTPFilter {
	s := &perRouteEnabledFilter{HTTPFilter: f, enabledByDefault: on}
	s.responder, _ = f.(Responder)
	s.requestEndHook, _ = f.(RequestEndObserver)
	b.filters = append(b.filters, s)
	return s
}

// Request implements [HTTPFilter].
func (b *PerRouteEnabler) Request(x *Exchange) Action {
	for _, s := range b.filters {
		x.SetPrivateData(s, s.isEnabledOnRoute(x))
	}
	return Continue
}

type perRouteEnabledFilter struct {
	HTTPFilter
	responder        Responder
	requestEndHook   RequestEndObserver
	enabledByDefault bool
}

// isEnabledOnRoute reports whether the filter is enabled on the request's
// route.
func (s *perRouteEnabledFilter) isEnabledOnRoute(x *Exchange) PerRouteEnabledFlag {
	switch c := x.PerRouteFilterConfig(s.Name()).(type) {
	case nil:
		return PerRouteEnabledFlag(s.enabledByDefault)
	case PerRouteEnabledFlag:
		return c
	}
	return true
}

func (s *perRouteEnabledFilter) Request(x *Exchange) Action {
	if x.PrivateData(s) == PerRouteEnabledFlag(false) {
		return Continue
	}
	return s.HTTPFilter.Request(x)
}

func (s *perRouteEnabledFilter) Response(x *Exchange) {
	if s.responder != nil && x.PrivateData(s) == PerRouteEnabledFlag(true) {
		s.responder.Response(x)
	}
}

// OnLocalReply implements [LocalReplyObserver] by calling the wrapped filter,
// if the request's route enables that filter. If the request was rejected
// before any filter ran, OnLocalReply checks the route itself.
func (s *perRouteEnabledFilter) OnLocalReply(x *Exchange) {
	on := x.PrivateData(s)
	if on == nil {
		on = s.isEnabledOnRoute(x)
	}
	if b, ok := s.HTTPFilter.(LocalReplyObserver); ok && on == PerRouteEnabledFlag(true) {
		b.OnLocalReply(x)
	}
}

// Finish implements [RequestEndObserver] by calling the wrapped filter at the
// end of a request, unless the route disabled that filter. The wrapped filter
// is also called if the request got a local reply before any filter ran.
func (s *perRouteEnabledFilter) Finish(x *Exchange) {
	if s.requestEndHook != nil && x.PrivateData(s) != PerRouteEnabledFlag(false) {
		s.requestEndHook.Finish(x)
	}
}

// AuthzPolicyNames implements [PolicyHolder].
func (s *perRouteEnabledFilter) AuthzPolicyNames() []string {
	if e, ok := s.HTTPFilter.(PolicyHolder); ok {
		return e.AuthzPolicyNames()
	}
	return nil
}
