package manifest

import (
	"net/netip"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// serviceIPs holds what the spec of a Service says about its addresses.
type serviceIPs struct {
	// clusterIPs is nil unless the spec has all of them.
	clusterIPs []netip.Addr
	// If both are false, the Service has only the cluster's primary family.
	hasIPv4, hasIPv6 bool
}

func readServiceIPs(spec *documentNode) (ips serviceIPs) {
	texts := []string{spec.stringField("clusterIP")}
	for _, n := range spec.memberValue("clusterIPs").elements() {
		texts = append(texts, n.scalarText)
	}
	for _, text := range slices.Compact(texts) {
		if ip, err := netip.ParseAddr(text); err == nil { // otherwise it is None or missing
			ips.clusterIPs = append(ips.clusterIPs, ip)
			ips.hasIPv4 = ips.hasIPv4 || ip.Is4()
			ips.hasIPv6 = ips.hasIPv6 || ip.Is6()
		}
	}
	for _, family := range spec.memberValue("ipFamilies").elements() {
		ips.hasIPv4 = ips.hasIPv4 || family.scalarText == "IPv4"
		ips.hasIPv6 = ips.hasIPv6 || family.scalarText == "IPv6"
	}
	if policy := spec.stringField("ipFamilyPolicy"); policy == "PreferDualStack" || policy == "RequireDualStack" {
		ips.hasIPv4 = true
		ips.hasIPv6 = true
	}
	isComplete := spec.memberValue("clusterIPs") != nil || ips.hasIPv4 != ips.hasIPv6
	if !isComplete {
		ips.clusterIPs = nil
	}
	return ips
}

// ClusterIPs returns the addresses of service, or nil unless the input has them all.
func (s *Set) ClusterIPs(service istio.Object) []netip.Addr {
	return s.resources.serviceIPs[service].clusterIPs
}

// InFamiliesOf returns those of addresses whose IP family service has. A request keeps its
// family on the way to a pod. If the Service names no family, it has that of the first
// address, as a pod lists the cluster's primary family first. The result is addresses itself
// if service is not in the input, or if none would remain.
func (s *Set) InFamiliesOf(service istio.Object, addresses []netip.Addr) []netip.Addr {
	ips, isKnown := s.resources.serviceIPs[service]
	if !isKnown || len(addresses) == 0 {
		return addresses
	}
	if !ips.hasIPv4 && !ips.hasIPv6 {
		ips.hasIPv4 = addresses[0].Is4()
		ips.hasIPv6 = addresses[0].Is6()
	}
	isOther := func(a netip.Addr) bool { return (a.Is4() && !ips.hasIPv4) || (a.Is6() && !ips.hasIPv6) }
	if kept := slices.DeleteFunc(slices.Clone(addresses), isOther); len(kept) > 0 {
		return kept
	}
	return addresses
}
