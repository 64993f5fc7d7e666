package istio

import (
	"fmt"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

// analyzeTargetRefsPolicy analyzes a policy that has targetRefs. Waypoints and
// other gateways enforce such policies, but ztunnels and sidecars do not.
func (e *analyzer) analyzeTargetRefsPolicy() {
	if e.policy.Spec.GetSelector() != nil {
		e.addWarning(pitfallSelectorAndTargetRefs, "selector")
	}
	for i, ref := range targetRefs(e.policy.Spec) {
		path := fmt.Sprintf("targetRefs[%d]", i)
		switch {
		case !isSupportedTargetRef(ref):
			e.addWarning(pitfallUnsupportedTargetKind, path+".kind", ref.GetKind(), ref.GetGroup())
		case ref.GetNamespace() != "" && ref.GetNamespace() != e.policy.Namespace:
			e.addWarning(pitfallCrossNamespaceTarget, path+".namespace", ref.GetNamespace(), e.policy.Namespace)
		case ref.GetKind() == "GatewayClass":
			e.checkGatewayClassRef(ref, path)
		case ref.GetKind() == "Gateway":
			e.checkGatewayRef(ref, path)
		default:
			e.checkServiceRef(ref, path)
		}
	}
	if e.action() == customAction && e.isDryRun() && e.version.groupsByProvider() &&
		len(e.analysisResult.By) > 0 {
		e.addWarning(pitfallDryRunCustomAction, "")
	}
}

// checkGatewayClassRef analyzes ref, a reference to a GatewayClass. In the root
// namespace, such a reference applies the policy to all waypoints.
func (e *analyzer) checkGatewayClassRef(ref *typev1beta1.PolicyTargetReference, path string) {
	switch {
	case !e.version.requiresGatewayNamespace():
		e.addWarning(pitfallGatewayClassUnsupported, path+".kind", e.version)
		return
	case ref.GetName() != WaypointClass:
		e.addWarning(pitfallWrongGatewayClass, path+".name", ref.GetName())
		return
	case e.policy.Namespace != e.rootNamespace:
		e.addWarning(pitfallGatewayClassOutsideRoot, path, e.policy.Namespace, e.rootNamespace)
		return
	}
	found := false
	for i := range e.mesh.Gateways {
		if g := &e.mesh.Gateways[i]; g.IsWaypoint() {
			e.analyzeWaypointWidePolicy(g)
			found = true
		}
	}
	if !found && e.mesh.Partial {
		e.recordMissingObject(Object{Group: gatewayGroup, Kind: "GatewayClass", Name: WaypointClass})
	}
}

func (e *analyzer) checkGatewayRef(ref *typev1beta1.PolicyTargetReference, path string) {
	want := Object{Group: gatewayGroup, Kind: "Gateway", Namespace: e.policy.Namespace, Name: ref.GetName()}
	g := e.mesh.gateway(want.Namespace, want.Name)
	if g == nil {
		if other := e.mesh.gatewaysByName[want.Name]; other != nil {
			e.addWarning(pitfallGatewayInOtherNamespace, path+".name", want, other.toObject(), other.Namespace)
			return
		}
		e.reportMissingTarget(want, path, pitfallGatewayMissing)
		return
	}
	if !g.IsWaypoint() {
		e.addEnforcingProxy(ByGateway, g.toObject(), g.toObject(), true)
		return
	}
	e.analyzeWaypointWidePolicy(g)
}

// reportMissingTarget records that a targetRef of the policy names an object o
// that is not in the mesh. path is the field path of that targetRef.
//
// Normally the result is a misconfiguration warning of the given kind. If the
// Mesh describes only part of the cluster, o may still exist, so o is only
// recorded as unknown.
func (e *analyzer) reportMissingTarget(o Object, path string, kind policyMisconfigurationKind) {
	if e.mesh.Partial {
		e.recordMissingObject(o)
		return
	}
	e.addWarning(kind, path+".name", o)
}

// analyzeWaypointWidePolicy analyzes a policy that applies to all traffic
// through the waypoint g.
func (e *analyzer) analyzeWaypointWidePolicy(g *Gateway) {
	if g.For == "none" {
		e.addWarning(pitfallWaypointHandlesNoTraffic, "", g.toObject())
		return
	}
	e.addEnforcingProxy(ByWaypoint, g.toObject(), g.toObject(), true)
	// A waypoint may have thousands of services, and a few examples are
	// sufficient.
	if slices.ContainsFunc(e.policy.Spec.GetRules(), func(r *securityv1beta1.Rule) bool {
		return len(httpOnlyFieldPaths(r)) > 0
	}) {
		for i, s := range e.mesh.tcpServices[g] {
			if i == maxNamesPerMessage {
				break
			}
			e.checkTCPPorts(s)
		}
	}
	for _, s := range e.servicesReachableWithoutWaypoint(g) {
		e.addWarning(pitfallWaypointBypass, "", s.Object, g.principal())
	}
	used := len(e.mesh.servicesByWaypoint[g]) > 0 ||
		e.mesh.waypointsUsedByWorkloads[g.Namespace+"/"+g.Name] && g.Takes("workload")
	if !used && !e.mesh.Partial {
		e.addWarning(pitfallWaypointUnused, "", g.toObject(), g.Name)
	}
}

func (e *analyzer) checkServiceRef(ref *typev1beta1.PolicyTargetReference, path string) {
	want := Object{
		Group: targetGroupByKind[ref.GetKind()], Kind: ref.GetKind(), Namespace: e.policy.Namespace,
		Name: ref.GetName(),
	}
	for _, s := range e.mesh.servicesByNamespace[want.Namespace] {
		if s.Kind == want.Kind && s.Name == want.Name {
			e.checkServiceWaypoint(s, path)
			return
		}
	}
	if elsewhere := e.mesh.servicesByName[want.Kind+"/"+want.Name]; elsewhere != nil {
		e.addWarning(pitfallServiceInOtherNamespace, path+".name", want, elsewhere.Object, elsewhere.Namespace)
		return
	}
	e.reportMissingTarget(want, path, pitfallServiceMissing)
}

// checkServiceWaypoint analyzes a policy that targets the service s. It records
// the service's waypoint as an enforcer, or the reason why no waypoint enforces
// the policy.
func (e *analyzer) checkServiceWaypoint(s *Service, path string) {
	if s.WaypointUnknown {
		e.recordMissingObject(namespaceObjectRef(s.Namespace))
		return
	}
	if s.Waypoint == nil {
		if slices.ContainsFunc(e.mesh.workloadsOfService(s), func(w *Workload) bool { return w.Mode == HasSidecar }) {
			e.addWarning(pitfallSidecarsWithoutWaypoint, path, s.Object)
		} else {
			e.addWarning(pitfallNoWaypoint, path, s.Object)
		}
		return
	}
	g := e.mesh.gateway(s.Waypoint.Namespace, s.Waypoint.Name)
	switch {
	case g == nil && e.mesh.Partial:
		e.recordMissingObject(Object{
			Group: gatewayGroup, Kind: "Gateway", Namespace: s.Waypoint.Namespace, Name: s.Waypoint.Name,
		})
		return
	case g == nil:
		e.addWarning(pitfallWaypointMissing, path, s.Object, s.Waypoint.Namespace+"/"+s.Waypoint.Name)
		return
	case !g.IsWaypoint():
		e.addWarning(pitfallNotAWaypoint, path, s.Object, g.toObject(), g.Class)
		return
	case !g.Takes("service"):
		e.addWarning(pitfallWaypointNotForServices, path, s.Object, g.toObject(), g.For)
		return
	}
	http, _ := s.portsByProtocol()
	e.addEnforcingProxy(ByWaypoint, g.toObject(), s.Object, len(http) > 0)
	e.checkTCPPorts(s)
	if s.Headless {
		e.addWarning(pitfallHeadlessService, path, s.Object)
	}
	e.checkBypass(s, g)
}

// checkTCPPorts reports the rules that use HTTP attributes and apply to
// non-HTTP ports of s, where a waypoint cannot evaluate those attributes.
func (e *analyzer) checkTCPPorts(s *Service) {
	_, tcp := s.portsByProtocol()
	if len(tcp) == 0 {
		return
	}
	for i, r := range e.policy.Spec.GetRules() {
		fields := httpOnlyFieldPaths(r)
		if len(fields) == 0 || !mayMatchPorts(r, tcp) {
			continue
		}
		id := pitfallL7DenyOnTCP
		if e.isAllowPolicy() {
			id = pitfallL7AllowOnTCP
		}
		e.addWarning(id, fmt.Sprintf("rules[%d].%s", i, fields[0]), joinNames(fields), s.Object, joinPorts(tcp))
	}
}

// checkBypass reports a pitfall if clients can reach the workloads of s without
// passing through its waypoint g.
func (e *analyzer) checkBypass(s *Service, g *Gateway) {
	if e.allowsWaypointBypass(s) {
		e.addWarning(pitfallWaypointBypass, "", s.Object, g.principal())
	}
}

// allowsWaypointBypass reports whether s has workloads in the mesh that any
// client may connect to directly. It returns false if the mesh's policies are
// not known.
func (e *analyzer) allowsWaypointBypass(s *Service) bool {
	return e.mesh.Policies != nil && slices.ContainsFunc(e.mesh.workloadsOfService(s), func(w *Workload) bool {
		return (w.Mode == Ambient || w.Mode == HasSidecar) && !e.hasAllowPolicy(w)
	})
}

// servicesReachableWithoutWaypoint returns services for which clients can
// bypass the waypoint g, because any client may connect directly to their pods.
// It returns at most maxNamesPerMessage services and caches the result.
func (e *analyzer) servicesReachableWithoutWaypoint(g *Gateway) []*Service {
	some, known := e.mesh.servicesReachableWithoutWaypoint[g]
	if known {
		return some
	}
	for _, s := range e.mesh.servicesByWaypoint[g] {
		if e.allowsWaypointBypass(s) {
			if some = append(some, s); len(some) == maxNamesPerMessage {
				break
			}
		}
	}
	e.mesh.servicesReachableWithoutWaypoint[g] = some
	return some
}

// hasAllowPolicy reports whether ALLOW policies restrict which clients may
// connect to the workload w. The result is cached.
func (e *analyzer) hasAllowPolicy(w *Workload) bool {
	closed, known := e.mesh.workloadIsRestrictedCache[w]
	if known {
		return closed
	}
	selecting, plain := e.candidatePoliciesForWorkload(w)
	guarded, open := false, false
	for _, list := range append(plain, selecting) {
		for _, other := range list {
			p := e.forPolicy(other)
			if open || !p.isActiveAllow(w) {
				continue
			}
			guarded = true
			// A rule that allows any client.
			open = slices.ContainsFunc(other.Spec.GetRules(), func(r *securityv1beta1.Rule) bool {
				// A sidecar also evaluates HTTP rules.
				if w.Mode == HasSidecar && len(r.GetFrom())+len(r.GetWhen()) == 0 {
					return true
				}
				return len(clientIdentityFieldPaths(r)) == 0 && !analyzeRuleForZtunnel(r, true).ruleNeverMatches
			})
		}
	}
	e.mesh.workloadIsRestrictedCache[w] = guarded && !open
	return guarded && !open
}
