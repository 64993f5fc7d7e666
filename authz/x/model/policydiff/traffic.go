package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// Traffic is one protocol that a destination receives.
type Traffic struct {
	TCP bool
	// Undeclared is true for TCP to a port that is not declared as TCP. Its
	// changes usually repeat those of HTTP.
	Undeclared bool
	// Options has the ports.
	Options
}

// TrafficTo returns the protocols and ports on which destination may receive
// traffic in either set.
func TrafficTo(destination istio.Object, before, after *manifest.Set) []Traffic {
	return trafficToAll([]istio.Object{destination}, before, after)
}

// trafficToAll is like [TrafficTo] for the traffic to any of destinations.
func trafficToAll(destinations []istio.Object, before, after *manifest.Set) []Traffic {
	http := Traffic{}
	tcp := Traffic{TCP: true}
	sniffed := Traffic{TCP: true, Undeclared: true}
	add := func(list *[]uint16, port uint16) {
		if port != 0 && !slices.Contains(*list, port) {
			*list = append(*list, port)
		}
	}
	addPorts := func(set *manifest.Set, destination istio.Object) {
		for _, p := range set.Ports(destination) {
			if !p.HTTP {
				add(&tcp.Ports, p.Number)
				continue
			}
			add(&http.Ports, p.Number)
			if set.IsSniffed(destination, p.Number) {
				add(&sniffed.Ports, p.Number)
			}
		}
		for _, w := range set.Workloads(destination.Namespace) {
			if destination.Kind == "Workload" && w.Name == destination.Name {
				for _, port := range set.NamedPorts(w) {
					add(&http.ExtraPorts, port)
				}
			}
		}
	}
	for _, destination := range destinations {
		addPorts(before, destination)
		addPorts(after, destination)
	}
	if http.Ports == nil && tcp.Ports == nil {
		sniffed.ExtraPorts = http.ExtraPorts
		return []Traffic{http, sniffed}
	}
	all := slices.DeleteFunc([]Traffic{http, tcp, sniffed}, func(t Traffic) bool { return t.Ports == nil })
	for i := range all {
		if len(all[i].Ports) == 1 {
			all[i].DefaultRequest.Port = all[i].Ports[0]
		}
	}
	return all
}
