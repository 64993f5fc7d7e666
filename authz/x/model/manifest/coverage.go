package manifest

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A Coverage describes what the caller knows about objects that are not in the input.
// The zero value suits files, which may describe any part of a cluster. For a
// whole cluster, except for the Gateways of one namespace, use:
//
//	Coverage{
//		Complete:   []Extent{{}},
//		Unreadable: []Extent{{Kind: "Gateway", Namespace: "infra"}},
//	}
type Coverage struct {
	// Complete lists the extents of which the input has every object, so that
	// any other object does not exist.
	Complete []Extent
	// Unreadable lists the extents that could not be read. It overrides Complete.
	// A decision that their objects could change is not definite.
	Unreadable []Extent
}

// An Extent is all objects of one kind in one namespace.
type Extent struct {
	// Kind is a Kubernetes kind such as Service, or "" for all kinds. Pod,
	// Deployment and the other kinds that have pods are the same as [KindWorkload].
	// ConfigMap stands for the MeshConfig.
	Kind string
	// Namespace is "" for all namespaces. For the kind Namespace, it is the name.
	Namespace string
}

// KindWorkload is the kind of pods and of their controllers.
const KindWorkload = "Workload"

func (e Extent) kind() string {
	switch e.Kind {
	case "Pod", "Deployment", "ReplicaSet", "StatefulSet", "DaemonSet", "Job", "CronJob":
		return KindWorkload
	}
	return e.Kind
}

func covers(all []Extent, kind, namespace string) bool {
	return slices.ContainsFunc(all, func(e Extent) bool {
		return (e.Kind == "" || e.kind() == kind) && (e.Namespace == "" || e.Namespace == namespace)
	})
}

// IsComplete reports whether [Options.Coverage] says that the input has all
// objects of a kind in namespace. Files alone never show that.
func (s *Set) IsComplete(kind, namespace string) bool {
	return covers(s.coverage.Complete, kind, namespace) && !covers(s.coverage.Unreadable, kind, namespace) &&
		s.InvalidObjectIn(namespace) == nil
}

// Unreadable returns an Unknown for each unreadable extent that includes
// namespace. If kinds are given, it considers only those. Otherwise it also
// returns one for a namespace that istiod does not read.
func (s *Set) Unreadable(namespace string, kinds ...string) []*Unknown {
	var out []*Unknown
	for _, e := range s.coverage.Unreadable {
		if (e.Namespace != "" && e.Namespace != namespace) ||
			(e.Kind != "" && len(kinds) > 0 && !slices.Contains(kinds, e.kind())) {
			continue
		}
		out = append(out, &Unknown{
			Object:         istio.Object{Kind: cmp.Or(e.Kind, "Resource"), Namespace: namespace, Name: "*"},
			SourceLocation: SourceLocation{File: "cluster"},
			Reason:         "it could not be read",
			Scope:          AtService,
			IsUnreadable:   true,
		})
	}
	if len(kinds) == 0 && s.isUndiscovered(namespace) {
		out = append(out, &Unknown{
			Object:         istio.Object{Kind: "Namespace", Namespace: namespace, Name: namespace},
			SourceLocation: SourceLocation{File: ClusterFile},
			Reason:         "istiod ignores its resources, because discoverySelectors in MeshConfig do not select it",
			Scope:          AtService,
		})
	}
	return out
}

// IsAnyUnreadable reports whether the objects of a kind could not be read in some
// namespace.
func (s *Set) IsAnyUnreadable(kind string) bool {
	return slices.ContainsFunc(s.coverage.Unreadable, func(e Extent) bool { return e.Kind == "" || e.kind() == kind })
}

// AppearsComplete reports whether the input probably has all objects of a kind
// in namespace. For files, that takes the Namespace and some objects of that
// kind, and no sign of others. It is enough to call a reference a mistake, but
// not to decide a request.
func (s *Set) AppearsComplete(kind, namespace string) bool {
	return s.Mesh.Complete[istio.Object{Kind: kind, Namespace: namespace}] || s.IsComplete(kind, namespace)
}

// findCompleteKinds sets Mesh.Partial and Mesh.Complete.
func (r *manifestReader) findCompleteKinds() {
	s := &r.set
	s.Mesh.Partial = !s.IsComplete("", "") || len(s.coverage.Unreadable)+len(s.InvalidObjects) > 0
	s.Mesh.Complete = map[istio.Object]bool{}
	present := map[istio.Object]bool{}
	for i := range s.Mesh.Services {
		present[istio.Object{Kind: s.Mesh.Services[i].Kind, Namespace: s.Mesh.Services[i].Namespace}] = true
	}
	for i := range s.Mesh.Workloads {
		present[istio.Object{Kind: KindWorkload, Namespace: s.Mesh.Workloads[i].Namespace}] = true
	}
	// Ingress gateways say nothing about waypoints, which istioctl often creates.
	for i := range s.Mesh.Gateways {
		if g := &s.Mesh.Gateways[i]; g.IsWaypoint() {
			present[istio.Object{Kind: "Gateway", Namespace: g.Namespace}] = true
		}
	}
	for namespace := range s.resources.namespaceLabels {
		hasOthers := r.chartNamespaces[namespace] || s.InvalidObjectIn(namespace) != nil
		for _, kind := range []string{"Service", "ServiceEntry", "Gateway", KindWorkload} {
			extent := istio.Object{Kind: kind, Namespace: namespace}
			s.Mesh.Complete[extent] = s.IsComplete(kind, namespace) ||
				(present[extent] && !hasOthers && !covers(s.coverage.Unreadable, kind, namespace))
		}
	}
}

// recordChart notes the namespace into which a HelmRelease or an Application
// installs a chart, whose objects are not in the input.
func (r *manifestReader) recordChart(o *kubeObject) {
	namespace := cmp.Or(o.Spec.stringField("targetNamespace"), o.Metadata.Namespace)
	if o.Kind != "HelmRelease" {
		if o.Spec.memberValue("source").stringField("chart") == "" && o.Spec.memberValue("sources") == nil {
			return
		}
		namespace = o.Spec.memberValue("destination").stringField("namespace")
	}
	r.chartNamespaces[namespace] = true
}

// HasOnlyPolicies reports whether the input has no Namespace, Service or
// workload for namespace, or for any namespace if that is "". Such input asks
// what the policies decide when they are enforced.
func (s *Set) HasOnlyPolicies(namespace string) bool {
	if namespace == "" {
		return len(s.resources.namespaceLabels)+len(s.Mesh.Services)+len(s.Mesh.Workloads) == 0
	}
	return !s.resources.hasNamespace(namespace) && !s.lazyLookupTables().serviceNamespaces[namespace] &&
		len(s.lazyLookupTables().workloads[namespace]) == 0
}

// HasSecurityResources reports whether the input has any AuthorizationPolicy,
// RequestAuthentication or PeerAuthentication, or may have skipped one.
func (s *Set) HasSecurityResources() bool {
	return len(s.Policies)+len(s.Authentications)+len(s.peerAuthentications)+len(s.SkippedInputs) > 0
}
