package authz

import (
	"cmp"
	"net/netip"
	"slices"
)

// A cidrTable stores CIDR ranges and finds all ranges that contain a given IP
// address. The ranges are sorted, and each one links to its smallest enclosing
// range. For example, 10.1.0.0/16 links to 10.0.0.0/8. An affixTable does the
// same for string prefixes.
type cidrTable struct {
	prefixes            []netip.Prefix
	parentCIDRIndexes   []int32 // -1 if no other range contains this one
	policiesByCIDRIndex []indexRef
}

func newCIDRTable(entries map[string]indexRef) *cidrTable {
	n := len(entries)
	t := &cidrTable{
		prefixes:            make([]netip.Prefix, 0, n),
		parentCIDRIndexes:   make([]int32, n),
		policiesByCIDRIndex: make([]indexRef, n),
	}
	for text := range entries {
		t.prefixes = append(t.prefixes, decodeCIDR(text))
	}
	slices.SortFunc(t.prefixes, func(a, b netip.Prefix) int {
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})
	open := int32(-1)
	for i, rng := range t.prefixes {
		for open >= 0 && !t.prefixes[open].Contains(rng.Addr()) {
			open = t.parentCIDRIndexes[open]
		}
		t.parentCIDRIndexes[i] = open
		t.policiesByCIDRIndex[i] = entries[encodeCIDR(rng)]
		open = int32(i)
	}
	return t
}

// smallestContainingRange returns the index of the smallest range that contains
// addr, or -1 if there is none. Following t.parentCIDRIndexes from that index
// yields the other ranges that contain addr.
func (t *cidrTable) smallestContainingRange(addr netip.Addr) int32 {
	from, to := 0, len(t.prefixes)
	for from < to {
		middle := int(uint(from+to) / 2)
		if t.prefixes[middle].Addr().Compare(addr) <= 0 {
			from = middle + 1
		} else {
			to = middle
		}
	}
	i := int32(from) - 1
	for i >= 0 && !t.prefixes[i].Contains(addr) {
		i = t.parentCIDRIndexes[i]
	}
	return i
}

// encodeCIDR encodes p as a string for use in an index key. decodeCIDR reverses
// it.
func encodeCIDR(p netip.Prefix) string {
	text, _ := p.MarshalBinary() // cannot fail: Compile validates ranges
	return string(text)
}

func decodeCIDR(text string) netip.Prefix {
	var p netip.Prefix
	_ = p.UnmarshalBinary([]byte(text)) // text was produced by encodeCIDR
	return p
}
