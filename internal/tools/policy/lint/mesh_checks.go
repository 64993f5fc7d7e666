package lint

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

const gatewayGroup = "gateway.networking.k8s.io"

// checkPoliciesAgainstMesh checks each policy against the mesh resources that
// it applies to.
func (l *linter) checkPoliciesAgainstMesh() {
	existing := l.targetNamesByKind()
	l.checkWaypointHops()
	var unplaced []*lintedPolicy
	for _, p := range l.policies {
		l.checkTargetRefs(p, existing)
		e := l.enforcementOf(p)
		l.reportPolicyMisconfigurations(p, &e)
		if l.isEnforcingProxyUnknown(p, &e) {
			unplaced = append(unplaced, p)
		}
		l.checkTargetedServicePorts(p)
		l.checkSidecarTCPDeny(p)
		l.checkMeshWideAllowAll(p)
		l.checkClientAddresses(p)
		l.checkCustomAction(p)
		l.checkZtunnelTrustDomain(p, &e)
	}
	l.checkProviderConflicts()
	l.checkEnforcer(unplaced)
}

// reportPolicyMisconfigurations converts warnings about where the policy p is
// enforced into lint findings. The warnings are the pitfalls of e. An example is a
// policy that targets a Service without a waypoint.
func (l *linter) reportPolicyMisconfigurations(p *lintedPolicy, e *istio.Enforcement) {
	omitted := map[string]int{} // by ID, since the last finding
	for _, t := range e.Traps {
		if !l.affectsTraffic(p, e, t) {
			omitted[t.ID]++
			continue
		}
		first := len(l.findings)
		field := "spec"
		if t.Field != "" {
			field += "." + t.Field
		}
		switch t.ID {
		case findingid.TargetWithoutWaypoint, findingid.WaypointMissing, findingid.SelectsNothing,
			findingid.NotInMesh:
			labels := p.Spec.GetSelector().GetMatchLabels()
			if t.ID == findingid.SelectsNothing &&
				(l.manifests.SelectsGateway(p.Namespace, labels) ||
					(l.manifests.IsGateway(p.Namespace, labels) && !l.hasGatewayPods(p.Namespace))) {
				// istiod creates these gateway pods, or they are installed
				// together with it.
				continue
			}
			unnamed := l.manifests.HasUnnamespaced("AuthorizationPolicy", p.Name) ||
				l.manifests.HasUnnamespaced("Workload", "")
			// The message names the cause, which all policies for that target share.
			if t.ID != findingid.SelectsNothing && !slices.Contains(p.disabledLintRules, t.ID) {
				if l.reportedPairs[t.Text] {
					continue
				}
				l.reportedPairs[t.Text] = true
			}
			hint := l.enrollmentHint(t.ID, p.targetRefs)
			switch {
			case hint == proxypath.UnusedWaypoint && l.hasEvidence(t.ID, p.Namespace):
				fix := t.Fix + l.unlessCluster(" If kubectl or istioctl sets that label, check with --cluster.")
				if l.reportWithSeverity(Warning, p, t.ID, field, t.Text, fix) {
					l.findings[first].hintNamesCluster = true
				}
			case hint == proxypath.EnrollingScript && l.hasEvidence(t.ID, p.Namespace):
				l.reportWithSeverity(Info, p, t.ID, field, t.Text, t.Fix+l.unlessCluster(" The input may be incomplete, so check with --cluster."))
			case l.hasEvidence(t.ID, p.Namespace) && (t.ID != findingid.SelectsNothing || !unnamed):
				l.reportFinding(p, t.ID, field, t.Text, t.Fix)
			case t.ID == findingid.SelectsNothing && !l.hasPodsWithSimilarLabel(p):
				// A resource that is missing from a partial input is not
				// evidence of an error.
			default:
				l.reportWithSeverity(Info, p, t.ID, field, "The input may be incomplete: "+t.Text, t.Fix)
			}
		case findingid.IPAtWaypoint:
			l.reportWithSeverity(l.severityOnEnvoy(p, t.ID), p, t.ID, field, t.Text, t.Fix)
		case findingid.WaypointUnused:
			hint, _ := proxypath.FindEnrollmentHint(l.manifests, istio.Object{Namespace: p.Namespace})
			if hint != proxypath.EnrollingScript {
				l.reportFinding(p, t.ID, field, t.Text, t.Fix)
			}
		case findingid.WaypointDenied:
			if p.isAllow() && !l.manifests.IsComplete("AuthorizationPolicy", p.Namespace) {
				t.Fix += " If the policy that admits the waypoint is in another repository, " +
					"add it to the input, or annotate this one with " + DisableAnnotation + ": " + t.ID + "."
			}
			l.reportFinding(p, t.ID, field, t.Text, t.Fix)
		case findingid.TargetKind, findingid.SPIFFEPrefix, findingid.AddressAsPrincipal:
			// Reported by the checks of the value.
		case findingid.TargetOtherNamespace, findingid.GatewayOtherNamespace, findingid.TargetMissing,
			findingid.GatewayMissing:
			isElsewhere := t.ID == findingid.TargetOtherNamespace || t.ID == findingid.GatewayOtherNamespace
			moved := isElsewhere &&
				slices.ContainsFunc(p.targetRefs, func(o istio.Object) bool {
					return l.omitsNamespace("AuthorizationPolicy", p.Name, o)
				})
			switch {
			case moved || l.hasFinding(p, findingid.TargetMissing):
				continue
			case slices.ContainsFunc(p.targetRefs, l.mayHaveNamesake):
				l.reportWithSeverity(Info, p, t.ID, field, "The input may be incomplete: "+t.Text, t.Fix)
			default:
				l.reportFinding(p, t.ID, field, t.Text, t.Fix)
			}
		default:
			l.reportFinding(p, t.ID, field, t.Text, t.Fix)
		}
		l.recordEvidence(first, t)
		if len(l.findings) > first {
			l.findings[first].OmittedBefore = omitted[t.ID]
			delete(omitted, t.ID)
		}
	}
}

// enrollmentHint returns the strongest sign that targets have a waypoint after all,
// although the pitfall id says that they do not.
func (l *linter) enrollmentHint(id string, targets []istio.Object) (strongest proxypath.EnrollmentHint) {
	for _, o := range targets {
		switch s := l.manifests.Service(o); {
		case s == nil:
		case id == findingid.TargetWithoutWaypoint && s.Waypoint == nil:
			hint, _ := proxypath.FindEnrollmentHint(l.manifests, o)
			strongest = max(strongest, hint)
		case id == findingid.WaypointMissing && s.Waypoint != nil &&
			proxypath.HasUnknownClass(l.manifests.GatewayByName(s.Waypoint.Namespace, s.Waypoint.Name)):
			return proxypath.EnrollingScript // The label shows the intent just as well.
		}
	}
	return strongest
}

// hasEvidence reports whether the input describes namespace well enough to
// report the pitfall id, which says that something is missing there.
func (l *linter) hasEvidence(id, namespace string) bool {
	set := l.manifests
	switch id {
	case findingid.WaypointMissing:
		return true // package istio has checked the waypoint's namespace
	case findingid.TargetWithoutWaypoint:
		// istioctl creates a waypoint and labels its Namespace in one step.
		return set.AppearsComplete("Gateway", namespace) || set.DataplaneMode(namespace) == istio.HasSidecar
	case findingid.NotInMesh:
		return set.AppearsComplete(manifest.KindWorkload, namespace) && !set.MayBeLabeled(namespace)
	}
	return set.AppearsComplete(manifest.KindWorkload, namespace)
}

// mayHaveNamesake reports whether o, which is not in the input, may exist besides
// an object of the same name in another namespace. That is unlikely if the
// Services of o's namespace use that other object as their waypoint.
func (l *linter) mayHaveNamesake(o istio.Object) bool {
	set := l.manifests
	if !strings.Contains(o.Kind, "Service") && o.Kind != "Gateway" {
		return false
	}
	return !set.Defines(o) && !set.AppearsComplete(o.Kind, o.Namespace) &&
		!slices.ContainsFunc(set.Mesh.Services, func(s istio.Service) bool {
			return o.Kind == "Gateway" && s.Namespace == o.Namespace && s.Waypoint != nil &&
				s.Waypoint.Name == o.Name && s.Waypoint.Namespace != o.Namespace
		})
}

// hasPodsWithSimilarLabel reports whether a workload in p's namespace has a
// label whose value looks like a misspelling of the value in p's selector.
func (l *linter) hasPodsWithSimilarLabel(p *lintedPolicy) bool {
	for name, value := range p.Spec.GetSelector().GetMatchLabels() {
		for _, w := range l.manifests.Workloads(p.Namespace) {
			if other := w.Labels[name]; other != value && manifest.SuggestName(value, []string{other}) != "" {
				return true
			}
		}
	}
	return false
}

// hasGatewayPods reports whether the manifests define any gateway in namespace.
// If they do, the linter can check whether a policy's selector matches that
// gateway's pods.
func (l *linter) hasGatewayPods(namespace string) bool {
	return l.manifests.SelectsGateway(namespace, nil) ||
		slices.ContainsFunc(l.manifests.Workloads(namespace), func(w *istio.Workload) bool { return w.Gateway })
}

// isEnforcingProxyUnknown reports whether the manifests contain too little
// information to determine which proxy enforces p. That can happen only for a
// policy without targetRefs, which waypoints ignore. It returns false if the
// selector uses a gateway label, because the policy is then evidently meant for
// a gateway.
func (l *linter) isEnforcingProxyUnknown(p *lintedPolicy, e *istio.Enforcement) bool {
	if len(p.targetRefs) > 0 || len(e.Unknown) == 0 || len(e.By) > 0 || len(e.Traps) > 0 ||
		slices.Contains(p.disabledLintRules, findingid.NotAtWaypoint) {
		return false
	}
	if p.Namespace != l.manifests.RootNamespace() &&
		l.manifests.DataplaneMode(p.Namespace) == istio.HasSidecar {
		return false // sidecars enforce it on any pod
	}
	for _, label := range []string{"istio", gatewayGroup + "/gateway-name"} {
		if _, ok := p.Spec.GetSelector().GetMatchLabels()[label]; ok {
			return false
		}
	}
	return true
}

// checkEnforcer adds one lint finding that covers all the given policies. For
// these policies, the manifests do not show which proxy enforces them. A
// separate finding for each would flood the output for a directory of sidecar
// policies.
func (l *linter) checkEnforcer(unplaced []*lintedPolicy) {
	if len(unplaced) == 0 {
		return
	}
	attribute := "" // the first that ztunnel cannot test
	for _, p := range unplaced {
		for _, t := range l.constraints(p) {
			if t.HTTPOnly && attribute == "" {
				attribute = "the " + t.Name + " in " + p.name()
			}
		}
	}

	// Without HTTP attributes, ztunnel and sidecars enforce the policies alike.
	usesWaypoints := slices.ContainsFunc(l.manifests.Mesh.Gateways,
		func(g istio.Gateway) bool { return g.IsWaypoint() })
	usesSidecars := slices.ContainsFunc(l.manifests.Mesh.Workloads, func(w istio.Workload) bool {
		return w.Mode == istio.HasSidecar && !w.Gateway
	})
	if !usesWaypoints && (attribute == "" || usesSidecars) {
		return
	}

	message := "waypoints ignore policies without targetRefs, and the input does not show which proxy enforces " + unplaced[0].name()
	if more := len(unplaced) - 1; more > 0 {
		message += fmt.Sprintf(" and %d more", more)
	}
	if attribute != "" {
		message += ". In ambient mode, that is ztunnel, which cannot test " + attribute
	}
	l.reportFinding(unplaced[0], findingid.NotAtWaypoint, "spec", message,
		"Add the Namespaces and workloads to the input. See "+enforcementURL)
}

const enforcementURL = "https://github.com/gowaypoint/gowaypoint/blob/main/docs/concepts/policy-enforcement.md"

// hasFinding reports whether the given lint rule has a finding for p.
func (l *linter) hasFinding(p *lintedPolicy, rule string) bool {
	return l.reportedPairs[rule+" "+p.name()]
}

// checkTargetRefs checks that p's targetRefs have a supported kind and group
// and refer to existing resources.
func (l *linter) checkTargetRefs(p *lintedPolicy, existing map[string][]string) {
	refs, base := p.Spec.GetTargetRefs(), "spec.targetRefs"
	if ref := p.Spec.GetTargetRef(); ref != nil && len(refs) == 0 {
		refs = []*typev1beta1.PolicyTargetReference{ref}
		base = ""
	}
	for i, ref := range refs {
		field := fmt.Sprintf("%s[%d]", base, i)
		if base == "" {
			field = "spec.targetRef"
		}
		o := istio.Object{Group: ref.GetGroup(), Kind: ref.GetKind(), Namespace: p.Namespace, Name: ref.GetName()}
		groups := map[string]string{
			"Service": "", "ServiceEntry": "networking.istio.io", "Gateway": gatewayGroup, "GatewayClass": gatewayGroup,
		}
		group, known := groups[o.Kind]
		switch {
		case isHTTPRouteRef(o):
			l.reportHTTPRouteTarget(p, field+".kind")
		case !known:
			l.reportFinding(p, findingid.TargetKind, field+".kind", fmt.Sprintf("policies cannot target kind %q", o.Kind),
				"target a Service, ServiceEntry or Gateway; for a Deployment or Pod, target its Service")
		case o.Group != group && (o.Kind != "Service" || o.Group != "core"):
			l.reportFinding(p, findingid.TargetKind, field+".group",
				fmt.Sprintf("%s belongs to group %q, not %q, so the reference matches nothing", o.Kind, group, o.Group), fmt.Sprintf("set group: %q", group))
		default:
			l.checkTargetExists(p, o, field, existing[o.Kind])
		}
	}
}

// targetNamesByKind returns the namespace/name of every Service, ServiceEntry
// and Gateway in the input, grouped by kind.
func (l *linter) targetNamesByKind() map[string][]string {
	out := map[string][]string{}
	for _, s := range l.manifests.Mesh.Services {
		out[s.Kind] = append(out[s.Kind], s.Namespace+"/"+s.Name)
	}
	for _, g := range l.manifests.Mesh.Gateways {
		out["Gateway"] = append(out["Gateway"], g.Namespace+"/"+g.Name)
	}
	return out
}

func (l *linter) checkTargetExists(p *lintedPolicy, o istio.Object, field string, existing []string) {
	text, hint := l.describeMissingTarget("AuthorizationPolicy", p.Name, o, existing)
	if text == "" {
		return
	}
	neighbors := slices.DeleteFunc(l.manifests.Targets(), func(other istio.Object) bool {
		return other.Kind != o.Kind || other.Namespace != o.Namespace || !l.manifests.Defines(other)
	})
	switch {
	case !l.mayExistElsewhere(o, existing):
		if l.reportFinding(p, findingid.TargetMissing, field+".name", text, hint) {
			l.findings[len(l.findings)-1].hasEvidence = hasSimilarName(o, existing)
		}
	case o.Kind == "ServiceEntry" && len(neighbors) == 1 && !l.manifests.IsTargeted(neighbors[0]):
		// Unlike a Service, it seldom comes from a chart or another repository.
		l.reportWithSeverity(Info, p, findingid.TargetMissing, field+".name", "The input may be incomplete: "+text, hint)
	}
}

// mayExistElsewhere reports whether o, an object that a targetRef names but the
// manifests lack, is probably defined in another repository rather than
// misspelled. That is assumed if the manifests describe only part of a mesh and
// none of the existing names is similar to o's.
func (l *linter) mayExistElsewhere(o istio.Object, existing []string) bool {
	return !l.manifests.AppearsComplete(o.Kind, o.Namespace) && !hasSimilarName(o, existing)
}

func hasSimilarName(o istio.Object, existing []string) bool {
	return slices.ContainsFunc(existing, func(one string) bool {
		namespace, name, _ := strings.Cut(one, "/")
		return name == o.Name || (namespace == o.Namespace &&
			(manifest.SuggestName(o.Name, []string{name}) != "" || strings.Contains(name, o.Name) ||
				strings.Contains(o.Name, name)))
	})
}

// describeMissingTarget returns the lint message and hint for a targetRef to an
// object o that is not in the manifests. existing lists the objects of the same
// kind as "namespace/name".
//
// The reference is reported only if it looks like a typo, which means that one
// of those objects has the same namespace or the same name as o. Otherwise o is
// assumed to be defined in another repository, and both results are empty.
func (l *linter) describeMissingTarget(kind, policy string, o istio.Object, existing []string) (text, hint string) {
	if l.manifests.Defines(o) ||
		!slices.ContainsFunc(existing, func(name string) bool {
			return strings.HasPrefix(name, o.Namespace+"/") || strings.HasSuffix(name, "/"+o.Name)
		}) {
		return "", ""
	}
	const listed = 10 // enough to recognize the resources
	names := existing[:min(len(existing), listed)]
	if more := len(existing) - listed; more > 0 {
		names = append(slices.Clone(names), fmt.Sprintf("%d more", more))
	}
	hint = "check the name; the input contains " + strings.Join(names, ", ")
	for _, name := range existing {
		if strings.HasSuffix(name, "/"+o.Name) {
			// For AuthorizationPolicies, package istio reports this as
			// target-other-namespace.
			if kind == "AuthorizationPolicy" || l.omitsNamespace(kind, policy, o) {
				return "", ""
			}
			if o.Kind == "Gateway" {
				// Many namespaces have a Gateway of the same name.
				hint = "a policy can only target a Gateway in its own namespace; " +
					"if your Services use a waypoint in another one, list those Services in targetRefs instead"
				break
			}
			hint = fmt.Sprintf("it exists in another namespace (%s); "+
				"a policy can only target resources in its own namespace, so move the policy to the target's namespace", name)
		}
	}
	return fmt.Sprintf("%s %s/%s does not exist, so the policy applies to nothing", o.Kind, o.Namespace, o.Name), hint
}

// omitsNamespace reports whether a policy or its target o omits
// metadata.namespace. If so, the two may be in the same namespace once applied,
// because kubectl then supplies the namespace. kind and policy are the policy's
// kind and name.
func (l *linter) omitsNamespace(kind, policy string, o istio.Object) bool {
	return l.manifests.HasUnnamespaced(kind, policy) || l.manifests.HasUnnamespaced(o.Kind, o.Name)
}

// targetsIngressGateway reports whether the targetRefs of p include an ingress
// Gateway. Such a gateway sees the real IP addresses of external clients. A
// Gateway that is missing from the manifests is assumed to be an ingress,
// because policies for a waypoint usually target Services instead.
func (p *lintedPolicy) targetsIngressGateway() bool {
	return len(p.targetRefs) > 0 &&
		slices.ContainsFunc(p.certainTargets, func(t manifest.Target) bool { return t.Workload != nil })
}

// checkTargetedServicePorts checks p against the ports of the Services that it
// targets.
func (l *linter) checkTargetedServicePorts(p *lintedPolicy) {
	for i, ref := range p.targetRefs {
		s := l.manifests.Service(ref)
		if s == nil || slices.Contains(p.targetRefs[:i], ref) {
			continue
		}
		l.checkServicePorts(p, s)
		if !l.hasFinding(p, findingid.L7OnTCPPort) {
			l.checkTCPPorts(p, s)
		}
	}
}

// checkServicePorts reports ports in p that the Service s does not have.
func (l *linter) checkServicePorts(p *lintedPolicy, s *istio.Service) {
	if len(p.targetRefs) != 1 || len(s.Ports) == 0 {
		return
	}
	var existing []string
	for _, port := range s.Ports {
		existing = append(existing, strconv.Itoa(int(port.Number)))
	}
	for _, t := range l.constraints(p) {
		if t.Attribute.Kind != dnf.Port {
			continue
		}
		forEachValue(t, func(v, field string, not bool) {
			if _, err := strconv.Atoi(v); err == nil && !slices.Contains(existing, v) {
				x := lintedPolicyValue{p, v, field, not, nil}
				text := fmt.Sprintf("%s %s/%s has no port %s (its ports are %s); a waypoint matches the Service port, not the container port, %s",
					s.Kind, s.Namespace, s.Name, v, strings.Join(existing, ", "),
					x.unmatchableEffect())
				if servicePort := l.servicePortForPodPort(s, v); servicePort != "" {
					x.suggest(l, findingid.PortNotOfService, text, servicePort)
				} else {
					x.reportFinding(l, findingid.PortNotOfService, text, "use the Service port")
				}
			}
		})
	}
}

// servicePortForPodPort returns the port of s that routes to podPort. It
// returns "" if that port is unknown or ambiguous.
func (l *linter) servicePortForPodPort(s *istio.Service, podPort string) string {
	out := ""
	for _, port := range s.Ports {
		for _, w := range l.manifests.WorkloadsWithLabels(s.Namespace, s.Selector) {
			if len(s.Selector) == 0 ||
				strconv.Itoa(int(l.manifests.PodPort(s.Object, port.Number, w))) != podPort {
				continue
			}
			if as := strconv.Itoa(int(port.Number)); out == "" || out == as {
				out = as
			} else {
				return ""
			}
		}
	}
	return out
}

// checkTCPPorts reports a rule of p that uses HTTP attributes and also applies
// to a non-HTTP port of s.
func (l *linter) checkTCPPorts(p *lintedPolicy, s *istio.Service) {
	for i := range p.expandedRules {
		r := &p.expandedRules[i]
		http := slices.IndexFunc(r.Constraints, func(t dnf.Constraint) bool { return t.HTTPOnly })
		if http < 0 {
			continue
		}
		var tcp []string
		for _, port := range s.Ports {
			if n := strconv.Itoa(int(port.Number)); port.CarriesTCP() && canMatchPort(r, n) {
				tcp = append(tcp, n)
			}
		}
		if len(tcp) == 0 {
			continue
		}
		t := &r.Constraints[http]
		field := t.WrittenPath()
		on := fmt.Sprintf("port %s of %s %s/%s is not an HTTP port, so %s cannot be evaluated",
			strings.Join(tcp, " and "), s.Kind, s.Namespace, s.Name, t.Name)
		if p.isAllow() {
			l.reportFinding(p, findingid.L7OnTCPPort, field,
				on+"; on that port the rule allows nothing, and connections are denied unless another policy allows them",
				"if the port serves HTTP, declare it (appProtocol: http); otherwise allow the port in a separate rule without HTTP attributes")
		} else {
			effect := "can match more connections than intended"
			if p.isDeny() && len(r.Constraints) == 1 {
				effect = "denies every connection"
			}
			l.reportFinding(p, findingid.L7OnTCPPort, field,
				on+"; on that port the rule is enforced without this condition and "+effect,
				"limit the rule to the Service's HTTP ports with the ports field, or declare the port as HTTP (appProtocol: http) if it serves HTTP")
		}
		return
	}
}

// canMatchPort reports whether the rule alternative r can match a request to
// the given destination port.
func canMatchPort(r *dnf.ExpandedRule, port string) bool {
	for _, t := range r.Constraints {
		if t.Attribute.Kind == dnf.Port &&
			((len(t.Values) > 0 && !slices.Contains(t.Values, port)) || slices.Contains(t.NotValues, port)) {
			return false
		}
	}
	return true
}

// checkClientAddresses reports rules that match on the client's IP address at a
// waypoint, where that address is unreliable.
func (l *linter) checkClientAddresses(p *lintedPolicy) {
	if len(p.targetRefs) == 0 || p.targetsIngressGateway() {
		// ztunnels, sidecars and gateways see the client's real address.
		return
	}
	alreadyReported := l.hasFinding(p, findingid.IPAtWaypoint)
	for _, t := range l.constraints(p) {
		field := t.WrittenPath()
		switch t.Attribute.Kind {
		case dnf.SourceIP:
			if alreadyReported {
				continue
			}
			effect := "the rule matches no client and allows nothing"
			hint := "match on identity (principals, namespaces or serviceAccounts)"
			if !p.isAllow() {
				effect = "the rule matches no client and has no effect"
				hint = "add a rule that matches the same clients by identity (principals, namespaces or serviceAccounts)"
			}
			if len(t.Values) == 0 {
				effect = "the exception never applies"
			}
			l.reportWithSeverity(l.severityOnEnvoy(p, findingid.IPAtWaypoint), p, findingid.IPAtWaypoint, field,
				fmt.Sprintf("before Istio 1.30.8 and 1.31.4, "+
					"an Envoy waypoint compares %s with an address internal to Envoy instead of the client's IP (istio/istio#46982), so %s; "+
					"gowaypoint uses the client pod's IP", t.Name, effect),
				hint)
		case dnf.RemoteIP:
			if source := field[:strings.LastIndexByte(field, '.')+
				1]; slices.ContainsFunc(l.constraints(p), func(o dnf.Constraint) bool {
				return len(o.Values) > 0 &&
					(o.FieldPath == source+"principals" || o.FieldPath == source+"serviceAccounts")
			}) {
				// The rule trusts X-Forwarded-For only from the listed
				// identities.
				continue
			}
			hint := "also require the gateway's identity (principals) in the same source"
			if !p.isAllow() {
				// A further condition would exempt all other clients from this rule.
				hint = "deny all clients but the gateway, with a DENY rule whose notPrincipals lists its identity"
			}
			l.reportWithSeverity(l.severityOnEnvoy(p, findingid.ForwardedAddress), p, findingid.ForwardedAddress, field,
				fmt.Sprintf("%s is read from X-Forwarded-For, "+
					"which, with Envoy as the waypoint, any client in the mesh can forge "+
					"unless all traffic arrives through a gateway that overwrites the header",
					t.Name),
				hint+"; gowaypoint also tests the address of a client that is not a gateway, "+
					"so list an ingress controller other than Istio's, and your other gateways, in "+proxysetting.TrustedGateways)
		}
	}
}

// checkCustomAction checks the provider and the fields of a policy with action
// CUSTOM.
func (l *linter) checkCustomAction(p *lintedPolicy) {
	if p.action() != securityv1beta1.AuthorizationPolicy_CUSTOM {
		return
	}
	name := p.Spec.GetProvider().GetName()
	if l.manifests.HasAllProviders() && name != "" {
		var existing []string
		ok := false
		for _, provider := range l.manifests.MeshConfig.GetExtensionProviders() {
			if provider.GetEnvoyExtAuthzHttp() != nil || provider.GetEnvoyExtAuthzGrpc() != nil {
				existing = append(existing, provider.GetName())
				ok = ok || provider.GetName() == name
			}
		}
		if !ok {
			fix := "add an envoyExtAuthzHttp or envoyExtAuthzGrpc provider with this name to MeshConfig.extensionProviders"
			if len(existing) > 0 {
				fix = "use one of " + strings.Join(existing, ", ") + ", or add the provider to MeshConfig.extensionProviders"
			}
			text := fmt.Sprintf("external authorization provider %q is not defined, so all requests that match the rules are denied", name)
			switch {
			case len(l.manifests.MeshConfig.GetExtensionProviders()) == 0:
				// The provider is usually added to MeshConfig when it is
				// installed.
			case len(l.manifests.UnbuiltKustomizations) > 0:
				// A kustomize patch may add the provider.
				l.reportWithSeverity(Info, p, findingid.CustomProvider, "spec.provider.name",
					"The input may be incomplete: "+text, fix)
			default:
				l.reportFinding(p, findingid.CustomProvider, "spec.provider.name", text, fix)
			}
		}
	}
	for _, t := range l.constraints(p) {
		if k := t.Attribute.Kind; k == dnf.Source || k == dnf.Token || k == dnf.Claim {
			field := t.WrittenPath()
			l.reportFinding(p, findingid.CustomField, field,
				fmt.Sprintf("%s is not supported with action CUSTOM, because CUSTOM rules are evaluated before the client is authenticated", t.Name),
				"match on the operation, IP address or a header, and let the provider check the identity")
		}
	}
}

// checkProviderConflicts reports CUSTOM policies that apply to the same target
// but use different providers.
func (l *linter) checkProviderConflicts() {
	by := map[string][]*lintedPolicy{} // by namespace
	for _, p := range l.policies {
		if p.action() == securityv1beta1.AuthorizationPolicy_CUSTOM && !p.dryRun {
			by[p.Namespace] = append(by[p.Namespace], p)
		}
	}
	root := l.manifests.RootNamespace()
	for namespace, own := range by {
		all := own
		if namespace != root {
			all = slices.Concat(own, by[root]) // mesh-wide policies apply here too
		}
		if !slices.ContainsFunc(all, func(o *lintedPolicy) bool {
			return o.Spec.GetProvider().GetName() != all[0].Spec.GetProvider().GetName()
		}) {
			continue
		}
		for _, p := range own {
			mine := p.Spec.GetProvider().GetName()
			i := slices.IndexFunc(all, func(o *lintedPolicy) bool {
				return o.Spec.GetProvider().GetName() != mine && (p.targetsWithin(o) || o.targetsWithin(p))
			})
			if i >= 0 {
				l.reportFinding(p, findingid.CustomProviders, "spec.provider.name",
					fmt.Sprintf("%s uses provider %q for the same target, but this policy uses %q; "+
						"unless istiod is configured to allow multiple providers, requests that match either policy are denied", all[i].name(),
						all[i].Spec.GetProvider().GetName(), mine),
					"use one provider per target, or set PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS on istiod")
			}
		}
	}
}

// checkIstiodAcceptsPolicies validates the annotations of each policy and
// compiles the policy for its target, as istiod would.
func (l *linter) checkIstiodAcceptsPolicies() {
	known := AllRuleDefinitions()
	for _, p := range l.policies {
		if text, dry := p.Annotations[istio.DryRun]; dry {
			if _, err := strconv.ParseBool(text); err != nil {
				l.reportFinding(p, findingid.DryRunValue, "metadata.annotations["+istio.DryRun+"]",
					fmt.Sprintf("%q is not true or false, so istiod enforces the policy", text), `use "true" or "false", with the quotes`)
			}
		}
		for _, name := range p.disabledLintRules {
			if !slices.ContainsFunc(known, func(r RuleDefinition) bool { return r.ID == name }) {
				l.reportFinding(p, findingid.DisableValue, "metadata.annotations["+DisableAnnotation+"]",
					fmt.Sprintf("unknown lint rule %q", name), "run \"waypoint authz lint --rules\" to list the rules")
			}
		}
		if p.hasErrorFinding {
			continue // already has a more specific error
		}
		one := p.Policy.Policy
		t := l.dummyProxy()
		t.Gateway = istio.Object{Namespace: p.Namespace, Name: "waypoint"}
		// Waypoints do not enforce this policy, but the same API validation
		// applies.
		if (len(p.targetRefs) == 0 || isHTTPRouteRef(p.targetRefs[0])) && one.Spec != nil {
			one.Spec = retargetToService(one.Spec, "any")
			t.Objects = []istio.Object{{Kind: "Service", Namespace: p.Namespace, Name: "any"}}
		} else if len(p.targetRefs) > 0 {
			switch ref := p.targetRefs[0]; ref.Kind {
			case "Gateway":
				t.Gateway = ref
			default:
				t.Objects = []istio.Object{ref}
			}
		}
		if l.manifests.MeshConfig != nil {
			t.Providers = l.manifests.MeshConfig.GetExtensionProviders()
		}
		if _, err := istio.Compile([]istio.Policy{one}, t); err != nil {
			for text := range strings.SplitSeq(err.Error(), "\n") {
				text = strings.TrimPrefix(text, "AuthorizationPolicy "+p.name()+": ")
				field, _, _ := strings.Cut(text, ": ")
				l.reportFinding(p, findingid.Invalid, "spec."+field, text, "istiod rejects this policy; correct the field")
			}
		}
	}
}
