package istio

import (
	"fmt"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"
)

const (
	customAction = securityv1beta1.AuthorizationPolicy_CUSTOM
	auditAction  = securityv1beta1.AuthorizationPolicy_AUDIT
)

// checkSelector analyzes a policy without targetRefs. Such a policy applies to
// the workloads that its selector matches or, without a selector, to its whole
// namespace or the whole mesh.
func (e *enforcementQuery) checkSelector() {
	if SelectsNobody(e.policy.Spec.GetSelector()) {
		e.addTrap(trapEmptySelector, "selector")
	}
	found := false
	var ambient, outside []*Workload
	covered := e.selectedWorkloads()
	for _, w := range covered {
		found = true
		switch g := e.gatewayOf(w); {
		case g != nil && g.IsWaypoint():
			if e.policy.Spec.GetSelector() != nil {
				e.addTrap(trapSelectsWaypoint, "selector", g.object(), g.Name)
			}
		case g != nil:
			e.addEnforcer(ByGateway, g.object(), g.object(), true)
		case w.Gateway:
			e.addEnforcer(ByGateway, w.object(), w.object(), true)
		case w.Mode == HasSidecar:
			e.addEnforcer(BySidecar, w.object(), w.object(), true)
		case w.Mode == Ambient:
			ambient = append(ambient, w)
		case w.Mode == ModeUnknown:
			e.addUnknown(namespaceObject(w.Namespace))
		default:
			outside = append(outside, w)
		}
	}
	if len(e.policy.Spec.GetSelector().GetMatchLabels()) == 0 {
		e.checkGatewaysInScope()
	}
	switch {
	case found:
	case e.mesh.Partial || len(e.mesh.Workloads) == 0:
		where := e.policy.Namespace
		if where == e.rootNamespace {
			where = "" // the policy is mesh-wide
		}
		e.addUnknown(Object{Kind: "Workload", Namespace: where})
	case e.policy.Spec.GetSelector() != nil:
		e.addTrap(trapSelectsNothing, "selector", e.policy.Namespace)
	}
	if len(outside) > 0 && e.policy.Spec.GetSelector() != nil {
		e.addTrap(trapNotInMesh, "selector", joinWorkloadNames(outside))
	}
	if len(ambient) > 0 {
		e.checkZtunnel(ambient)
	}
	e.checkWaypointsInScope(covered)
}

// checkGatewaysInScope records the ingress and egress gateways in the policy's
// scope. Like any other pod, they enforce namespace-wide and mesh-wide
// policies.
func (e *enforcementQuery) checkGatewaysInScope() {
	for i := range e.mesh.Gateways {
		g := &e.mesh.Gateways[i]
		if g.IsWaypoint() || g.Class == eastWestClass || !e.isInScope(g.Namespace) {
			continue
		}
		e.addEnforcer(ByGateway, g.object(), g.object(), true)
		for j, r := range e.policy.Spec.GetRules() {
			if fields := clientFields(r); e.isAllow() && len(fields) > 0 {
				e.addTrap(trapAlsoAppliesToGateways, fmt.Sprintf("rules[%d].%s", j, fields[0]), g.object(), g.Name)
				break
			}
		}
	}
}

// isInScope reports whether the policy can apply to workloads in namespace.
func (e *enforcementQuery) isInScope(namespace string) bool {
	return e.policy.Namespace == namespace || e.policy.Namespace == e.rootNamespace
}

// selectsWorkload reports whether the policy applies to w.
func (e *enforcementQuery) selectsWorkload(w *Workload) bool {
	return e.isInScope(w.Namespace) && w.IsSelectedBy(e.policy.Spec.GetSelector())
}

// gatewayOf returns the Gateway whose pod w is, or nil if w does not belong to
// a Gateway.
func (e *enforcementQuery) gatewayOf(w *Workload) *Gateway {
	name, ok := w.Labels[gatewayNameLabel]
	if !ok {
		return nil
	}
	return e.mesh.gateway(w.Namespace, name)
}

// checkZtunnel analyzes how ztunnel enforces the policy for the given ambient
// workloads.
func (e *enforcementQuery) checkZtunnel(workloads []*Workload) {
	if e.action() == customAction || e.action() == auditAction {
		e.addTrap(trapActionAtZtunnel, "action", e.action(), joinWorkloadNames(workloads))
		return
	}
	if e.isDryRun() {
		if e.version.withholdsZtunnelDryRuns() {
			e.addTrap(trapDryRunNotSent, "")
			return
		}
		e.addTrap(trapDryRunEnforced, "", e.version)
	}
	for _, w := range workloads {
		e.addEnforcer(ByZtunnel, w.object(), w.object(), false)
	}
	for i, r := range e.policy.Spec.GetRules() {
		path := fmt.Sprintf("rules[%d]", i)
		effect := effectAtZtunnel(r, e.isAllow())
		if len(effect.httpFields) > 0 {
			id := trapL7Allow
			if !e.isAllow() {
				id = trapL7Deny
				if effect.neverMatches {
					id = trapL7DenyNeverMatches
				}
			}
			e.addTrap(id, path+"."+effect.httpFields[0], joinNames(effect.httpFields), joinWorkloadNames(workloads))
		}
		for _, f := range effect.droppedFields {
			id := trapTrustDomain
			if effect.neverMatches {
				id = trapTrustDomainNeverMatches
			}
			e.addTrap(id, path+"."+f)
		}
	}
}

// checkWaypointsInScope reports the services that the policy appears to protect
// but whose waypoint ignores it. The ztunnels of the workloads behind the
// waypoint do enforce the policy, but they see the waypoint as the client.
func (e *enforcementQuery) checkWaypointsInScope(workloads []*Workload) {
	var gateways []*Gateway
	services := map[*Gateway][]Object{}
	ambient := map[*Gateway][]*Workload{} // ambient workloads behind each waypoint
	note := func(g *Gateway, o Object) {
		if !slices.Contains(gateways, g) {
			gateways = append(gateways, g)
		}
		services[g] = append(services[g], o)
	}
	covered := map[*Service][]*Workload{}
	var guarded []*Service
	for _, w := range workloads {
		for _, s := range e.mesh.servicesByWorkload[w] {
			if covered[s] == nil {
				guarded = append(guarded, s)
			}
			covered[s] = append(covered[s], w)
		}
	}
	slices.SortFunc(guarded, func(a, b *Service) int { return e.mesh.serviceOrder[a] - e.mesh.serviceOrder[b] })
	if e.policy.Spec.GetSelector() == nil {
		guarded = e.servicesInScope()
	}
	for _, s := range guarded {
		g := e.mesh.waypointOf(s)
		if g == nil {
			continue
		}
		note(g, s.Object)
		for _, w := range covered[s] {
			if w.Mode == Ambient {
				ambient[g] = append(ambient[g], w)
			}
		}
	}
	for _, w := range workloads {
		if w.Waypoint == nil {
			continue
		}
		if g := e.mesh.gateway(w.Waypoint.Namespace, w.Waypoint.Name); g != nil && g.IsWaypoint() &&
			g.Takes("workload") {
			note(g, w.object())
			if w.Mode == Ambient {
				ambient[g] = append(ambient[g], w)
			}
		}
	}
	for _, g := range gateways {
		id := trapSelectorBehindWaypoint
		if e.policy.Spec.GetSelector() == nil {
			id = trapNamespaceWide
		}
		e.addTrap(id, "", g.object(), joinObjectNames(services[g]), g.Name)
		if len(ambient[g]) > 0 && e.action() != customAction && e.action() != auditAction &&
			(!e.isDryRun() || !e.version.withholdsZtunnelDryRuns()) {
			e.checkWaypointAsClient(g, ambient[g])
		}
	}
}

// checkWaypointAsClient reports the pitfalls that arise if the policy's rules
// test the client, because the ztunnels of workloads see the waypoint g as the
// client.
func (e *enforcementQuery) checkWaypointAsClient(g *Gateway, workloads []*Workload) {
	if e.isAllow() {
		if !e.isGatewayAllowedByAll(g, workloads) {
			e.addTrap(trapWaypointDenied, "rules", g.object(), g.principal())
		}
		return
	}
	for i, r := range e.policy.Spec.GetRules() {
		by := clientFields(r)
		if len(by) == 0 || effectAtZtunnel(r, false).neverMatches {
			continue
		}
		field := fmt.Sprintf("rules[%d].%s", i, by[0])
		if mayMatchGateway(r, e.policy.Namespace, g, false) {
			e.addTrap(trapWaypointDeniedByRule, field, g.object(), g.principal())
		} else {
			e.addTrap(trapClientHiddenByWaypoint, field, g.object(), g.Name)
		}
	}
}

// allowsGateway reports whether a rule of the policy may allow g as a client.
func (e *enforcementQuery) allowsGateway(g *Gateway) bool {
	return slices.ContainsFunc(e.policy.Spec.GetRules(), func(r *securityv1beta1.Rule) bool {
		return !effectAtZtunnel(r, true).neverMatches && mayMatchGateway(r, e.policy.Namespace, g, true)
	})
}

// isGatewayAllowedByAll reports whether g is allowed as a client of every one
// of workloads, either by this policy or by another ALLOW policy.
func (e *enforcementQuery) isGatewayAllowedByAll(g *Gateway, workloads []*Workload) bool {
	if e.allowsGateway(g) {
		return true
	}
	for _, w := range workloads {
		if !e.isGatewayAllowedBy(g, w) {
			return false
		}
	}
	return true
}

// isGatewayAllowedBy reports whether some ALLOW policy for the workload w
// allows g as a client.
func (e *enforcementQuery) isGatewayAllowedBy(g *Gateway, w *Workload) bool {
	admits := func(p *Policy) bool { return e.withPolicy(p).isEnforcedAllowFor(w) && e.withPolicy(p).allowsGateway(g) }
	selecting, plain := e.candidatePolicies(w)
	if slices.ContainsFunc(selecting, admits) {
		return true
	}
	for i, list := range plain {
		// A policy without selector labels applies to all workloads in the
		// namespace, except that an empty selector matches no ambient workload.
		// The cache key therefore includes the mode.
		key := admissionKey{g, fmt.Sprint(w.Namespace, i, w.Mode)}
		found, known := e.mesh.admissionCache[key]
		if !known {
			found = slices.ContainsFunc(list, admits)
			e.mesh.admissionCache[key] = found
		}
		if found {
			return true
		}
	}
	return false
}

// withPolicy returns a new query for policy p on the same mesh.
func (e *enforcementQuery) withPolicy(p *Policy) *enforcementQuery {
	return &enforcementQuery{mesh: e.mesh, policy: p, version: e.version, rootNamespace: e.rootNamespace}
}

// isEnforcedAllowFor reports whether the policy, which must not have
// targetRefs, is an ALLOW policy that the ztunnel or sidecar of w enforces.
func (e *enforcementQuery) isEnforcedAllowFor(w *Workload) bool {
	return e.isAllow() && !e.isDryRun() && e.selectsWorkload(w)
}
