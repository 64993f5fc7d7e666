package proxypath

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A conditionList holds everything that must be true for a request to take a path.
type conditionList []string

func (l conditionList) String() string { return strings.Join(l, ", and ") }

// and returns l with the conditions that are not empty.
func (l conditionList) and(conditions ...string) conditionList {
	return append(slices.Clip(l), conditionList(conditions).without("")...)
}

func (l conditionList) without(condition string) conditionList {
	return slices.DeleteFunc(slices.Clone(l), func(c string) bool { return c == condition })
}

// A modeConditions has the condition for each data plane mode that some pods may have.
type modeConditions map[istio.Mode]string

var (
	clientModeConditions = modeConditions{
		istio.NotInMesh:  "the client is not in the mesh",
		istio.HasSidecar: "the client has a sidecar",
		istio.Ambient:    "the client is in ambient mode",
	}
	podModeConditions = modeConditions{
		istio.HasSidecar: "the pods have sidecars",
		istio.Ambient:    "the pods are in ambient mode",
	}
	namespaceModeConditions = modeConditions{
		istio.NotInMesh:  "the pods are not in the mesh, as the manifests say",
		istio.HasSidecar: "the Namespace is labeled for sidecars",
		istio.Ambient:    "the Namespace is labeled for ambient mode",
	}
)

// An outcome is the decision on the paths with some conditions.
type outcome struct {
	conditions conditionList
	decision   AuthzDecision
}

// remove returns l without its condition about the mode, and that condition or "".
func (m modeConditions) remove(l conditionList) (others conditionList, mode string) {
	for _, mode := range m {
		if slices.Contains(l, mode) {
			return l.without(mode), mode
		}
	}
	return l, ""
}

// merge removes the mode from the outcomes that are the same in every mode that occurs.
func (m modeConditions) merge(all []outcome) {
	type key struct {
		otherConditions string
		decision        AuthzDecision
	}
	occurring := map[string]bool{}
	modes := map[key][]string{}
	for _, o := range all {
		others, mode := m.remove(o.conditions)
		k := key{others.String(), o.decision}
		if mode != "" && !slices.Contains(modes[k], mode) {
			occurring[mode] = true
			modes[k] = append(modes[k], mode)
		}
	}
	for i, o := range all {
		others, _ := m.remove(o.conditions)
		if len(occurring) > 1 && len(modes[key{others.String(), o.decision}]) == len(occurring) {
			all[i].conditions = others
		}
	}
}

// outcomes returns the outcome of each path, without the modes that make no difference.
func (a *AuthzResultsByPath) outcomes() []outcome {
	all := make([]outcome, len(a.Results))
	decisions := map[string]AuthzDecision{}
	isAmbiguous := false
	for i, results := range a.Results {
		all[i] = outcome{a.Paths[i].conditions, Allow}
		if d := DecidingResult(results); d != nil {
			all[i].decision = d.Decision()
		}
		earlier, ok := decisions[a.Paths[i].AppliesWhenText]
		isAmbiguous = isAmbiguous || (ok && earlier != all[i].decision)
		decisions[a.Paths[i].AppliesWhenText] = all[i].decision
	}
	for i, path := range a.Paths {
		if isAmbiguous && !slices.Contains(path.conditions, path.podsCondition) {
			all[i].conditions = path.conditions.and(path.podsCondition)
		}
	}
	for _, m := range []modeConditions{clientModeConditions, podModeConditions, namespaceModeConditions} {
		m.merge(all)
	}
	return all
}

// DescribeOutcomes explains a [DependsOnProxyPath] decision. It lists the conditions
// for each decision, such as "ALLOW if the pods have sidecars". The decision with the
// most conditions comes last, after "otherwise".
func (a *AuthzResultsByPath) DescribeOutcomes() string {
	var order []AuthzDecision
	conditions := map[AuthzDecision][]string{}
	for _, o := range a.outcomes() {
		if conditions[o.decision] == nil {
			order = append(order, o.decision)
		}
		if text := o.conditions.String(); !slices.Contains(conditions[o.decision], text) {
			conditions[o.decision] = append(conditions[o.decision], text)
		}
	}
	breadth := func(d AuthzDecision) int {
		if slices.Contains(conditions[d], "") {
			return math.MaxInt // It holds wherever no other decision does.
		}
		return len(conditions[d])
	}
	slices.SortStableFunc(order, func(a, b AuthzDecision) int { return cmp.Compare(breadth(a), breadth(b)) })
	var parts []string
	for i, one := range order {
		if i > 0 && i == len(order)-1 && breadth(one) > 1 {
			parts = append(parts, "otherwise "+string(one))
		} else {
			parts = append(parts, string(one)+" if "+strings.Join(conditions[one], ", or if "))
		}
	}
	return strings.Join(parts, "; ")
}
