package manifest

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// This file finds the part of a cluster that concerns one team.

// HasCluster reports whether s includes [Options.Cluster].
func (s *Set) HasCluster() bool { return s.podWorkloads != nil }

// IsFromCluster reports whether p is in [Options.Cluster] and in no file.
func (p *Policy) IsFromCluster() bool { return p.location.File == ClusterFile }

// waypointsByNamespace returns the waypoints that the Services and workloads of each
// namespace use.
func (s *Set) waypointsByNamespace() map[string][]istio.Object {
	all := map[string][]istio.Object{}
	add := func(namespace string, w *istio.Object) {
		if w != nil && !slices.Contains(all[namespace], GatewayObject(w.Namespace, w.Name)) {
			all[namespace] = append(all[namespace], GatewayObject(w.Namespace, w.Name))
		}
	}
	for i := range s.Mesh.Services {
		service := &s.Mesh.Services[i]
		add(service.Namespace, service.Waypoint)
		add(service.Namespace, s.CanaryWaypoint(service.Object))
	}
	for i := range s.Mesh.Workloads {
		add(s.Mesh.Workloads[i].Namespace, s.Mesh.Workloads[i].Waypoint)
	}
	return all
}

// ReachOfFiles returns the sorted namespaces to which the policies in files apply,
// or nil if they may apply to any.
func (s *Set) ReachOfFiles() []string {
	reached := map[string]bool{}
	gateways := map[istio.Object]bool{}
	for i := range s.Policies {
		p := &s.Policies[i]
		if p.IsFromCluster() {
			continue
		}
		refs := TargetRefs(&p.Policy)
		isClass := func(o istio.Object) bool { return o.Kind == "GatewayClass" }
		if p.Namespace == s.RootNamespace() && (len(refs) == 0 || slices.ContainsFunc(refs, isClass)) {
			return nil
		}
		reached[p.Namespace] = true
		for _, o := range refs {
			if o.Kind != "Gateway" {
				continue
			}
			// A user who may not list all Services cannot see who shares a waypoint.
			allowed := s.resources.allowedRoutes[istio.Object{Namespace: o.Namespace, Name: o.Name}]
			if !allowed.IsLocal() && !s.IsComplete("Service", "") {
				return nil
			}
			gateways[GatewayObject(o.Namespace, o.Name)] = true
		}
	}
	for namespace, waypoints := range s.waypointsByNamespace() {
		if slices.ContainsFunc(waypoints, func(w istio.Object) bool { return gateways[w] }) {
			reached[namespace] = true
		}
	}
	return slices.Sorted(maps.Keys(reached))
}

// RelatedNamespaces returns the sorted namespaces whose policies can apply to the
// given ones: those themselves, the root namespace, and those of their waypoints.
func (s *Set) RelatedNamespaces(namespaces []string) []string {
	related := append(slices.Clone(namespaces), s.RootNamespace())
	waypoints := s.waypointsByNamespace()
	for _, namespace := range namespaces {
		for _, w := range waypoints[namespace] {
			related = append(related, w.Namespace)
		}
	}
	slices.Sort(related)
	return slices.Compact(related)
}

// LimitedTo returns a copy of s without what the cluster has only for namespaces other
// than the given ones, where nil stands for all. It also omits the cluster's dry runs,
// because enforcing the files leaves them as they are.
func (s *Set) LimitedTo(namespaces []string) *Set {
	related := s.RelatedNamespaces(namespaces)
	isUnrelated := func(namespace string) bool {
		_, found := slices.BinarySearch(related, namespace)
		return namespaces != nil && !found
	}
	out := *s
	out.lookupIndex = &manifestLookupTables{}
	out.Policies = slices.DeleteFunc(slices.Clone(s.Policies), func(p Policy) bool {
		return p.IsFromCluster() && (isUnrelated(p.Namespace) || IsDryRun(&p.Policy))
	})
	// Any call could have come through a route that is not evaluated.
	out.Unknowns = slices.DeleteFunc(slices.Clone(s.Unknowns), func(u *Unknown) bool {
		return u.File == ClusterFile && isUnrelated(u.Namespace)
	})
	return &out
}

// UnreadPolicyNamespaces returns the sorted namespaces whose policies can apply to the
// destination o, but were not read from the cluster. waypoints holds further waypoints
// that o is known to use. The result is nil for an input of files.
func (s *Set) UnreadPolicyNamespaces(o istio.Object, waypoints ...istio.Object) []string {
	if !s.HasCluster() {
		return nil
	}
	namespaces := []string{o.Namespace, s.RootNamespace()}
	if service := s.Service(o); service != nil && service.Waypoint != nil {
		namespaces = append(namespaces, service.Waypoint.Namespace)
	}
	for _, w := range waypoints {
		namespaces = append(namespaces, w.Namespace)
	}
	slices.Sort(namespaces)
	return slices.DeleteFunc(slices.Compact(namespaces), func(namespace string) bool {
		const kind = "AuthorizationPolicy"
		return covers(s.coverage.Complete, kind, namespace) && !covers(s.coverage.Unreadable, kind, namespace)
	})
}
