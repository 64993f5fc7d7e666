package witness

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// addressLists maps each block to the numbers of the lists of values that have it.
type addressLists map[netip.Prefix][]int

func newAddressLists(constraints []dnf.Constraint) addressLists {
	lists := addressLists{}
	for i, c := range constraints {
		for k, values := range [][]string{c.Values, c.NotValues} {
			for _, p := range parsePrefixes(values) {
				lists[p.Masked()] = append(lists[p.Masked()], 2*i+k)
			}
		}
	}
	return lists
}

// classOf returns a text that is equal for addresses that are in the same lists, and that
// policies therefore cannot tell apart. Callers also need an address of each family, and one
// that a pod can have.
func (l addressLists) classOf(a netip.Addr) string {
	var numbers []int
	for bits := range a.BitLen() + 1 {
		numbers = append(numbers, l[netip.PrefixFrom(a, bits).Masked()]...)
	}
	slices.Sort(numbers)
	return fmt.Sprint(a.Is4(), a.IsLoopback() || a.IsLinkLocalUnicast(), slices.Compact(numbers))
}

// parsePrefixes returns the valid blocks and addresses among values.
func parsePrefixes(values []string) (prefixes []netip.Prefix) {
	for _, v := range values {
		if p, err := netip.ParsePrefix(v); err == nil {
			prefixes = append(prefixes, p)
		} else if a, err := netip.ParseAddr(v); err == nil {
			prefixes = append(prefixes, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	return prefixes
}
