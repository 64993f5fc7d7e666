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

var rangeMatchersFieldNumber = protoFieldNumbers(&matcherv3.IPMatcher{}, "range_matchers")[0]

// A compiledIPRange is one compiled range matcher of an IPMatcher. istiod sends
// one for each Service.
type compiledIPRange struct {
	// serializedRange is the cache key. Computing a digest of each range
	// instead would take a fifth of the time needed to add a Service.
	serializedRange string
	prefixes        []cidrPrefixMatch
	err             error
	// chainRefs lists the filter chains that the range's leaves name.
	chainRefs              []filterChainRef
	filterChainMatchErrors []string
	xdsFieldStats          *fieldStats
}

// A filterChainRef records which filter chain a name in a filter chain matcher
// referred to. The chain is nil if none had that name.
type filterChainRef struct {
	name  string
	chain *compiledChain
}

// A cidrPrefixMatch is one CIDR prefix of an IPMatcher, together with the
// filter chains for that prefix by destination port.
type cidrPrefixMatch struct {
	prefix       netip.Prefix
	longestOnly  bool
	chainsByPort *compiled.PortMatch
}

// extractIPMatcherBytes returns the serialized IPMatcher in a, unwrapping a
// TypedStruct if necessary.
func (m *matcherCompiler) extractIPMatcherBytes(a *anypb.Any) ([]byte, error) {
	if messageNameFromURL(a.GetTypeUrl()) == typeIPMatcher {
		return a.GetValue(), nil
	}
	ips, err := decodeAs(m.decoder, a, &matcherv3.IPMatcher{})
	if err != nil {
		return nil, err
	}
	return proto.Marshal(ips)
}

// compileIPMatcher compiles the IPMatcher in the given Any one range at a time,
// and returns all of its prefixes. It also counts the matcher's xDS fields for
// the unsupported-configuration report.
func (m *matcherCompiler) compileIPMatcher(packed *anypb.Any) ([]cidrPrefixMatch, error) {
	raw, err := m.extractIPMatcherBytes(packed)
	if err != nil {
		return nil, err
	}
	m.decoder.skipFieldCheck(packed)
	prefixMatches := make([]cidrPrefixMatch, 0, len(m.prevRanges.elements)+1)
	var failed error
	n := 0
	rest, err := extractProtoFields(raw, rangeMatchersFieldNumber, func(_, one []byte) {
		r := m.compileIPRangeCached(one)
		if r.err != nil && failed == nil {
			failed = fmt.Errorf("range_matchers[%d]: %w", n, r.err)
		}
		m.errs = append(m.errs, r.filterChainMatchErrors...)
		m.ipMatcherFieldStats = append(m.ipMatcherFieldStats, r.xdsFieldStats)
		prefixMatches = append(prefixMatches, r.prefixes...)
		n++
	})
	if err == nil {
		// Count the other fields, and count range_matchers itself once.
		ips := &matcherv3.IPMatcher{}
		if err = proto.Unmarshal(rest, ips); err == nil {
			if n > 0 {
				ips.RangeMatchers = append(ips.GetRangeMatchers(), &matcherv3.IPMatcher_IPRangeMatcher{})
			}
			m.ipMatcherFieldStats = append(m.ipMatcherFieldStats, m.comp.fieldCounter.countFields(newAnyDecoder(), ips))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("not a valid %s: %w", typeIPMatcher, err)
	}
	return prefixMatches, failed
}

// compileIPRangeCached compiles raw, one serialized entry of an IP matcher that
// maps CIDR ranges to filter chains. If the entry and the chains that it refers
// to are unchanged since the previous push, the previous result is reused.
func (m *matcherCompiler) compileIPRangeCached(raw []byte) *compiledIPRange {
	r := m.prevRanges.findByKey(raw)
	if r == nil || !m.canReuseCompiledIPRange(r) {
		r = m.compileRange(raw, r)
		r.serializedRange = string(raw)
	}
	m.ipRanges = append(m.ipRanges, r)
	return r
}

// canReuseCompiledIPRange reports whether the IP matcher entry r, compiled for
// an earlier push, can be reused. That is the case if each filter chain name in
// r still refers to the same compiled chain.
func (m *matcherCompiler) canReuseCompiledIPRange(r *compiledIPRange) bool {
	for _, l := range r.chainRefs {
		// If the chain is still in the listener and names are unique, its name
		// must resolve to it.
		if l.chain != nil && m.uniqueNames && l.chain.listener == m.listener {
			continue
		}
		if m.chainsByName[l.name] != l.chain {
			return false
		}
	}
	return true
}

// compileRange compiles raw. last is nil, or was compiled from the same bytes.
func (m *matcherCompiler) compileRange(raw []byte, last *compiledIPRange) *compiledIPRange {
	one := &matcherv3.IPMatcher_IPRangeMatcher{}
	if err := proto.Unmarshal(raw, one); err != nil {
		return &compiledIPRange{err: err, xdsFieldStats: &fieldStats{}}
	}
	x := &matcherCompiler{chainsByName: m.chainsByName, decoder: newAnyDecoder()}
	to := x.compilePorts(one.GetOnMatch())
	r := &compiledIPRange{chainRefs: x.chainRefs, filterChainMatchErrors: x.errs}
	if last != nil {
		r.xdsFieldStats = last.xdsFieldStats
	} else {
		r.xdsFieldStats = m.comp.fieldCounter.countFields(x.decoder, one)
	}
	for _, c := range one.GetRanges() {
		p, err := parseCIDR(c)
		if err != nil {
			r.err = err
			break
		}
		r.prefixes = append(r.prefixes, cidrPrefixMatch{p, one.GetExclusive(), to})
	}
	return r
}

// buildExactAddressTable builds the table that selects filter chains by
// destination IP address, for the common case that each prefix is a single
// address. istiod sends such prefixes for Services. If prefixMatches has a
// wider prefix or a duplicate address, the result is nil, and
// [buildAddressTable] handles the general case.
func buildExactAddressTable(prefixMatches []cidrPrefixMatch, fallback *compiled.PortMatch) *compiled.AddressTable {
	out := compiled.NewAddressTable(len(prefixMatches))
	for _, r := range prefixMatches {
		if !r.prefix.IsSingleIP() || !out.Add(r.prefix, mergePorts(r.chainsByPort, fallback)) {
			return nil
		}
	}
	return out
}

// buildAddressTable builds the table that selects filter chains by destination
// IP address, using the longest matching prefix. If that prefix selects no
// chain, the lookup tries the shorter matching prefixes, except those with the
// xDS field exclusive set. fallback is tried last.
func buildAddressTable(prefixMatches []cidrPrefixMatch, fallback *compiled.PortMatch) *compiled.AddressTable {
	if out := buildExactAddressTable(prefixMatches, fallback); out != nil {
		return out
	}
	// own is the merged match of all ranges with a given prefix. inherited is
	// the match that longer prefixes fall back to, which omits exclusive
	// ranges.
	type matches struct{ own, inherited *compiled.PortMatch }
	byPrefix := make(map[netip.Prefix]matches, len(prefixMatches))
	var lengths []int
	for _, r := range prefixMatches {
		l := byPrefix[r.prefix]
		if l.own == nil || !r.longestOnly {
			l.own = mergePorts(l.own, r.chainsByPort)
		}
		if !r.longestOnly {
			l.inherited = mergePorts(l.inherited, r.chainsByPort)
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
