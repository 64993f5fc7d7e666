package lint

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// Package istio sees one policy at a time, and does not know the pods' ports. This file
// adds the pitfalls that only the hops from the waypoints to the pods show, and
// hop_evidence.go drops the pitfalls that those hops refute.

// Enforcements returns where each policy of set is enforced, with the pitfalls that [Check]
// reports about waypoints. The result is in the order of set.Policies.
func Enforcements(set *manifest.Set) []istio.Enforcement {
	l := newLinter(set, Options{})
	l.checkWaypointHops()
	var all []istio.Enforcement
	for _, p := range l.policies {
		e := l.enforcementOf(p)
		e.Traps = slices.DeleteFunc(e.Traps, func(t istio.Pitfall) bool { return !l.affectsTraffic(p, &e, t) })
		all = append(all, e)
	}
	return all
}

// enforcementOf returns the enforcement of p, with the pitfalls that its hops add. Callers
// must still ask [linter.affectsTraffic] about each pitfall.
func (l *linter) enforcementOf(p *lintedPolicy) istio.Enforcement {
	e := l.enforcersOf(p)
	e.Traps = slices.Clone(e.Traps)
	e.Traps = append(e.Traps, l.pitfallsOfUnlistedPods(p, &e)...)

	if p.lockout == nil {
		// Clients get through a waypoint only if the pods admit it.
		if t, ok := l.findOpenService(p, &e); ok {
			e.Traps = append(e.Traps, t)
		}
		return e
	}

	// A rule that ztunnel widens has its own pitfall. The lockout's fix, which is to
	// exempt the waypoint, would leave the paths of that rule open.
	if !closesPods(e.Traps, p.lockout.Field) {
		e.Traps = slices.Insert(e.Traps, 0, *p.lockout)
	}
	return e
}

// findOpenService returns a pitfall if p denies all but a waypoint and some clients, while
// that waypoint lets every client through. With a policy at the waypoint, those clients
// probably just call the pods directly, as Prometheus does.
func (l *linter) findOpenService(p *lintedPolicy, e *istio.Enforcement) (istio.Pitfall, bool) {
	if len(e.ClientExemptions) == 0 {
		return istio.Pitfall{}, false
	}

	byName := func(a, b istio.Object) int { return strings.Compare(a.String(), b.String()) }
	for _, waypoint := range slices.SortedFunc(maps.Keys(p.hopsByWaypoint), byName) {
		for _, hop := range p.hopsByWaypoint[waypoint] {
			rule, ok := findClientExemption(p, e, hop)
			if ok && !l.canWaypointDeny(hop, p.dryRun) {
				return openServicePitfall(rule, hop), true
			}
		}
	}
	return istio.Pitfall{}, false
}

// findClientExemption returns the index of the first rule of p that is about the traffic of
// hop, and that exempts both a waypoint and other clients.
func findClientExemption(p *lintedPolicy, e *istio.Enforcement, hop proxypath.Hop) (rule int, ok bool) {
	for i := range p.expandedRules {
		r := &p.expandedRules[i]
		if slices.Contains(e.ClientExemptions, r.RuleIndex) && isAboutHop(r, hop) {
			return r.RuleIndex, true
		}
	}
	return 0, false
}

// canWaypointDeny reports whether the waypoint of hop has a policy for its destination that
// can deny requests. Dry runs count if includeDryRun is true.
func (l *linter) canWaypointDeny(hop proxypath.Hop, includeDryRun bool) bool {
	return slices.ContainsFunc(l.policiesAt(hop.Waypoint.Target.Target), func(p *lintedPolicy) bool {
		counts := !p.dryRun || includeDryRun
		return counts && p.action() != securityv1beta1.AuthorizationPolicy_AUDIT
	})
}

// openServicePitfall words the result of [linter.findOpenService].
func openServicePitfall(rule int, hop proxypath.Hop) istio.Pitfall {
	return istio.Pitfall{
		ID:    findingid.SeesWaypointIdentity,
		Field: fmt.Sprintf("rules[%d]", rule),
		Text: fmt.Sprintf("The rule exempts %s and other clients, but no policy applies at that waypoint, so every client can reach %s through it.",
			hop.Waypoint, hop.Waypoint.Target.Object),
		Fix: "Add an ALLOW policy with targetRefs that lists the clients of the Service. Keep this policy for connections that bypass the waypoint.",
	}
}
