package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A PodTemplate holds the details of a workload that [istio.Workload] lacks.
type PodTemplate struct {
	Kind        string // such as Deployment
	Annotations map[string]string
	// HasProxy is true if the pod has an istio-proxy container, and HostNetwork
	// if it shares the node's network.
	HasProxy, HostNetwork bool
}

// PodTemplate returns the details of w, or the zero value if it is not in the
// input.
func (s *Set) PodTemplate(w *istio.Workload) PodTemplate {
	return s.podTemplates[workloadObject(w.Namespace, w.Name)]
}

// Mode returns the data plane mode of a pod with the labels own in a Namespace
// with the labels inherited. A sidecar takes precedence over ambient mode,
// because ztunnel ignores pods that have one.
func (t PodTemplate) Mode(own, inherited map[string]string) istio.Mode {
	switch {
	case BelongsToWaypoint(own): // Its container is named istio-proxy too.
		return istio.NotInMesh
	case t.HasProxy:
		return istio.HasSidecar
	case t.HostNetwork:
		return istio.NotInMesh
	case mesh.Injects(own, t.Annotations, inherited):
		return istio.HasSidecar
	case mesh.IsAmbient(own, inherited):
		return istio.Ambient
	}
	return istio.NotInMesh
}

// EnrollmentLabels returns the Namespace labels that select mode.
func EnrollmentLabels(mode istio.Mode) map[string]string {
	if mode == istio.HasSidecar {
		return labels{mesh.LabelInjection: "enabled"}
	}
	return labels{mesh.LabelDataplaneMode: "ambient"}
}

// MayBeLabeled reports whether the Namespace is probably enrolled in the mesh
// with kubectl. That is the case if it has policies or proxy extensions, but
// neither its manifest nor those of its pods show any enrollment. It is also the
// case for the clients that such policies name. A mesh-wide policy counts for each
// Namespace, unless the input shows the enrollment of one.
func (s *Set) MayBeLabeled(namespace string) bool {
	return s.resources.unlabeledNamespaces[namespace]
}

// MayBeLabeledToo reports whether the Namespace shows no enrollment and nothing suggests
// one, but [Set.MayBeLabeled] is true for another. Its missing label then shows nothing.
func (s *Set) MayBeLabeledToo(namespace string) bool {
	return s.resources.otherUnlabeledNamespaces[namespace]
}

// findUnlabeledNamespaces narrows down the Namespaces without mesh labels to
// those for which [Set.MayBeLabeled] is true.
func (r *manifestReader) findUnlabeledNamespaces() {
	s := &r.set
	hasPolicies := map[string]bool{}
	for i := range s.Policies {
		hasPolicies[s.Policies[i].Namespace] = true
	}
	for i := range s.Authentications {
		hasPolicies[s.Authentications[i].Namespace] = true
	}
	for _, u := range s.Unknowns {
		if u.Scope == BeforePolicies || u.Scope == AfterPolicies {
			hasPolicies[u.Namespace] = true
		}
	}
	// A policy without a namespace could be meant for any of them.
	if slices.ContainsFunc(s.Unknowns, func(u *Unknown) bool { return isSecurityKind(u.Kind) }) {
		maps.Copy(hasPolicies, s.resources.unlabeledNamespaces)
	}

	unlabeled := s.resources.unlabeledNamespaces
	for i := range s.Mesh.Workloads {
		if w := &s.Mesh.Workloads[i]; w.Mode != istio.NotInMesh && !w.Gateway {
			delete(unlabeled, w.Namespace)
		}
	}
	maps.DeleteFunc(unlabeled, func(name string, _ bool) bool {
		return name == s.RootNamespace() || !s.resources.hasNamespace(name) || s.IsComplete("Namespace", name)
	})

	if s.hasMeshWidePolicy() && !s.showsEnrollment() {
		maps.Copy(hasPolicies, unlabeled) // The policy is meant for some of them.
	}

	// Whoever labels a Namespace with kubectl also labels those of its clients.
	clients := map[string]bool{}
	for i := range s.Policies {
		p := &s.Policies[i].Policy
		mayBeLabeled := unlabeled[p.Namespace] || !s.resources.hasNamespace(p.Namespace)
		if mayBeLabeled && len(unlabeled) > 0 {
			addClientNamespaces(clients, p)
		}
	}
	others := map[string]bool{}
	for name := range unlabeled {
		if !hasPolicies[name] && !namesNamespace(clients, name) {
			others[name] = true
			delete(unlabeled, name)
		}
	}
	if len(unlabeled) > 0 {
		s.resources.otherUnlabeledNamespaces = others
	}
}

// hasMeshWidePolicy reports whether the root namespace has a policy for the pods of all namespaces.
func (s *Set) hasMeshWidePolicy() bool {
	for i := range s.Policies {
		p := &s.Policies[i].Policy
		selectsAllPods := len(TargetRefs(p)) == 0 && len(p.Spec.GetSelector().GetMatchLabels()) == 0
		if p.Namespace == s.RootNamespace() && selectsAllPods {
			return true
		}
	}
	return false
}

// showsEnrollment reports whether the input says, for any Namespace but the root, whether it
// is in the mesh.
func (s *Set) showsEnrollment() bool {
	for name := range s.resources.namespaceLabels {
		if name != s.RootNamespace() && !s.resources.unlabeledNamespaces[name] {
			return true
		}
	}
	return false
}

// HasFinalLabels reports whether the Service or Namespace o says which waypoint it
// uses, or was read from a cluster and so has all of its labels.
func (s *Set) HasFinalLabels(o istio.Object) bool {
	return s.resources.hasFinalLabels[ObjectName(o)]
}

// MayLackWaypoint reports whether the input neither gives the Service or ServiceEntry o
// a waypoint nor rules one out. The label value "none" rules it out, and so does a
// cluster's copy of both o and its Namespace, because a command can label either.
func (s *Set) MayLackWaypoint(o istio.Object) bool {
	waypoint, _ := s.NamespaceWaypoint(o.Namespace)
	if service := s.Service(o); service != nil {
		waypoint = service.Waypoint
	}
	label := cmp.Or(s.resources.waypointLabels[o], s.resources.namespaceLabels[o.Namespace][mesh.LabelUseWaypoint])
	if waypoint != nil || label == NoWaypoint {
		return false
	}
	hasAllLabels := s.HasFinalLabels(o) && s.HasFinalLabels(istio.Object{Kind: "Namespace", Name: o.Namespace})
	return !hasAllLabels || s.RejectingWaypoint(o) != nil
}

var enrollmentPattern = lazyregexp.New(`(?m)^[^#\n]*( label .*istio\.io/use-waypoint=|--enroll-namespace).*`)

// enrollmentCommands returns the commands in a script that enroll objects in a waypoint.
func enrollmentCommands(script []byte) []string {
	if !bytes.Contains(script, []byte("waypoint")) {
		return nil
	}
	return enrollmentPattern().FindAllString(strings.NewReplacer("\\\n", " ", "\\\r\n", " ").Replace(string(script)), -1)
}

// allowedRoutes returns the namespaces that may use a Gateway as a waypoint,
// given its spec.
func allowedRoutes(spec *documentNode) (allowed mesh.AllowedRoutes) {
	for _, l := range spec.memberValue("listeners").elements() {
		n := l.memberValue("allowedRoutes").memberValue("namespaces")
		if l.stringField("protocol") == "HBONE" && n != nil {
			_ = json.Unmarshal(n.toJSON(), &allowed) // the API server rejects an invalid value
			break
		}
	}
	return allowed
}

// waypointRejects reports whether the Gateway waypoint is in the input and does
// not accept the Services and pods of namespace.
func (r *resources) waypointRejects(waypoint *istio.Object, namespace string) bool {
	if waypoint == nil {
		return false
	}
	allowed, known := r.allowedRoutes[istio.Object{Namespace: waypoint.Namespace, Name: waypoint.Name}]
	return known && (allowed.From != "Selector" || r.hasNamespace(namespace)) &&
		!allowed.Allows(waypoint.Namespace, namespace, r.namespaceLabels[namespace])
}

// RejectingWaypoint returns the waypoint that the labels of service select but
// whose allowedRoutes do not include its namespace, or nil if there is none.
func (s *Set) RejectingWaypoint(service istio.Object) *istio.Object {
	return s.resources.rejectingWaypoints[service]
}

// LacksGateway reports whether a Gateway that is not in the input is known not
// to exist.
func (s *Set) LacksGateway(g istio.Object) bool {
	return s.IsComplete("Gateway", g.Namespace) || slices.ContainsFunc(s.AbsentGateways,
		func(o istio.Gateway) bool { return o.Namespace == g.Namespace && o.Name == g.Name })
}

// MayReject reports whether the Gateway waypoint selects its namespaces by labels
// that the input does not show for namespace.
func (s *Set) MayReject(waypoint istio.Object, namespace string) bool {
	allowed := s.resources.allowedRoutes[istio.Object{Namespace: waypoint.Namespace, Name: waypoint.Name}]
	return allowed.From == "Selector" && !s.resources.hasNamespace(namespace)
}

// WaypointsFor returns the waypoints that the input defines or mentions, and that
// may accept the "service" or "workload" traffic of namespace.
func (s *Set) WaypointsFor(namespace, traffic string) []istio.Object {
	candidates := s.lazyLookupTables().getCachedWaypoints().candidates(namespace)
	return slices.DeleteFunc(candidates, func(w istio.Object) bool { return !s.MayServe(w, namespace, traffic) })
}

// MayServe reports whether waypoint may exist, and accept that traffic of namespace.
func (s *Set) MayServe(waypoint istio.Object, namespace, traffic string) bool {
	if g := s.GatewayByName(waypoint.Namespace, waypoint.Name); g != nil {
		return g.Takes(traffic) && !s.resources.waypointRejects(&waypoint, namespace)
	}
	return !s.LacksGateway(waypoint)
}

// A NetworkPolicy holds the part of a Kubernetes NetworkPolicy that matters for
// ambient mode. It has no part in authorization decisions.
type NetworkPolicy struct {
	Namespace, Name string
	Selector        mesh.LabelSelector
	// BlocksHBONE is true if a rule lists ports, and no rule of the same
	// direction admits port 15008.
	BlocksHBONE bool
	// NamesClients is true if an ingress rule admits pods by their labels.
	NamesClients bool
}

func (r *manifestReader) readNetworkPolicy(n *documentNode) {
	spec := n.memberValue("spec")
	p := NetworkPolicy{Namespace: r.namespaceOf(n), Name: n.memberValue("metadata").stringField("name")}
	if selector := spec.memberValue("podSelector"); selector != nil {
		_ = json.Unmarshal(selector.toJSON(), &p.Selector) // an invalid selector matches more pods
	}
	const hbone = 15008
	admitsHBONE := func(rule *documentNode) bool {
		ports := rule.memberValue("ports").elements()
		return len(ports) == 0 || slices.ContainsFunc(ports, func(p *documentNode) bool {
			first := portIn(p, "port")
			return p.memberValue("port") == nil || (first <= hbone && hbone <= max(first, portIn(p, "endPort")))
		})
	}
	for _, direction := range []string{"ingress", "egress"} {
		rules := spec.memberValue(direction).elements()
		p.BlocksHBONE = p.BlocksHBONE || (len(rules) > 0 && !slices.ContainsFunc(rules, admitsHBONE))
	}
	for _, rule := range spec.memberValue("ingress").elements() {
		for _, from := range rule.memberValue("from").elements() {
			p.NamesClients = p.NamesClients || from.memberValue("podSelector").memberValue("matchLabels") != nil
		}
	}
	r.set.NetworkPolicies = append(r.set.NetworkPolicies, p)
}
