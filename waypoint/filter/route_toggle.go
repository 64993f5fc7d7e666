package filter

// A PerRouteEnabled is a per-route configuration that only enables or disables
// a filter.
type PerRouteEnabled bool

// A PerRouteFilterSwitch is an HTTP filter that enables or disables other
// filters according to the request's route. It runs first in its chain and
// decides for all filters together, as Envoy does. A filter that reroutes a
// request therefore cannot bypass the filters that the original route enabled.
type PerRouteFilterSwitch struct{ filters []*routeSwitchedFilter }

// Name implements [HTTP]. It returns "", because a PerRouteFilterSwitch has no
// per-route configuration.
func (b *PerRouteFilterSwitch) Name() string { return "" }

// Add registers the filter f and returns a wrapper that runs f only on routes
// that enable it. If the argument on is true, f is enabled by default. Any
// per-route configuration for f other than a [PerRouteEnabled] enables it.
func (b *PerRouteFilterSwitch) Add(f HTTP, on bool) HTTP {
	s := &routeSwitchedFilter{HTTP: f, enabledByDefault: on}
	s.responder, _ = f.(Responder)
	s.finisher, _ = f.(Finisher)
	b.filters = append(b.filters, s)
	return s
}

// Request implements [HTTP].
func (b *PerRouteFilterSwitch) Request(x *Exchange) Action {
	for _, s := range b.filters {
		x.SetPerFilterValue(s, s.isEnabled(x))
	}
	return Continue
}

type routeSwitchedFilter struct {
	HTTP
	responder        Responder
	finisher         Finisher
	enabledByDefault bool
}

// isEnabled reports whether the filter is enabled on the request's route.
func (s *routeSwitchedFilter) isEnabled(x *Exchange) PerRouteEnabled {
	switch c := x.PerRoute(s.Name()).(type) {
	case nil:
		return PerRouteEnabled(s.enabledByDefault)
	case PerRouteEnabled:
		return c
	}
	return true
}

func (s *routeSwitchedFilter) Request(x *Exchange) Action {
	if x.PerFilterValue(s) == PerRouteEnabled(false) {
		return Continue
	}
	return s.HTTP.Request(x)
}

func (s *routeSwitchedFilter) Response(x *Exchange) {
	if s.responder != nil && x.PerFilterValue(s) == PerRouteEnabled(true) {
		s.responder.Response(x)
	}
}

// OnLocalReply implements [LocalReplyObserver]. It also handles requests that
// ended before they reached the PerRouteFilterSwitch.
func (s *routeSwitchedFilter) OnLocalReply(x *Exchange) {
	on := x.PerFilterValue(s)
	if on == nil {
		on = s.isEnabled(x)
	}
	if b, ok := s.HTTP.(LocalReplyObserver); ok && on == PerRouteEnabled(true) {
		b.OnLocalReply(x)
	}
}

// Finish implements [Finisher]. It also runs for requests that received a local
// reply before the first filter.
func (s *routeSwitchedFilter) Finish(x *Exchange) {
	if s.finisher != nil && x.PerFilterValue(s) != PerRouteEnabled(false) {
		s.finisher.Finish(x)
	}
}

// Policies implements [PolicyEnforcer].
func (s *routeSwitchedFilter) Policies() []string {
	if e, ok := s.HTTP.(PolicyEnforcer); ok {
		return e.Policies()
	}
	return nil
}
