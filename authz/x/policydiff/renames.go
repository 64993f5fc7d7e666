package policydiff

import (
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
)

// Renames maps each destination that only after defines to the destination of
// before that it replaces, if there is one. Policies refer to Services by name,
// so a new name can leave the same pods without them.
//
// A destination replaces a deleted one that has the same pods or hosts. If labels
// were only added or removed, it also replaces one whose name differs by a prefix
// or suffix, or one of the same name in another namespace.
func Renames(before, after *manifest.Set) map[istio.Object]istio.Object {
	deleted := destinationsOnlyIn(before, after)
	out := map[istio.Object]istio.Object{}
	for _, added := range destinationsOnlyIn(after, before) {
		best := 0
		for i := range deleted {
			if n := added.similarity(&deleted[i]); n > best {
				best, out[added.Object] = n, deleted[i].Object
			}
		}
	}
	return out
}

// Aliases maps each Service that only after defines to the Services of both sets
// that already select its pods on one of its ports. It is a new way to those pods,
// on which the policies of the other Services do not apply. A headless Service is
// not, because it offers only the pods' addresses.
func Aliases(before, after *manifest.Set) map[istio.Object][]istio.Object {
	out := map[istio.Object][]istio.Object{}
	for i := range after.Mesh.Services {
		added := &after.Mesh.Services[i]
		if added.Headless || before.Service(added.Object) != nil {
			continue
		}
		for j := range before.Mesh.Services {
			old := &before.Mesh.Services[j]
			if !old.Headless && isSubset(after, added.Object, old.Object) &&
				slices.ContainsFunc(added.Ports, func(p istio.Port) bool {
					_, shared := before.FindServicePort(old.Object, p.Number)
					return shared
				}) {
				out[added.Object] = append(out[added.Object], old.Object)
			}
		}
	}
	return out
}

// A destination is a Service, ServiceEntry or workload.
type destination struct {
	istio.Object
	labels map[string]string // of its pods, or its hosts as keys
}

func destinationsOnlyIn(set, other *manifest.Set) []destination {
	shared := map[istio.Object]bool{}
	for _, o := range Destinations(other) {
		shared[o] = true
	}
	var out []destination
	for i := range set.Mesh.Services {
		s := &set.Mesh.Services[i]
		d := destination{s.Object, s.Selector}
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
		if o := (istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}); !shared[o] {
			out = append(out, destination{o, w.Labels})
		}
	}
	return out
}

// similarity returns 0 if d does not replace old, and otherwise a number that is
// higher for a better candidate.
func (d *destination) similarity(old *destination) int {
	if d.Kind != old.Kind || d.Namespace != old.Namespace && d.Name != old.Name {
		return 0
	}
	score := 0
	if strings.Contains(d.Name, old.Name) || strings.Contains(old.Name, d.Name) {
		score = min(len(d.Name), len(old.Name))
	}
	const samePods = 1000 // exceeds the length of any name
	switch {
	case len(d.labels) > 0 && d.Namespace == old.Namespace && maps.Equal(d.labels, old.labels):
		return samePods + score
	case mesh.Selects(old.labels, d.labels), mesh.Selects(d.labels, old.labels):
		return score
	}
	return 0
}
