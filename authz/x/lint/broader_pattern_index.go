package lint

import (
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// A broaderPatternIndex finds, among thousands of policy values, the patterns
// that may match everything that a given value matches. For example, "/api/*"
// is broader than "/api/v1".
//
// Each value is keyed by its literal part: the whole string, the part before or
// after its wildcard, or its address range. A lookup therefore needs to try
// only the prefixes, suffixes or wider ranges of the given value, and only with
// the lengths that occur in the index.
type wildcardAndCIDRIndex struct {
	// seenKeyKindsAndLengths holds each key that was added, with its literal
	// field cleared so that only the length remains.
	patternLengthsInUse map[patternLookupKey]bool
}

type patternLookupKey struct {
	requestAttribute dnf.RequestAttribute
	// matchKind is '=' for an exact string, '<' for a prefix, '>' for a suffix
	// and '/' for an address range.
	matchTypeSymbol       byte
	lengthWithoutWildcard int
	literal               string
}

// add registers v, a policy value for the request attribute d, and returns its
// lookup key, which is based on the literal part of v. It returns false if v
// can never make another value redundant.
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

// forEachBroaderPatternKey calls f with the lookup key of each pattern that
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
