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
	// lengthsOfIndexedPatterns holds each key that was added, with its literal
	// field cleared so that only the length remains.
	lengthsOfIndexedPatterns map[policyValueIndexKey]bool
}

type policyValueIndexKey struct {
	requestAttribute dnf.RequestAttribute
	// matchKindChar is '=' for an exact string, '<' for a prefix, '>' for a
	// suffix and '/' for an address range.
	matchKindChar     byte
	literalPartLength int
	literal           string
}

// addPolicyValue records the policy value v for the request attribute d, and
// returns the key under which later searches will look for v. For a pattern
// such as "/api/*", the key is the text without the wildcard. It returns false
// if v cannot be indexed because it is not a valid IP range.
func (k *wildcardAndCIDRIndex) addPolicyValue(d dnf.RequestAttribute, v string) (own policyValueIndexKey, ok bool) {
	if own, ok = indexKeyForPolicyValue(d, v); ok {
		if k.lengthsOfIndexedPatterns == nil {
			k.lengthsOfIndexedPatterns = map[policyValueIndexKey]bool{}
		}
		k.lengthsOfIndexedPatterns[policyValueIndexKey{d, own.matchKindChar, own.literalPartLength, ""}] = true
	}
	return own, ok
}

func indexKeyForPolicyValue(d dnf.RequestAttribute, v string) (policyValueIndexKey, bool) {
	if isIPAttribute(d) {
		p, ok := parseCIDR(v)
		return policyValueIndexKey{d, '/', p.Bits(), p.String()}, ok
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
	return policyValueIndexKey{d, form, len(v), v}, true
}

func isIPAttribute(d dnf.RequestAttribute) bool {
	return d.Kind == dnf.SourceIP || d.Kind == dnf.RemoteIP || d.Kind == dnf.DestinationIP
}

// forEachPatternThatMayCover calls f with the lookup key of each pattern that
// could match everything that v matches, such as a shorter prefix or a wider
// CIDR range. The string v is a policy value for the request attribute d.
func (k *wildcardAndCIDRIndex) forEachPatternThatMayCover(
	d dnf.RequestAttribute, v string, f func(policyValueIndexKey),
) {
	own, ok := indexKeyForPolicyValue(d, v)
	if !ok {
		return
	}
	if own.matchKindChar == '/' {
		p := netip.MustParsePrefix(own.literal)
		for n := range own.literalPartLength + 1 {
			if k.lengthsOfIndexedPatterns[policyValueIndexKey{d, '/', n, ""}] {
				f(policyValueIndexKey{d, '/', n, netip.PrefixFrom(p.Addr(), n).Masked().String()})
			}
		}
		return
	}
	if own.matchKindChar == '=' {
		f(own)
	}
	for n := range own.literalPartLength + 1 {
		if own.matchKindChar != '>' && k.lengthsOfIndexedPatterns[policyValueIndexKey{d, '<', n, ""}] {
			f(policyValueIndexKey{d, '<', n, own.literal[:n]})
		}
		if own.matchKindChar != '<' && k.lengthsOfIndexedPatterns[policyValueIndexKey{d, '>', n, ""}] {
			f(policyValueIndexKey{d, '>', n, own.literal[own.literalPartLength-n:]})
		}
	}
	if own.matchKindChar == '>' { // "*" is the only prefix pattern that covers a suffix pattern.
		f(policyValueIndexKey{d, '<', 0, ""})
	}
}
