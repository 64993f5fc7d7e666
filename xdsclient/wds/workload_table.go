package wds

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// A Table indexes workloads by address and by UID. It is safe for concurrent
// use. Lookups neither lock nor allocate, so they can be done for every
// request. An update is not atomic: readers may see the changes to some
// workloads before others.
type Table struct {
	network string
	mu      sync.Mutex // serializes updates
	byUID   shardedMap[string, *Workload]
	byAddr  shardedMap[netip.Addr, []*Workload] // in order of arrival
}

// NewTable returns an empty table. network is the proxy's own network
// (ISTIO_META_NETWORK). It is used only to choose between workloads that have
// the same address in different networks.
func NewTable(network string) *Table {
	t := &Table{network: network}
	t.byUID.init()
	t.byAddr.init()
	return t
}

// ByUID returns the workload with the given UID, or nil if there is none.
func (t *Table) ByUID(uid string) *Workload {
	w, _ := t.byUID.get(uid)
	return w
}

// ByAddr returns the workload with the IP address addr, or nil if there is none
// or the address is ambiguous.
//
// If several workloads have the address, ByAddr considers only those in the
// proxy's own network, if there are any. It then chooses in this order:
//
//   - A pod, in preference to a WorkloadEntry or ServiceEntry endpoint. A
//     host-network pod does not qualify if other host-network workloads have
//     the same address.
//   - A workload with its own address, in preference to workloads that use
//     their node's address (HOST_NETWORK).
//
// Among several pods, the most recently added or updated one wins, because a
// deleted pod's address can be reused before the proxy learns of the deletion.
// The address is ambiguous if more than one workload is considered and all of
// them use the host network.
func (t *Table) ByAddr(addr netip.Addr) *Workload {
	all, _ := t.byAddr.get(addr.Unmap())
	if len(all) == 1 {
		return all[0]
	}
	return t.pickAmongWorkloadsSharingIP(all)
}

// ByCaller returns the workload with the IP address addr and the given SPIFFE ID, or nil if
// there is none. Unlike [Table.ByAddr], it tells apart the workloads that share the
// address of a node.
func (t *Table) ByCaller(addr netip.Addr, identity string) *Workload {
	id, ok := istioname.ParsePrincipal(identity)
	if !ok {
		return nil
	}
	if w := t.ByAddr(addr); w != nil && w.principal() == id {
		return w
	}
	all, _ := t.byAddr.get(addr.Unmap())
	for _, w := range all {
		if w.HostNetwork && w.Network == t.network && w.principal() == id {
			return w
		}
	}
	return nil
}

func (t *Table) pickAmongWorkloadsSharingIP(all []*Workload) *Workload {
	local := slices.ContainsFunc(all, func(w *Workload) bool { return w.Network == t.network })
	var own, host *Workload
	hosts := 0
	for _, w := range all {
		switch {
		case local && w.Network != t.network:
		case w.HostNetwork:
			host = w
			hosts++
		case own == nil || w.isPod() || !own.isPod():
			own = w
		}
	}
	switch {
	case own != nil && (hosts != 1 || own.isPod() || !host.isPod()):
		return own
	case hosts == 1:
		return host
	}
	return nil
}

// isPod reports whether w is a Kubernetes pod, which has a UID of the form
// CLUSTER//Pod/NAMESPACE/NAME.
func (w *Workload) isPod() bool { return strings.Contains(w.UID, "//Pod/") }

// Len returns the number of workloads in the table.
func (t *Table) Len() int { return t.byUID.len() }

// Apply applies an update of type xdsclient.TypeWorkload to the table. It
// returns a rejection for each workload that cannot be decoded or whose UID
// differs from its resource name.
func (t *Table) Apply(u *xdsclient.Update) []xdsclient.Rejection {
	var rejected []xdsclient.Rejection
	changed := make([]*Workload, 0, len(u.Changed))
	for _, r := range u.Changed {
		w, err := Decode(r.Bytes())
		switch {
		case err != nil:
			rejected = append(rejected, r.Reject("", err.Error()))
		case w.UID != r.Name:
			rejected = append(rejected, r.Reject("uid", "is \""+w.UID+"\", which differs from the resource name"))
		default:
			changed = append(changed, w)
		}
	}
	t.Update(changed, u.Removed)
	return rejected
}

// Update adds the given workloads to the table, replacing any with the same
// UID. It then removes the workloads with the given UIDs.
func (t *Table) Update(changed []*Workload, removed []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	uids, addrs := t.byUID.beginEdit(), t.byAddr.beginEdit()
	forget := func(uid string) {
		old, ok := uids.get(uid)
		if !ok {
			return
		}
		uids.remove(uid)
		for _, a := range old.Addresses {
			// Build a new slice, because readers may still be using the old
			// one.
			all, _ := addrs.get(a)
			rest := make([]*Workload, 0, len(all))
			for _, w := range all {
				if w != old {
					rest = append(rest, w)
				}
			}
			if len(rest) == 0 {
				addrs.remove(a)
			} else {
				addrs.set(a, rest)
			}
		}
	}
	for _, w := range changed {
		forget(w.UID)
		uids.set(w.UID, w)
		for _, a := range w.Addresses {
			all, _ := addrs.get(a)
			addrs.set(a, append(slices.Clip(all), w)) // Clip forces append to copy
		}
	}
	for _, uid := range removed {
		forget(uid)
	}
	// Commit the addresses first. A workload that is found by address can be
	// found by UID a moment later, and no caller looks them up in the opposite
	// order.
	addrs.commit()
	uids.commit()
}
