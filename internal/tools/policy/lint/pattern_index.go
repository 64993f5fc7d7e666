package lint

import (
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// A patternIndex helps to find wildcard patterns and CIDR ranges that include a
// given policy value. For example, "/api/*" includes "/api/v1". It avoids
// comparing thousands of values pairwise.
//
// Each value is indexed by its text without the wildcard, such as "/api/", or
// by its address range. A search for "/api/v1" then looks up only its prefixes
// and suffixes, and a search for a range looks up only wider ranges. The index
// records which key lengths exist, so that other lengths are skipped.
type patternIndex struct {
	// lengths holds each key that was added, with its literal field cleared so
	// that only the length remains.
	lengths map[valueKey]bool
}

type valueKey struct {
	requestAttribute dnf.RequestAttribute
	// matchKindChar is '=' for an exact string, '<' for a prefix, '>' for a
	// suffix and '/' for an address range.
	matchKindChar     byte
	literalPartLength int
	literal           string
}

// addPolicyValue records the policy value v for the request attribute a, and
// returns the key under which later searches will look for v. For a pattern
// such as "/api/*", the key is the text without the wildcard. It returns false
// if v cannot be indexed because it is not a valid IP range.
func (pi *patternIndex) addPolicyValue(a dnf.RequestAttribute, v string) (own valueKey, ok bool) {
	if own, ok = indexKeyForPolicyValue(a, v); ok {
		if pi.lengths == nil {
			pi.lengths = map[valueKey]bool{}
		}
		pi.lengths[valueKey{a, own.matchKindChar, own.literalPartLength, ""}] = true
	}
	return own, ok
}

func indexKeyForPolicyValue(a dnf.RequestAttribute, v string) (valueKey, bool) {
	if isIPAttribute(a) {
		p, ok := parseCIDR(v)
		return valueKey{a, '/', p.Bits(), p.String()}, ok
	}
	if a.Kind != dnf.Path {
		v = strings.ToLower(v)
	}
	form, wild := byte('='), strings.IndexAny(v, "*{")
	switch {
	case v == "*" || wild > 0 || strings.HasPrefix(v, "{"):
		form = '<'
		v = v[:wild]
	case wild == 0:
		form = '>'
		v = v[1:]
	}
	return valueKey{a, form, len(v), v}, true
}

func isIPAttribute(a dnf.RequestAttribute) bool {
	return a.Kind == dnf.SourceIP || a.Kind == dnf.RemoteIP || a.Kind == dnf.DestinationIP
}

// eachCandidate calls f with the lookup key of each pattern that could match
// everything that v matches, such as a shorter prefix or a wider CIDR range.
// The string v is a policy value for the request attribute a.
func (pi *patternIndex) eachCandidate(a dnf.RequestAttribute, v string, f func(valueKey)) {
	own, ok := indexKeyForPolicyValue(a, v)
	if !ok {
		return
	}
	if own.matchKindChar == '/' {
		p := netip.MustParsePrefix(own.literal)
		for n := range own.literalPartLength + 1 {
			if pi.lengths[valueKey{a, '/', n, ""}] {
				f(valueKey{a, '/', n, netip.PrefixFrom(p.Addr(), n).Masked().String()})
			}
		}
		return
	}
	if own.matchKindChar == '=' {
		f(own)
	}
	for n := range own.literalPartLength + 1 {
		if own.matchKindChar != '>' && pi.lengths[valueKey{a, '<', n, ""}] {
			f(valueKey{a, '<', n, own.literal[:n]})
		}
		if own.matchKindChar != '<' && pi.lengths[valueKey{a, '>', n, ""}] {
			f(valueKey{a, '>', n, own.literal[own.literalPartLength-n:]})
		}
	}
	if own.matchKindChar == '>' { // "*" is the only prefix pattern that covers a suffix pattern.
		f(valueKey{a, '<', 0, ""})
	}
}
