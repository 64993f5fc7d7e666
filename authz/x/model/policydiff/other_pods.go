package policydiff

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// OtherPods returns destinations that stand for pods that are not in either set,
// such as those of a Helm release: any pod of a namespace, and any pod that has
// only the labels that a changed policy or PeerAuthentication selects.
// isPolicyChanged receives the "namespace/name" of a policy.
func OtherPods(before, after *manifest.Set, isPolicyChanged func(policy string) bool) []istio.Object {
	namespaces := map[string]bool{}
	selectors := map[string][]map[string]string{} // by the policy's namespace
	changesMTLS := map[string]bool{}
	sets := Pair[*manifest.Set]{before, after}
	// A selector that is deleted together with its workloads shows no other pods.
	isRemoved := func(side side, namespace string, labels map[string]string) bool {
		return side == sideBefore && len(before.WorkloadsWithLabels(namespace, labels)) > 0 &&
			len(after.WorkloadsWithLabels(namespace, labels)) == 0
	}
	for side, set := range sets.all() {
		for namespace, all := range set.PeerAuthenticationsNotIn(sets.at(side.other())) {
			namespaces[namespace] = true
			changesMTLS[namespace] = true
			for _, labels := range all {
				if !isRemoved(side, namespace, labels) {
					selectors[namespace] = append(selectors[namespace], labels)
				}
			}
		}
		for _, o := range Destinations(set) {
			namespaces[o.Namespace] = true
		}
		for _, name := range set.Namespaces() {
			namespaces[name] = true
		}
		for i := range set.Policies {
			p := &set.Policies[i]
			labels := p.Spec.GetSelector().GetMatchLabels()
			if len(labels) > 0 && isPolicyChanged(p.Namespace+"/"+p.Name) && !isRemoved(side, p.Namespace, labels) {
				selectors[p.Namespace] = append(selectors[p.Namespace], labels)
			}
		}
	}
	var out []istio.Object
	for _, namespace := range slices.Sorted(maps.Keys(namespaces)) {
		// A namespace that is added or deleted has no pods on one side.
		_, was := before.NamespaceWaypoint(namespace)
		_, is := after.NamespaceWaypoint(namespace)
		// A PeerAuthentication shows that its namespace exists, even if the other
		// side does not mention it.
		exists := changesMTLS[namespace] || (before.HasNamespace(namespace) && after.HasNamespace(namespace))
		if was != is || !exists || after.IsComplete(manifest.KindWorkload, namespace) {
			continue
		}
		out = append(out, proxypath.PodsWithLabels(namespace, nil))
		for _, labels := range slices.Concat(selectors[namespace], selectors[after.RootNamespace()]) {
			out = append(out, proxypath.PodsWithLabels(namespace, labels))
		}
	}
	return out
}
