package policydiff

import (
	"errors"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file is stage 2, which lists what must be compared.

// A Destination is an object that clients call, with its name in the report.
type Destination struct {
	Name   string
	Object istio.Object
}

// destination parses a valid name of a destination.
func (e *edit) destination(name string) Destination {
	if o, err := manifest.ParseObjectInNamespace(name, e.options.Namespace); err == nil {
		return Destination{name, o}
	}
	parts := strings.Split(name, "/")
	if len(parts) < 3 {
		return Destination{name, istio.Object{Kind: "Workload", Namespace: e.options.Namespace, Name: parts[len(parts)-1]}}
	}
	return Destination{name, istio.Object{Kind: "Workload", Namespace: parts[1], Name: parts[2]}}
}

// Destinations returns every Service, ServiceEntry and workload in set.
func Destinations(set *manifest.Set) []istio.Object {
	var out []istio.Object
	for i := range set.Mesh.Services {
		out = append(out, set.Mesh.Services[i].Object)
	}
	for i := range set.Mesh.Workloads {
		out = append(out, workloadObject(&set.Mesh.Workloads[i]))
	}
	return out
}

// A NoPoliciesError means that there is nothing to compare, because Manifests has no policy.
type NoPoliciesError struct{ Manifests *manifest.Set }

func (*NoPoliciesError) Error() string { return "no AuthorizationPolicy found in the input" }

// listTasks returns the tasks for the selected destination, or else for all. The secondary
// ones come last, so that they can omit changes that were already reported.
func (e *edit) listTasks() ([]*task, error) {
	names := []string{e.options.TargetName}
	isSelected := e.options.TargetName != ""
	if !isSelected {
		names = e.destinationsOfPolicies()
		if len(names) == 0 && !e.mayChangeWithoutPolicies() {
			return nil, e.nothingToCompareError()
		}
	}
	if err := e.validatePolicies(); err != nil {
		return nil, err
	}
	names = e.withNewNames(names)
	b := newTaskBuilder(e)
	tasks := b.tasksForAll(names, taskRole{})
	if !isSelected {
		// A route, a PeerAuthentication or a label can change the decisions of the others too.
		others := e.withNewNames(objectNames(Destinations(e.before.Set), Destinations(e.after.Set)))
		tasks = append(tasks, b.tasksForAll(without(others, names), taskRole{secondary: true})...)
	}
	tasks = append(tasks, e.secondServiceTasks(b, names)...)
	if !isSelected && !e.onlyAdditions {
		pods := objectNames(OtherPods(e.before.Set, e.after.Set, e.isPolicyChanged))
		tasks = append(tasks, b.tasksForAll(without(pods, names), taskRole{secondary: true, otherPods: true})...)
	}
	primary := slices.DeleteFunc(slices.Clone(tasks), func(t *task) bool { return t.secondary })
	return append(primary, slices.DeleteFunc(tasks, func(t *task) bool { return !t.secondary })...), nil
}

// destinationsOfPolicies names the destinations to which a policy of either revision applies.
func (e *edit) destinationsOfPolicies() []string {
	all := slices.Concat(parallelMap([]*manifest.Set{e.before.Set, e.after.Set}, proxypath.AffectedDestinations)...)
	return objectNames(slices.DeleteFunc(all, func(o istio.Object) bool {
		return e.before.LacksService(o) && e.after.LacksService(o)
	}))
}

// mayChangeWithoutPolicies reports whether a decision can change although no policy applies
// to a destination.
func (e *edit) mayChangeWithoutPolicies() bool {
	for _, r := range e.revisions().all() {
		maySkipPolicy := slices.ContainsFunc(r.SkippedInputs, func(k manifest.Skipped) bool { return r.MayAffect(&k) })
		if len(r.Mesh.Workloads) > 0 || r.HasPeerAuthentications() || maySkipPolicy {
			return true
		}
	}
	return false
}

func (e *edit) nothingToCompareError() error {
	for _, r := range e.revisions().all() {
		if len(r.Policies) == 0 && (len(r.FilterChains) > 0 || !e.hasPolicies()) {
			return &NoPoliciesError{r.Set}
		}
	}
	return errors.New("no policy in either input applies to any of its Services or workloads; " +
		"specify a target such as --for Service/default/helloworld")
}

func (e *edit) hasPolicies() bool { return len(e.before.Policies)+len(e.after.Policies) > 0 }

// withNewNames returns the sorted set of names, in which the renamed destinations have
// their new names.
func (e *edit) withNewNames(names []string) (out []string) {
	newNames := map[string][]string{}
	for added, deleted := range e.oldNames {
		newNames[deleted] = append(newNames[deleted], added)
		newNames[added] = []string{added}
	}
	for _, name := range names {
		if renamed := newNames[manifest.ObjectName(e.destination(name).Object)]; renamed != nil {
			out = append(out, renamed...)
		} else {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// secondServiceTasks compares each new Service with the others for its pods. If the user
// selected a destination, it is the first of names.
func (e *edit) secondServiceTasks(b *taskBuilder, names []string) (tasks []*task) {
	firstServices := SecondServices(e.before.Set, e.after.Set)
	for _, added := range Destinations(e.after.Set) {
		name := manifest.ObjectName(added)
		isExcluded := e.options.TargetName != "" && e.destination(names[0]).Object != added
		if e.oldNames[name] != "" || isExcluded {
			continue
		}
		for _, first := range firstServices[added] {
			role := taskRole{secondary: true, firstService: manifest.ObjectName(first)}
			tasks = append(tasks, b.tasksFor(name, role)...)
		}
	}
	return tasks
}

// objectNames returns the sorted set of the names of the objects in lists.
func objectNames(lists ...[]istio.Object) (names []string) {
	for _, o := range slices.Concat(lists...) {
		names = append(names, manifest.ObjectName(o))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// without removes the elements of sorted from names.
func without(names, sorted []string) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		_, found := slices.BinarySearch(sorted, name)
		return found
	})
}
