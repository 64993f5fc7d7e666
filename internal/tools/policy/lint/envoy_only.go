package lint

import (
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// severityOnEnvoy returns the severity of a finding about p that concerns only Envoy.
// If gowaypoint alone enforces p, the finding matters only for a return to Envoy, so
// it is a note.
func (l *linter) severityOnEnvoy(p *lintedPolicy, rule string) Severity {
	if l.isOnlyAtGowaypoint(p) {
		return Info
	}
	return l.severityByRule[rule]
}

// isOnlyAtGowaypoint reports whether the input shows that every proxy that enforces p
// runs gowaypoint.
func (l *linter) isOnlyAtGowaypoint(p *lintedPolicy) bool {
	for _, target := range p.targetRefs {
		mayHaveOtherWaypoints := target.Kind == "GatewayClass" && !l.manifests.IsComplete("Gateway", "")
		if mayHaveOtherWaypoints {
			return false
		}
	}
	runsGowaypoint := func(waypoint istio.Object) bool {
		return l.manifests.WaypointRuntime(waypoint).Implementation == query.Gowaypoint
	}
	isGowaypoint := func(by istio.EnforcedBy) bool { return by.Enforcer == istio.ByWaypoint && runsGowaypoint(by.Name) }
	hasGowaypointCanary := func(t manifest.Target) bool { return runsGowaypoint(t.Gateway) }
	e := l.enforcersOf(p)
	isKnown := len(e.By) > 0 && len(e.Unknown) == 0
	return isKnown && allMatch(e.By, isGowaypoint) && allMatch(p.canaryTargets, hasGowaypointCanary)
}
