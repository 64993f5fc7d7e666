package manifest

import (
	"cmp"
	"crypto/sha256"
	"slices"
)

// A ChainState says whether a proxy uses a filter chain of its dump.
type ChainState uint8

// These are the states of a filter chain.
const (
	// ChainActive is the state of a chain that is in use, in its newest version.
	ChainActive ChainState = iota
	// ChainOutdated is the state of a chain that is in use while a newer version
	// waits to become active.
	ChainOutdated
	// ChainWaiting is the state of a chain that is not in use yet. The proxy may
	// be using an earlier version that the dump does not show.
	ChainWaiting
)

// Explanation returns a clause that describes s. It is empty for [ChainActive].
func (s ChainState) Explanation() string {
	if s == ChainActive {
		return ""
	}
	return "the proxy has not activated the newest version of this filter chain, which is waiting for a plugin or another resource, or is invalid"
}

// MayEnforcePolicies reports whether the chain has an RBAC filter, or has another
// version that may have one.
func (c *FilterChain) MayEnforcePolicies() bool { return c.HasRBAC() || c.State != ChainActive }

// readDynamicListener reads the active chains of a dynamic listener, followed by
// the warming chains that have no active version.
func (e *envoyConfigReader) readDynamicListener(n *documentNode) {
	active := n.memberByProtoName("active_state").memberValue("listener")
	warming := n.memberByProtoName("warming_state").memberValue("listener")
	first := len(e.chains)
	e.readListener(active)
	if warming == nil {
		return
	}
	isActive := map[[sha256.Size]byte]bool{}
	activeByName := map[string][]int{} // a sidecar has several chains with one name
	for i, c := range chainsOf(active) {
		isActive[digest(c)] = true
		name := chainName(i, c)
		activeByName[name] = append(activeByName[name], first+i)
	}
	for i, c := range chainsOf(warming) {
		if isActive[digest(c)] {
			continue
		}
		earlier := activeByName[chainName(i, c)]
		for _, index := range earlier {
			e.chains[index].State = ChainOutdated
		}
		if len(earlier) == 0 {
			e.readChain(warming.protoString("name"), i, c)
			e.chains[len(e.chains)-1].State = ChainWaiting
		}
	}
}

// digest returns a hash of n that does not depend on the order of object members.
// Envoy prints the entries of a map in a different order each time.
func digest(n *documentNode) [sha256.Size]byte { return sha256.Sum256(withSortedMembers(n).toJSON()) }

func withSortedMembers(n *documentNode) *documentNode {
	if n.kind != kindObject && n.kind != kindList {
		return n
	}
	sorted := &documentNode{kind: n.kind}
	for _, item := range n.listItems {
		sorted.listItems = append(sorted.listItems, withSortedMembers(item))
	}
	for _, m := range n.objectMembers {
		m.value = withSortedMembers(m.value)
		sorted.objectMembers = append(sorted.objectMembers, m)
	}
	slices.SortFunc(sorted.objectMembers, func(a, b yamlMappingEntry) int { return cmp.Compare(a.name, b.name) })
	return sorted
}
