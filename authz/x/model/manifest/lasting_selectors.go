package manifest

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A policy for pods must also select the pods of the next release. This file leaves out
// of its selector the labels that a release may change.

// releaseLabelPattern matches the names of labels such as app.kubernetes.io/version,
// helm.sh/chart and controller-uid.
var releaseLabelPattern = lazyregexp.New(
	`(?i)(version|revision|chart|(^|[-_./])(rev|hash|checksum|commit|sha|build|uid|run-id|job-name))$`)

// nameLabels are the labels that conventionally say which application a pod belongs to.
var nameLabels = []string{
	"app", "k8s-app", "name", "app.kubernetes.io/name", "app.kubernetes.io/instance", "app.kubernetes.io/component",
}

// rolloutStages are the usual values of the labels that Argo adds to the pods of a Rollout
// for one stage of a release.
var rolloutStages = []string{"stable", "canary", "active", "preview"}

// SelectorFor returns the labels that all pods of w have, including its future ones.
func (s *Set) SelectorFor(w *istio.Workload) map[string]string {
	selector := maps.Clone(w.Labels)
	varying := []string{labelTemplateHash, "controller-revision-hash"}
	if s.PodTemplate(w).Kind == "Pod" {
		varying = append(slices.Clone(perPodLabels), LabelRolloutHash, mesh.LabelInject) // see runningPod
	}
	maps.DeleteFunc(selector, func(name, _ string) bool { return slices.Contains(varying, name) })
	var others []labels
	for _, other := range s.Workloads(w.Namespace) {
		if other.Name != w.Name {
			others = append(others, other.Labels)
			continue
		}
		// During a rollout, the workload has several definitions.
		maps.DeleteFunc(selector, func(name, value string) bool { return other.Labels[name] != value })
	}
	// A controller's selector cannot change, but any other label can.
	lasting := maps.Clone(selector)
	if own := s.resources.controllerSelectors[w.Namespace+"/"+w.Name]; len(own) > 0 {
		maps.DeleteFunc(lasting, func(name, value string) bool { return own[name] != value })
	} else if w.Labels[LabelRolloutHash] != "" {
		// The Rollout is not read, so its selector is unknown.
		hasName := slices.ContainsFunc(nameLabels, func(name string) bool { return selector[name] != "" })
		maps.DeleteFunc(lasting, func(name, value string) bool {
			return !slices.Contains(nameLabels, name) && (hasName || slices.Contains(rolloutStages, value))
		})
	}
	return withoutRelease(lasting, selector, others)
}

// SelectorForService is like [Set.SelectorFor] for the pods of a Service.
func (s *Set) SelectorForService(service *istio.Service) map[string]string {
	selector := maps.Clone(service.Selector)
	if len(selector) > 1 {
		delete(selector, LabelRolloutHash)
	}
	if !slices.ContainsFunc(slices.Collect(maps.Keys(selector)), releaseLabelPattern().MatchString) {
		return selector
	}
	// Pods that no Service selects may be the next release, as in a blue-green deployment.
	var others []labels
	for _, w := range s.Workloads(service.Namespace) {
		if !mesh.Selects(selector, w.Labels) && len(s.ServicesOf(w)) > 0 {
			others = append(others, w.Labels)
		}
	}
	for i := range s.Mesh.Services {
		other := &s.Mesh.Services[i]
		if other.Namespace == service.Namespace && !mesh.Selects(other.Selector, service.Selector) {
			others = append(others, other.Selector)
		}
	}
	return withoutRelease(selector, selector, others)
}

// withoutRelease returns lasting without the labels that name a release. If that would
// select pods with one of others as their labels, it adds those of all that exclude them.
func withoutRelease(lasting, all labels, others []labels) labels {
	isRelease := releaseLabelPattern().MatchString
	selector := maps.Clone(lasting)
	maps.DeleteFunc(selector, func(name, _ string) bool { return isRelease(name) })
	if len(selector) == 0 {
		return all // An empty selector would select the whole namespace.
	}
	// A label that names a release is the last resort.
	for _, acceptsRelease := range []bool{false, true} {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			excludes := func(other labels) bool { return other[name] != all[name] && mesh.Selects(selector, other) }
			if isRelease(name) == acceptsRelease && slices.ContainsFunc(others, excludes) {
				selector[name] = all[name]
			}
		}
	}
	return selector
}

// recordSelector records the selector in the spec of a controller, for [Set.SelectorFor].
func (r *manifestReader) recordSelector(kind, workload string, spec *documentNode) {
	if !isController(kind) || len(spec.valueAtPath("selector.matchExpressions").elements()) > 0 {
		return
	}
	if r.set.resources.controllerSelectors == nil {
		r.set.resources.controllerSelectors = map[string]labels{}
	}
	r.set.resources.controllerSelectors[workload] = stringMap(spec.valueAtPath("selector.matchLabels"))
}
