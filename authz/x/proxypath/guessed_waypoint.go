package proxypath

import (
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A WaypointGuess is the assumption that a Service or ServiceEntry uses a Gateway. An ALLOW
// rests on it if the waypoint that [WaypointGuess.Other] names denies the request. A denial
// at the pods does not count, because they may admit only the guessed waypoint.
type WaypointGuess struct{ Service, Gateway istio.Object }

// GuessedWaypoint reports whether p is a waypoint that neither the options nor a label names.
func (p *Proxy) GuessedWaypoint(set *manifest.Set, o manifest.TargetOptions) (WaypointGuess, bool) {
	g := WaypointGuess{Service: p.Target.Object, Gateway: p.Target.Gateway}
	isService := g.Service.Kind == "Service" || g.Service.Kind == "ServiceEntry"
	isWaypoint := p.Enforcer == istio.ByWaypoint && g.Gateway.Name != ""
	return g, o.Waypoint == "" && isService && isWaypoint && set.LacksWaypointLabel(g.Service)
}

// Name returns the value of the option Waypoint that confirms the guess.
func (g WaypointGuess) Name() string { return g.Gateway.Namespace + "/" + g.Gateway.Name }

// Other returns a value of the option Waypoint that no policy can target.
func (g WaypointGuess) Other() string { return g.Service.Namespace + "/(another)" }

// Reason explains why a decision that rests on the guess is not definite.
func (g WaypointGuess) Reason() string {
	return "the decision depends on which waypoint the " + g.Service.Kind + " uses"
}

// NextStep says how the user can settle the guess.
func (g WaypointGuess) NextStep() string {
	return "to get a definite result, pass --waypoint " + g.Name() + ", or add the " + g.Service.Kind + " and its Namespace"
}
