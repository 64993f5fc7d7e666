package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"strings"

	"google.golang.org/protobuf/proto"
	meshconfig "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Folders hold one object in several versions: of overlays, of examples, of releases. Versions that say the same about policy are one object. Of those
// that do not, it is not known which is applied. For policies, Gateways and MeshConfig that is an error, since every answer rests on them. What else
// differs is listed in Set.Twice, and is an error only for who asks about it.

// Twice is an object of which the input has versions that differ in what matters to policy.
type Conflict struct {
	Object        istio.Object // a Namespace has its name in Name; a Pod or what makes pods is a Workload
	First, Second Place
	// Taken says what is made of it.
	Consequence string
}

func (t Conflict) String() string {
	return fmt.Sprintf("%s has conflicting definitions at %s and %s",
		strings.Replace(ObjectName(t.Object), "//", "/", 1), t.First, t.Second)
}

// definition is where an object was first defined.
type definition struct {
	Place
	index int // in its list of the Set, for policies and Gateways
}

const msgPassAppliedOnly = "pass only the manifests that are applied together"

// repeats tells whether the input has the same object already. One that says something else is a problem.
func (r *reader) checkDuplicate(o *object, same func(first int) bool) bool {
	if o.firstDefinition == nil {
		return false
	}
	if same(o.firstDefinition.index) {
		r.ignore(o.place, o.String(), fmt.Sprintf("is a duplicate of %s", o.firstDefinition))
	} else {
		o.objectDecoder.errorAt("metadata.name", "conflicts with the definition at %s; %s", o.firstDefinition,
			msgPassAppliedOnly)
		o.objectDecoder.errs[len(o.objectDecoder.errs)-1].conflictingFile = o.firstDefinition.File
	}
	return true
}

// samePolicy compares what decides.
func samePolicy(a, b *istio.Policy) bool {
	return proto.Equal(a.Spec, b.Spec) && a.Annotations[istio.DryRun] == b.Annotations[istio.DryRun]
}

// sameMesh compares what is read of MeshConfig.
func sameMeshConfig(a, b *meshconfig.MeshConfig) bool {
	used := func(m *meshconfig.MeshConfig) proto.Message {
		out := &meshconfig.MeshConfig{
			RootNamespace:      cmp.Or(m.GetRootNamespace(), "istio-system"),
			TrustDomain:        cmp.Or(m.GetTrustDomain(), "cluster.local"),
			TrustDomainAliases: m.GetTrustDomainAliases(),
		}
		for _, p := range m.GetExtensionProviders() {
			if p.GetEnvoyExtAuthzHttp() != nil || p.GetEnvoyExtAuthzGrpc() != nil { // others are for tracing, logs and metrics
				out.ExtensionProviders = append(out.ExtensionProviders, p)
			}
		}
		return out
	}
	return proto.Equal(used(a), used(b)) &&
		(&Set{MeshConfig: a}).PathNormalization() == (&Set{MeshConfig: b}).PathNormalization()
}

// meshLabels are the labels of a Namespace that say how it takes part in the mesh.
func meshLabels(all labels) labels {
	out := maps.Clone(all)
	maps.DeleteFunc(out, func(name, _ string) bool { return !strings.HasPrefix(name, "istio") })
	return out
}

// sameNamespace tells whether a Namespace is known by one set of labels. If not, it counts as one that the input does not have.
func (r *reader) checkNamespaceConsistent(o *object) bool {
	name := o.Metadata.Name
	if o.firstDefinition == nil || maps.Equal(meshLabels(r.set.mesh.namespaces[name]), meshLabels(o.Metadata.Labels)) {
		return true
	}
	if !r.set.mesh.conflictingNamespaces[name] {
		r.set.mesh.conflictingNamespaces[name] = true
		r.set.Conflicts = append(r.set.Conflicts, Conflict{
			istio.Object{Kind: "Namespace", Name: name}, o.firstDefinition.Place, o.place,
			"its labels are treated as unknown",
		})
	}
	return false
}

// placeServices takes each Service once, and lists those that differ.
func (r *reader) resolveServices() {
	m := &r.set.Mesh
	type placed struct {
		*parsedService
		index int
	}
	first, reported := map[istio.Object]placed{}, map[istio.Object]bool{}
	for i := range r.set.mesh.services {
		s := &r.set.mesh.services[i]
		s.Waypoint = r.set.mesh.resolveWaypoint(s.Namespace, s.labels)
		_, own := s.labels[labelUseWaypoint]
		s.WaypointUnknown = !own && !r.set.mesh.hasNamespace(s.Namespace)
		if other, duplicate := first[s.Object]; duplicate {
			same := reflect.DeepEqual(m.Services[other.index], s.Service) &&
				maps.Equal(other.targetPorts, s.targetPorts) &&
				other.labels[labelIngressUseWaypoint] == s.labels[labelIngressUseWaypoint]
			if !same && !reported[s.Object] {
				reported[s.Object] = true
				r.set.Conflicts = append(r.set.Conflicts, Conflict{
					s.Object, other.place, s.place, "requests to this Service cannot be evaluated",
				})
			}
			continue
		}
		first[s.Object] = placed{s, len(m.Services)}
		if value, own := s.labels[labelIngressUseWaypoint]; own {
			r.set.mesh.ingressUseWaypoint[s.Object] = value
		}
		for port, to := range s.targetPorts {
			r.set.mesh.portMappings[portKey{s.Object, port}] = to
		}
		m.Services = append(m.Services, s.Service)
	}
}

// placeWorkloads takes pods of one owner once, and else each version of a workload: pods may be as any of them says.
func (r *reader) resolveWorkloads() {
	m := &r.set.Mesh
	versions := map[string][]int{}
	places := map[string]Place{}
	for i := range r.set.mesh.workloads {
		w := &r.set.mesh.workloads[i]
		key := w.Namespace + "/" + w.Name
		if w.hasOwner && versions[key] != nil {
			continue
		}
		w.Waypoint = r.set.mesh.resolveWaypoint(w.Namespace, w.Labels)
		if w.Mode = r.set.mesh.dataplaneMode(w); w.Labels[GatewayNameLabel] == "" &&
			r.set.mesh.isClassicGateway(w.Labels) {
			w.Gateway, w.Mode = true, istio.HasSidecar
		}
		known := false
		for _, v := range versions[key] {
			known = known || reflect.DeepEqual(m.Workloads[v], w.Workload)
		}
		if known {
			continue
		}
		switch len(versions[key]) {
		case 0:
			places[key] = w.place
		case 1:
			r.set.Conflicts = append(r.set.Conflicts,
				Conflict{workloadObject(w.Namespace, w.Name), places[key], w.place, "its pods may match either " +
					"definition"})
		}
		versions[key] = append(versions[key], len(m.Workloads))
		m.Workloads = append(m.Workloads, w.Workload)
	}
}

// contradicted returns an error for an object of which it is not known what it is.
func (s *Set) conflictError(o istio.Object) error {
	for _, t := range s.Conflicts {
		if t.Object == o {
			return fmt.Errorf("%s: %s", t, msgPassAppliedOnly)
		}
	}
	return nil
}

// count is the place that the next object of a kind gets in its list.
func (s *Set) nextIndex(kind string) int {
	switch kind {
	case "AuthorizationPolicy":
		return len(s.Policies)
	case "RequestAuthentication":
		return len(s.Authentications)
	case "Gateway":
		return len(s.Mesh.Gateways)
	}
	return 0
}
