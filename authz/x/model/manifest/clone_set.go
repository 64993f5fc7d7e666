package manifest

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// Clone returns a copy of s in which the given namespace has the labels
// namespaceLabels. Use it to simulate a change to the mesh.
//
// The Services and workloads in Mesh are copied, not recomputed from the new
// labels. The new labels therefore affect only the properties that the
// manifests left unspecified.
//
// The caller may replace elements in the copy's Policies, Authentications and
// Mesh lists, but only before calling any method on the copy.
func (s *Set) Clone(namespace string, namespaceLabels map[string]string) *Set {
	c := &Set{
		Policies:              slices.Clone(s.Policies),
		Authentications:       slices.Clone(s.Authentications),
		Mesh:                  s.Mesh,
		MeshConfig:            s.MeshConfig,
		givenTrustDomains:     s.givenTrustDomains,
		omittedSettings:       s.omittedSettings,
		unnamespaced:          s.unnamespaced,
		resources:             s.resources,
		Unknowns:              s.Unknowns,
		NetworkPolicies:       s.NetworkPolicies,
		HasAllAuthentications: s.HasAllAuthentications,
		coverage:              s.coverage,
		routing:               s.routing,
		peerAuthentications:   s.peerAuthentications,
		podTemplates:          s.podTemplates,
		lookupIndex:           &manifestLookupTables{},
	}
	c.Mesh.Gateways = slices.Clone(s.Mesh.Gateways)
	c.Mesh.Services = slices.Clone(s.Mesh.Services)
	c.Mesh.Workloads = slices.Clone(s.Mesh.Workloads)
	c.resources.namespaceLabels = map[string]labels{}
	maps.Copy(c.resources.namespaceLabels, s.resources.namespaceLabels)
	c.resources.namespaceLabels[namespace] = namespaceLabels
	c.resources.unlabeledNamespaces = maps.Clone(s.resources.unlabeledNamespaces)
	delete(c.resources.unlabeledNamespaces, namespace)
	c.resources.otherUnlabeledNamespaces = maps.Clone(s.resources.otherUnlabeledNamespaces)
	delete(c.resources.otherUnlabeledNamespaces, namespace)
	c.resources.ingressLabels = maps.Clone(s.resources.ingressLabels)
	return c
}

// NamespaceLabels returns a copy of the labels of a Namespace.
func (s *Set) NamespaceLabels(namespace string) map[string]string {
	return maps.Clone(s.resources.namespaceLabels[namespace])
}

// SendIngressThroughWaypoint labels service with istio.io/ingress-use-waypoint.
// Call it only on the result of [Set.Clone].
func (s *Set) SendIngressThroughWaypoint(service istio.Object) {
	s.resources.ingressLabels[service] = labels{mesh.LabelIngressUseWaypoint: "true"}
}

// RemovePolicies removes the AuthorizationPolicies with the given names, each of
// the form namespace/name. It must not be called concurrently with other methods.
func (s *Set) RemovePolicies(names []string) {
	s.Policies = slices.DeleteFunc(slices.Clone(s.Policies), func(p Policy) bool {
		return slices.Contains(names, p.Namespace+"/"+p.Name)
	})
	s.lookupIndex = &manifestLookupTables{}
}
