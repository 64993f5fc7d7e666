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

// analyzeSelectorPolicy analyzes a policy without targetRefs. Such a policy
// applies to the workloads that its selector matches or, without a selector, to
// its whole namespace or the whole mesh.
func (e *analyzer) analyzeSelectorPolicy() {
	if SelectsNobody(e.policy.Spec.GetSelector()) {
		e.addWarning(pitfallEmptySelector, "selector")
	}
	found := false
	var ambient, outside []*Workload
	covered := e.selectedWorkloads()
	for _, w := range covered {
		found = true
		switch g := e.gatewayOfWorkload(w); {
		case g != nil && g.IsWaypoint():
			if e.policy.Spec.GetSelector() != nil {
				e.addWarning(pitfallSelectsWaypoint, "selector", g.toObject(), g.Name)
			}
		case g != nil:
			e.addEnforcingProxy(ByGateway, g.toObject(), g.toObject(), true)
		case w.Gateway:
			e.addEnforcingProxy(ByGateway, w.toObject(), w.toObject(), true)
		case w.Mode == HasSidecar:
			e.addEnforcingProxy(BySidecar, w.toObject(), w.toObject(), true)
		case w.Mode == Ambient:
			ambient = append(ambient, w)
		case w.Mode == ModeUnknown:
			e.recordMissingObject(namespaceObjectRef(w.Namespace))
		default:
			outside = append(outside, w)
		}
	}
	if len(e.policy.Spec.GetSelector().GetMatchLabels()) == 0 {
		e.addGatewaysThatEnforcePolicy()
	}
	switch {
	case found:
	case e.mesh.Partial || len(e.mesh.Workloads) == 0:
		where := e.policy.Namespace
		if where == e.rootNamespace {
			where = "" // the policy is mesh-wide
		}
		e.recordMissingObject(Object{Kind: "Workload", Namespace: where})
	case e.policy.Spec.GetSelector() != nil:
		e.addWarning(pitfallSelectorMatchesNothing, "selector", e.policy.Namespace)
	}
	if len(outside) > 0 && e.policy.Spec.GetSelector() != nil {
		e.addWarning(pitfallWorkloadNotInMesh, "selector", joinWorkloadNames(outside))
	}
	if len(ambient) > 0 {
		e.analyzeZtunnelEnforcement(ambient)
	}
	e.warnIfWaypointsIgnorePolicy(covered)
}

// addGatewaysThatEnforcePolicy adds ingress and egress gateways to the list of
// proxies that enforce a namespace-wide or mesh-wide policy. Such a policy
// applies to gateway pods like any other pods. If it is an ALLOW policy that
// restricts clients, addGatewaysThatEnforcePolicy also adds a warning that the
// gateway's clients are restricted too.
func (e *analyzer) addGatewaysThatEnforcePolicy() {
	for i := range e.mesh.Gateways {
		g := &e.mesh.Gateways[i]
		if g.IsWaypoint() || g.Class == eastWestGatewayClass || !e.appliesToNamespace(g.Namespace) {
			continue
		}
		e.addEnforcingProxy(ByGateway, g.toObject(), g.toObject(), true)
		for j, r := range e.policy.Spec.GetRules() {
			if fields := clientIdentityFieldPaths(r); e.isAllowPolicy() && len(fields) > 0 {
				e.addWarning(pitfallAlsoAppliesToGateways, fmt.Sprintf("rules[%d].%s", j, fields[0]),
					g.toObject(), g.Name)
				break
			}
		}
	}
}

// appliesToNamespace reports whether the policy can apply to workloads in
// namespace.
func (e *analyzer) appliesToNamespace(namespace string) bool {
	return e.policy.Namespace == namespace || e.policy.Namespace == e.rootNamespace
}

// selectsWorkload reports whether the policy applies to w.
func (e *analyzer) selectsWorkload(w *Workload) bool {
	return e.appliesToNamespace(w.Namespace) && w.IsSelectedBy(e.policy.Spec.GetSelector())
}

// gatewayOfWorkload returns the Gateway that the workload w belongs to, or nil
// if w is not the pod of a Gateway.
func (e *analyzer) gatewayOfWorkload(w *Workload) *Gateway {
	name, ok := w.Labels[gatewayNameLabel]
	if !ok {
		return nil
	}
	return e.mesh.gateway(w.Namespace, name)
}

// analyzeZtunnelEnforcement analyzes how ztunnel enforces the policy for the
// given ambient workloads.
func (e *analyzer) analyzeZtunnelEnforcement(workloads []*Workload) {
	if e.action() == customAction || e.action() == auditAction {
		e.addWarning(pitfallZtunnelUnsupportedAction, "action", e.action(), joinWorkloadNames(workloads))
		return
	}
	if e.isDryRun() {
		if e.version.omitsZtunnelDryRun() {
			e.addWarning(pitfallDryRunNotSentToZtunnel, "")
			return
		}
		e.addWarning(pitfallDryRunEnforced, "", e.version)
	}
	for _, w := range workloads {
		e.addEnforcingProxy(ByZtunnel, w.toObject(), w.toObject(), false)
	}
	for i, r := range e.policy.Spec.GetRules() {
		path := fmt.Sprintf("rules[%d]", i)
		effect := analyzeRuleForZtunnel(r, e.isAllowPolicy())
		if len(effect.l7Fields) > 0 {
			id := pitfallL7AllowAtZtunnel
			if !e.isAllowPolicy() {
				id = pitfallL7DenyAtZtunnel
				if effect.ruleNeverMatches {
					id = pitfallL7DenyNeverMatches
				}
			}
			e.addWarning(id, path+"."+effect.l7Fields[0], joinNames(effect.l7Fields),
				joinWorkloadNames(workloads))
		}
		for _, f := range effect.droppedFields {
			id := pitfallTrustDomainAtZtunnel
			if effect.ruleNeverMatches {
				id = pitfallTrustDomainNeverMatches
			}
			e.addWarning(id, path+"."+f)
		}
	}
}

// warnIfWaypointsIgnorePolicy adds a warning for each waypoint that is in front
// of the given workloads but does not enforce the policy. The workloads'
// ztunnels do enforce the policy, so their services appear to be protected.
// However, those ztunnels see the waypoint as the client, not the original
// caller.
func (e *analyzer) warnIfWaypointsIgnorePolicy(workloads []*Workload) {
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
	slices.SortFunc(guarded, func(a, b *Service) int {
		return e.mesh.sliceIndexByService[a] - e.mesh.sliceIndexByService[b]
	})
	if e.policy.Spec.GetSelector() == nil {
		guarded = e.servicesInScope()
	}
	for _, s := range guarded {
		g := e.mesh.waypointOfService(s)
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
			note(g, w.toObject())
			if w.Mode == Ambient {
				ambient[g] = append(ambient[g], w)
			}
		}
	}
	for _, g := range gateways {
		id := pitfallSelectorBehindWaypoint
		if e.policy.Spec.GetSelector() == nil {
			id = pitfallWaypointIgnoresNamespacePolicy
		}
		e.addWarning(id, "", g.toObject(), joinObjectNames(services[g]), g.Name)
		if len(ambient[g]) > 0 && e.action() != customAction && e.action() != auditAction &&
			(!e.isDryRun() || !e.version.omitsZtunnelDryRun()) {
			e.warnIfWaypointHidesClient(g, ambient[g])
		}
	}
}

// warnIfWaypointHidesClient warns about policy rules that test the client's
// identity on workloads behind the waypoint g. Such rules may not work as
// intended, because the workloads' ztunnels see g as the client, not the
// original caller.
func (e *analyzer) warnIfWaypointHidesClient(g *Gateway, workloads []*Workload) {
	if e.isAllowPolicy() {
		if !e.canGatewayReachAllWorkloads(g, workloads) {
			e.addWarning(pitfallWaypointDeniedAsClient, "rules", g.toObject(), g.principal())
		}
		return
	}
	for i, r := range e.policy.Spec.GetRules() {
		by := clientIdentityFieldPaths(r)
		if len(by) == 0 || analyzeRuleForZtunnel(r, false).ruleNeverMatches {
			continue
		}
		field := fmt.Sprintf("rules[%d].%s", i, by[0])
		if mayMatchGateway(r, e.policy.Namespace, g, false) {
			e.addWarning(pitfallWaypointDeniedByRule, field, g.toObject(), g.principal())
		} else {
			e.addWarning(pitfallClientHiddenByWaypoint, field, g.toObject(), g.Name)
		}
	}
}

// mayAllowGateway reports whether any rule of the ALLOW policy being analyzed
// might match a connection from the gateway g to a workload's ztunnel.
func (e *analyzer) mayAllowGateway(g *Gateway) bool {
	return slices.ContainsFunc(e.policy.Spec.GetRules(), func(r *securityv1beta1.Rule) bool {
		return !analyzeRuleForZtunnel(r, true).ruleNeverMatches &&
			mayMatchGateway(r, e.policy.Namespace, g, true)
	})
}

// canGatewayReachAllWorkloads reports whether g is allowed as a client of every
// one of workloads, either by this policy or by another ALLOW policy.
func (e *analyzer) canGatewayReachAllWorkloads(g *Gateway, workloads []*Workload) bool {
	if e.mayAllowGateway(g) {
		return true
	}
	for _, w := range workloads {
		if !e.workloadAcceptsGatewayTraffic(g, w) {
			return false
		}
	}
	return true
}

// workloadAcceptsGatewayTraffic reports whether some ALLOW policy for the
// workload w allows g as a client.
func (e *analyzer) workloadAcceptsGatewayTraffic(g *Gateway, w *Workload) bool {
	admits := func(p *Policy) bool {
		return e.forPolicy(p).isActiveAllow(w) && e.forPolicy(p).mayAllowGateway(g)
	}
	selecting, plain := e.candidatePoliciesForWorkload(w)
	if slices.ContainsFunc(selecting, admits) {
		return true
	}
	for i, list := range plain {
		// A policy without selector labels applies to all workloads in the
		// namespace, except that an empty selector matches no ambient workload.
		// The cache key therefore includes the mode.
		key := gatewayNamespacePair{g, fmt.Sprint(w.Namespace, i, w.Mode)}
		found, known := e.mesh.gatewayCanReachNamespace[key]
		if !known {
			found = slices.ContainsFunc(list, admits)
			e.mesh.gatewayCanReachNamespace[key] = found
		}
		if found {
			return true
		}
	}
	return false
}

// forPolicy returns a new query for policy p on the same mesh.
func (e *analyzer) forPolicy(p *Policy) *analyzer {
	return &analyzer{mesh: e.mesh, policy: p, version: e.version, rootNamespace: e.rootNamespace}
}

// isActiveAllow reports whether e.policy is an ALLOW policy that the ztunnel or
// sidecar of the workload w enforces. The policy must not have targetRefs.
func (e *analyzer) isActiveAllow(w *Workload) bool {
	return e.isAllowPolicy() && !e.isDryRun() && e.selectsWorkload(w)
}
