package cluster

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/limits/netguard"
)

// A DialPolicy restricts the addresses that the proxy dials for DNS names
// chosen by clients. Anyone can register a name that resolves to an address
// that only the proxy can reach, such as its admin port on loopback, a cloud
// metadata service on a link-local address, or the kubelet of its node. The
// proxy does not dial these for a client. The check applies to the address that
// is actually dialed.
type DialPolicy struct {
	// ForbiddenLocalAddrs lists forbidden addresses of the node and this pod,
	// in addition to those of the pod's network interfaces.
	ForbiddenLocalAddrs []netip.Addr
	// AllowedRanges lists ranges that may be dialed even though they would
	// otherwise be forbidden.
	AllowedRanges []netip.Prefix
}

// checkAddr returns an error that explains why the given address must not be
// dialed, or nil if it is allowed.
func (dp *DialPolicy) checkAddr(a netip.Addr) error {
	a = a.Unmap().WithZone("")
	if slices.ContainsFunc(dp.AllowedRanges, func(p netip.Prefix) bool { return p.Contains(a) }) {
		return nil
	}
	kind := ""
	switch {
	case a.IsLoopback():
		kind = "a loopback address"
	case a.IsUnspecified():
		kind = "an address of this host" // as Linux and others interpret it
	case a.IsLinkLocalUnicast():
		kind = "a link-local address"
	case a.IsMulticast():
		kind = "a multicast address"
	case netguard.IsCloudMetadataAddr(a):
		kind = "a cloud metadata address"
	case slices.Contains(dp.ForbiddenLocalAddrs, a) || isLocalInterfaceAddr(a):
		kind = "an address of this node"
	default:
		return nil
	}
	return fmt.Errorf("%s is %s, which clients are not allowed to reach; to allow it, add it to GOWAYPOINT_DYNAMIC_DNS_ALLOW", a, kind)
}

// isLocalInterfaceAddr reports whether the given address belongs to one of this
// pod's network interfaces. It lists the interfaces on every call, because an
// interface may be added later.
func isLocalInterfaceAddr(a netip.Addr) bool {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return true // unknown, so fail closed
	}
	return slices.ContainsFunc(all, func(i net.Addr) bool {
		p, err := netip.ParsePrefix(i.String())
		return err == nil && p.Addr().Unmap() == a
	})
}
