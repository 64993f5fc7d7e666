package istio

import (
	"fmt"
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"
)

// gatewayNameLabel is on the pods of a Gateway, of whatever class.
const gatewayNameLabel = "gateway.networking.k8s.io/gateway-name"

// eastWestClass is that of gateways between clusters, which look at no policy of a namespace.
const eastWestClass = "istio-east-west"

// WhoEnforces tells who enforces a policy, and what is likely not meant. It does not check the policy itself: Compile does.
//
// It takes istiod's settings as they are by default. With ENABLE_LAYERED_WAYPOINT_AUTHORIZATION_POLICIES a waypoint also
// enforces, for connections to itself and without HTTP attributes, the policies that select its pod.
func (m *Mesh) WhoEnforces(p *Policy) Enforcement { return m.Enforcements()(p) }

// Enforcements is WhoEnforces for many policies: the mesh is gone through once, and then each question costs what its policy is about. The mesh must not
// change meanwhile. What is returned is not safe for concurrent use.
func (m *Mesh) Enforcements() func(*Policy) Enforcement {
	x := m.buildIndex()
	return func(p *Policy) Enforcement { return x.analyzePolicy(p) }
}

func (x *meshIndex) analyzePolicy(p *Policy) Enforcement {
	e := &enforcementQuery{
		mesh: x, policy: p, version: x.Version.orNewest(), rootNamespace: x.RootNamespace,
		seenEnforcers: map[EnforcedBy]bool{},
	}
	if e.rootNamespace == "" {
		e.rootNamespace = "istio-system"
	}
	e.result.Policy = Object{
		Group: "security.istio.io", Kind: "AuthorizationPolicy", Namespace: p.Namespace, Name: p.Name,
	}
	if len(targetRefs(p.Spec)) > 0 {
		e.checkTargetRefs()
	} else {
		e.checkSelector()
	}
	e.checkRuleValues()
	slices.SortStableFunc(e.result.Traps, func(a, b Trap) int {
		return slices.Index(trapIDsBySeverity, a.ID) - slices.Index(trapIDsBySeverity, b.ID)
	})
	return e.result
}

// enquiry is the question about one policy.
type enforcementQuery struct {
	mesh          *meshIndex
	policy        *Policy
	version       Version
	rootNamespace string
	result        Enforcement
	seenEnforcers map[EnforcedBy]bool // what out.By has
}

func (e *enforcementQuery) action() securityv1beta1.AuthorizationPolicy_Action {
	return e.policy.Spec.GetAction()
}

func (e *enforcementQuery) isAllow() bool {
	return e.action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

// dryRun tells whether the policy is only to be evaluated.
func (e *enforcementQuery) isDryRun() bool {
	dry, _ := strconv.ParseBool(e.policy.Annotations[DryRun]) // anything else counts as false
	return dry
}

func (e *enforcementQuery) addEnforcer(enforcer Enforcer, name, guards Object, l7 bool) {
	b := EnforcedBy{Enforcer: enforcer, Name: name, Guards: guards, L7: l7}
	if !e.seenEnforcers[b] {
		e.seenEnforcers[b] = true
		e.result.By = append(e.result.By, b)
	}
}

func (e *enforcementQuery) addUnknown(o Object) {
	if !slices.Contains(e.result.Unknown, o) {
		e.result.Unknown = append(e.result.Unknown, o)
	}
}

func namespaceObject(name string) Object { return Object{Kind: "Namespace", Name: name} }

func (g *Gateway) object() Object {
	return Object{Group: gatewayGroup, Kind: "Gateway", Namespace: g.Namespace, Name: g.Name}
}

func (w *Workload) object() Object {
	return Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}
}

// IsWaypoint tells whether it is a waypoint, and no ingress or egress gateway.
func (g *Gateway) IsWaypoint() bool { return g.Class == "" || g.Class == WaypointClass }

// Takes tells whether a waypoint is for traffic of a kind: service or workload.
func (g *Gateway) Takes(traffic string) bool {
	switch g.For {
	case "", "service":
		return traffic == "service"
	case "all":
		return true
	}
	return g.For == traffic
}

// identity is the SPIFFE identity of a gateway, without its trust domain.
func (g *Gateway) identity() (namespace, account string) {
	if g.ServiceAccount == "" {
		return g.Namespace, g.Name
	}
	return g.Namespace, g.ServiceAccount
}

// principal is the identity as a policy writes it in a mesh whose trust domain has no other name.
func (g *Gateway) principal() string {
	ns, sa := g.identity()
	return fmt.Sprintf("cluster.local/ns/%s/sa/%s", ns, sa)
}

// subset tells whether the labels have all that the selector wants.
func matchesLabels(selector, labels map[string]string) bool {
	for k, v := range selector {
		if got, ok := labels[k]; !ok || got != v {
			return false
		}
	}
	return true
}

// ports sorts a service's ports by what a waypoint sees on them.
func (s *Service) portsByProtocol() (http, tcp []uint16) {
	for _, p := range s.Ports {
		if p.HTTP {
			http = append(http, p.Number)
		} else {
			tcp = append(tcp, p.Number)
		}
	}
	return http, tcp
}
