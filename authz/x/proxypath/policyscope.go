package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// elsewhere stands for a namespace, or a Gateway, of which the input has nothing.
const placeholderName = "*"

// Holds are the targets at which a policy, or a RequestAuthentication, holds whatever else the mesh has: the objects that it names, each with the waypoint that the
// input gives it, or a pod that has the labels of its selector and no others. What holds at all of them holds wherever it does.
func MinimalTargets(set *manifest.Set, namespace string, spec manifest.AttachmentSpec) []manifest.Target {
	f := &pathFinder{set: set, plan: &Plan{}}
	refs := manifest.TargetRefsIn(namespace, spec)
	if len(refs) == 0 {
		return f.minimalSelectorTargets(namespace, spec)
	}
	var out []manifest.Target
	for _, o := range refs {
		switch o.Kind {
		case "GatewayClass":
			out = append(out, f.gatewayTarget(istio.Object{
				Group: gatewayGroup, Kind: "Gateway", Namespace: placeholderName, Name: placeholderName,
			}, false))
		case "Gateway":
			g := set.Gateway(o.Namespace, o.Name)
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

// selecting is Holds without targetRefs: at a ztunnel, or at a sidecar if no ztunnel has it. What a ztunnel has sidecars have as well.
func (f *pathFinder) minimalSelectorTargets(namespace string, spec manifest.AttachmentSpec) []manifest.Target {
	w := istio.Workload{Namespace: namespace, Labels: spec.GetSelector().GetMatchLabels()}
	if namespace == f.set.RootNamespace() {
		w.Namespace = placeholderName // it is for all of the mesh
	}
	t := f.newTarget(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: formatLabels(w.Labels)})
	t.Workload = &w
	if w.Mode = istio.Ambient; !t.IsTargetedBy(namespace, spec) {
		w.Mode = istio.HasSidecar
	}
	return []manifest.Target{t}
}

// Meet tells whether a policy and a RequestAuthentication, or two of either, may hold for one request. What the input does not tell may be so.
func MayOverlap(
	set *manifest.Set, namespace string, spec manifest.AttachmentSpec, otherNamespace string,
	other manifest.AttachmentSpec,
) bool {
	names := func(by []manifest.Target, namespace string, spec manifest.AttachmentSpec) bool {
		return slices.ContainsFunc(by, func(t manifest.Target) bool {
			return t.IsTargetedBy(namespace, spec) || mayUseGateway(set, &t, manifest.TargetRefsIn(namespace, spec))
		})
	}
	if names(MinimalTargets(set, namespace, spec), otherNamespace, other) ||
		names(MinimalTargets(set, otherNamespace, other), namespace, spec) {
		return true
	}
	root := set.RootNamespace()
	return len(manifest.TargetRefsIn(namespace, spec))+len(manifest.TargetRefsIn(otherNamespace, other)) == 0 &&
		(namespace == otherNamespace || namespace == root || otherNamespace == root) &&
		!labelsConflict(spec.GetSelector().GetMatchLabels(), other.GetSelector().GetMatchLabels())
}

// mayUse tells whether one of some Gateways may be the waypoint of a Service of which the input does not tell it.
func mayUseGateway(set *manifest.Set, t *manifest.Target, refs []istio.Object) bool {
	if len(t.Objects) == 0 || t.Gateway.Name != "" {
		return false
	}
	s := set.Service(t.Object)
	return (s == nil || s.WaypointUnknown) &&
		slices.ContainsFunc(refs, func(o istio.Object) bool { return o.Kind == "Gateway" })
}
