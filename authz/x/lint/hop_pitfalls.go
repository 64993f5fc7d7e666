package lint

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// Package istio sees one policy at a time, and does not know the pods' ports. This file
// completes its pitfalls with what only the hops from the waypoints to the pods show.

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

// enforcementOf returns the enforcement of p, with its lockout as one of the pitfalls.
func (l *linter) enforcementOf(p *lintedPolicy) istio.Enforcement {
	e := l.enforcersOf(p)
	e.Traps = slices.Clone(e.Traps)
	e.Traps = append(e.Traps, l.pitfallsOfUnlistedPods(p, &e)...)
	if p.lockout != nil {
		// To exempt the waypoint from a widened rule would leave its paths open.
		if !closesPods(e.Traps, p.lockout.Field) {
			e.Traps = slices.Insert(e.Traps, 0, *p.lockout)
		}
	} else if t, ok := l.findOpenService(p, &e); ok {
		e.Traps = append(e.Traps, t)
	}
	return e
}

// findOpenService returns a pitfall if p denies all but a waypoint and some clients, while
// that waypoint lets every client through. With a policy at the waypoint, those clients
// probably just call the pods directly, as Prometheus does.
func (l *linter) findOpenService(p *lintedPolicy, e *istio.Enforcement) (t istio.Pitfall, ok bool) {
	if len(e.ClientExemptions) == 0 {
		return t, false
	}
	restricts := func(other *lintedPolicy) bool {
		isEnforced := !other.dryRun || p.dryRun
		return isEnforced && other.action() != securityv1beta1.AuthorizationPolicy_AUDIT
	}
	byName := func(a, b istio.Object) int { return strings.Compare(a.String(), b.String()) }
	for _, waypoint := range slices.SortedFunc(maps.Keys(p.hopsByWaypoint), byName) {
		for _, hop := range p.hopsByWaypoint[waypoint] {
			i := slices.IndexFunc(p.expandedRules, func(r dnf.ExpandedRule) bool {
				return slices.Contains(e.ClientExemptions, r.RuleIndex) && isForClientsOf(&r, []proxypath.Hop{hop})
			})
			if i < 0 || slices.ContainsFunc(l.policiesAt(hop.Waypoint.Target.Target), restricts) {
				continue
			}
			return istio.Pitfall{
				ID:    findingid.SeesWaypointIdentity,
				Field: fmt.Sprintf("rules[%d]", p.expandedRules[i].RuleIndex),
				Text: fmt.Sprintf("The rule exempts %s and other clients, but no policy applies at that waypoint, so every client can reach %s through it.",
					hop.Waypoint, hop.Waypoint.Target.Object),
				Fix: "Add an ALLOW policy with targetRefs that lists the clients of the Service. Keep this policy for connections that bypass the waypoint.",
			}, true
		}
	}
	return t, false
}

// affectsTraffic reports whether the pitfall t, from the enforcement e of p, has an effect
// on the hops that it is about.
func (l *linter) affectsTraffic(p *lintedPolicy, e *istio.Enforcement, t istio.Pitfall) bool {
	hops := p.hopsByWaypoint[t.Waypoint]
	missesClients := func(r dnf.ExpandedRule) bool {
		_, isForGateways := slices.BinarySearch(e.GatewayRules, r.RuleIndex)
		return !isForGateways && (len(hops) == 0 || isForClientsOf(&r, hops))
	}
	switch t.ID {
	case findingid.SeesWaypointIdentity:
		if open, ok := l.findOpenService(p, e); ok && t == open {
			return true
		}
		return p.lockout == nil && slices.ContainsFunc(p.expandedRules, missesClients)
	case findingid.SelectorBehindWaypoint, findingid.NamespaceWideNotAtWaypoint:
		hasNoRules := len(p.expandedRules) == 0
		isMisplaced := func(r dnf.ExpandedRule) bool { return missesClients(r) && !l.deniesPodAddresses(p, &r, hops) }
		if slices.ContainsFunc(p.expandedRules, isMisplaced) || (hasNoRules && !p.isAllow()) {
			return true
		}
		isDefaultDeny := p.isAllow() && (hasNoRules || t.ID == findingid.NamespaceWideNotAtWaypoint)
		return isDefaultDeny && !l.isWaypointClosed(hops, p.dryRun)
	case findingid.AroundWaypoint:
		hops = l.hopsByDestination[t.Service]
		return len(hops) == 0 || !allMatch(hops, l.deniesOtherClients)
	}
	return true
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

// deniesPodAddresses reports whether the rule r of p denies by the destination address
// alone. That works at the pods, unless the rule means the address of one of the
// Services of hops.
func (l *linter) deniesPodAddresses(p *lintedPolicy, r *dnf.ExpandedRule, hops []proxypath.Hop) bool {
	isForPodAddresses := func(c dnf.Constraint) bool {
		namesService := func(hop proxypath.Hop) bool {
			address := l.manifests.ServiceAddress(hop.Waypoint.Target.Object)
			return address.IsValid() && listsAddress(slices.Concat(c.Values, c.NotValues), address)
		}
		return c.Attribute.Kind == dnf.DestinationIP && !slices.ContainsFunc(hops, namesService)
	}
	return p.isDeny() && len(r.Constraints) > 0 && allMatch(r.Constraints, isForPodAddresses)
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
	_, ok := l.evaluator.DeniesHop(proxypath.Hop{Waypoint: hop.Waypoint, Pods: &pods})
	return ok
}
