package policydiff

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file finds the new access paths that come from ports, selectors and labels. Their
// descriptions and contents are part of the IDs that users store; see edit_ids.go.

// newPathsToPods returns the ports of Services that start to lead to a port of some pods.
func (e *resourceEdits) newPathsToPods() (all []possibleDetour) {
	before, after := e.before.Manifests, e.after.Manifests
	second := SecondServices(before, after)
	unseen := unseenPods(before)
	for i := range after.Mesh.Services {
		s := &after.Mesh.Services[i]
		old := before.Service(e.oldName(s.Object))
		isCompared := old == nil && second[s.Object] != nil
		if s.Headless || isCompared {
			continue
		}
		for _, pods := range e.podsOf(s, old, unseen[s.Namespace]) {
			all = append(all, e.newPathsThrough(s, old, pods)...)
		}
		if old != nil && e.concerns(s.Object) {
			all = append(all, e.renumberedPorts(s, old)...)
		}
	}
	return append(all, e.replacedWaypoints()...)
}

// A podVersions holds the same pods in the old and the new revision.
type podVersions = Pair[*istio.Workload]

// unseenPods returns, by namespace, the pods that Services select and that set lacks.
// Each has the name and the selector of its Service.
func unseenPods(set *manifest.Set) map[string][]*istio.Workload {
	all := map[string][]*istio.Workload{}
	for i := range set.Mesh.Services {
		s := &set.Mesh.Services[i]
		if len(s.Selector) > 0 && len(set.WorkloadsWithLabels(s.Namespace, s.Selector)) == 0 {
			pods := &istio.Workload{Namespace: s.Namespace, Name: s.Name, Labels: s.Selector}
			all[s.Namespace] = append(all[s.Namespace], pods)
		}
	}
	return all
}

// podsOf returns the pods of the old revision that s may select in the new one. old is
// the old version of s, or nil.
func (e *resourceEdits) podsOf(s, old *istio.Service, unseen []*istio.Workload) (all []podVersions) {
	if len(s.Selector) == 0 {
		return nil
	}
	for _, is := range e.after.Manifests.WorkloadsWithLabels(s.Namespace, s.Selector) {
		if was := e.oldWorkload(is); was != nil {
			all = append(all, podVersions{was, is})
		}
	}
	// Unseen pods may have any further labels, so a wider selector may match them.
	isWidened := old != nil && !mesh.Selects(old.Selector, s.Selector)
	for _, pods := range unseen {
		isOwn := old != nil && old.Name == pods.Name
		mayMatch := isWidened && !contradicts(s.Selector, pods.Labels)
		if isOwn || mesh.Selects(s.Selector, pods.Labels) || mayMatch {
			all = append(all, podVersions{pods, pods})
		}
	}
	return all
}

// oldWorkload returns the old version of w, or nil if it has none. Of conflicting
// definitions, it prefers one with the same labels.
func (e *resourceEdits) oldWorkload(w *istio.Workload) *istio.Workload {
	versions := e.oldWorkloads[e.oldName(workloadObject(w))]
	if len(versions) == 0 {
		return nil
	}
	i := slices.IndexFunc(versions, func(old *istio.Workload) bool { return maps.Equal(old.Labels, w.Labels) })
	return versions[max(i, 0)]
}

func workloadsByName(set *manifest.Set) map[istio.Object][]*istio.Workload {
	all := map[istio.Object][]*istio.Workload{}
	for i := range set.Mesh.Workloads {
		w := &set.Mesh.Workloads[i]
		all[workloadObject(w)] = append(all[workloadObject(w)], w)
	}
	return all
}

// contradicts reports whether selector and labels have different values for a key.
func contradicts(selector, labels map[string]string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(selector)), func(key string) bool {
		value, ok := labels[key]
		return ok && value != selector[key]
	})
}

// podPort returns the number of the port of pods that a port of service leads to, or its
// name if the number is unknown.
func podPort(set *manifest.Set, service istio.Object, port uint16, pods *istio.Workload) string {
	if number := set.PodPort(service, port, pods); number != 0 {
		return strconv.Itoa(int(number))
	}
	return set.TargetPort(service, port)
}

// newPathsThrough returns the ports of s that start to lead to a port of pods.
func (e *resourceEdits) newPathsThrough(s, old *istio.Service, pods podVersions) (all []possibleDetour) {
	before := e.before.Manifests
	for _, port := range s.Ports {
		target := podPort(e.after.Manifests, s.Object, port.Number, pods.After)
		ledThere := func(service *istio.Service, number uint16) bool {
			selects := len(service.Selector) > 0 && mesh.Selects(service.Selector, pods.Before.Labels)
			return selects && !service.Headless && podPort(before, service.Object, number, pods.Before) == target
		}
		if old != nil && hasPort(old, port.Number) && ledThere(old, port.Number) {
			continue
		}
		c := possibleDetour{
			accessPath:  servicePath(s, port.Number),
			description: describePort(s, port.Number),
			content:     fmt.Sprint(s.Selector, pods.After.Name, target),
		}
		involved := []istio.Object{s.Object, workloadObject(pods.After)}
		for _, service := range before.ServicesOf(pods.Before) {
			for _, p := range service.Ports {
				if ledThere(service, p.Number) {
					c.old = append(c.old, servicePath(service, p.Number))
					involved = append(involved, service.Object)
				}
			}
		}
		if c.old != nil && e.concerns(involved...) {
			all = append(all, c)
		}
	}
	return all
}

// renumberedPorts pairs the ports that s gains with those that it loses. An application
// often moves to another port together with its Service.
func (e *resourceEdits) renumberedPorts(s, old *istio.Service) (all []possibleDetour) {
	for _, added := range s.Ports {
		if hasPort(old, added.Number) {
			continue
		}
		removed := slices.DeleteFunc(slices.Clone(old.Ports), func(p istio.Port) bool { return hasPort(s, p.Number) })
		target := e.after.Manifests.TargetPort(s.Object, added.Number)
		hasSameTarget := func(p istio.Port) bool {
			return e.before.Manifests.TargetPort(old.Object, p.Number) == target
		}
		if i := slices.IndexFunc(removed, hasSameTarget); i >= 0 {
			removed = removed[i : i+1]
		}
		for _, p := range removed {
			all = append(all, possibleDetour{
				accessPath:  servicePath(s, added.Number),
				description: describePort(s, added.Number),
				content:     fmt.Sprint(p.Number, " ", target),
				old:         []accessPath{servicePath(old, p.Number)},
			})
		}
	}
	return all
}

// replacedWaypoints returns a path to any Service of each Namespace that changes its
// waypoint and has no Service in the input, so that no comparison shows the effect.
func (e *resourceEdits) replacedWaypoints() (all []possibleDetour) {
	for _, namespace := range e.after.Manifests.Namespaces() {
		was, _ := e.before.Manifests.NamespaceWaypoint(namespace)
		is, _ := e.after.Manifests.NamespaceWaypoint(namespace)
		isReplaced := was != nil && (is == nil || e.oldName(*is) != *was)
		hasServices := e.after.Manifests.HasKind("Service", namespace) || e.after.Manifests.IsComplete("Service", namespace)
		if !isReplaced || hasServices || !e.concerns(*was) {
			continue
		}
		all = append(all, possibleDetour{
			accessPath:  accessPath{entry: istio.Object{Kind: "Service", Namespace: namespace, Name: "any"}, host: anyHost},
			description: fmt.Sprintf("the Services of Namespace %s stop using %s, and may receive", namespace, manifest.ObjectName(*was)),
			content:     fmt.Sprint(is),
			old:         []accessPath{{entry: *was, host: anyHost}},
		})
	}
	return all
}

func hasPort(s *istio.Service, number uint16) bool {
	return slices.ContainsFunc(s.Ports, func(p istio.Port) bool { return p.Number == number })
}

func servicePath(s *istio.Service, port uint16) accessPath {
	return accessPath{entry: s.Object, port: port, host: anyHost, includesPods: true}
}

func describePort(s *istio.Service, port uint16) string {
	return fmt.Sprintf("port %d of %s adds access to its pods, and may deliver", port, manifest.ObjectName(s.Object))
}
