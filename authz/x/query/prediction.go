package query

import (
	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
)

// Envoy and gowaypoint decide some requests differently, such as those with an ambiguous
// path. This file says which of them evaluates a query, and what gowaypoint adds to it.

// An Implementation is the program that a waypoint runs. It is empty if that is not known.
type Implementation string

// The known implementations.
const (
	Envoy      Implementation = "Envoy"
	Gowaypoint Implementation = "gowaypoint"
)

// A Prediction selects the implementation that decides at each waypoint.
type Prediction uint8

// The predictions. A waypoint is shown if its [Implementation] is known.
const (
	EnvoyEverywhere Prediction = iota
	EnvoyUnlessShown
	GowaypointUnlessShown
	GowaypointEverywhere
)

// A Waypoint holds what decides a request at a waypoint, besides its policies.
type Waypoint struct {
	Implementation Implementation
	// StepToShow says how the user can make Implementation known, if the input has the
	// waypoint but leaves its proxy or a setting open.
	StepToShow string
	// TrustedGateways holds the patterns in GOWAYPOINT_TRUSTED_GATEWAYS, or nil if it is not set.
	TrustedGateways []string
	// Rewrite, if not nil, returns the change that the request's route makes to path.
	Rewrite func(path string) authz.PrefixRewrite
}

// RunsGowaypoint reports whether gowaypoint decides at w under the prediction p.
func (w *Waypoint) RunsGowaypoint(p Prediction) bool {
	switch p {
	case EnvoyUnlessShown:
		return w.Implementation == Gowaypoint
	case GowaypointUnlessShown:
		return w.Implementation != Envoy
	}
	return p == GowaypointEverywhere
}

// ArriveAt makes q the request that w receives. w is nil for a proxy that is no waypoint.
func (q *Query) ArriveAt(w *Waypoint) {
	q.AtGowaypoint = nil
	if w != nil && w.RunsGowaypoint(q.Prediction) {
		q.AtGowaypoint = w
	}
}

// IsForwarded reports whether a header names another client than the peer of q.
func (q *Query) IsForwarded() bool {
	if q.RemoteIP.IsValid() {
		return q.RemoteIP != q.SourceIP
	}
	return q.ForwardedFor().IsValid()
}

// Distrusts reports whether gowaypoint would test the peer's own address at w, although q
// is forwarded.
func (w *Waypoint) Distrusts(q *Query) bool {
	if !q.IsForwarded() {
		return false
	}
	if w.TrustedGateways == nil {
		return !q.FromGateway
	}
	return !istioname.MatchesAny(w.TrustedGateways, q.Identity())
}

// addChecks sets the fields of r, the HTTP request for q, that gowaypoint sets and Envoy lacks.
func (w *Waypoint) addChecks(r *authz.Request, q *Query) {
	r.CheckReadings = true
	if w.Rewrite != nil {
		r.Rewrite = w.Rewrite(r.Path)
	}
	switch {
	case !w.Distrusts(q):
	case w.TrustedGateways == nil:
		r.CheckCallerAddress = true
	default:
		r.RemoteIP, r.AlsoRemoteIP = r.SourceIP, r.RemoteIP
	}
}
