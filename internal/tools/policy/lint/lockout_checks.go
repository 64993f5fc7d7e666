package lint

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// checkWaypointHops gives each policy for pods its hops and its lockout, if any.
func (l *linter) checkWaypointHops() {
	all := proxypath.FindHops(l.manifests)
	denials := map[proxypath.Hop]authz.Source{}
	open := map[string][]proxypath.Hop{} // by podsKey
	for _, hop := range slices.Concat(all...) {
		if rule, ok := l.evaluator.DeniesHop(hop); ok {
			denials[hop] = rule
		} else if hop.Pods != nil {
			open[podsKey(hop)] = append(open[podsKey(hop)], hop)
		}
	}
	for _, hops := range all {
		l.hopsByDestination[hops[0].Waypoint.Target.Object] = hops
		for _, hop := range hops {
			waypoint := hop.Waypoint.GatewayOrWorkload
			for _, p := range l.policiesAtPods(hop) {
				p.hopsByWaypoint[waypoint] = append(p.hopsByWaypoint[waypoint], hop)
			}
		}
		l.checkLockouts(hops, denials, open)
	}
}

// podsKey identifies the pods and the waypoint of hop, even if the input lacks the workload.
func podsKey(hop proxypath.Hop) string {
	pods := hop.Pods.Target.Workload
	return fmt.Sprint(hop.Pods.WaypointIdentity, " ", pods.Namespace, pods.Labels)
}

// checkLockouts finds the pods that deny the waypoint, among the hops to one destination.
func (l *linter) checkLockouts(
	hops []proxypath.Hop, denials map[proxypath.Hop]authz.Source, open map[string][]proxypath.Hop,
) {
	isClosed := allMatch(hops, func(hop proxypath.Hop) bool {
		_, isDenied := denials[hop]
		return isDenied
	})
	for _, hop := range hops {
		rule, isDenied := denials[hop]
		if !isDenied {
			continue
		}
		// Pods may keep one of several ports closed on purpose. A port that is open to
		// every client does not show that their ALLOW policies provide for the waypoint.
		others := open[podsKey(hop)]
		mayBeIntended := slices.ContainsFunc(others, l.deniesOtherClients)
		if !rule.IsZero() { // a waypoint for pod IPs has no port that could be open
			hasPort := func(other proxypath.Hop) bool { return other.Waypoint.Port != 0 }
			mayBeIntended = slices.ContainsFunc(others, hasPort)
		}
		if !mayBeIntended || l.isPortMeantToBeOpen(hop, rule, isClosed) {
			l.recordLockout(hop, rule)
		}
	}
}

// isPortMeantToBeOpen reports whether an ALLOW rule of the pods has the port of the Service
// instead, or an ALLOW policy for the Service needs that port. Any does if isClosed is true.
func (l *linter) isPortMeantToBeOpen(hop proxypath.Hop, denyRule authz.Source, isClosed bool) bool {
	onServicePort := *hop.Pods
	onServicePort.Port = hop.Waypoint.Port
	_, isDenied := l.evaluator.DeniesHop(proxypath.Hop{Waypoint: hop.Waypoint, Pods: &onServicePort})
	if !isDenied && denyRule.IsZero() {
		return true
	}
	listsPort := func(c dnf.Constraint) bool {
		return listsPorts(c) && slices.Contains(c.Values, strconv.Itoa(int(hop.Waypoint.Port)))
	}
	service := hop.Waypoint.Target.Target
	service.Gateway = istio.Object{}
	return slices.ContainsFunc(l.policiesAt(service), func(p *lintedPolicy) bool {
		return p.isAllow() && len(p.expandedRules) > 0 && (isClosed || slices.ContainsFunc(l.constraints(p), listsPort))
	})
}

// recordLockout blames the denial of hop on a DENY rule or, if rule is the zero value, on
// each ALLOW policy of the pods.
func (l *linter) recordLockout(hop proxypath.Hop, rule authz.Source) {
	waypoint := hop.Waypoint.GatewayOrWorkload
	_, hasNamespace := l.manifests.NamespaceWaypoint(hop.Pods.Target.Workload.Namespace)
	hasGateway := l.manifests.Defines(waypoint)
	if !hasNamespace && !hasGateway {
		return // Whoever owns both of them may also admit the waypoint.
	}
	client := hop.Pods.WaypointIdentity
	if hop.Pods.Port != 0 {
		client += fmt.Sprintf(" on the target port %d", hop.Pods.Port)
	}
	const restrictFirst = "First restrict the clients in a policy with targetRefs, which the waypoint enforces."
	t := istio.Pitfall{
		ID:    findingid.WaypointDenied,
		Field: "rules",
		Text:  fmt.Sprintf("For traffic through %s, %s sees the waypoint as the client, and denies %s.", waypoint, hop.Pods, client),
		Fix:   restrictFirst + " Then let the pods admit " + client + ".",
	}
	if !hasNamespace {
		t.Text += " The Namespace is not in the input, so this assumes that the pods are in the mesh and behind that waypoint."
	} else if s := l.manifests.Service(hop.Waypoint.Target.Object); s != nil && s.Waypoint == nil {
		t.Text += " No label in the input names that waypoint, so this assumes that a command sets it."
	}
	if !hasGateway {
		t.Text += " The Gateway is not in the input, so this assumes that it exists and that its service account is named after it."
	}
	if !rule.IsZero() {
		t.Field = fmt.Sprintf("rules[%d]", rule.Rule)
		t.Fix = restrictFirst + " Then exempt " + client + " from this rule, for example with notPrincipals."
	}
	for _, p := range l.policiesAtPods(hop) {
		isCause := (rule.IsZero() && p.isAllow() && !p.dryRun) || (p.Namespace == rule.Namespace && p.Name == rule.Name)
		if isCause && p.lockout == nil {
			p.lockout = &t
		}
	}
}

// policiesAtPods returns the policies for the pods of hop. If there are no such pods, it
// returns those for any pod in the namespace of the destination.
func (l *linter) policiesAtPods(hop proxypath.Hop) []*lintedPolicy {
	if hop.Pods != nil {
		return l.policiesAt(hop.Pods.Target.Target)
	}
	anyPod := l.dummyProxy()
	anyPod.Workload = &istio.Workload{Namespace: hop.Waypoint.Target.Object.Namespace}
	return l.policiesAt(anyPod)
}

// policiesAt returns the policies that apply to the proxy t.
func (l *linter) policiesAt(t istio.Target) (all []*lintedPolicy) {
	for _, i := range l.manifests.PolicyIndexesFor(&t) {
		if p := l.policies[i]; t.IsSelectedBy(p.Namespace, p.Spec) {
			all = append(all, p)
		}
	}
	return all
}
