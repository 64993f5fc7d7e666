package migrate

import (
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// maxTargetRefs is the limit that Istio's CRDs put on targetRefs.
const maxTargetRefs = 16

// convertResource adds to the migration plan the waypoint and ztunnel resources
// that replace s, a policy that sidecars currently enforce.
func (p *migrationPlanner) convertResource(s sidecarPolicy) {
	var covered []*backedService
	for _, svc := range p.services {
		if svc.usesWaypoint && svc.selectorCoverage(s.selector) == selectsAllPods {
			covered = append(covered, svc)
		}
	}
	// ztunnel enforces such a policy as it is, unless its selector is empty in a
	// way that only sidecars accept.
	if len(covered) == 0 && !s.needsL7() && !istio.SelectsNobody(s.selector) {
		return
	}
	if s.policy == nil {
		p.copyRequestAuthnToWaypoint(s, covered)
	} else {
		p.addWaypointPolicies(s, covered)
		p.addZtunnelPolicy(s, len(covered) > 0)
	}
	p.checkEnforcement(s, covered)
	// Other namespaces still need a mesh-wide resource.
	if s.Namespace == p.Namespace && p.Namespace != p.originalMesh.RootNamespace() {
		p.ReplacedResources = append(p.ReplacedResources, s.Object)
	}
}

// checkEnforcement adds a warning to the migration plan wherever the sidecar
// policy s will be enforced differently after the move to a waypoint. covered
// lists the Services for which the waypoint will enforce s.
func (p *migrationPlanner) checkEnforcement(s sidecarPolicy, covered []*backedService) {
	selectsAny := slices.ContainsFunc(p.services, func(svc *backedService) bool {
		return svc.selectorCoverage(s.selector) != selectsNoPods
	})
	for _, w := range p.originalMesh.Workloads(p.Namespace) {
		if !w.IsSelectedBy(s.selector) {
			continue
		}
		selectsAny = true
		hasService := slices.ContainsFunc(p.services, func(svc *backedService) bool {
			return slices.Contains(svc.workloads, w)
		})
		if !hasService && !w.Gateway && s.needsL7() {
			p.addLimitation("%s has HTTP rules for workload %s, but a waypoint cannot enforce them because the workload has no Service", s, w.Name)
		}
	}
	if s.Namespace != p.Namespace {
		return
	}
	if !selectsAny && s.needsL7() {
		p.addLimitation("%s selects no Service or workload in the input, so its HTTP rules were not converted", s)
	}
	hasGateway := slices.ContainsFunc(p.originalMesh.Mesh.Gateways, func(g istio.Gateway) bool {
		return g.Namespace == p.Namespace && !g.IsWaypoint()
	}) ||
		slices.ContainsFunc(p.originalMesh.Workloads(p.Namespace), func(w *istio.Workload) bool { return w.Gateway })
	if hasGateway && len(s.selector.GetMatchLabels()) == 0 {
		p.addLimitation("%s also applies to the gateways in the namespace; write a policy for those gateways before you apply the generated files", s)
	}
	if len(covered) == 0 || s.policy == nil {
		return
	}
	for _, rule := range s.policy.Spec.GetRules() {
		for _, c := range rule.GetWhen() {
			if c.GetKey() == "destination.ip" {
				p.addLimitation(
					"%s matches destination.ip, which is the Service's address at a waypoint instead of the pod's", s)
			}
		}
	}
}

// unusedResourceName returns an unused name for a resource that is derived from
// s.
func (p *migrationPlanner) unusedResourceName(s sidecarPolicy, suffix string) string {
	base := s.Name[:min(len(s.Name), 230)] + "-" + suffix // Kubernetes allows 253 characters.
	name := base
	for i := 2; p.usedNames[name]; i++ {
		name = fmt.Sprintf("%s-%d", base, i)
	}
	p.usedNames[name] = true
	return name
}

func targetRefs(services []*backedService) (refs []*typev1beta1.PolicyTargetReference) {
	for _, s := range services {
		refs = append(refs, &typev1beta1.PolicyTargetReference{Kind: "Service", Name: s.Name})
	}
	return refs
}

func (p *migrationPlanner) copyRequestAuthnToWaypoint(s sidecarPolicy, covered []*backedService) {
	for services := range slices.Chunk(covered, maxTargetRefs) {
		spec := proto.CloneOf(s.requestAuthenticationSpec)
		spec.TargetRefs = targetRefs(services)
		spec.Selector = nil
		p.files[WaypointFile].add(s, p.Namespace, p.unusedResourceName(s, "waypoint"), spec)
	}
}

// addWaypointPolicies converts one sidecar policy to waypoint policies for the
// Services in covered, and adds them to the migration plan. Pod ports in the
// rules are translated to each Service's ports. Services that end up with
// identical rules share one policy.
func (p *migrationPlanner) addWaypointPolicies(s sidecarPolicy, covered []*backedService) {
	type group struct {
		spec     *securityv1beta1.AuthorizationPolicy
		services []*backedService
	}
	var groups []*group
	byRules := map[string]*group{}
	for _, svc := range covered {
		spec := proto.CloneOf(s.policy.Spec)
		spec.Selector = nil
		if policyTestsDestinationPort(spec) {
			spec.Rules = slices.DeleteFunc(spec.Rules, func(r *securityv1beta1.Rule) bool {
				return !p.mapPorts(svc).translateRulePorts(r)
			})
		}
		if len(spec.Rules) == 0 && spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
			continue
		}
		// The spec was decoded from valid input.
		key, _ := proto.MarshalOptions{Deterministic: true}.Marshal(spec)
		if byRules[string(key)] == nil {
			groups = append(groups, &group{spec: spec})
			byRules[string(key)] = groups[len(groups)-1]
		}
		byRules[string(key)].services = append(byRules[string(key)].services, svc)
	}
	for _, g := range groups {
		for services := range slices.Chunk(g.services, maxTargetRefs) {
			g.spec.TargetRefs = targetRefs(services)
			p.files[WaypointFile].add(s, p.Namespace, p.unusedResourceName(s, "waypoint"), g.spec)
		}
	}
}

// addZtunnelPolicy converts a sidecar policy to an L4 policy for ztunnel, and
// adds it to the migration plan. The new policy protects the pods from clients
// that connect directly and bypass the waypoint. ztunnel cannot see individual
// requests, so the new policy denies a whole connection if the sidecar policy
// could have denied any request on it. It makes an exception for the waypoint if
// behindWaypoint is true.
func (p *migrationPlanner) addZtunnelPolicy(s sidecarPolicy, behindWaypoint bool) {
	if dryRun, _ := strconv.ParseBool(s.policy.Annotations[istio.DryRun]); dryRun {
		return // A dry-run policy protects nothing.
	}
	old := proto.CloneOf(s.policy.Spec)
	spec, file := &securityv1beta1.AuthorizationPolicy{Selector: old.GetSelector()}, ZtunnelFile
	if len(old.GetSelector().GetMatchLabels()) == 0 {
		spec.Selector = nil
	}
	switch old.GetAction() {
	case securityv1beta1.AuthorizationPolicy_ALLOW:
		fromWaypoint := &securityv1beta1.Rule{From: []*securityv1beta1.Rule_From{{
			Source: &securityv1beta1.Source{Principals: []string{p.WaypointIdentity}},
		}}}
		// A rule with any HTTP condition is dropped entirely, just as a sidecar
		// drops it for TCP ports. Keeping its other alternatives would open
		// those ports.
		spec.Rules = slices.DeleteFunc(old.Rules, ruleNeedsHTTP)
		if behindWaypoint {
			spec.Rules = slices.Insert(spec.Rules, 0, fromWaypoint)
		}
	case securityv1beta1.AuthorizationPolicy_DENY, securityv1beta1.AuthorizationPolicy_CUSTOM:
		if s.needsL7() {
			file = DenyDirectAccessFile
		} else if s.Namespace != p.Namespace {
			// ztunnel enforces the mesh-wide policy itself.
			return
		}
		spec.Action = securityv1beta1.AuthorizationPolicy_DENY
		spec.Rules = old.Rules
		for _, r := range spec.Rules {
			stripL7Conditions(r)
			if behindWaypoint {
				r.When = append(r.When,
					&securityv1beta1.Condition{Key: "source.principal", NotValues: []string{p.WaypointIdentity}})
			}
		}
	default: // AUDIT does not affect decisions.
	}
	if len(spec.Rules) > 0 || old.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW {
		p.files[file].add(s, p.Namespace, p.unusedResourceName(s, "ztunnel"), spec)
	}
}
