package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/netguard"
)

// Reach bounds where names lead that clients choose. A name that anybody may register can have any address, also one that only this proxy
// can reach: its admin port on loopback, a cloud's metadata service on a link-local address, the kubelet of its node. None of these are
// dialled for a client. The check is on the address that is dialled.
type DialPolicy struct {
	// Own are addresses of the node and of this pod, beside those of its network interfaces.
	LocalAddrs []netip.Addr
	// Allowed are exceptions.
	Allowed []netip.Prefix
}

// refuses says why an address is not dialled; nil: it is.
func (r *DialPolicy) checkAddr(a netip.Addr) error {
	a = a.Unmap().WithZone("")
	if slices.ContainsFunc(r.Allowed, func(p netip.Prefix) bool { return p.Contains(a) }) {
		return nil
	}
	kind := ""
	switch {
	case a.IsLoopback():
		kind = "a loopback address"
	case a.IsUnspecified():
		kind = "an address of this host" // so do Linux and others take it
	case a.IsLinkLocalUnicast():
		kind = "a link-local address"
	case a.IsMulticast():
		kind = "a multicast address"
	case netguard.IsMetadata(a):
		kind = "a cloud metadata address"
	case slices.Contains(r.LocalAddrs, a) || isInterfaceAddr(a):
		kind = "an address of this node"
	default:
		return nil
	}
	return fmt.Errorf("%s is %s, which clients are not allowed to reach; to allow it, add it to "+
		"GOWAYPOINT_DYNAMIC_DNS_ALLOW", a, kind)
}

// isInterface tells whether a network interface of this pod has the address. They are asked each time: an interface may come later.
func isInterfaceAddr(a netip.Addr) bool {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return true // nobody knows
	}
	return slices.ContainsFunc(all, func(i net.Addr) bool {
		p, err := netip.ParsePrefix(i.String())
		return err == nil && p.Addr().Unmap() == a
	})
}

// dial connects to the address of a hop, or to the first of several that can be reached.
func (m *Manager) dialHop(ctx context.Context, hop *compiled.Hop) (c net.Conn, err error) {
	if !hop.ClientChosen && len(hop.FallbackAddrs) == 0 {
		return m.opts.Dialer.DialContext(ctx, "tcp", hop.Dial)
	}
	addresses := append([]string{hop.Dial}, hop.FallbackAddrs...)
	for i, address := range addresses {
		if hop.ClientChosen {
			to, policyErr := netip.ParseAddrPort(address)
			if policyErr == nil {
				policyErr = m.opts.DialPolicy.checkAddr(to.Addr())
			}
			if policyErr != nil {
				if err == nil {
					err = policyErr
				}
				continue
			}
		}
		if c, err = m.dialWithTimeShare(ctx, address, len(addresses)-i); err == nil || ctx.Err() != nil {
			return c, err
		}
	}
	return nil, err
}

// dialWithin leaves time for the addresses that are left.
func (m *Manager) dialWithTimeShare(ctx context.Context, address string, left int) (net.Conn, error) {
	if end, ok := ctx.Deadline(); ok && left > 1 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)/time.Duration(left))
		defer cancel()
	}
	return m.opts.Dialer.DialContext(ctx, "tcp", address)
}
