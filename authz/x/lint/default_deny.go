package lint

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// This file recognizes a complete default deny. Waypoints ignore the namespace-wide
// policy that closes the pods, so other ALLOW policies must close the waypoints.

// An allowPolicyTargets describes the Gateways and Services that ALLOW policies target.
type allowPolicyTargets struct {
	// restricted holds those with a policy that denies some requests.
	restricted map[istio.Object]bool
	// open holds those with a rule that allows every request.
	open map[istio.Object]bool
}

// findAllowPolicyTargets returns the targets of the enforced ALLOW policies, and
// also of those in a dry run if includeDryRun is true.
func (l *linter) findAllowPolicyTargets(includeDryRun bool) *allowPolicyTargets {
	if found := l.allowPolicyTargets[includeDryRun]; found != nil {
		return found
	}
	targets := &allowPolicyTargets{restricted: map[istio.Object]bool{}, open: map[istio.Object]bool{}}
	for _, p := range l.policies {
		if !p.isAllow() || len(p.targetRefs) == 0 || (p.dryRun && !includeDryRun) {
			continue
		}
		set := targets.restricted
		if slices.ContainsFunc(p.expandedRules, func(r dnf.ExpandedRule) bool { return len(r.Constraints) == 0 }) {
			set = targets.open
		}
		for _, by := range l.findPolicyEnforcers(&p.Policy.Policy).By {
			set[by.Guards] = true
		}
	}
	l.allowPolicyTargets[includeDryRun] = targets
	return targets
}

// isDefaultDenyCompletedAt reports whether p, a namespace-wide or mesh-wide policy,
// allows nothing, and other policies have the same effect at the given waypoint.
func (l *linter) isDefaultDenyCompletedAt(p *lintedPolicy, waypoint istio.Object) bool {
	if !p.isAllow() || len(p.Spec.GetRules()) > 0 {
		return false
	}
	targets := l.findAllowPolicyTargets(p.dryRun)
	if targets.open[waypoint] {
		return false
	}
	if targets.restricted[waypoint] {
		return true
	}
	for _, o := range l.destinationsBehind(waypoint) {
		isInScope := o.Namespace == p.Namespace || p.Namespace == l.manifests.RootNamespace()
		if isInScope && (!targets.restricted[o] || targets.open[o]) {
			return false
		}
	}
	return true
}

// destinationsBehind returns the Services and workloads whose clients pass through
// the given waypoint. Those of a headless Service do not.
func (l *linter) destinationsBehind(waypoint istio.Object) []istio.Object {
	if l.destinationsByWaypoint == nil {
		l.destinationsByWaypoint = map[istio.Object][]istio.Object{}
		add := func(o istio.Object, waypoint *istio.Object) {
			key := manifest.GatewayObject(waypoint.Namespace, waypoint.Name)
			l.destinationsByWaypoint[key] = append(l.destinationsByWaypoint[key], o)
		}
		for _, s := range l.manifests.Mesh.Services {
			if s.Waypoint != nil && !s.Headless {
				add(s.Object, s.Waypoint)
			}
		}
		for i := range l.manifests.Mesh.Workloads {
			if w := &l.manifests.Mesh.Workloads[i]; l.hasWaypointForPodIPs(w) {
				add(istio.Object{Kind: manifest.KindWorkload, Namespace: w.Namespace, Name: w.Name}, w.Waypoint)
			}
		}
	}
	return l.destinationsByWaypoint[waypoint]
}

// hasWaypointForPodIPs reports whether calls to the addresses of w pass through a
// waypoint.
func (l *linter) hasWaypointForPodIPs(w *istio.Workload) bool {
	if w.Waypoint == nil {
		return false
	}
	g := l.manifests.GatewayByName(w.Waypoint.Namespace, w.Waypoint.Name)
	return g != nil && g.IsWaypoint() && g.Takes("workload")
}
