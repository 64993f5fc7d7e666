package policydiff

import (
	"fmt"
	"maps"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// leavesOrEntersDiscovery reports whether istiod may start or stop watching the
// namespace of p.
func (e *resourceEdits) leavesOrEntersDiscovery(p *istio.Policy) bool {
	was, knowsBefore := isDiscovered(e.before.Manifests, p.Namespace)
	is, knowsAfter := isDiscovered(e.after.Manifests, p.Namespace)
	wasRead := e.before.Manifests.MeshConfig != nil && e.after.Manifests.MeshConfig != nil
	isKnown := knowsBefore && knowsAfter && wasRead
	return !isKnown || was != is
}

// relabeledNamespaces describes the Namespaces with policies that start or stop matching
// the discovery selectors because their labels change.
func (e *resourceEdits) relabeledNamespaces() (found []UncomparedEdit) {
	before, after := e.before.Manifests, e.after.Manifests
	if len(after.MeshConfig.GetDiscoverySelectors()) == 0 {
		return nil
	}
	for _, p := range e.lastingPolicies() {
		was, knowsBefore := isDiscovered(before, p.Namespace)
		is, knowsAfter := isDiscovered(after, p.Namespace)
		isRelabeled := !maps.Equal(before.NamespaceLabels(p.Namespace), after.NamespaceLabels(p.Namespace))
		isKnown := knowsBefore && knowsAfter
		if isRelabeled && isKnown && was != is {
			found = append(found, UncomparedEdit{
				Message: fmt.Sprintf("the new labels of Namespace %s change whether it matches discoverySelectors, "+
					"and so whether istiod reads its policies", p.Namespace),
				Subject: "labels of Namespace " + p.Namespace,
				Content: []string{fmt.Sprint(after.NamespaceLabels(p.Namespace))},
			})
		}
	}
	return found
}

// isDiscovered reports whether the discovery selectors of set match namespace, and
// whether the input shows that.
func isDiscovered(set *manifest.Set, namespace string) (discovered, known bool) {
	selectors := set.MeshConfig.GetDiscoverySelectors()
	if len(selectors) == 0 || namespace == set.RootNamespace() {
		return true, true
	}
	_, known = set.NamespaceWaypoint(namespace)
	for _, in := range selectors {
		selector := mesh.LabelSelector{MatchLabels: in.GetMatchLabels()}
		for _, x := range in.GetMatchExpressions() {
			selector.MatchExpressions = append(selector.MatchExpressions,
				mesh.LabelExpression{Key: x.GetKey(), Operator: x.GetOperator(), Values: x.GetValues()})
		}
		discovered = discovered || selector.SelectsNamespace(namespace, set.NamespaceLabels(namespace))
	}
	return discovered, known
}
