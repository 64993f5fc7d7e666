package config

import (
	"fmt"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
)

const typeIPMatcher = "xds.type.matcher.v3.IPMatcher"

var rangeMatchersField = fieldNumbers(&matcherv3.IPMatcher{}, "range_matchers")[0]

// compiledRange is a range of an IPMatcher. istiod sends one for each service.
type compiledRange struct {
	raw      string // what it is known by: a digest of each range would take a fifth of the time in which a service is added
	prefixes []prefixMatch
	err      error
	// leads are the chains that its leaves name, nil where there was none.
	chainRefs  []chainRef
	leafErrors []string
	usage      *fieldUsage
}

// lead is a name and the chain that it led to, nil if there was none.
type chainRef struct {
	name  string
	chain *compiledChain
}

// addressRange is one prefix of an IPMatcher.
type prefixMatch struct {
	prefix    netip.Prefix
	exclusive bool
	ports     *compiled.PortMatch
}

// ipMatcher returns the serialised IPMatcher that an Any holds.
func (m *matcherCompiler) rawIPMatcher(a *anypb.Any) ([]byte, error) {
	if typeName(a.GetTypeUrl()) == typeIPMatcher {
		return a.GetValue(), nil
	}
	ips, err := decodeAs(m.decoder, a, &matcherv3.IPMatcher{})
	if err != nil {
		return nil, err
	}
	return proto.Marshal(ips)
}

// ranges compiles an IPMatcher, range by range. What is in its Any is counted here.
func (m *matcherCompiler) compileIPMatcher(packed *anypb.Any) ([]prefixMatch, error) {
	raw, err := m.rawIPMatcher(packed)
	if err != nil {
		return nil, err
	}
	m.decoder.markCounted(packed)
	all := make([]prefixMatch, 0, len(m.prevRanges.parts)+1)
	var failed error
	n := 0
	rest, err := extractFields(raw, rangeMatchersField, func(_, one []byte) {
		r := m.reuseOrCompileRange(one)
		if r.err != nil && failed == nil {
			failed = fmt.Errorf("range_matchers[%d]: %w", n, r.err)
		}
		m.leafErrors = append(m.leafErrors, r.leafErrors...)
		m.usage = append(m.usage, r.usage)
		all = append(all, r.prefixes...)
		n++
	})
	if err == nil {
		// What stands beside the ranges counts, and that there are ranges.
		ips := &matcherv3.IPMatcher{}
		if err = proto.Unmarshal(rest, ips); err == nil {
			if n > 0 {
				ips.RangeMatchers = append(ips.GetRangeMatchers(), &matcherv3.IPMatcher_IPRangeMatcher{})
			}
			m.usage = append(m.usage, m.counter.countFields(newAnyDecoder(), ips))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("not a valid %s: %w", typeIPMatcher, err)
	}
	return all, failed
}

// oneRange returns the range of before if it would come out the same, and compiles it if not.
func (m *matcherCompiler) reuseOrCompileRange(raw []byte) *compiledRange {
	r := m.prevRanges.find(raw)
	if r == nil || !m.chainRefsUnchanged(r) {
		r = m.compileRange(raw)
		r.raw = string(raw)
	}
	m.ipRanges = append(m.ipRanges, r)
	return r
}

// holds tells whether the names in a range lead where they did.
func (m *matcherCompiler) chainRefsUnchanged(r *compiledRange) bool {
	for _, l := range r.chainRefs {
		// A chain that is still in use is what its name leads to, unless another has that name as well.
		if l.chain != nil && m.uniqueNames && l.chain.listener == m.listener {
			continue
		}
		if m.chainsByName[l.name] != l.chain {
			return false
		}
	}
	return true
}

func (m *matcherCompiler) compileRange(raw []byte) *compiledRange {
	one := &matcherv3.IPMatcher_IPRangeMatcher{}
	if err := proto.Unmarshal(raw, one); err != nil {
		return &compiledRange{err: err, usage: &fieldUsage{}}
	}
	x := &matcherCompiler{chainsByName: m.chainsByName, decoder: newAnyDecoder()}
	to := x.compilePorts(one.GetOnMatch())
	r := &compiledRange{chainRefs: x.chainRefs, leafErrors: x.leafErrors, usage: m.counter.countFields(x.decoder, one)}
	for _, c := range one.GetRanges() {
		p, err := parseCIDR(c)
		if err != nil {
			r.err = err
			break
		}
		r.prefixes = append(r.prefixes, prefixMatch{p, one.GetExclusive(), to})
	}
	return r
}

// single makes a table of addresses, which istiod sends for services. It returns nil if one is a prefix, or is there twice.
func buildExactTable(all []prefixMatch, fallback *compiled.PortMatch) *compiled.AddressTable {
	out := compiled.NewAddressTable(len(all))
	for _, r := range all {
		if !r.prefix.IsSingleIP() || !out.Add(r.prefix, mergePorts(r.ports, fallback)) {
			return nil
		}
	}
	return out
}

// fallThrough makes a table in which each prefix has what it leads to, completed by what the shorter prefixes around it, and finally no
// prefix at all, lead to.
func buildAddressTable(all []prefixMatch, fallback *compiled.PortMatch) *compiled.AddressTable {
	if out := buildExactTable(all, fallback); out != nil {
		return out
	}
	// own is what the ranges with a prefix lead to; inherited is the same for longer prefixes, without the exclusive ones.
	type matches struct{ own, inherited *compiled.PortMatch }
	byPrefix := make(map[netip.Prefix]matches, len(all))
	var lengths []int
	for _, r := range all {
		l := byPrefix[r.prefix]
		if l.own == nil || !r.exclusive {
			l.own = mergePorts(l.own, r.ports)
		}
		if !r.exclusive {
			l.inherited = mergePorts(l.inherited, r.ports)
		}
		byPrefix[r.prefix] = l
		if !slices.Contains(lengths, r.prefix.Bits()) {
			lengths = append(lengths, r.prefix.Bits())
		}
	}
	slices.Sort(lengths)
	into := compiled.NewAddressTable(len(byPrefix))
	for p, l := range byPrefix {
		to := l.own
		for _, bits := range slices.Backward(lengths) {
			if bits < p.Bits() {
				to = mergePorts(to, byPrefix[netip.PrefixFrom(p.Addr(), bits).Masked()].inherited)
			}
		}
		into.Add(p, mergePorts(to, fallback))
	}
	return into
}
