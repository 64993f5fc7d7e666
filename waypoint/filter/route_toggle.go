package filter

// A PerRouteEnabled is a per-route configuration that only enables or disables
// a filter.
type EnabledOnRoute bool

// A PerRouteFilterSwitch is an HTTP filter that enables or disables other
// filters according to the request's route. It runs first in its chain and
// decides for all filters together, as Envoy does. A filter that reroutes a
// request therefore cannot bypass the filters that the original route enabled.
type PerRouteFilterEnabler struct{ filters []*perRouteEnabledFilter }

// Name implements [HTTP]. It returns "", because a PerRouteFilterSwitch has no
// per-route configuration.
func (b *PerRouteFilterEnabler) Name() string { return "" }

// Add registers the filter f and returns a wrapper that runs f only on routes
// that enable it. If the argument on is true, f is enabled by default. Any
// per-route configuration for f other than a [PerRouteEnabled] enables it.
func (b *PerRouteFilterEnabler) WrapFilter(f HTTPFilter, on bool) HTTPFilter {
	s := &perRouteEnabledFilter{HTTPFilter: f, enabledByDefault: on}
	s.responseHeaderFilter, _ = f.(ResponseHeaderFilter)
	s.requestEndObserver, _ = f.(RequestEndObserver)
	b.filters = append(b.filters, s)
	return s
}

// Request implements [HTTP].
func (b *PerRouteFilterEnabler) Request(x *Exchange) FilterChainAction {
	for _, s := range b.filters {
		x.SetFilterPrivateData(s, s.isEnabledOnRoute(x))
	}
	return Continue
}

type perRouteEnabledFilter struct {
	HTTPFilter
	responseHeaderFilter ResponseHeaderFilter
	requestEndObserver   RequestEndObserver
	enabledByDefault     bool
}

// isEnabled reports whether the filter is enabled on the request's route.
func (s *perRouteEnabledFilter) isEnabledOnRoute(x *Exchange) EnabledOnRoute {
	switch c := x.PerRouteFilterConfig(s.Name()).(type) {
	case nil:
		return EnabledOnRoute(s.enabledByDefault)
	case EnabledOnRoute:
		return c
	}
	return true
}

func (s *perRouteEnabledFilter) Request(x *Exchange) FilterChainAction {
	if x.FilterPrivateData(s) == EnabledOnRoute(false) {
		return Continue
	}
	return s.HTTPFilter.Request(x)
}

func (s *perRouteEnabledFilter) Response(x *Exchange) {
	if s.responseHeaderFilter != nil && x.FilterPrivateData(s) == EnabledOnRoute(true) {
		s.responseHeaderFilter.Response(x)
	}
}

// OnLocalReply implements [LocalReplyObserver]. It also handles requests that
// ended before they reached the PerRouteFilterSwitch.
func (s *perRouteEnabledFilter) OnLocalReply(x *Exchange) {
	on := x.FilterPrivateData(s)
	if on == nil {
		on = s.isEnabledOnRoute(x)
	}
	if b, ok := s.HTTPFilter.(LocalReplyObserver); ok && on == EnabledOnRoute(true) {
		b.OnLocalReply(x)
	}
}

// Finish implements [Finisher]. It also runs for requests that received a local
// reply before the first filter.
func (s *perRouteEnabledFilter) Finish(x *Exchange) {
	if s.requestEndObserver != nil && x.FilterPrivateData(s) != EnabledOnRoute(false) {
		s.requestEndObserver.Finish(x)
	}
}

// Policies implements [PolicyEnforcer].
func (s *perRouteEnabledFilter) AuthzPolicyNames() []string {
	if e, ok := s.HTTPFilter.(AuthzPolicyNameLister); ok {
		return e.AuthzPolicyNames()
	}
	return nil
}
