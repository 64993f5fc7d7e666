package manifest

import (
	"maps"
	"slices"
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
		Policies: slices.Clone(s.Policies), Authentications: slices.Clone(s.Authentications),
		Mesh: s.Mesh, MeshConfig: s.MeshConfig, objectsWithoutNamespace: s.objectsWithoutNamespace,
		parsedMeshResources: s.parsedMeshResources,
	}
	c.Mesh.Gateways, c.Mesh.Services = slices.Clone(s.Mesh.Gateways), slices.Clone(s.Mesh.Services)
	c.Mesh.Workloads = slices.Clone(s.Mesh.Workloads)
	c.parsedMeshResources.namespaceLabels = map[string]labels{}
	maps.Copy(c.parsedMeshResources.namespaceLabels, s.parsedMeshResources.namespaceLabels)
	c.parsedMeshResources.namespaceLabels[namespace] = namespaceLabels
	return c
}
