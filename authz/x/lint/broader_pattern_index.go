package lint

import (
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// A wildcardAndCIDRIndex helps to find wildcard patterns and CIDR ranges that
// include a given policy value. For example, "/api/*" includes "/api/v1". It
// avoids comparing thousands of values pairwise.
//
// Each value is indexed by its text without the wildcard, such as "/api/", or
// by its address range. A search for "/api/v1" then looks up only its prefixes
// and suffixes, and a search for a range looks up only wider ranges. The index
// records which key lengths exist, so that other lengths are skipped.
type wildcardAndCIDRIndex struct {
	// patternLengthsInUse holds each key that was added, with its literal field
	// cleared so that only the length remains.
	patternLengthsInUse map[patternLookupKey]bool
}

type patternLookupKey struct {
	requestAttribute dnf.RequestAttribute
	// matchTypeSymbol is '=' for an exact string, '<' for a prefix, '>' for a
	// suffix and '/' for an address range.
	matchTypeSymbol       byte
	lengthWithoutWildcard int
	literal               string
}

// addPolicyValue records the policy value v for the request attribute d, and
// returns the key under which later searches will look for v. For a pattern
// such as "/api/*", the key is the text without the wildcard. It returns false
// if v cannot be indexed because it is not a valid IP range.
func (k *wildcardAndCIDRIndex) addPolicyValue(d dnf.RequestAttribute, v string) (own patternLookupKey, ok bool) {
	if own, ok = indexKeyForPolicyValue(d, v); ok {
		if k.patternLengthsInUse == nil {
			k.patternLengthsInUse = map[patternLookupKey]bool{}
		}
		k.patternLengthsInUse[patternLookupKey{d, own.matchTypeSymbol, own.lengthWithoutWildcard, ""}] = true
	}
	return own, ok
}

func indexKeyForPolicyValue(d dnf.RequestAttribute, v string) (patternLookupKey, bool) {
	if isIPAttribute(d) {
		p, ok := parseCIDR(v)
		return patternLookupKey{d, '/', p.Bits(), p.String()}, ok
	}
	if d.Kind != dnf.Path {
		v = strings.ToLower(v)
	}
	form, wild := byte('='), strings.IndexAny(v, "*{")
	switch {
	case v == "*" || wild > 0 || strings.HasPrefix(v, "{"):
		form, v = '<', v[:wild]
	case wild == 0:
		form, v = '>', v[1:]
	}
	return patternLookupKey{d, form, len(v), v}, true
}

func isIPAttribute(d dnf.RequestAttribute) bool {
	return d.Kind == dnf.SourceIP || d.Kind == dnf.RemoteIP || d.Kind == dnf.DestinationIP
}

// forEachPatternThatMayCover calls f with the lookup key of each pattern that
// could match everything that v matches, such as a shorter prefix or a wider
// CIDR range. The string v is a policy value for the request attribute d.
func (k *wildcardAndCIDRIndex) forEachPatternThatMayCover(d dnf.RequestAttribute, v string, f func(patternLookupKey)) {
	own, ok := indexKeyForPolicyValue(d, v)
	if !ok {
		return
	}
	if own.matchTypeSymbol == '/' {
		p := netip.MustParsePrefix(own.literal)
		for n := range own.lengthWithoutWildcard + 1 {
			if k.patternLengthsInUse[patternLookupKey{d, '/', n, ""}] {
				f(patternLookupKey{d, '/', n, netip.PrefixFrom(p.Addr(), n).Masked().String()})
			}
		}
		return
	}
	if own.matchTypeSymbol == '=' {
		f(own)
	}
	for n := range own.lengthWithoutWildcard + 1 {
		if own.matchTypeSymbol != '>' && k.patternLengthsInUse[patternLookupKey{d, '<', n, ""}] {
			f(patternLookupKey{d, '<', n, own.literal[:n]})
		}
		if own.matchTypeSymbol != '<' && k.patternLengthsInUse[patternLookupKey{d, '>', n, ""}] {
			f(patternLookupKey{d, '>', n, own.literal[own.lengthWithoutWildcard-n:]})
		}
	}
	if own.matchTypeSymbol == '>' { // "*" is the only prefix pattern that covers a suffix pattern.
		f(patternLookupKey{d, '<', 0, ""})
	}
}
