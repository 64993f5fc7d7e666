package lint

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// findMeshAllowAll returns the index of a rule with which p allows every
// request in the whole mesh or at all waypoints. It returns -1 if there is no
// such rule.
func (l *linter) findMeshAllowAll(p *lintedPolicy) int {
	forClass := slices.ContainsFunc(p.targetRefs, func(o istio.Object) bool {
		return o.Kind == "GatewayClass" && o.Name == istio.WaypointClass
	})
	if !p.isAllow() || p.dryRun || p.Namespace != l.manifests.RootNamespace() ||
		len(p.Spec.GetSelector().GetMatchLabels()) > 0 || (len(p.targetRefs) > 0 && !forClass) {
		return -1
	}
	for i := range p.expandedRules {
		if r := &p.expandedRules[i]; !slices.ContainsFunc(r.Constraints, isRestrictiveConstraint) {
			return r.RuleIndex
		}
	}
	return -1
}

// isRestrictiveConstraint reports whether the policy field t is a real
// restriction. It returns false if every HTTP request satisfies the field, as
// with methods: ["*"] or paths: ["/*"].
func isRestrictiveConstraint(t dnf.Constraint) bool {
	always := t.Attribute.Kind == dnf.Method || t.Attribute.Kind == dnf.Host ||
		t.Attribute.Kind == dnf.Path
	return !always || len(t.NotValues) > 0 ||
		(!slices.Contains(t.Values, "*") && (t.Attribute.Kind != dnf.Path || !slices.Contains(t.Values, "/*")))
}

// checkMeshWideAllowAll reports a root namespace policy that allows every
// request and so makes other ALLOW policies ineffective.
func (l *linter) checkMeshWideAllowAll(p *lintedPolicy) {
	rule := l.findMeshAllowAll(p)
	if rule < 0 {
		return
	}
	where := "to every workload in the mesh"
	if len(p.targetRefs) > 0 {
		where = "at every waypoint"
	}
	hint := "remove the policy, or move it to the namespaces that must stay open; for a default deny, use spec: {}"
	c := l.prover()
	if allowsAllTCP := c.isImpossible(-c.matchesRule(policyRule{p, rule}, c.overTCP())); !allowsAllTCP {
		hint = "for a default deny, remove the rules but keep the policy, because removing the policy can allow TCP connections that it denies now"
	}
	l.reportFinding(p, findingid.MeshWideAllowAll, fmt.Sprintf("spec.rules[%d]", rule),
		"this rule in the root namespace allows every request "+where+"; a request only has to match one ALLOW policy, "+
			"so other ALLOW policies cannot restrict access",
		hint)
}

// checkSidecarTCPDeny reports a DENY rule with HTTP attributes in a policy
// without targetRefs if the sidecars that enforce it also serve a TCP port.
// istiod drops the HTTP attributes on that port, so the rule denies more than
// it appears to.
func (l *linter) checkSidecarTCPDeny(p *lintedPolicy) {
	if !p.isDeny() || len(p.targetRefs) > 0 || l.hasFinding(p, findingid.L7OnTCPPort) {
		return
	}
	var ports map[string][]string
	for i := range p.expandedRules {
		r := &p.expandedRules[i]
		http := slices.IndexFunc(r.Constraints, func(t dnf.Constraint) bool { return t.HTTPOnly })
		if http < 0 {
			continue
		}
		if ports == nil {
			ports = l.sidecarTCPPorts(p)
		}
		for _, service := range slices.Sorted(maps.Keys(ports)) {
			closed := slices.DeleteFunc(slices.Clone(ports[service]), func(port string) bool {
				return !canMatchPort(r, port)
			})
			if len(closed) == 0 {
				continue
			}
			t, effect := &r.Constraints[http], "denies every connection"
			field := t.WrittenPath()
			if slices.ContainsFunc(r.Constraints, func(t dnf.Constraint) bool {
				return !t.HTTPOnly && t.Attribute.Kind != dnf.Port
			}) {
				effect = "denies every connection that matches its other conditions"
			}
			l.reportFinding(p, findingid.L7OnTCPPort, field,
				fmt.Sprintf("port %s of the pods of %s is not an HTTP port, so %s cannot be evaluated; on that port the rule %s",
					strings.Join(closed, " and "), service,
					t.Name, effect),
				"limit the rule to the pods' HTTP ports with the ports field, or declare the port as HTTP (appProtocol: http) if it serves HTTP")
			return
		}
	}
}

// sidecarTCPPorts returns the non-HTTP ports on which a sidecar may enforce the
// policy p. It considers each Service whose pods p selects and whose pods may
// have sidecars. The result maps the Service's name to its ports.
func (l *linter) sidecarTCPPorts(p *lintedPolicy) map[string][]string {
	ports := map[string][]string{}
	for i := range l.manifests.Mesh.Services {
		s := &l.manifests.Mesh.Services[i]
		if len(s.Selector) == 0 || (s.Namespace != p.Namespace && p.Namespace != l.manifests.RootNamespace()) {
			continue
		}
		pods := l.manifests.WorkloadsWithLabels(s.Namespace, s.Selector)
		if len(pods) == 0 {
			pods = []*istio.Workload{
				{Namespace: s.Namespace, Labels: s.Selector, Mode: l.manifests.DataplaneMode(s.Namespace)},
			}
		}
		name := s.Object.String()
		for _, w := range pods {
			if w.Mode == istio.Ambient || w.Mode == istio.NotInMesh || !w.IsSelectedBy(p.Spec.GetSelector()) ||
				l.manifests.IsGateway(w.Namespace, w.Labels) {
				continue
			}
			for _, port := range s.Ports {
				number := l.manifests.PodPort(s.Object, port.Number, w)
				// The target port has a name that no container in the input
				// declares.
				if number == 0 {
					number = port.Number
				}
				text := strconv.Itoa(int(number))
				if port.CarriesTCP() && l.manifests.SidecarBypassAnnotation(w, number) == "" &&
					!slices.Contains(ports[name], text) {
					ports[name] = append(ports[name], text)
				}
			}
		}
	}
	return ports
}

// isHTTPRouteRef reports whether a targetRef refers to an HTTPRoute.
func isHTTPRouteRef(o istio.Object) bool { return o.Kind == "HTTPRoute" && o.Group == gatewayGroup }

// reportHTTPRouteTarget reports a targetRef to an HTTPRoute, which istiod
// supports only behind a feature flag.
func (l *linter) reportHTTPRouteTarget(p *lintedPolicy, field string) {
	switch {
	case !p.isAllow() && !p.isDeny():
		l.reportFinding(p, findingid.TargetKind, field, fmt.Sprintf("a %s policy cannot target an HTTPRoute", p.action()),
			"target the Gateway instead")
	case slices.ContainsFunc(p.targetRefs, func(o istio.Object) bool { return !isHTTPRouteRef(o) }):
		l.reportFinding(p, findingid.TargetKind, field, "a policy cannot target an HTTPRoute together with other kinds",
			"split it into two policies")
	default:
		l.reportFinding(p, findingid.TargetRoute, field, "istiod accepts a policy for an HTTPRoute only with ENABLE_GATEWAY_API_HTTPROUTE_AUTH=true, "+
			"which is off by default, and only ingress gateways enforce it",
			"set that variable on istiod and disable this lint rule, or target the Gateway or Service")
	}
}
