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

// bridgeName is the name of the bridge that connects all pods and the node.
// There is only one bridge per network namespace, so the name is fixed.
const bridgeName = "mesh0"

// A Network is a bridge that has the node's address, with one network namespace
// attached for each pod. It is safe for concurrent use.
type Network struct {
	nodeAddrPrefix netip.Prefix // the node's address and the subnet length

	mu               sync.Mutex
	lastAssignedAddr netip.Addr
}

// NewNetwork creates the bridge in the current network namespace. The node gets
// the address of prefix, and pods get the addresses that follow it.
func NewNetwork(prefix netip.Prefix) (*Network, error) {
	n := &Network{nodeAddrPrefix: prefix, lastAssignedAddr: prefix.Addr()}
	link := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName}}
	if err := netlink.LinkAdd(link); err != nil {
		return nil, fmt.Errorf("creating the bridge %s: %w", bridgeName, err)
	}
	return n, errors.Join(netns.SetLinkUp("lo"), netns.AddAddress(bridgeName, prefix), netns.SetLinkUp(bridgeName))
}

// NodeIP returns the address at which pods reach the node.
func (n *Network) NodeIP() netip.Addr { return n.nodeAddrPrefix.Addr() }

// A Sandbox is the network namespace of one pod.
type Sandbox struct {
	*netns.Namespace
	IP       netip.Addr
	vethName string
}

// NewSandbox creates a pod network namespace with an unused address. Addresses
// are never reused, so that a late packet or a stale cache entry cannot reach
// another pod.
func (n *Network) NewSandbox() (*Sandbox, error) {
	n.mu.Lock()
	n.lastAssignedAddr = n.lastAssignedAddr.Next()
	addr := n.lastAssignedAddr
	n.mu.Unlock()
	if !n.nodeAddrPrefix.Contains(addr.Next()) { // the last address is for broadcast
		return nil, fmt.Errorf("no address left in %s", n.nodeAddrPrefix.Masked())
	}

	inside, err := netns.New()
	if err != nil {
		return nil, err
	}
	// Interface names are limited to 15 bytes, so derive the name from the
	// address.
	s := &Sandbox{IP: addr, vethName: "p" + strings.ReplaceAll(addr.String(), ".", "-"), Namespace: inside}
	if err := s.attachToBridge(netip.PrefixFrom(addr, n.nodeAddrPrefix.Bits()), n.NodeIP()); err != nil {
		return nil, errors.Join(fmt.Errorf("network of %s: %w", addr, err), inside.Close())
	}
	return s, nil
}

// attachToBridge connects the sandbox to the bridge with a veth pair and adds a
// default route through node.
func (s *Sandbox) attachToBridge(addr netip.Prefix, node netip.Addr) error {
	master, err := netlink.LinkByName(bridgeName)
	if err != nil {
		return err
	}
	if err := netlink.LinkAdd(&netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: s.vethName, MasterIndex: master.Attrs().Index},
		PeerName:      "eth0",
		PeerNamespace: netlink.NsFd(s.Fd()),
	}); err != nil {
		return err
	}
	if err := netns.SetLinkUp(s.vethName); err != nil {
		return err
	}
	return s.Do(func() error {
		err := errors.Join(netns.SetLinkUp("lo"), netns.AddAddress("eth0", addr), netns.SetLinkUp("eth0"))
		if err != nil {
			return err
		}
		return netlink.RouteAdd(&netlink.Route{Gw: node.AsSlice()})
	})
}

// Remove disconnects and releases the namespace. Sockets that are open in it
// can still communicate with each other, but not with other hosts.
func (s *Sandbox) Remove() error {
	link, err := netlink.LinkByName(s.vethName)
	if err == nil {
		err = netlink.LinkDel(link)
	}
	return errors.Join(err, s.Close())
}
