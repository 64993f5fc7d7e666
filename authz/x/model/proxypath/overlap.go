package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// wildcardResourceName represents an arbitrary namespace or Gateway that is not
// in the input.
const wildcardResourceName = "*"

// CoveredTargets returns representative proxies that a policy applies to,
// whatever else the mesh contains. Use the result to compare the scope of
// policies: a second policy that applies to all returned proxies applies
// wherever the first one does.
//
// namespace and spec describe an AuthorizationPolicy or a
// RequestAuthentication. If it has targetRefs, the result has each referenced
// object, together with that object's waypoint. Otherwise the result is one pod
// with exactly the labels in the selector.
func CoveredTargets(set *manifest.Set, namespace string, spec manifest.AttachmentSpec) []manifest.Target {
	f := &pathFinder{manifests: set, foundPaths: &Chains{}}
	refs := manifest.TargetRefsInNamespace(namespace, spec)
	if len(refs) == 0 {
		return f.newDummyPodMatchingSelector(namespace, spec)
	}
	var out []manifest.Target
	for _, o := range refs {
		switch o.Kind {
		case "GatewayClass":
			anyGateway := manifest.GatewayObject(wildcardResourceName, wildcardResourceName)
			out = append(out, f.gatewayTarget(anyGateway, false))
		case "Gateway":
			g := set.GatewayByName(o.Namespace, o.Name)
			waypoint := g != nil && g.IsWaypoint()
			if g == nil || waypoint {
				out = append(out, f.gatewayTarget(o, false))
			}
			if !waypoint {
				out = append(out, f.gatewayTarget(o, true))
			}
		default:
			t := f.newTarget(o)
			t.Objects = []istio.Object{o}
			if s := set.Service(o); s != nil && s.Waypoint != nil {
				t.Gateway = istio.Object{Namespace: s.Waypoint.Namespace, Name: s.Waypoint.Name}
			}
			out = append(out, t)
		}
	}
	return out
}

// newDummyPodMatchingSelector returns one dummy pod that has exactly the labels
// in the policy's selector. It implements [CoveredTargets] for a policy without
// targetRefs.
//
// The pod is in ambient mode if ztunnel would enforce the policy, and has a
// sidecar otherwise. One pod is enough, because sidecars enforce every policy
// that ztunnel does.
func (f *pathFinder) newDummyPodMatchingSelector(namespace string, spec manifest.AttachmentSpec) []manifest.Target {
	w := istio.Workload{Namespace: namespace, Labels: spec.GetSelector().GetMatchLabels()}
	if namespace == f.manifests.RootNamespace() {
		w.Namespace = wildcardResourceName // the policy is mesh-wide
	}
	t := f.newTarget(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: formatLabels(w.Labels)})
	t.Workload = &w
	w.Mode = istio.Ambient
	if !t.IsSelectedBy(namespace, spec) {
		w.Mode = istio.HasSidecar
	}
	return []manifest.Target{t}
}

// PoliciesMayOverlap reports whether two policies may apply to the same
// request. Each is an AuthorizationPolicy or a RequestAuthentication, given by
// its namespace and spec. If the manifests in set are not sufficient to rule
// out an overlap, PoliciesMayOverlap returns true.
func PoliciesMayOverlap(
	set *manifest.Set, namespace string, spec manifest.AttachmentSpec, otherNamespace string,
	other manifest.AttachmentSpec,
) bool {
	names := func(by []manifest.Target, namespace string, spec manifest.AttachmentSpec) bool {
		return slices.ContainsFunc(by, func(t manifest.Target) bool {
			return t.IsSelectedBy(namespace, spec) ||
				gatewayMayServe(set, &t, manifest.TargetRefsInNamespace(namespace, spec))
		})
	}
	if names(CoveredTargets(set, namespace, spec), otherNamespace, other) ||
		names(CoveredTargets(set, otherNamespace, other), namespace, spec) {
		return true
	}
	root := set.RootNamespace()
	return len(manifest.TargetRefsInNamespace(namespace, spec))+
		len(manifest.TargetRefsInNamespace(otherNamespace, other)) == 0 &&
		(namespace == otherNamespace || namespace == root || otherNamespace == root) &&
		!labelsConflict(spec.GetSelector().GetMatchLabels(), other.GetSelector().GetMatchLabels())
}

// gatewayMayServe reports whether a policy with the targetRefs refs might apply
// to the Service t through its waypoint. It returns true if refs names any
// Gateway and the manifests do not show which waypoint t uses.
func gatewayMayServe(set *manifest.Set, t *manifest.Target, refs []istio.Object) bool {
	if len(t.Objects) == 0 || t.Gateway.Name != "" {
		return false
	}
	s := set.Service(t.Object)
	return (s == nil || s.WaypointUnknown) &&
		slices.ContainsFunc(refs, func(o istio.Object) bool { return o.Kind == "Gateway" })
}
