package lint

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/findingid"
)

// checkWaypointHops gives each policy for pods its hops and its lockout, if any.
func (l *linter) checkWaypointHops() {
	l.confirmedPrincipals = l.findConfirmedPrincipals()
	for _, hops := range proxypath.FindHops(l.manifests) {
		l.hopsByDestination[hops[0].Waypoint.Target.Object] = hops
		for _, hop := range hops {
			waypoint := hop.Waypoint.GatewayOrWorkload
			for _, p := range l.policiesAtPods(hop) {
				p.hopsByWaypoint[waypoint] = append(p.hopsByWaypoint[waypoint], hop)
			}
		}
		l.checkLockouts(hops)
	}
}

// findConfirmedPrincipals returns the principals of the policies for pods that use only the
// assumed trust domain. ztunnel has no aliases, so they confirm that domain.
func (l *linter) findConfirmedPrincipals() map[string]bool {
	confirmed := map[string]bool{}
	if l.manifests.ForeignPrincipal() != "" {
		return confirmed
	}
	for _, p := range l.policies {
		var named []string
		for _, c := range l.constraints(p) {
			if len(p.targetRefs) == 0 && canonicalFieldName(&c) == "principals" {
				named = slices.Concat(named, c.Values, c.NotValues)
			}
		}
		isLocal := allMatch(named, func(v string) bool { return strings.HasPrefix(v, manifest.DefaultTrustDomain+"/") })
		for _, v := range named {
			confirmed[v] = confirmed[v] || isLocal
		}
	}
	return confirmed
}

// deniesHop reports whether the pods of hop deny it in every trust domain that they may have.
func (l *linter) deniesHop(hop proxypath.Hop) (rule authz.Source, ok bool) {
	isConfirmed := hop.Pods != nil && l.confirmedPrincipals[hop.Pods.WaypointIdentity]
	return l.evaluator.DeniesHop(hop, l.manifests.AssumesTrustDomain() && !isConfirmed)
}

// checkLockouts finds the pods that deny the waypoint, among the hops to one destination.
func (l *linter) checkLockouts(hops []proxypath.Hop) {
	denials := map[proxypath.Hop]authz.Source{}
	hasOpenPort := map[istio.Object]bool{}
	for _, hop := range hops {
		if rule, ok := l.deniesHop(hop); ok {
			denials[hop] = rule
		} else if hop.Pods != nil {
			hasOpenPort[hop.Pods.GatewayOrWorkload] = true
		}
	}
	for _, hop := range hops {
		rule, isDenied := denials[hop]
		// Pods may keep one of several ports closed on purpose.
		if isDenied && (!hasOpenPort[hop.Pods.GatewayOrWorkload] || l.isPortMeantToBeOpen(hop)) {
			l.recordLockout(hop, rule)
		}
	}
}

// isPortMeantToBeOpen reports whether the pods would admit hop on the port of the Service,
// or an ALLOW policy for the Service lists that port.
func (l *linter) isPortMeantToBeOpen(hop proxypath.Hop) bool {
	onServicePort := *hop.Pods
	onServicePort.Port = hop.Waypoint.Port
	if _, ok := l.deniesHop(proxypath.Hop{Waypoint: hop.Waypoint, Pods: &onServicePort}); !ok {
		return true
	}
	listsPort := func(c dnf.Constraint) bool {
		return listsPorts(c) && slices.Contains(c.Values, strconv.Itoa(int(hop.Waypoint.Port)))
	}
	service := hop.Waypoint.Target.Target
	service.Gateway = istio.Object{}
	return slices.ContainsFunc(l.policiesAt(service), func(p *lintedPolicy) bool {
		return p.isAllow() && slices.ContainsFunc(l.constraints(p), listsPort)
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
	t := istio.Pitfall{
		ID:    findingid.WaypointDenied,
		Field: "rules",
		Text:  fmt.Sprintf("For traffic through %s, %s sees the waypoint as the client, and denies %s.", waypoint, hop.Pods, client),
		Fix:   "First restrict the clients in a policy with targetRefs, which the waypoint enforces. Then let the pods admit " + client + ".",
	}
	if !hasNamespace {
		t.Text += " The Namespace is not in the input, so this assumes that the pods are in the mesh and behind that waypoint."
	}
	if !hasGateway {
		t.Text += " The Gateway is not in the input, so this assumes that it exists and that its service account is named after it."
	}
	if !rule.IsZero() {
		t.Field = fmt.Sprintf("rules[%d]", rule.Rule)
	}
	for _, p := range l.policiesAtPods(hop) {
		isCause := (rule.IsZero() && p.isAllow() && !p.dryRun) || (p.Namespace == rule.Namespace && p.Name == rule.Name)
		// Whoever has accepted the selector may admit the waypoint in other files.
		if isCause && p.lockout == nil && l.isEnabledFor(p, findingid.SelectorBehindWaypoint) {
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
