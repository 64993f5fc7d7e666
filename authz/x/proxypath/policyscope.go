package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// placeholderName represents an arbitrary namespace or Gateway that is not in
// the input.
const anyNamespaceOrGatewayName = "*"

// TargetsPolicyAlwaysAppliesTo returns destinations to which a policy certainly
// applies, regardless of the rest of the mesh. The policy, which may be a
// RequestAuthentication, is given by its namespace and spec.
//
// For a policy with targetRefs, the destinations are the referenced objects,
// each with the waypoint that the manifests assign to it. Otherwise the
// destination is a pod with exactly the labels of the selector. If another
// policy applies to all of these destinations, it applies wherever this policy
// does.
func GuaranteedDestinationsOfPolicy(
	set *manifest.Set, namespace string, spec manifest.PolicyAttachmentSpec,
) []manifest.Target {
	f := &pathFinder{manifests: set, foundPaths: &PossiblePaths{}}
	refs := manifest.TargetRefsInNamespace(namespace, spec)
	if len(refs) == 0 {
		return f.guaranteedDestinationsOfSelector(namespace, spec)
	}
	var out []manifest.Target
	for _, o := range refs {
		switch o.Kind {
		case "GatewayClass":
			out = append(out, f.gatewayTarget(istio.Object{
				Group: gatewayGroup, Kind: "Gateway", Namespace: anyNamespaceOrGatewayName, Name: anyNamespaceOrGatewayName,
			}, false))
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

// targetsSelectorAlwaysMatches implements [TargetsPolicyAlwaysAppliesTo] for a
// spec without targetRefs. The target is a pod in ambient mode, or a pod with a
// sidecar if ztunnel would not enforce the policy. Sidecars enforce every
// policy that ztunnel does.
func (f *pathFinder) guaranteedDestinationsOfSelector(namespace string, spec manifest.PolicyAttachmentSpec) []manifest.Target {
	w := istio.Workload{Namespace: namespace, Labels: spec.GetSelector().GetMatchLabels()}
	if namespace == f.manifests.RootNamespace() {
		w.Namespace = anyNamespaceOrGatewayName // the policy is mesh-wide
	}
	t := f.newTarget(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: formatLabels(w.Labels)})
	t.Workload = &w
	if w.Mode = istio.Ambient; !t.IsTargetedBy(namespace, spec) {
		w.Mode = istio.HasSidecar
	}
	return []manifest.Target{t}
}

// PoliciesMayOverlap reports whether two resources, each an AuthorizationPolicy
// or a RequestAuthentication, may apply to the same request. If the input is
// inconclusive, it returns true.
func PoliciesMayOverlap(
	set *manifest.Set, namespace string, spec manifest.PolicyAttachmentSpec, otherNamespace string,
	other manifest.PolicyAttachmentSpec,
) bool {
	names := func(by []manifest.Target, namespace string, spec manifest.PolicyAttachmentSpec) bool {
		return slices.ContainsFunc(by, func(t manifest.Target) bool {
			return t.IsTargetedBy(namespace, spec) || serviceMayUseReferencedWaypoint(set, &t, manifest.TargetRefsInNamespace(namespace, spec))
		})
	}
	if names(GuaranteedDestinationsOfPolicy(set, namespace, spec), otherNamespace, other) ||
		names(GuaranteedDestinationsOfPolicy(set, otherNamespace, other), namespace, spec) {
		return true
	}
	root := set.RootNamespace()
	return len(manifest.TargetRefsInNamespace(namespace, spec))+len(manifest.TargetRefsInNamespace(otherNamespace, other)) == 0 &&
		(namespace == otherNamespace || namespace == root || otherNamespace == root) &&
		!labelsConflict(spec.GetSelector().GetMatchLabels(), other.GetSelector().GetMatchLabels())
}

// mayUseGateway reports whether t is a Service with an unknown waypoint and
// refs includes a Gateway that could be that waypoint.
func serviceMayUseReferencedWaypoint(set *manifest.Set, t *manifest.Target, refs []istio.Object) bool {
	if len(t.Objects) == 0 || t.Gateway.Name != "" {
		return false
	}
	s := set.Service(t.Object)
	return (s == nil || s.WaypointUnknown) &&
		slices.ContainsFunc(refs, func(o istio.Object) bool { return o.Kind == "Gateway" })
}
