package lint

import (
	"net/netip"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// Package istio reports some pitfalls for any policy of a certain form, such as one with a
// selector for pods behind a waypoint. Correct meshes have such policies too. This file
// drops a pitfall if the rest of the input shows that its harm does not occur:
//
//	The pitfall says that             It is dropped if
//	a rule cannot see the client      the pods deny the waypoint, or no rule is about its clients
//	the waypoint ignores the policy   no rule belongs there, and no default denial is missing there
//	clients can bypass the waypoint   all pods deny a client that no policy names
//
// A missing hop is no evidence, so it never drops a pitfall. Two tests judge what a rule is
// meant for, which no evaluation can show: [isAboutHop] and [linter.deniesPodAddresses].

// affectsTraffic reports whether to keep the pitfall t, from the enforcement e of p.
func (l *linter) affectsTraffic(p *lintedPolicy, e *istio.Enforcement, t istio.Pitfall) bool {
	switch t.ID {
	case findingid.SeesWaypointIdentity:
		return l.missesHiddenClients(p, e, t)
	case findingid.SelectorBehindWaypoint, findingid.NamespaceWideNotAtWaypoint:
		return l.isNeededAtWaypoint(p, e, t)
	case findingid.AroundWaypoint:
		return l.canBypassWaypoint(t.Service)
	}
	return true
}

// missesHiddenClients reports whether p is meant to deny clients that reach the pods with
// the identity of the waypoint of t.
func (l *linter) missesHiddenClients(p *lintedPolicy, e *istio.Enforcement, t istio.Pitfall) bool {
	// This pitfall has the same ID, but was derived from the hops.
	if open, ok := l.findOpenService(p, e); ok && t == open {
		return true
	}

	// No client gets through a waypoint that the pods deny, and the lockout says so.
	if p.lockout != nil {
		return false
	}

	hops := p.hopsByWaypoint[t.Waypoint]
	return slices.ContainsFunc(p.expandedRules, func(r dnf.ExpandedRule) bool {
		return isAboutClients(&r, e, hops)
	})
}

// isNeededAtWaypoint reports whether p, a policy for pods, has a purpose that only the
// waypoint of t could serve.
func (l *linter) isNeededAtWaypoint(p *lintedPolicy, e *istio.Enforcement, t istio.Pitfall) bool {
	hops := p.hopsByWaypoint[t.Waypoint]
	belongsAtWaypoint := func(r dnf.ExpandedRule) bool {
		return isAboutClients(&r, e, hops) && !l.deniesPodAddresses(p, &r, hops)
	}
	if slices.ContainsFunc(p.expandedRules, belongsAtWaypoint) {
		return true
	}

	// The other actions work only through their rules. If there are none, nothing shows
	// that the policy is meant for the pods.
	hasNoRules := len(p.expandedRules) == 0
	if !p.isAllow() {
		return hasNoRules
	}

	// An ALLOW policy also denies whatever it does not list. That is its purpose if it lists
	// nothing or covers a whole namespace, and the waypoint then needs such a policy too.
	isDefaultDeny := hasNoRules || t.ID == findingid.NamespaceWideNotAtWaypoint
	return isDefaultDeny && !l.isWaypointClosed(hops, p.dryRun)
}

// canBypassWaypoint reports whether a client that no policy names may be able to connect
// to the pods of service directly.
func (l *linter) canBypassWaypoint(service istio.Object) bool {
	hops := l.hopsByDestination[service]
	if len(hops) == 0 {
		return true
	}
	return !allMatch(hops, l.deniesOtherClients)
}

// deniesOtherClients reports whether the pods of hop deny a client that no policy names.
func (l *linter) deniesOtherClients(hop proxypath.Hop) bool {
	if hop.Pods == nil {
		return false
	}
	pods := *hop.Pods
	pods.WaypointIdentity = l.manifests.Principal("unknown-namespace", "unknown-client")
	_, ok := l.evaluator.DeniesHop(proxypath.Hop{Waypoint: hop.Waypoint, Pods: &pods})
	return ok
}

// isAboutClients reports whether r, a rule of the policy whose enforcement is e, seems to be
// meant for the clients behind one of hops. A rule that admits or exempts a gateway is not,
// because it expects to see that gateway.
func isAboutClients(r *dnf.ExpandedRule, e *istio.Enforcement, hops []proxypath.Hop) bool {
	if _, isAboutGateways := slices.BinarySearch(e.GatewayRules, r.RuleIndex); isAboutGateways {
		return false
	}
	if len(hops) == 0 {
		return true
	}
	return slices.ContainsFunc(hops, func(hop proxypath.Hop) bool { return isAboutHop(r, hop) })
}

// isAboutHop reports whether the rule r seems to be meant for the traffic of hop, and not
// for another port of the pods, such as a metrics port.
func isAboutHop(r *dnf.ExpandedRule, hop proxypath.Hop) bool {
	if !slices.ContainsFunc(r.Constraints, listsPorts) {
		return true
	}

	// A waypoint for pod IPs hides the client on every port. That is harmless only for a
	// rule that tests nothing but the port.
	if hop.Waypoint.Port == 0 {
		return len(r.Constraints) > 1
	}

	// The pods see the target port, but the rule may name the Service's by mistake.
	matches := func(port uint16) bool { return canMatchPort(r, strconv.Itoa(int(port))) }
	if matches(hop.Waypoint.Port) {
		return true
	}
	if hop.Pods == nil {
		return false
	}

	// A target port that the workload does not declare could be any port.
	isPortUndeclared := hop.Pods.Port == 0 && hop.Pods.Target.Workload.Name != ""
	return isPortUndeclared || matches(hop.Pods.Port)
}

// deniesPodAddresses reports whether the rule r of p denies by the destination address
// alone. That works at the pods, unless the rule means the address of one of the
// Services of hops, which only the waypoint sees.
func (l *linter) deniesPodAddresses(p *lintedPolicy, r *dnf.ExpandedRule, hops []proxypath.Hop) bool {
	if !p.isDeny() || len(r.Constraints) == 0 {
		return false
	}
	return allMatch(r.Constraints, func(c dnf.Constraint) bool {
		return c.Attribute.Kind == dnf.DestinationIP && !l.listsServiceAddress(c, hops)
	})
}

// listsServiceAddress reports whether c includes or excludes the address of one of the
// Services of hops.
func (l *linter) listsServiceAddress(c dnf.Constraint, hops []proxypath.Hop) bool {
	blocks := slices.Concat(c.Values, c.NotValues)
	return slices.ContainsFunc(hops, func(hop proxypath.Hop) bool {
		address := l.manifests.ServiceAddress(hop.Waypoint.Target.Object)
		return address.IsValid() && listsAddress(blocks, address)
	})
}

// listsAddress reports whether one of blocks, which are addresses or CIDR ranges,
// contains address.
func listsAddress(blocks []string, address netip.Addr) bool {
	return slices.ContainsFunc(blocks, func(block string) bool {
		prefix, err := netip.ParsePrefix(block)
		return block == address.String() || (err == nil && prefix.Contains(address))
	})
}

func listsPorts(c dnf.Constraint) bool { return c.Attribute.Kind == dnf.Port && len(c.Values) > 0 }

// isWaypointClosed reports whether the waypoint of hops denies by default: ALLOW policies
// restrict its Gateway or, if that has none, each destination of hops. Dry runs count if
// includeDryRun is true.
func (l *linter) isWaypointClosed(hops []proxypath.Hop, includeDryRun bool) bool {
	if len(hops) == 0 {
		return false
	}

	gateway := hops[0].Waypoint.Target.Target
	gateway.Objects = nil
	if policies := l.allowPoliciesAt(gateway, includeDryRun); len(policies) > 0 {
		return allMatch(policies, hasOnlyConditionalRules)
	}

	return allMatch(hops, func(hop proxypath.Hop) bool {
		policies := l.allowPoliciesAt(hop.Waypoint.Target.Target, includeDryRun)
		return len(policies) > 0 && allMatch(policies, hasOnlyConditionalRules)
	})
}

// allowPoliciesAt returns the ALLOW policies for t. Dry runs count if includeDryRun is true.
func (l *linter) allowPoliciesAt(t istio.Target, includeDryRun bool) []*lintedPolicy {
	return slices.DeleteFunc(l.policiesAt(t), func(p *lintedPolicy) bool {
		counts := !p.dryRun || includeDryRun
		return !counts || !p.isAllow()
	})
}

// hasOnlyConditionalRules reports whether each rule of p has a condition. ALLOW policies
// add up, so one rule without a condition opens the target.
func hasOnlyConditionalRules(p *lintedPolicy) bool {
	return allMatch(p.expandedRules, func(r dnf.ExpandedRule) bool { return len(r.Constraints) > 0 })
}
