package proxypath

import (
	"net/netip"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A WaypointGuess is the assumption that a Service or ServiceEntry uses a Gateway. An ALLOW
// rests on it if another waypoint denies the request. A denial at the pods does not count,
// because they may admit only the guessed waypoint.
type WaypointGuess struct{ Service, Gateway istio.Object }

// Name returns the value of the option Waypoint that confirms the guess.
func (g WaypointGuess) Name() string { return g.Gateway.Namespace + "/" + g.Gateway.Name }

// other returns a value of the option Waypoint that no policy can target.
func (g WaypointGuess) other() string { return g.Service.Namespace + "/(another)" }

// guessedWaypoint returns the first waypoint in a that neither the options nor a label names.
func (e *Evaluator) guessedWaypoint(a *AuthzResultsByPath, o Options) (WaypointGuess, bool) {
	for _, results := range a.Results {
		if o.Waypoint != "" || len(results) == 0 {
			continue
		}
		first := &results[0]
		g := WaypointGuess{Service: first.Target.Object, Gateway: first.Target.Gateway}
		isService := g.Service.Kind == "Service" || g.Service.Kind == "ServiceEntry"
		isWaypoint := first.Enforcer == istio.ByWaypoint && g.Gateway.Name != ""
		if isService && isWaypoint && e.Manifests.LacksWaypointLabel(g.Service) {
			return g, true
		}
	}
	return WaypointGuess{}, false
}

// findDenialAtWaypoint reports whether a waypoint denies q with some values of the facts
// that q lacks, and returns q with those values.
func (e *Evaluator) findDenialAtWaypoint(
	o Options, q query.Query, clientAddresses []netip.Addr,
) (denied query.Query, ok bool, err error) {
	outcome := func(a *AuthzResultsByPath) string { return strconv.FormatBool(a.isDeniedAtWaypoint()) }
	r, err := e.resolveFacts(o, q, clientAddresses, outcome)
	if err != nil {
		return q, false, err
	}
	if r.Doubt == nil {
		return r.Query, r.Result.isDeniedAtWaypoint(), nil
	}
	for _, p := range r.Doubt.Possibilities {
		result, err := e.Evaluate(o, &p.Query)
		if err != nil || result.isDeniedAtWaypoint() {
			return p.Query, err == nil, err
		}
	}
	return q, false, nil
}

func (a *AuthzResultsByPath) isDeniedAtWaypoint() bool {
	return slices.ContainsFunc(slices.Concat(a.Results...), func(r ProxyResult) bool {
		return r.Enforcer == istio.ByWaypoint && r.Decision() == Deny
	})
}
