package runner

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
)

// bridge joins all pods and the node. There is one per network namespace, so
// the name needs no number.
const bridgeName = "mesh0"

// Network is a bridge with the node's address on it, and one network namespace
// per pod plugged into it. Safe for concurrent use.
type Network struct {
	prefix netip.Prefix // the node's address and the length of the subnet

	mu       sync.Mutex
	lastAddr netip.Addr
}

// NewNetwork makes the bridge in the current network namespace. The address of
// prefix becomes the node's own; pods get the ones that follow it.
func NewNetwork(prefix netip.Prefix) (*Network, error) {
	n := &Network{prefix: prefix, lastAddr: prefix.Addr()}
	link := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName}}
	if err := netlink.LinkAdd(link); err != nil {
		return nil, fmt.Errorf("making the bridge %s: %w", bridgeName, err)
	}
	return n, errors.Join(netns.SetLinkUp("lo"), netns.AddAddress(bridgeName, prefix), netns.SetLinkUp(bridgeName))
}

// Node is the address under which pods reach the node.
func (n *Network) NodeIP() netip.Addr { return n.prefix.Addr() }

// Sandbox is the network namespace of one pod.
type Sandbox struct {
	*netns.Namespace
	IP       netip.Addr
	vethName string
}

// Add makes a namespace with a free address. Addresses are never used twice:
// a late packet or a stale cache must not reach another pod.
func (n *Network) NewSandbox() (*Sandbox, error) {
	n.mu.Lock()
	n.lastAddr = n.lastAddr.Next()
	addr := n.lastAddr
	n.mu.Unlock()
	if !n.prefix.Contains(addr.Next()) { // the last one is the broadcast address
		return nil, fmt.Errorf("no address left in %s", n.prefix.Masked())
	}

	inside, err := netns.New()
	if err != nil {
		return nil, err
	}
	// Interface names have 15 bytes at most: take the address itself.
	s := &Sandbox{IP: addr, vethName: "p" + strings.ReplaceAll(addr.String(), ".", "-"), Namespace: inside}
	if err := s.attachToBridge(netip.PrefixFrom(addr, n.prefix.Bits()), n.NodeIP()); err != nil {
		return nil, errors.Join(fmt.Errorf("network of %s: %w", addr, err), inside.Close())
	}
	return s, nil
}

// plugIn joins the namespace to the bridge by a pair of interfaces.
func (s *Sandbox) attachToBridge(addr netip.Prefix, node netip.Addr) error {
	master, err := netlink.LinkByName(bridgeName)
	if err != nil {
		return err
	}
	if err := netlink.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: s.vethName, MasterIndex: master.Attrs().Index},
		PeerName:  "eth0", PeerNamespace: netlink.NsFd(s.Fd()),
	}); err != nil {
		return err
	}
	if err := netns.SetLinkUp(s.vethName); err != nil {
		return err
	}
	return s.Do(func() error {
		if err := errors.Join(netns.SetLinkUp("lo"), netns.AddAddress("eth0", addr),
			netns.SetLinkUp("eth0")); err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{Gw: node.AsSlice()})
	})
}

// Remove takes the namespace away. Sockets that are open in it keep working
// among themselves but reach nobody.
func (s *Sandbox) Remove() error {
	link, err := netlink.LinkByName(s.vethName)
	if err == nil {
		err = netlink.LinkDel(link)
	}
	return errors.Join(err, s.Close())
}
