package lint

import (
	"path"
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// isHarmless reports whether the pitfall t of p is part of a correct setup.
func (l *linter) isHarmless(p *lintedPolicy, t istio.Pitfall) bool {
	hops := p.hopsByWaypoint[t.Waypoint]
	isForOtherPorts := len(hops) > 0 && len(p.expandedRules) > 0 &&
		allMatch(p.expandedRules, func(r dnf.ExpandedRule) bool { return !isForClientsOf(&r, hops) })
	switch t.ID {
	case findingid.SeesWaypointIdentity:
		return isForOtherPorts || p.lockout != nil || l.deniesOnlyBypass(p)
	case findingid.SelectorBehindWaypoint, findingid.NamespaceWideNotAtWaypoint:
		if !p.isAllow() {
			return isForOtherPorts || l.deniesOnlyBypass(p)
		}
		missesClients := slices.ContainsFunc(p.expandedRules, func(r dnf.ExpandedRule) bool {
			return !l.admitsOnlyGateways(p, &r) && isForClientsOf(&r, hops)
		})
		isDefaultDeny := len(p.expandedRules) == 0 || t.ID == findingid.NamespaceWideNotAtWaypoint
		return !missesClients && (!isDefaultDeny || l.isWaypointClosed(hops, p.dryRun))
	case findingid.AroundWaypoint:
		hops = l.hopsByDestination[t.Service]
		return len(hops) > 0 && allMatch(hops, l.deniesOtherClients)
	}
	return false
}

// deniesOnlyBypass reports whether p is a DENY policy whose rules all exempt a waypoint by
// name. That is how Istio's documentation makes a waypoint mandatory.
func (l *linter) deniesOnlyBypass(p *lintedPolicy) bool {
	return p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_DENY && len(p.expandedRules) > 0 &&
		allMatch(p.expandedRules, func(r dnf.ExpandedRule) bool {
			return slices.ContainsFunc(r.Constraints, func(c dnf.Constraint) bool {
				return slices.ContainsFunc(c.NotValues, func(v string) bool {
					_, isWaypoint := proxypath.WaypointWithIdentity(l.manifests, l.principalIn(p, &c, v))
					return isWaypoint
				})
			})
		})
}

// principalIn returns the principal that the value v of c names, or "" if c is about
// something else.
func (l *linter) principalIn(p *lintedPolicy, c *dnf.Constraint, v string) string {
	switch canonicalFieldName(c) {
	case "principals":
		return v
	case "serviceAccounts":
		return l.manifests.Principal(serviceAccountNamespace(v, p.Namespace), path.Base(v))
	}
	return ""
}

// admitsOnlyGateways reports whether the rule r of p names only waypoints and the Gateways
// of the input as clients.
func (l *linter) admitsOnlyGateways(p *lintedPolicy, r *dnf.ExpandedRule) bool {
	return slices.ContainsFunc(r.Constraints, func(c dnf.Constraint) bool {
		return len(c.Values) > 0 && allMatch(c.Values, func(v string) bool {
			v = l.principalIn(p, &c, v)
			w, isWaypoint := proxypath.WaypointWithIdentity(l.manifests, v)
			hasAccount := func(g *istio.Gateway) bool { return manifest.GatewayAccount(g) == path.Base(v) }
			return isWaypoint || slices.ContainsFunc(l.manifests.Gateways(w.Namespace), hasAccount)
		})
	})
}

// isForClientsOf reports whether the rule r seems to be meant for the clients behind one of
// hops, and not for another port of the pods, such as a metrics port.
func isForClientsOf(r *dnf.ExpandedRule, hops []proxypath.Hop) bool {
	if !slices.ContainsFunc(r.Constraints, listsPorts) {
		return true
	}
	matches := func(port uint16) bool { return canMatchPort(r, strconv.Itoa(int(port))) }
	return slices.ContainsFunc(hops, func(hop proxypath.Hop) bool {
		switch {
		case hop.Waypoint.Port == 0:
			return len(r.Constraints) > 1 // A waypoint for pod IPs hides the client on every port.
		case matches(hop.Waypoint.Port):
			return true // The rule may name the port of the Service by mistake.
		case hop.Pods == nil:
			return false
		}
		isPortUndeclared := hop.Pods.Port == 0 && hop.Pods.Target.Workload.Name != ""
		return isPortUndeclared || matches(hop.Pods.Port)
	})
}

func listsPorts(c dnf.Constraint) bool { return c.Attribute.Kind == dnf.Port && len(c.Values) > 0 }

// isWaypointClosed reports whether ALLOW policies restrict the Gateway of hops or, if it
// has none, each of their destinations. Dry runs count if includeDryRun is true.
func (l *linter) isWaypointClosed(hops []proxypath.Hop, includeDryRun bool) bool {
	if len(hops) == 0 {
		return false
	}
	allowPoliciesAt := func(t istio.Target) []*lintedPolicy {
		return slices.DeleteFunc(l.policiesAt(t), func(p *lintedPolicy) bool {
			return !p.isAllow() || (p.dryRun && !includeDryRun)
		})
	}
	isRestrictive := func(p *lintedPolicy) bool {
		return allMatch(p.expandedRules, func(r dnf.ExpandedRule) bool { return len(r.Constraints) > 0 })
	}
	gateway := hops[0].Waypoint.Target.Target
	gateway.Objects = nil
	if all := allowPoliciesAt(gateway); len(all) > 0 {
		return allMatch(all, isRestrictive)
	}
	return allMatch(hops, func(hop proxypath.Hop) bool {
		all := allowPoliciesAt(hop.Waypoint.Target.Target)
		return len(all) > 0 && allMatch(all, isRestrictive)
	})
}

// deniesOtherClients reports whether the pods of hop deny a client that no policy names.
func (l *linter) deniesOtherClients(hop proxypath.Hop) bool {
	if hop.Pods == nil {
		return false
	}
	pods := *hop.Pods
	pods.WaypointIdentity = l.manifests.Principal("unknown-namespace", "unknown-client")
	_, ok := l.evaluator.DeniesHop(proxypath.Hop{Waypoint: hop.Waypoint, Pods: &pods}, false)
	return ok
}
