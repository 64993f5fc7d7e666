package mesh

import (
	"cmp"
	"encoding/json"
	"slices"
)

// ParseOpaqueSpec is like [Route.ParseSpec] for the rules that are not evaluated: those of
// a GRPCRoute, TCPRoute or TLSRoute, and the TCP, TLS and delegating rules of a
// VirtualService. It keeps only their backends, so each rule matches every request. A
// delegate counts as a backend.
func (r *Route) ParseOpaqueSpec(text []byte) error {
	type forwarding struct {
		Route []struct{ Destination destinationSpec }
	}
	var spec struct {
		Hosts, Hostnames, Gateways []string
		ParentRefs                 []referenceSpec
		Rules                      []struct{ BackendRefs []referenceSpec }
		TCP, TLS                   []forwarding
		HTTP                       []struct{ Delegate *referenceSpec }
	}
	err := json.Unmarshal(text, &spec)
	r.Hosts = slices.Concat(spec.Hosts, spec.Hostnames)
	r.Gateways = r.qualifyGateways(spec.Gateways)
	r.addParents(spec.ParentRefs)
	add := func(to Backend) { r.Rules = append(r.Rules, &Rule{Route: r, Backends: []Backend{to}}) }
	for _, in := range spec.Rules {
		for _, to := range in.BackendRefs {
			add(Backend{Host: ServiceHost(cmp.Or(to.Namespace, r.Namespace), to.Name), Port: to.Port})
		}
	}
	for _, in := range slices.Concat(spec.TCP, spec.TLS) {
		for _, to := range in.Route {
			add(to.Destination.backend(r.Namespace))
		}
	}
	for _, in := range spec.HTTP {
		if to := in.Delegate; to != nil {
			add(Backend{Host: to.Name + "." + cmp.Or(to.Namespace, r.Namespace)})
		}
	}
	return err
}
