package config

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// matcherLevels lists the inputs below the address, in the order in which they nest.
var matcherLevels = []struct {
	input string
	keys  []string
}{
	{"DestinationPortInput>", []string{"80", "81", "080"}},
	{"FilterStateInput>, key: " + filter.RequestSourceKey, []string{"x", "z"}},
	{"ApplicationProtocolInput>", []string{"'http/1.0'", "'http/1.1'", "'h2c'"}},
}

// A referenceMatcher returns the name of the chain that Envoy selects, or "". values
// has the connection's value for each of matcherLevels.
type referenceMatcher func(address netip.Addr, values []string) string

func matchNothing(netip.Addr, []string) string { return "" }

func matcherTreeYAML(input, tree, onNoMatch string) string {
	return fmt.Sprintf(`{matcher_tree: {input: {name: i, typed_config: {
		<extensions.matching.common_inputs.network.v3.%s}}, %s}, on_no_match: %s}`, input, tree, onNoMatch)
}

// randomOnMatch returns an OnMatch that tests only inputs from the given level on.
func randomOnMatch(r *rand.Rand, level int) (string, referenceMatcher) {
	level += r.IntN(2)
	if level >= len(matcherLevels) {
		name := fmt.Sprint("s", r.IntN(4))
		return "@select(" + name + ")", func(netip.Addr, []string) string { return name }
	}
	var entries string
	branches := map[string]referenceMatcher{}
	keys := matcherLevels[level].keys
	for _, i := range r.Perm(len(keys))[:1+r.IntN(2)] {
		text, match := randomOnMatch(r, level+1)
		entries += fmt.Sprintf("%q: %s,", keys[i], text)
		branches[keys[i]] = match
	}
	onNoMatch, otherwise := "null", matchNothing
	if r.IntN(3) == 0 {
		onNoMatch, otherwise = randomOnMatch(r, level)
	}
	text := matcherTreeYAML(matcherLevels[level].input, "exact_match_map: {map: {"+entries+"}}", onNoMatch)
	return "{matcher: " + text + "}", func(address netip.Addr, values []string) string {
		if match := branches[values[level]]; match != nil {
			return cmp.Or(match(address, values), otherwise(address, values))
		}
		return otherwise(address, values)
	}
}

// randomAddressMatcher returns a Matcher with overlapping IP ranges.
func randomAddressMatcher(r *rand.Rand) (string, referenceMatcher) {
	type ipRange struct {
		prefix    netip.Prefix
		exclusive bool
		match     referenceMatcher
	}
	var ranges []ipRange
	var entries string
	for range 1 + r.IntN(4) {
		prefix := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(r.IntN(2))}), min(30+r.IntN(4), 32))
		text, match := randomOnMatch(r, 0)
		exclusive := r.IntN(3) == 0
		ranges = append(ranges, ipRange{prefix, exclusive, match})
		entries += fmt.Sprintf("{ranges: [{address_prefix: %s, prefix_len: %d}], exclusive: %v, on_match: %s},",
			prefix.Addr(), prefix.Bits(), exclusive, text)
	}
	slices.SortStableFunc(ranges, func(a, b ipRange) int { return b.prefix.Bits() - a.prefix.Bits() })
	onNoMatch, otherwise := randomOnMatch(r, 0)
	text := matcherTreeYAML("DestinationIPInput>", "@ranges("+entries+")", onNoMatch)
	return text, func(address netip.Addr, values []string) (name string) {
		isFirst := true
		for _, x := range ranges {
			if x.prefix.Contains(address) && (isFirst || !x.exclusive) {
				name = cmp.Or(name, x.match(address, values))
				isFirst = false
			}
		}
		return cmp.Or(name, otherwise(address, values))
	}
}

// The chain that a connection gets decides which policies apply to it.
func TestMatcherTablesSelectLikeEnvoy(t *testing.T) {
	t.Parallel()
	expand := loadAbbreviations(t)
	protocols := []compiled.SniffedProtocol{compiled.HTTP10, compiled.HTTP11, compiled.H2C, compiled.UnknownProtocol}
	protocolKeys := append(slices.Clone(matcherLevels[2].keys), "")
	r := rand.New(rand.NewPCG(1, 2))
	for range testutil.Scaled(200) {
		text, reference := randomAddressMatcher(r)
		p := yamlProxy{chains: make([]yamlChain, 4)}
		text = strings.ReplaceAll(expand(text), `"@type": type.googleapis.com/`, "@")
		p.listener = "filter_chain_matcher: " + text + ","
		c := New(fakeOptions())
		p.pushTo(t, c)
		l := c.latestConfig.InternalListeners["l"]
		testutil.NoError(t, l.ConfigErr)
		for range 200 {
			to := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(r.IntN(5))}), uint16(80+r.IntN(3)))
			source, protocol := []string{"x", "z", ""}[r.IntN(3)], r.IntN(len(protocols))
			values := []string{fmt.Sprint(to.Port()), source, protocolKeys[protocol]}
			got := ""
			if m := l.Lookup("", to).ForSource(source); m != nil && m.ForProtocol(protocols[protocol]) != nil {
				got = m.ForProtocol(protocols[protocol]).Name
			}
			if want := reference(to.Addr(), values); got != want {
				t.Fatalf("%v %q selects chain %q, want %q; matcher: %s", to, values, got, want, text)
			}
		}
	}
}
