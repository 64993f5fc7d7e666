package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	meshconfig "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A directory can contain several definitions of one object, for example for
// different overlays, examples or releases. Definitions that agree on
// everything relevant to authorization count as one object. If they disagree,
// it is unknown which one is applied.
//
// For policies, Gateways and MeshConfig this is an error, because every
// decision depends on them. Other conflicts are listed in
// Set.DefinitionConflicts and cause an error only if the caller chooses the
// object as a target.

// A DuplicateObjectConflict describes an object that has several definitions in
// the input which differ in a way that is relevant to authorization.
type DuplicateObjectConflict struct {
	// Object identifies the object. A Namespace has its name in Object.Name. A
	// Pod or pod controller has the kind Workload.
	Object                            istio.Object
	FirstDefinition, SecondDefinition SourceLocation
	// ResolutionMessage describes how the conflict is handled.
	ResolutionMessage string

	step string // how to choose one definition, if a flag can
}

func (c DuplicateObjectConflict) String() string {
	return fmt.Sprintf("%s has conflicting definitions at %s and %s",
		strings.Replace(ObjectName(c.Object), "//", "/", 1), c.FirstDefinition, c.SecondDefinition)
}

// A firstDefinitionLocation records where an object was first defined.
type firstDefinitionLocation struct {
	SourceLocation
	indexInManifestList int // in the Set's list; policies and Gateways only
	deployment          string
}

const duplicateDefinitionHint = "pass only the manifests that are applied together"

// checkDuplicate reports whether an object with the same kind and name as o has
// already been read. If so, it calls isIdentical with the index of the earlier
// object, and records an error if that function returns false.
func (r *manifestReader) checkDuplicate(o *kubeObject, isIdentical func(first int) bool) bool {
	if o.firstDefinition == nil {
		return false
	}
	if isIdentical(o.firstDefinition.indexInManifestList) {
		r.addUnused(o.location, o.String(), fmt.Sprintf("is a duplicate of %s", o.firstDefinition))
	} else {
		o.objectDecoder.addErrorAt("metadata.name", "conflicts with the definition at %s; %s", o.firstDefinition,
			duplicateDefinitionHint)
		o.objectDecoder.errs[len(o.objectDecoder.errs)-1].conflictingFile = o.firstDefinition.File
		o.errs[len(o.errs)-1].conflictingDirs = [2]string{o.firstDefinition.deployment, r.placement.deployment}
	}
	return true
}

// SamePolicy reports whether a and b have the same spec and dry-run annotation.
func SamePolicy(a, b *istio.Policy) bool {
	return proto.Equal(a.Spec, b.Spec) && a.Annotations[istio.DryRun] == b.Annotations[istio.DryRun]
}

// sameMeshConfig reports whether a and b agree on all fields that affect
// authorization.
func sameMeshConfig(a, b *meshconfig.MeshConfig) bool {
	used := func(m *meshconfig.MeshConfig) proto.Message {
		out := &meshconfig.MeshConfig{
			RootNamespace:      cmp.Or(m.GetRootNamespace(), "istio-system"),
			TrustDomain:        cmp.Or(m.GetTrustDomain(), "cluster.local"),
			TrustDomainAliases: m.GetTrustDomainAliases(),
		}
		for _, p := range m.GetExtensionProviders() {
			// Other providers are for tracing, logs and metrics.
			if p.GetEnvoyExtAuthzHttp() != nil || p.GetEnvoyExtAuthzGrpc() != nil {
				out.ExtensionProviders = append(out.ExtensionProviders, p)
			}
		}
		return out
	}
	return proto.Equal(used(a), used(b)) &&
		(&Set{MeshConfig: a}).PathNormalization() == (&Set{MeshConfig: b}).PathNormalization()
}

// meshRelevantNamespaceLabels returns the labels of a Namespace that determine
// how it takes part in the mesh.
func meshRelevantNamespaceLabels(all labels) labels {
	out := maps.Clone(all)
	maps.DeleteFunc(out, func(name, _ string) bool { return !strings.HasPrefix(name, "istio") })
	return out
}

// checkNamespaceConsistent reports whether the Namespace o has the same mesh
// labels as its earlier definitions. If not, it records a conflict, and the
// Namespace is treated as missing from the input.
func (r *manifestReader) checkNamespaceConsistent(o *kubeObject) bool {
	name := o.Metadata.Name
	if o.firstDefinition == nil ||
		maps.Equal(meshRelevantNamespaceLabels(r.set.resources.namespaceLabels[name]),
			meshRelevantNamespaceLabels(o.Metadata.Labels)) {
		return true
	}
	if !r.set.resources.conflicts[name] {
		r.set.resources.conflicts[name] = true
		r.set.DefinitionConflicts = append(r.set.DefinitionConflicts, DuplicateObjectConflict{
			Object:            istio.Object{Kind: "Namespace", Name: name},
			FirstDefinition:   o.firstDefinition.SourceLocation,
			SecondDefinition:  o.location,
			ResolutionMessage: "its labels are treated as unknown",
		})
	}
	return false
}

// resolveServices adds each Service to the mesh once, with its waypoint, and
// records conflicting definitions.
func (r *manifestReader) resolveServices() {
	m := &r.set.Mesh
	definitions := map[istio.Object][]*parsedService{}
	reported := map[istio.Object]bool{}
	for i := range r.set.resources.services {
		s := &r.set.resources.services[i]
		s.Waypoint = r.set.resources.resolveWaypoint(s.Namespace, s.labels)
		w := r.set.resources.labeledWaypoint(s.Namespace, s.labels)
		if s.Waypoint == nil && w != nil {
			r.set.resources.rejectingWaypoints[s.Object] = w
		}
		_, own := s.labels[mesh.LabelUseWaypoint]
		s.WaypointUnknown = !own && !r.set.resources.hasNamespace(s.Namespace) && !BelongsToWaypoint(s.labels)
		definitions[s.Object] = append(definitions[s.Object], s)
		if first := definitions[s.Object][0]; first != s {
			if !s.agreesWith(first) && !reported[s.Object] {
				reported[s.Object] = true
				r.set.DefinitionConflicts = append(r.set.DefinitionConflicts, DuplicateObjectConflict{
					Object:            s.Object,
					FirstDefinition:   first.location,
					SecondDefinition:  s.location,
					ResolutionMessage: "requests to this Service cannot be evaluated",
				})
			}
			continue
		}
		if _, own := s.labels[mesh.LabelIngressUseWaypoint]; own {
			r.set.resources.ingressLabels[s.Object] = s.labels
		}
		if own {
			r.set.resources.waypointLabels[s.Object] = s.labels[mesh.LabelUseWaypoint]
		}
		r.set.resources.recordCanary(s)
		for port, to := range s.targetPorts {
			r.set.resources.targetPortMappings[portResolutionKey{s.Object, port}] = to
		}
		m.Services = append(m.Services, s.Service)
	}
	if len(reported) == 0 {
		return
	}
	weights := r.weighFiles()
	for i := range r.set.DefinitionConflicts {
		if c := &r.set.DefinitionConflicts[i]; reported[c.Object] {
			c.step = r.chooseDefinitionStep(definitions[c.Object], weights)
		}
	}
}

func (s *parsedService) agreesWith(other *parsedService) bool {
	return reflect.DeepEqual(other.Service, s.Service) && maps.Equal(other.targetPorts, s.targetPorts) &&
		other.labels[mesh.LabelIngressUseWaypoint] == s.labels[mesh.LabelIngressUseWaypoint]
}

// addDistinctWorkloadsToMesh determines the waypoint and data plane mode of
// each parsed workload, and adds the workload to Set.Mesh.
//
// Duplicates are added only once: identical definitions, and Pods with the same
// owner. If the manifests define one workload in several different ways, all
// definitions are added, because any of them could be the deployed one.
func (r *manifestReader) addDistinctWorkloadsToMesh() {
	m := &r.set.Mesh
	versions := map[string][]int{}
	places := map[string]SourceLocation{}
	for i := range r.set.resources.workloads {
		w := &r.set.resources.workloads[i]
		key := w.Namespace + "/" + w.Name
		if w.hasOwnerReferences && versions[key] != nil {
			continue
		}
		w.Waypoint = r.set.resources.resolveWaypoint(w.Namespace, w.Labels)
		w.Mode = r.set.resources.dataplaneMode(w)
		if w.Labels[GatewayNameLabel] == "" && r.set.resources.isIstioGatewayPod(w.Labels) {
			w.Gateway = true
			w.Mode = istio.HasSidecar
		}
		isSame := func(v int) bool { return reflect.DeepEqual(m.Workloads[v], w.Workload) }
		if slices.ContainsFunc(versions[key], isSame) {
			continue
		}
		switch len(versions[key]) {
		case 0:
			places[key] = w.location
		case 1:
			r.set.DefinitionConflicts = append(r.set.DefinitionConflicts, DuplicateObjectConflict{
				Object:            workloadObject(w.Namespace, w.Name),
				FirstDefinition:   places[key],
				SecondDefinition:  w.location,
				ResolutionMessage: "its pods may match either definition",
			})
		}
		r.set.podTemplates[workloadObject(w.Namespace, w.Name)] = w.template
		versions[key] = append(versions[key], len(m.Workloads))
		m.Workloads = append(m.Workloads, w.Workload)
	}
}

// ConflictError returns an error if o has conflicting definitions.
func (s *Set) ConflictError(o istio.Object) error {
	for _, c := range s.DefinitionConflicts {
		if c.Object == o {
			return fmt.Errorf("%s: %s", c, cmp.Or(c.step, duplicateDefinitionHint))
		}
	}
	return nil
}

// nextIndex returns the position that the next Kubernetes object of the given
// kind will have in the Set's slice for that kind, such as s.Policies.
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
