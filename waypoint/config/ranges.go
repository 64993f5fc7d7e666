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

var rangesField = numbersOf(&matcherv3.IPMatcher{}, "range_matchers")[0]

// compiledRange is a range of an IPMatcher. istiod sends one for each service.
type compiledRange struct {
	raw    string // what it is known by: a digest of each range would take a fifth of the time in which a service is added
	ranges []addressRange
	err    error
	// leads are the chains that its leaves name, nil where there was none.
	leads    []lead
	refused  []string
	findings *tally
}

// lead is a name and the chain that it led to, nil if there was none.
type lead struct {
	name  string
	chain *compiledChain
}

// addressRange is one prefix of an IPMatcher.
type addressRange struct {
	prefix    netip.Prefix
	exclusive bool
	to        *compiled.PortMatch
}

// ipMatcher returns the serialised IPMatcher that an Any holds.
func (m *matching) ipMatcher(a *anypb.Any) ([]byte, error) {
	if typeName(a.GetTypeUrl()) == typeIPMatcher {
		return a.GetValue(), nil
	}
	ips, err := decodeAs(m.d, a, &matcherv3.IPMatcher{})
	if err != nil {
		return nil, err
	}
	return proto.Marshal(ips)
}

// ranges compiles an IPMatcher, range by range. What is in its Any is counted here.
func (m *matching) ranges(packed *anypb.Any) ([]addressRange, error) {
	raw, err := m.ipMatcher(packed)
	if err != nil {
		return nil, err
	}
	m.d.counted(packed)
	all := make([]addressRange, 0, len(m.before.parts)+1)
	var failed error
	n := 0
	rest, err := eachField(raw, rangesField, func(_, one []byte) {
		r := m.oneRange(one)
		if r.err != nil && failed == nil {
			failed = fmt.Errorf("range_matchers[%d]: %w", n, r.err)
		}
		m.refused = append(m.refused, r.refused...)
		m.findings = append(m.findings, r.findings)
		all = append(all, r.ranges...)
		n++
	})
	if err == nil {
		// What stands beside the ranges counts, and that there are ranges.
		ips := &matcherv3.IPMatcher{}
		if err = proto.Unmarshal(rest, ips); err == nil {
			if n > 0 {
				ips.RangeMatchers = append(ips.GetRangeMatchers(), &matcherv3.IPMatcher_IPRangeMatcher{})
			}
			m.findings = append(m.findings, m.census.take(newDecoder(), ips))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("not a valid %s: %w", typeIPMatcher, err)
	}
	return all, failed
}

// oneRange returns the range of before if it would come out the same, and compiles it if not.
func (m *matching) oneRange(raw []byte) *compiledRange {
	r := m.before.find(raw)
	if r == nil || !m.holds(r) {
		r = m.compileRange(raw)
		r.raw = string(raw)
	}
	m.kept = append(m.kept, r)
	return r
}

// holds tells whether the names in a range lead where they did.
func (m *matching) holds(r *compiledRange) bool {
	for _, l := range r.leads {
		// A chain that is still in use is what its name leads to, unless another has that name as well.
		if l.chain != nil && m.distinct && l.chain.of == m.of {
			continue
		}
		if m.chains[l.name] != l.chain {
			return false
		}
	}
	return true
}

func (m *matching) compileRange(raw []byte) *compiledRange {
	one := &matcherv3.IPMatcher_IPRangeMatcher{}
	if err := proto.Unmarshal(raw, one); err != nil {
		return &compiledRange{err: err, findings: &tally{}}
	}
	x := &matching{chains: m.chains, d: newDecoder()}
	to := x.port(one.GetOnMatch())
	r := &compiledRange{leads: x.leads, refused: x.refused, findings: m.census.take(x.d, one)}
	for _, c := range one.GetRanges() {
		p, err := prefix(c)
		if err != nil {
			r.err = err
			break
		}
		r.ranges = append(r.ranges, addressRange{p, one.GetExclusive(), to})
	}
	return r
}

// single makes a table of addresses, which istiod sends for services. It returns nil if one is a prefix, or is there twice.
func single(all []addressRange, last *compiled.PortMatch) *compiled.Ranges {
	out := compiled.NewRanges(len(all))
	for _, r := range all {
		if !r.prefix.IsSingleIP() || !out.Add(r.prefix, mergePorts(r.to, last)) {
			return nil
		}
	}
	return out
}

// fallThrough makes a table in which each prefix has what it leads to, completed by what the shorter prefixes around it, and finally no
// prefix at all, lead to.
func fallThrough(all []addressRange, last *compiled.PortMatch) *compiled.Ranges {
	if out := single(all, last); out != nil {
		return out
	}
	// own is what the ranges with a prefix lead to; inherited is the same for longer prefixes, without the exclusive ones.
	type leads struct{ own, inherited *compiled.PortMatch }
	of := make(map[netip.Prefix]leads, len(all))
	var lengths []int
	for _, r := range all {
		l := of[r.prefix]
		if l.own == nil || !r.exclusive {
			l.own = mergePorts(l.own, r.to)
		}
		if !r.exclusive {
			l.inherited = mergePorts(l.inherited, r.to)
		}
		of[r.prefix] = l
		if !slices.Contains(lengths, r.prefix.Bits()) {
			lengths = append(lengths, r.prefix.Bits())
		}
	}
	slices.Sort(lengths)
	into := compiled.NewRanges(len(of))
	for p, l := range of {
		to := l.own
		for _, bits := range slices.Backward(lengths) {
			if bits < p.Bits() {
				to = mergePorts(to, of[netip.PrefixFrom(p.Addr(), bits).Masked()].inherited)
			}
		}
		into.Add(p, mergePorts(to, last))
	}
	return into
}
