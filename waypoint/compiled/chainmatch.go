package compiled

import (
	"cmp"
	"net/netip"
	"slices"
	"sort"
)

// PortSet is a set of destination port ranges, [From, To), in ascending order and apart from one another.
type PortSet []PortRange

// PortRange is a half-open range, as envoy.type.v3.Int32Range.
type PortRange struct{ From, To uint32 }

// Has tells whether port is in the set.
func (s PortSet) Contains(port uint16) bool {
	i := sort.Search(len(s), func(i int) bool { return s[i].To > uint32(port) })
	return i < len(s) && s[i].From <= uint32(port)
}

// Ranges maps addresses to port matches by longest prefix, as xds.type.matcher.v3.IPMatcher does; of two equal prefixes the
// one listed first wins. A service's VIPs are all /32 or /128, so the exact map answers nearly always.
type AddressTable struct {
	exact         map[netip.Addr]*PortMatch
	prefixes      map[netip.Prefix]*PortMatch // those that are no single address
	prefixLengths []int                       // of these, descending
}

// NewRanges makes an empty table, with room for n addresses.
func NewAddressTable(n int) *AddressTable {
	return &AddressTable{exact: make(map[netip.Addr]*PortMatch, n), prefixes: map[netip.Prefix]*PortMatch{}}
}

// Add enters a prefix. An equal one that is there already stays, and Add returns false.
func (r *AddressTable) Add(p netip.Prefix, m *PortMatch) bool {
	if a := p.Addr(); a.Is4In6() && p.Bits() >= 96 {
		p = netip.PrefixFrom(a.Unmap(), p.Bits()-96)
	}
	p = p.Masked()
	if p.IsSingleIP() {
		_, exists := r.exact[p.Addr()]
		if !exists {
			r.exact[p.Addr()] = m
		}
		return !exists
	}
	if !slices.Contains(r.prefixLengths, p.Bits()) {
		r.prefixLengths = append(r.prefixLengths, p.Bits())
		slices.SortFunc(r.prefixLengths, func(a, b int) int { return b - a })
	}
	_, exists := r.prefixes[p]
	if !exists {
		r.prefixes[p] = m
	}
	return !exists
}

// Lookup returns the match for an address, nil if no prefix holds it.
func (r *AddressTable) Lookup(a netip.Addr) *PortMatch {
	if r == nil {
		return nil
	}
	if m, ok := r.exact[a]; ok {
		return m
	}
	for _, bits := range r.prefixLengths {
		if p, err := a.Prefix(bits); err == nil {
			if m, ok := r.prefixes[p]; ok {
				return m
			}
		}
	}
	return nil
}

// All calls f for each prefix, in no order.
func (r *AddressTable) ForEach(f func(netip.Prefix, *PortMatch)) {
	for a, m := range r.exact {
		f(netip.PrefixFrom(a, a.BitLen()), m)
	}
	for p, m := range r.prefixes {
		f(p, m)
	}
}

// PortMatch is what a range leads to: a protocol match per port, or one for every port.
type PortMatch struct {
	Ports map[uint16]*ProtocolMatch
	// Any is used for ports that are not in Ports (attached workloads: any port).
	AnyPort *ProtocolMatch
}

// ProtocolMatch is a leaf: one chain, or one per sniffed protocol.
type ProtocolMatch struct {
	// Chain is set when the protocol does not matter.
	Chain *Chain
	// Otherwise the chain by what the inspector saw. A nil entry means Else.
	HTTP10, HTTP11, H2C *Chain
	Default             *Chain
}

// Sniffed is what the http_inspector made of the first bytes.
type SniffedProtocol uint8

// The protocols that the inspector tells apart. NotSniffed: the port is not inspected.
const (
	NotSniffed SniffedProtocol = iota
	UnknownProtocol
	HTTP10
	HTTP11
	H2C
)

// ForProtocol returns the leaf's chain, or nil: nothing is configured for that protocol.
func (m *ProtocolMatch) ForProtocol(s SniffedProtocol) *Chain {
	sniffed := [...]*Chain{HTTP10: m.HTTP10, HTTP11: m.HTTP11, H2C: m.H2C}
	return cmp.Or(m.Chain, sniffed[s], m.Default)
}

// Lookup finds the leaf for a tunnel: by its authority if authorities are matched, else by its local address. nil: no chain.
func (d *InternalListener) Lookup(authority string, local netip.AddrPort) *ProtocolMatch {
	if d.Authorities != nil {
		if m := d.Authorities[authority].lookupPort(local.Port()); m != nil {
			return m
		}
	}
	if local.IsValid() {
		if m := d.Addresses.Lookup(local.Addr().Unmap()); m != nil {
			return m.lookupPort(local.Port())
		}
	}
	return d.DefaultMatch.lookupPort(local.Port())
}

func (m *PortMatch) lookupPort(p uint16) *ProtocolMatch {
	if m == nil {
		return nil
	}
	if leaf, ok := m.Ports[p]; ok {
		return leaf
	}
	return m.AnyPort
}

// Inspects tells whether the http_inspector looks at connections to this port.
func (d *InternalListener) InspectsHTTP(port uint16) bool {
	return d.HTTPInspector && !d.HTTPInspectorDisabled.Contains(port)
}

// InspectsTLS tells whether the tls_inspector does.
func (d *InternalListener) InspectsTLS(port uint16) bool {
	return d.TLSInspector && !d.TLSInspectorDisabled.Contains(port)
}

// EachChain calls f for each filter chain that a tunnel may come to, once.
func (p *Config) EachChain(f func(*Chain)) {
	seen := map[*Chain]bool{nil: true}
	leaf := func(m *ProtocolMatch) {
		if m == nil {
			return
		}
		for _, c := range []*Chain{m.Chain, m.HTTP10, m.HTTP11, m.H2C, m.Default} {
			if !seen[c] {
				seen[c] = true
				f(c)
			}
		}
	}
	ports := func(m *PortMatch) {
		if m == nil {
			return
		}
		leaf(m.AnyPort)
		for _, next := range m.Ports {
			leaf(next)
		}
	}
	for _, d := range p.InternalListeners {
		ports(d.DefaultMatch)
		for _, m := range d.Authorities {
			ports(m)
		}
		if d.Addresses != nil {
			d.Addresses.ForEach(func(_ netip.Prefix, m *PortMatch) { ports(m) })
		}
	}
}
