package istio

import (
	"maps"
	"slices"
)

// meshIndex is a mesh of which objects are found by what is asked about them, and of which it is remembered what many policies ask. So a question about
// one policy costs what the policy is about, and not the whole mesh.
type meshIndex struct {
	*Mesh
	gateways            map[string]*Gateway   // by namespace/name
	gatewaysByName      map[string]*Gateway   // by name alone, the first
	servicesByNamespace map[string][]*Service // by namespace
	servicesByName      map[string]*Service   // by kind/name, the last
	servicesByWaypoint  map[*Gateway][]*Service
	workloadWaypoints   map[string]bool // gateways that workloads are led through, by namespace/name
	workloads           labelIndex[*Workload]
	policies            labelIndex[*Policy] // those without targetRefs
	servicesByWorkload  map[*Workload][]*Service
	serviceOrder        map[*Service]int

	restrictedCache map[*Workload]bool
	bypassableCache map[*Gateway][]*Service
	tcpServices     map[*Gateway][]*Service
	admissionCache  map[admissionKey]bool
}

// admission is the question whether ALLOW policies of a whole namespace let a gateway in.
type admissionKey struct {
	gateway   *Gateway
	namespace string
}

// byLabels has things of a namespace by one of their labels, and those without any.
type labelIndex[T any] map[string]*namespaceEntries[T]

type namespaceEntries[T any] struct {
	all, unlabeled []T
	byLabel        map[string][]T // such as app=cart
}

func (b labelIndex[T]) forNamespace(namespace string) *namespaceEntries[T] {
	if b[namespace] == nil {
		b[namespace] = &namespaceEntries[T]{byLabel: map[string][]T{}}
	}
	return b[namespace]
}

func (m *Mesh) buildIndex() *meshIndex {
	x := &meshIndex{
		Mesh: m, gateways: map[string]*Gateway{}, gatewaysByName: map[string]*Gateway{},
		servicesByNamespace: map[string][]*Service{}, servicesByName: map[string]*Service{},
		servicesByWaypoint: map[*Gateway][]*Service{}, workloadWaypoints: map[string]bool{},
		workloads: labelIndex[*Workload]{}, policies: labelIndex[*Policy]{},
		servicesByWorkload: map[*Workload][]*Service{}, serviceOrder: map[*Service]int{},
		restrictedCache: map[*Workload]bool{}, bypassableCache: map[*Gateway][]*Service{},
		tcpServices: map[*Gateway][]*Service{}, admissionCache: map[admissionKey]bool{},
	}
	for i := len(m.Gateways) - 1; i >= 0; i-- { // of two of a name the first counts
		g := &m.Gateways[i]
		x.gateways[g.Namespace+"/"+g.Name], x.gatewaysByName[g.Name] = g, g
	}
	for i := range m.Workloads {
		w := &m.Workloads[i]
		in := x.workloads.forNamespace(w.Namespace)
		in.all = append(in.all, w)
		for k, v := range w.Labels {
			in.byLabel[k+"="+v] = append(in.byLabel[k+"="+v], w)
		}
		if w.Waypoint != nil {
			x.workloadWaypoints[w.Waypoint.Namespace+"/"+w.Waypoint.Name] = true
		}
	}
	for i := range m.Services {
		s := &m.Services[i]
		x.servicesByNamespace[s.Namespace] = append(x.servicesByNamespace[s.Namespace], s)
		x.servicesByName[s.Kind+"/"+s.Name] = s
		x.serviceOrder[s] = i
		if g := x.waypointOf(s); g != nil {
			x.servicesByWaypoint[g] = append(x.servicesByWaypoint[g], s)
			if _, tcp := s.portsByProtocol(); len(tcp) > 0 {
				x.tcpServices[g] = append(x.tcpServices[g], s)
			}
		}
		for _, w := range x.workloadsOf(s) {
			x.servicesByWorkload[w] = append(x.servicesByWorkload[w], s)
		}
	}
	for i := range m.Policies {
		p := &m.Policies[i]
		if len(targetRefs(p.Spec)) > 0 {
			continue
		}
		in := x.policies.forNamespace(p.Namespace)
		if labels := p.Spec.GetSelector().GetMatchLabels(); len(labels) > 0 {
			k := slices.Min(slices.Collect(maps.Keys(labels)))
			in.byLabel[k+"="+labels[k]] = append(in.byLabel[k+"="+labels[k]], p)
		} else {
			in.unlabeled = append(in.unlabeled, p)
		}
	}
	return x
}

func (x *meshIndex) gateway(namespace, name string) *Gateway { return x.gateways[namespace+"/"+name] }

// waypointOf is the waypoint that a service's traffic is led through; nil where it is not.
func (x *meshIndex) waypointOf(s *Service) *Gateway {
	if s.Waypoint == nil {
		return nil
	}
	g := x.gateway(s.Waypoint.Namespace, s.Waypoint.Name)
	if g == nil || !g.IsWaypoint() || !g.Takes("service") {
		return nil
	}
	return g
}

// selectedBy are the workloads of a service.
func (x *meshIndex) workloadsOf(s *Service) []*Workload {
	if len(s.Selector) == 0 {
		return nil
	}
	return x.workloadsWithLabels(s.Namespace, s.Selector)
}

// withLabels are the workloads of a namespace that have all of some labels.
func (x *meshIndex) workloadsWithLabels(namespace string, labels map[string]string) []*Workload {
	in := x.workloads.forNamespace(namespace)
	candidates := in.all
	for k, v := range labels {
		if some := in.byLabel[k+"="+v]; len(some) < len(candidates) {
			candidates = some
		}
	}
	var out []*Workload
	for _, w := range candidates {
		if matchesLabels(labels, w.Labels) {
			out = append(out, w)
		}
	}
	return out
}

// covered are the workloads that the policy is for, in the order of the mesh.
func (e *enforcementQuery) selectedWorkloads() []*Workload {
	var all []*Workload
	if e.policy.Namespace != e.rootNamespace {
		all = e.mesh.workloadsWithLabels(e.policy.Namespace, e.policy.Spec.GetSelector().GetMatchLabels())
	} else {
		for i := range e.mesh.Workloads {
			all = append(all, &e.mesh.Workloads[i])
		}
	}
	return slices.DeleteFunc(all, func(w *Workload) bool { return !e.selectsWorkload(w) })
}

// servicesInScope are those of the namespaces in which the policy counts.
func (e *enforcementQuery) servicesInScope() []*Service {
	if e.policy.Namespace != e.rootNamespace {
		return e.mesh.servicesByNamespace[e.policy.Namespace]
	}
	var all []*Service
	for i := range e.mesh.Services {
		all = append(all, &e.mesh.Services[i])
	}
	return all
}

// guarding are the policies without targetRefs that may be for a workload by its labels; those for all of its namespace come by themselves.
func (e *enforcementQuery) candidatePolicies(w *Workload) (selecting []*Policy, plain [][]*Policy) {
	scopes := []string{w.Namespace}
	if w.Namespace != e.rootNamespace {
		scopes = append(scopes, e.rootNamespace)
	}
	for _, namespace := range scopes {
		in := e.mesh.policies.forNamespace(namespace)
		plain = append(plain, in.unlabeled)
		for k, v := range w.Labels {
			selecting = append(selecting, in.byLabel[k+"="+v]...)
		}
	}
	return selecting, plain
}
