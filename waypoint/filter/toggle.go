package filter

// Switch is what a route says of whether a filter runs, where it has no configuration for it.
type RouteToggle bool

// Switchboard turns filters on and off, as the request's route says. It stands before the first filter of its chain and decides for all of them at once, as Envoy
// does: a filter that leads a request to another route does not take it past what the first one has on.
type ToggleSet struct{ filters []*toggledFilter }

// Name implements [HTTP]. No route configures a switchboard.
func (b *ToggleSet) Name() string { return "" }

// Add returns f as a filter that routes turn on and off. on: it runs unless they say otherwise. To configure it is to turn it on.
func (b *ToggleSet) Add(f HTTP, on bool) HTTP {
	s := &toggledFilter{HTTP: f, enabledByDefault: on}
	s.responder, _ = f.(Responder)
	s.finisher, _ = f.(Finisher)
	b.filters = append(b.filters, s)
	return s
}

// Request implements [HTTP].
func (b *ToggleSet) Request(x *Exchange) Action {
	for _, s := range b.filters {
		x.SetLocal(s, s.isEnabled(x))
	}
	return Continue
}

type toggledFilter struct {
	HTTP
	responder        Responder
	finisher         Finisher
	enabledByDefault bool
}

// wanted tells whether the request's route has the filter on.
func (s *toggledFilter) isEnabled(x *Exchange) RouteToggle {
	switch c := x.PerRoute(s.Name()).(type) {
	case nil:
		return RouteToggle(s.enabledByDefault)
	case RouteToggle:
		return c
	}
	return true
}

func (s *toggledFilter) Request(x *Exchange) Action {
	if x.Local(s) == RouteToggle(false) {
		return Continue
	}
	return s.HTTP.Request(x)
}

func (s *toggledFilter) Response(x *Exchange) {
	if s.responder != nil && x.Local(s) == RouteToggle(true) {
		s.responder.Response(x)
	}
}

// ResponseAlone implements [Bystander]. The request may have ended before the switchboard, too.
func (s *toggledFilter) OnLocalReply(x *Exchange) {
	on := x.Local(s)
	if on == nil {
		on = s.isEnabled(x)
	}
	if b, ok := s.HTTP.(LocalReplyObserver); ok && on == RouteToggle(true) {
		b.OnLocalReply(x)
	}
}

// Finish is for requests that were answered before the first filter, too.
func (s *toggledFilter) Finish(x *Exchange) {
	if s.finisher != nil && x.Local(s) != RouteToggle(false) {
		s.finisher.Finish(x)
	}
}

// Policies implements [Enforcer].
func (s *toggledFilter) Policies() []string {
	if e, ok := s.HTTP.(PolicyEnforcer); ok {
		return e.Policies()
	}
	return nil
}
