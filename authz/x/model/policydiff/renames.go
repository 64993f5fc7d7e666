package policydiff

import (
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// Renames maps each destination that only after defines to the destination of
// before that it replaces, if there is one. Policies refer to Services by name,
// so a new name can leave the same pods without them.
//
// A destination replaces a deleted one that has the same pods or hosts. If labels
// were only added or removed, it also replaces one whose name differs by a prefix
// or suffix, or one of the same name in another namespace. A waypoint or another
// Gateway replaces a deleted one of its kind that has the same namespace or name.
func Renames(before, after *manifest.Set) map[istio.Object]istio.Object {
	deleted := append(destinationsOnlyIn(before, after), gatewaysOnlyIn(before, after)...)
	out := map[istio.Object]istio.Object{}
	for _, added := range append(destinationsOnlyIn(after, before), gatewaysOnlyIn(after, before)...) {
		best := 0
		for i := range deleted {
			if n := added.similarity(&deleted[i]); n > best {
				best = n
				out[added.Object] = deleted[i].Object
			}
		}
	}
	return out
}

// AbsentDestinations maps each destination that other defines and set does not to the
// manifests to assume in place of set: those of other, with the policies of set. Such a
// destination has no decisions of its own in set, so only an edited policy makes a
// difference.
//
// A set that has policies but no destinations does not show which ones exist, so
// the result is empty.
func AbsentDestinations(set, other *manifest.Set) map[istio.Object]*manifest.Set {
	absent := destinationsOnlyIn(other, set)
	if len(absent) == 0 || (len(set.Policies) > 0 && len(Destinations(set)) == 0) {
		return nil
	}
	assumed := withPoliciesOf(other, set)
	out := map[istio.Object]*manifest.Set{}
	for _, d := range absent {
		out[d.Object] = assumed
	}
	return out
}

// SecondServices maps each Service that only after defines to the Services of both sets
// that already select its pods on one of its ports. It is a new access path to those pods,
// on which the policies of the other Services do not apply. A headless Service is
// not, because it offers only the pods' addresses. For a Service with a waypoint,
// it is enough that both lead to the same port of one workload.
func SecondServices(before, after *manifest.Set) map[istio.Object][]istio.Object {
	out := map[istio.Object][]istio.Object{}
	for i := range after.Mesh.Services {
		added := &after.Mesh.Services[i]
		if added.Headless || before.Service(added.Object) != nil {
			continue
		}
		for j := range before.Mesh.Services {
			old := &before.Mesh.Services[j]
			if old.Headless {
				continue
			}
			samePort := isSubset(after, added.Object, old.Object) &&
				slices.ContainsFunc(added.Ports, func(p istio.Port) bool {
					_, shared := before.FindServicePort(old.Object, p.Number)
					return shared
				})
			if samePort || (old.Waypoint != nil && sharesPodPort(after, added, old.Object)) {
				out[added.Object] = append(out[added.Object], old.Object)
			}
		}
	}
	return out
}

// sharesPodPort reports whether s and the Service other lead to the same port of
// some workload, whatever their own ports and selectors are.
func sharesPodPort(set *manifest.Set, s *istio.Service, other istio.Object) bool {
	o := set.Service(other)
	if o == nil || o.Namespace != s.Namespace || len(s.Selector) == 0 || len(o.Selector) == 0 {
		return false
	}
	for _, w := range set.WorkloadsWithLabels(s.Namespace, s.Selector) {
		if mesh.Selects(o.Selector, w.Labels) && slices.ContainsFunc(s.Ports, func(a istio.Port) bool {
			port := set.PodPort(s.Object, a.Number, w)
			return port != 0 && slices.ContainsFunc(o.Ports, func(b istio.Port) bool {
				return set.PodPort(other, b.Number, w) == port
			})
		}) {
			return true
		}
	}
	return false
}

// A renamable is a Service, ServiceEntry, workload or Gateway that only one revision has.
type renamable struct {
	istio.Object
	labels map[string]string // of its pods; or its hosts, or its kind of Gateway, as keys
	users  map[string]bool   // the routes and Services that refer to a Gateway
}

func gatewaysOnlyIn(set, other *manifest.Set) (out []renamable) {
	for i := range set.Mesh.Gateways {
		g := &set.Mesh.Gateways[i]
		if other.GatewayByName(g.Namespace, g.Name) != nil {
			continue
		}
		d := renamable{
			Object: manifest.GatewayObject(g.Namespace, g.Name),
			labels: map[string]string{"gateway": ""},
			users:  map[string]bool{},
		}
		if g.IsWaypoint() {
			d.labels = map[string]string{"waypoint": ""}
		}
		for _, r := range set.Routes() {
			if slices.Contains(r.Gateways, g.Namespace+"/"+g.Name) {
				d.users[r.String()] = true
			}
		}
		for j := range set.Mesh.Services {
			if s := &set.Mesh.Services[j]; s.Waypoint != nil && *s.Waypoint == d.Object {
				d.users[manifest.ObjectName(s.Object)] = true
			}
		}
		out = append(out, d)
	}
	return out
}

func destinationsOnlyIn(set, other *manifest.Set) []renamable {
	shared := map[istio.Object]bool{}
	for _, o := range Destinations(other) {
		shared[o] = true
	}
	var out []renamable
	for i := range set.Mesh.Services {
		s := &set.Mesh.Services[i]
		d := renamable{Object: s.Object, labels: s.Selector}
		if s.Kind == "ServiceEntry" {
			d.labels = map[string]string{}
			for _, host := range set.ServiceEntryHosts(s.Object) {
				d.labels[host] = ""
			}
		}
		if !shared[d.Object] {
			out = append(out, d)
		}
	}
	for i := range set.Mesh.Workloads {
		w := &set.Mesh.Workloads[i]
		if o := workloadObject(w); !shared[o] {
			out = append(out, renamable{Object: o, labels: w.Labels})
		}
	}
	return out
}

// similarity returns 0 if d does not replace old, and otherwise a number that is
// higher for a better candidate.
func (d *renamable) similarity(old *renamable) int {
	if d.Kind != old.Kind || (d.Namespace != old.Namespace && d.Name != old.Name) {
		return 0
	}
	score := 0
	if strings.Contains(d.Name, old.Name) || strings.Contains(old.Name, d.Name) {
		score = min(len(d.Name), len(old.Name))
	}
	const samePods = 1000 // exceeds the length of any name
	for user := range d.users {
		if old.users[user] {
			score += samePods
		}
	}
	switch {
	case len(d.labels) > 0 && d.Namespace == old.Namespace && maps.Equal(d.labels, old.labels):
		return samePods + score
	case mesh.Selects(old.labels, d.labels), mesh.Selects(d.labels, old.labels):
		return score
	}
	return 0
}
