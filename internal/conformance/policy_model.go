package conformance

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// assumedPodsSuffix ends the name of a workload that stands for pods that are not
// in the input. No real workload can have such a name.
const assumedPodsSuffix = "-*"

// completeModel returns a copy of set with the objects that it implies, so that a
// policy is not called unenforced only because the input is partial. served holds
// the names of the objects for which the waypoint has a filter chain.
func completeModel(set *manifest.Set, o *Options, served map[string]bool) *manifest.Set {
	model := set.WithPolicies(set.Policies)
	m := &model.Mesh
	m.Version = o.Version
	m.Policies = set.IstioPolicies()
	m.Complete = map[istio.Object]bool{}
	maps.Copy(m.Complete, set.Mesh.Complete)
	here := o.gateway()
	if set.GatewayByName(here.Namespace, here.Name) == nil {
		m.Gateways = append(m.Gateways, istio.Gateway{Namespace: here.Namespace, Name: here.Name})
	}
	for i := range m.Services {
		s := &m.Services[i]
		if s.WaypointUnknown && served[manifest.ObjectName(s.Object)] {
			s.WaypointUnknown = false
			s.Waypoint = &here
		}
		if s.Waypoint != nil && set.IsComplete("Gateway", s.Waypoint.Namespace) {
			m.Complete[istio.Object{Kind: "Gateway", Namespace: s.Waypoint.Namespace}] = true
		}
	}
	for _, object := range set.CandidateTargets() {
		if object.Kind != "Gateway" && set.Service(object) == nil && served[manifest.ObjectName(object)] {
			m.Services = append(m.Services, istio.Service{Object: object, Waypoint: &here})
		}
	}
	m.Workloads = append(m.Workloads, assumedPods(set, o.namespace())...)
	for i := range m.Workloads {
		w := &m.Workloads[i]
		if w.Mode == istio.NotInMesh && set.MayBeLabeled(w.Namespace) {
			w.Mode = istio.ModeUnknown
		}
	}
	return model
}

// assumedPods returns a workload for each Service in namespace whose pods are not
// in set. If set may lack other pods, it also returns one for each policy that
// selects none.
func assumedPods(set *manifest.Set, namespace string) (all []istio.Workload) {
	waypoint, _ := set.NamespaceWaypoint(namespace)
	add := func(name string, labels map[string]string) {
		all = append(all, istio.Workload{
			Namespace:      namespace,
			Name:           name + assumedPodsSuffix,
			Labels:         labels,
			ServiceAccount: "default",
			Mode:           set.DataplaneMode(namespace),
			Waypoint:       waypoint,
		})
	}
	for _, s := range set.Mesh.Services {
		hasPods := s.Namespace == namespace && len(s.Selector) > 0
		if hasPods && len(set.WorkloadsWithLabels(namespace, s.Selector)) == 0 {
			add(s.Name, s.Selector)
		}
	}
	if set.AppearsComplete(manifest.KindWorkload, namespace) {
		return all
	}
	for _, p := range policiesOf(set) {
		labels := p.Spec.GetSelector().GetMatchLabels()
		selectsPods := p.Namespace == namespace && len(manifest.TargetRefs(&p.Policy)) == 0
		if selectsPods && !set.HasServiceForPodLabels(namespace, labels) {
			add(p.Name, labels)
		}
	}
	return all
}

// withCanaries returns the mesh of set in which each Service uses its canary, or nil
// if none has one.
func withCanaries(set *manifest.Set) *istio.Mesh {
	m := set.Mesh
	m.Services = slices.Clone(m.Services)
	hasCanary := false
	for i := range m.Services {
		if canary := set.CanaryWaypoint(m.Services[i].Object); canary != nil {
			m.Services[i].Waypoint = canary
			hasCanary = true
		}
	}
	if !hasCanary {
		return nil
	}
	return &m
}
