package istio

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

// analyzeTargetRefsPolicy analyzes a policy that has targetRefs. Waypoints and
// other gateways enforce such policies, but ztunnels and sidecars do not.
func (an *analyzer) analyzeTargetRefsPolicy() {
	if an.policy.Spec.GetSelector() != nil {
		an.addWarning(pitfallSelectorAndTargetRefs, "selector")
	}
	for i, ref := range targetRefs(an.policy.Spec) {
		path := fmt.Sprintf("targetRefs[%d]", i)
		switch {
		case !isSupportedTargetRef(ref):
			an.addWarning(pitfallUnsupportedTargetKind, path+".kind", ref.GetKind(), ref.GetGroup())
		case ref.GetNamespace() != "" && ref.GetNamespace() != an.policy.Namespace:
			pitfall := pitfallCrossNamespaceTarget
			if ref.GetKind() == "Gateway" {
				pitfall = pitfallCrossNamespaceGateway
			}
			an.addWarning(pitfall, path+".namespace", ref.GetNamespace(), an.policy.Namespace)
		case ref.GetKind() == "GatewayClass":
			an.checkGatewayClassRef(ref, path)
		case ref.GetKind() == "Gateway":
			an.checkGatewayRef(ref, path)
		default:
			an.checkServiceRef(ref, path)
		}
	}
	if an.action() == customAction && an.isDryRun() && an.version.groupsByProvider() &&
		len(an.analysisResult.By) > 0 {
		an.addWarning(pitfallDryRunCustomAction, "")
	}
}

// checkGatewayClassRef analyzes ref, a reference to a GatewayClass. In the root
// namespace, such a reference applies the policy to all waypoints.
func (an *analyzer) checkGatewayClassRef(ref *typev1beta1.PolicyTargetReference, path string) {
	switch {
	case !an.version.requiresGatewayNamespace():
		an.addWarning(pitfallGatewayClassUnsupported, path+".kind", an.version)
		return
	case ref.GetName() != WaypointClass:
		an.addWarning(pitfallWrongGatewayClass, path+".name", ref.GetName())
		return
	case an.policy.Namespace != an.rootNamespace:
		an.addWarning(pitfallGatewayClassOutsideRoot, path, an.policy.Namespace, an.rootNamespace)
		return
	}
	found := false
	for i := range an.mesh.Gateways {
		if g := &an.mesh.Gateways[i]; g.IsWaypoint() {
			an.analyzeWaypointWidePolicy(g)
			found = true
		}
	}
	if !found && an.mesh.Partial {
		an.recordMissingObject(Object{Group: gatewayGroup, Kind: "GatewayClass", Name: WaypointClass})
	}
}

func (an *analyzer) checkGatewayRef(ref *typev1beta1.PolicyTargetReference, path string) {
	want := Object{Group: gatewayGroup, Kind: "Gateway", Namespace: an.policy.Namespace, Name: ref.GetName()}
	g := an.mesh.gateway(want.Namespace, want.Name)
	if g == nil {
		if an.mesh.gatewayNames[want.Name] {
			an.reportGatewayInOtherNamespace(want, path)
			return
		}
		an.reportMissingTarget(want, path, pitfallGatewayMissing)
		return
	}
	if !g.IsWaypoint() {
		an.addEnforcingProxy(ByGateway, g.toObject(), g.toObject(), true)
		return
	}
	an.analyzeWaypointWidePolicy(g)
}

// reportGatewayInOtherNamespace records that the targeted Gateway want exists only in
// other namespaces. Many teams give their waypoints the same name, so the message
// names one only if a Service in the policy's namespace uses it.
func (an *analyzer) reportGatewayInOtherNamespace(want Object, path string) {
	for _, s := range an.mesh.servicesByNamespace[want.Namespace] {
		if w := s.Waypoint; w != nil && w.Name == want.Name && w.Namespace != want.Namespace {
			used := Gateway{Namespace: w.Namespace, Name: w.Name}
			an.addWarning(pitfallSharedGatewayInOtherNamespace, path+".name", want, s.Object, used.toObject())
			return
		}
	}
	an.addWarning(pitfallGatewayInOtherNamespace, path+".name", want)
}

// reportMissingTarget records that a targetRef of the policy names an object o
// that is not in the mesh. path is the field path of that targetRef.
//
// Normally the result is a misconfiguration warning of the given kind. If the
// Mesh describes only part of the cluster, o may still exist, so o is only
// recorded as unknown.
func (an *analyzer) reportMissingTarget(o Object, path string, kind policyMisconfigurationKind) {
	if an.mesh.mayLack(o.Kind, o.Namespace) {
		an.recordMissingObject(o)
		return
	}
	an.addWarning(kind, path+".name", o)
}

// analyzeWaypointWidePolicy analyzes a policy that applies to all traffic
// through the waypoint g.
func (an *analyzer) analyzeWaypointWidePolicy(g *Gateway) {
	if g.For == "none" {
		an.addWarning(pitfallWaypointHandlesNoTraffic, "", g.toObject())
		return
	}
	an.addEnforcingProxy(ByWaypoint, g.toObject(), g.toObject(), true)
	// A waypoint may have thousands of services, and a few examples are
	// sufficient.
	if slices.ContainsFunc(an.policy.Spec.GetRules(), func(r *securityv1beta1.Rule) bool {
		return len(httpOnlyFieldPaths(r)) > 0
	}) {
		for i, s := range an.mesh.tcpServices[g] {
			if i == maxNamesPerMessage {
				break
			}
			an.checkTCPPorts(s)
		}
	}
	for _, s := range an.servicesReachableWithoutWaypoint(g) {
		an.checkBypass(s, g)
	}
	used := len(an.mesh.servicesByWaypoint[g]) > 0 ||
		(an.mesh.waypointsUsedByWorkloads[g.Namespace+"/"+g.Name] && g.Takes("workload"))
	if !used && !an.mesh.mayLack("Service", g.Namespace) {
		an.addWarning(pitfallWaypointUnused, "", g.toObject(), g.Name)
	}
}

func (an *analyzer) checkServiceRef(ref *typev1beta1.PolicyTargetReference, path string) {
	want := Object{
		Group:     targetGroupByKind[ref.GetKind()],
		Kind:      ref.GetKind(),
		Namespace: an.policy.Namespace,
		Name:      ref.GetName(),
	}
	for _, s := range an.mesh.servicesByNamespace[want.Namespace] {
		if s.Kind == want.Kind && s.Name == want.Name {
			an.checkServiceWaypoint(s, path)
			return
		}
	}
	if elsewhere := an.mesh.servicesByName[want.Kind+"/"+want.Name]; elsewhere != nil {
		an.addWarning(pitfallServiceInOtherNamespace, path+".name", want, elsewhere.Object, elsewhere.Namespace)
		return
	}
	an.reportMissingTarget(want, path, pitfallServiceMissing)
}

// checkServiceWaypoint analyzes a policy that targets the service s. It records
// the service's waypoint as an enforcer, or the reason why no waypoint enforces
// the policy.
func (an *analyzer) checkServiceWaypoint(s *Service, path string) {
	if s.WaypointUnknown {
		an.recordMissingObject(namespaceObjectRef(s.Namespace))
		return
	}
	if s.Waypoint == nil {
		if slices.ContainsFunc(an.mesh.workloadsOfService(s), func(w *Workload) bool { return w.Mode == HasSidecar }) {
			an.addWarning(pitfallSidecarsWithoutWaypoint, path, s.Object)
		} else {
			an.addWarning(pitfallNoWaypoint, path, s.Object)
		}
		return
	}
	g := an.mesh.gateway(s.Waypoint.Namespace, s.Waypoint.Name)
	switch {
	case g == nil && an.mesh.mayLack("Gateway", s.Waypoint.Namespace):
		an.recordMissingObject(Object{
			Group:     gatewayGroup,
			Kind:      "Gateway",
			Namespace: s.Waypoint.Namespace,
			Name:      s.Waypoint.Name,
		})
		return
	case g == nil:
		an.addWarning(pitfallWaypointMissing, path, s.Object, s.Waypoint.Namespace+"/"+s.Waypoint.Name)
		return
	case !g.IsWaypoint():
		an.addWarning(pitfallNotAWaypoint, path, s.Object, g.toObject(), g.Class)
		return
	case !g.Takes("service"):
		an.addWarning(pitfallWaypointNotForServices, path, s.Object, g.toObject(), g.For)
		return
	}
	http, _ := s.portsByProtocol()
	an.addEnforcingProxy(ByWaypoint, g.toObject(), s.Object, len(http) > 0)
	an.checkTCPPorts(s)
	if s.Headless {
		an.addWarning(pitfallHeadlessService, path, s.Object)
	}
	an.checkBypass(s, g)
}

// checkTCPPorts reports the rules that use HTTP attributes and apply to
// non-HTTP ports of s, where a waypoint cannot evaluate those attributes.
func (an *analyzer) checkTCPPorts(s *Service) {
	_, tcp := s.portsByProtocol()
	if len(tcp) == 0 {
		return
	}
	for i, r := range an.policy.Spec.GetRules() {
		fields := httpOnlyFieldPaths(r)
		if len(fields) == 0 || !mayMatchPorts(r, tcp) {
			continue
		}
		id := pitfallL7DenyOnTCP
		if an.isAllowPolicy() {
			id = pitfallL7AllowOnTCP
		}
		an.addWarning(id, fmt.Sprintf("rules[%d].%s", i, fields[0]), joinNames(fields), s.Object, joinPorts(tcp))
	}
}

// checkBypass reports a pitfall if clients can reach the workloads of s without
// passing through its waypoint g.
func (an *analyzer) checkBypass(s *Service, g *Gateway) {
	if !an.allowsWaypointBypass(s) {
		return
	}
	// Another Service can lead another waypoint to the same pods.
	principals := []string{an.mesh.principal(g)}
	for _, w := range an.mesh.workloadsOfService(s) {
		for _, other := range an.mesh.servicesByWorkload[w] {
			if waypoint := an.mesh.waypointOfService(other); waypoint != nil {
				principals = append(principals, an.mesh.principal(waypoint))
			}
		}
	}
	slices.Sort(principals)
	t := an.newPitfall(pitfallWaypointBypass, "", s.Object, strings.Join(slices.Compact(principals), ", "))
	t.Service = s.Object
	an.addPitfall(t)
}

// allowsWaypointBypass reports whether s has workloads in the mesh that any
// client may connect to directly. It returns false if the mesh's policies are
// not known.
func (an *analyzer) allowsWaypointBypass(s *Service) bool {
	return an.mesh.Policies != nil && slices.ContainsFunc(an.mesh.workloadsOfService(s), func(w *Workload) bool {
		return (w.Mode == Ambient || w.Mode == HasSidecar) && !an.hasAllowPolicy(w)
	})
}

// servicesReachableWithoutWaypoint returns services for which clients can
// bypass the waypoint g, because any client may connect directly to their pods.
// It returns at most maxNamesPerMessage services and caches the result.
func (an *analyzer) servicesReachableWithoutWaypoint(g *Gateway) []*Service {
	some, known := an.mesh.servicesReachableWithoutWaypoint[g]
	if known {
		return some
	}
	for _, s := range an.mesh.servicesByWaypoint[g] {
		if an.allowsWaypointBypass(s) {
			if some = append(some, s); len(some) == maxNamesPerMessage {
				break
			}
		}
	}
	an.mesh.servicesReachableWithoutWaypoint[g] = some
	return some
}

// hasAllowPolicy reports whether ALLOW policies restrict which clients may
// connect to the workload w. The result is cached.
func (an *analyzer) hasAllowPolicy(w *Workload) bool {
	closed, known := an.mesh.workloadIsRestrictedCache[w]
	if known {
		return closed
	}
	selecting, plain := an.candidatePoliciesForWorkload(w)
	guarded, open := false, false
	for _, list := range append(plain, selecting) {
		for _, other := range list {
			p := an.forPolicy(other)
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
				return len(an.version.clientIdentityFieldPaths(r)) == 0 && p.atZtunnel(an.version, r).rule != nil
			})
		}
	}
	an.mesh.workloadIsRestrictedCache[w] = guarded && !open
	return guarded && !open
}
