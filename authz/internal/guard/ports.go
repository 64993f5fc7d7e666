package guard

import (
	"net/netip"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
)

// DependsOnPodPort reports whether chain would decide r differently if the server listened
// on another port.
func DependsOnPodPort(chain authz.Chain, r *authz.Request) bool {
	// Decisions can change only at the ends of a listed range.
	ports := map[uint16]bool{1: true}
	for _, stage := range chain {
		for _, rule := range slices.Concat(stage.Enforced.Rules(true), stage.Shadow.Rules(true)) {
			for _, p := range listedPorts(rule) {
				ports[uint16(p.From)] = true
				ports[uint16(p.To)] = true
			}
		}
	}
	allowed := chain.Decide(r).Allowed
	other := *r
	for port := range ports {
		local := netip.AddrPortFrom(r.PodDestination.Addr(), port)
		other.PodDestination = &local
		if chain.Decide(&other).Allowed != allowed {
			return true
		}
	}
	return false
}

// listedPorts returns the ports that rule requires or excludes.
func listedPorts(rule authz.Rule) (ports []*authz.DestinationPort) {
	var visit func(clauses ...authz.Clause)
	visit = func(clauses ...authz.Clause) {
		for _, clause := range clauses {
			switch c := clause.(type) {
			case authz.And:
				visit(c...)
			case authz.Or:
				visit(c...)
			case *authz.Not:
				visit(c.Clause)
			case *authz.DestinationPort:
				ports = append(ports, c)
			}
		}
	}
	visit(rule.Policy.Permissions...)
	visit(rule.Policy.Principals...)
	return ports
}
