package istio

import (
	"cmp"
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// gatewayNameLabel is the label that identifies the pods of a Gateway of any
// class.
const gatewayNameLabel = "gateway.networking.k8s.io/gateway-name"

// eastWestGatewayClass is the GatewayClass of gateways between clusters, which
// ignore namespace-wide policies.
const eastWestGatewayClass = "istio-east-west"

// WhoEnforces returns the proxies that enforce the policy p, such as ztunnels
// or a waypoint. It also reports likely errors in how p is attached, such as a
// targetRef to a missing Service. It does not validate the policy's rules; use
// [Compile] for that.
//
// WhoEnforces assumes istiod's default settings, so it ignores
// ENABLE_LAYERED_WAYPOINT_AUTHORIZATION_POLICIES. With that setting, a waypoint
// also enforces policies that select its own pod. Those policies apply to
// connections to the waypoint itself and cannot use HTTP attributes.
func (m *Mesh) WhoEnforces(p *Policy) Enforcement { return m.Enforcements()(p) }

// Enforcements returns a faster equivalent of [Mesh.WhoEnforces] for checking
// many policies. The mesh is indexed once, so each call visits only the objects
// that the policy affects.
//
// The returned function is not safe for concurrent use. The mesh must not be
// modified while the function is in use.
func (m *Mesh) Enforcements() func(*Policy) Enforcement {
	x := m.buildIndex()
	return func(p *Policy) Enforcement { return x.analyzePolicy(p) }
}

func (x *meshIndex) analyzePolicy(p *Policy) Enforcement {
	an := &analyzer{
		mesh:                   x,
		policy:                 p,
		version:                x.Version.orNewest(),
		rootNamespace:          x.RootNamespace,
		proxiesAlreadyInResult: map[EnforcedBy]bool{},
	}
	if an.rootNamespace == "" {
		an.rootNamespace = "istio-system"
	}
	an.analysisResult.Policy = Object{
		Group:     "security.istio.io",
		Kind:      "AuthorizationPolicy",
		Namespace: p.Namespace,
		Name:      p.Name,
	}
	if len(targetRefs(p.Spec)) > 0 {
		an.analyzeTargetRefsPolicy()
	} else {
		an.analyzeSelectorPolicy()
	}
	an.reportRuleValuePitfalls()
	slices.SortStableFunc(an.analysisResult.Traps, func(a, b Pitfall) int {
		return slices.Index(misconfigurationIDsBySeverity, a.ID) - slices.Index(misconfigurationIDsBySeverity, b.ID)
	})
	return an.analysisResult
}

// An analyzer holds the state for determining which proxies enforce one policy.
type analyzer struct {
	mesh                   *meshIndex
	policy                 *Policy
	version                Version
	rootNamespace          string
	analysisResult         Enforcement
	proxiesAlreadyInResult map[EnforcedBy]bool // the entries of result.By
}

func (an *analyzer) action() securityv1beta1.AuthorizationPolicy_Action {
	return an.policy.Spec.GetAction()
}

func (an *analyzer) isAllowPolicy() bool {
	return an.action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

func (an *analyzer) isDenyPolicy() bool {
	return an.action() == securityv1beta1.AuthorizationPolicy_DENY
}

// isDryRun reports whether the policy is annotated as a dry run.
func (an *analyzer) isDryRun() bool {
	dry, _ := strconv.ParseBool(an.policy.Annotations[DryRun]) // an invalid value means false
	return dry
}

func (an *analyzer) addEnforcingProxy(enforcer Enforcer, name, guards Object, l7 bool) {
	b := EnforcedBy{Enforcer: enforcer, Name: name, Guards: guards, L7: l7}
	if !an.proxiesAlreadyInResult[b] {
		an.proxiesAlreadyInResult[b] = true
		an.analysisResult.By = append(an.analysisResult.By, b)
	}
}

func (an *analyzer) recordMissingObject(o Object) {
	if !slices.Contains(an.analysisResult.Unknown, o) {
		an.analysisResult.Unknown = append(an.analysisResult.Unknown, o)
	}
}

func namespaceObjectRef(name string) Object { return Object{Kind: "Namespace", Name: name} }

func (g *Gateway) toObject() Object {
	return Object{Group: gatewayGroup, Kind: "Gateway", Namespace: g.Namespace, Name: g.Name}
}

func (w *Workload) toObject() Object {
	return Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}
}

// IsWaypoint reports whether g is a waypoint, as opposed to an ingress or
// egress gateway.
func (g *Gateway) IsWaypoint() bool { return g.Class == "" || g.Class == WaypointClass }

// Takes reports whether the waypoint g handles the given kind of traffic, which
// is "service" or "workload".
func (g *Gateway) Takes(traffic string) bool {
	switch g.For {
	case "", "service":
		return traffic == "service"
	case "all":
		return true
	}
	return g.For == traffic
}

// account returns the namespace and service account of the gateway's SPIFFE
// identity.
func (g *Gateway) account() (namespace, account string) {
	if g.ServiceAccount == "" {
		return g.Namespace, g.Name
	}
	return g.Namespace, g.ServiceAccount
}

// principal returns the identity of g as it is written in a policy.
func (m *Mesh) principal(g *Gateway) string {
	ns, sa := g.account()
	domain := cmp.Or(m.TrustDomain, defaultTrustDomain)
	return istioname.Principal{TrustDomain: domain, Namespace: ns, ServiceAccount: sa}.String()
}

// portsByProtocol returns the service's port numbers, split into those that a
// waypoint treats as HTTP and as TCP. A sniffed port can be in both.
func (s *Service) portsByProtocol() (http, tcp []uint16) {
	for _, p := range s.Ports {
		if p.HTTP {
			http = append(http, p.Number)
		}
		if p.CarriesTCP() {
			tcp = append(tcp, p.Number)
		}
	}
	return http, tcp
}
