package lint

import (
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// keys find, among thousands of values, those that may cover another one. A value is kept by what it says plainly: all of its text, the text before or behind its
// wildcard, or its range of addresses. Whoever covers a value then has one of few keys: a beginning, an end or a wider range of it, of a length that is there.
type patternIndex struct {
	keyLengths map[patternKey]bool // of the keys that were added; text is empty, and n the length
}

type patternKey struct {
	dimension dnf.Dimension
	matchKind byte // '=' all of a text, '<' its beginning, '>' its end, '/' a range
	length    int
	literal   string
}

// add returns the key of a value; ok is false for one that covers nothing.
func (k *patternIndex) add(d dnf.Dimension, v string) (own patternKey, ok bool) {
	if own, ok = patternKeyOf(d, v); ok {
		if k.keyLengths == nil {
			k.keyLengths = map[patternKey]bool{}
		}
		k.keyLengths[patternKey{d, own.matchKind, own.length, ""}] = true
	}
	return own, ok
}

func patternKeyOf(d dnf.Dimension, v string) (patternKey, bool) {
	if isIPDimension(d) {
		p, ok := parseCIDR(v)
		return patternKey{d, '/', p.Bits(), p.String()}, ok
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
	return patternKey{d, form, len(v), v}, true
}

func isIPDimension(d dnf.Dimension) bool {
	return d.Kind == dnf.SourceIP || d.Kind == dnf.RemoteIP || d.Kind == dnf.DestinationIP
}

// over calls f with each key that a value may have which covers v.
func (k *patternIndex) forEachCoveringKey(d dnf.Dimension, v string, f func(patternKey)) {
	own, ok := patternKeyOf(d, v)
	if !ok {
		return
	}
	if own.matchKind == '/' {
		p := netip.MustParsePrefix(own.literal)
		for n := range own.length + 1 {
			if k.keyLengths[patternKey{d, '/', n, ""}] {
				f(patternKey{d, '/', n, netip.PrefixFrom(p.Addr(), n).Masked().String()})
			}
		}
		return
	}
	if own.matchKind == '=' {
		f(own)
	}
	for n := range own.length + 1 {
		if own.matchKind != '>' && k.keyLengths[patternKey{d, '<', n, ""}] {
			f(patternKey{d, '<', n, own.literal[:n]})
		}
		if own.matchKind != '<' && k.keyLengths[patternKey{d, '>', n, ""}] {
			f(patternKey{d, '>', n, own.literal[own.length-n:]})
		}
	}
	if own.matchKind == '>' { // only a star covers the end of a text by its beginning
		f(patternKey{d, '<', 0, ""})
	}
}
