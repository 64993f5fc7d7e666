package manifest

import (
	"maps"
	"slices"
)

// Clone returns a copy of s that the caller can modify to simulate a change to
// the mesh. The caller may replace elements of the copy's Policies,
// Authentications and Mesh lists, but only before it calls any other method of
// the copy.
//
// In the copy, the labels of the given namespace are replaced with
// namespaceLabels. The Services and workloads in Mesh are not computed again,
// so the new labels affect only properties that the manifests leave
// unspecified.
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
