package manifest

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// WithRelease returns a copy of s whose mesh runs the Istio release v or, if anyPatch is
// true, any patch release of v's minor version.
func (s *Set) WithRelease(v istio.Version, anyPatch bool) *Set {
	out := *s
	out.Mesh.Version = v
	out.Mesh.AnyPatch = anyPatch
	out.lookupIndex = &manifestLookupTables{}
	return &out
}

// ignoresInjectAnnotationSince is the first minor version of Istio whose injector reads
// sidecar.istio.io/inject only from a pod's labels.
const ignoresInjectAnnotationSince = 33

// WithNamedRelease is like [Set.WithRelease] for a version as a user or a cluster states
// it, such as "1.31" or "1.33.0". An empty or invalid name selects the newest known minor
// version. Unlike an [istio.Version], a name can be newer than all known releases.
func (s *Set) WithNamedRelease(name string) *Set {
	v, _ := istio.ParseVersion(name)
	out := s.WithRelease(v, !istio.NamesPatch(name))
	if minor, ok := istio.MinorVersion(name); ok && minor >= ignoresInjectAnnotationSince {
		out.dropInjectAnnotations()
	}
	return out
}

// dropInjectAnnotations gives each workload the mode that it has without the annotation
// sidecar.istio.io/inject. It modifies nothing that s shares with another set.
func (s *Set) dropInjectAnnotations() {
	s.resources.workloads = slices.Clone(s.resources.workloads)
	for i := range s.resources.workloads {
		w := &s.resources.workloads[i]
		w.template = w.template.withoutInjectAnnotation()
	}

	s.podTemplates = maps.Clone(s.podTemplates)
	for object, template := range s.podTemplates {
		s.podTemplates[object] = template.withoutInjectAnnotation()
	}

	s.Mesh.Workloads = slices.Clone(s.Mesh.Workloads)
	for i := range s.Mesh.Workloads {
		// The annotation can only opt out, so no workload loses its sidecar.
		w := &s.Mesh.Workloads[i]
		if w.Mode != istio.HasSidecar {
			w.Mode = s.resources.dataplaneMode(&parsedWorkload{Workload: *w, template: s.PodTemplate(w)})
		}
	}
}

func (t PodTemplate) withoutInjectAnnotation() PodTemplate {
	t.Annotations = maps.Clone(t.Annotations)
	delete(t.Annotations, mesh.LabelInject)
	return t
}
