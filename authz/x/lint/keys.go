package lint

import (
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// keys find, among thousands of values, those that may cover another one. A value is kept by what it says plainly: all of its text, the text before or behind its
// wildcard, or its range of addresses. Whoever covers a value then has one of few keys: a beginning, an end or a wider range of it, of a length that is there.
type keys struct {
	lengths map[key]bool // of the keys that were added; text is empty, and n the length
}

type key struct {
	dimension dnf.Dimension
	form      byte // '=' all of a text, '<' its beginning, '>' its end, '/' a range
	n         int
	text      string
}

// add returns the key of a value; ok is false for one that covers nothing.
func (k *keys) add(d dnf.Dimension, v string) (own key, ok bool) {
	if own, ok = keyOf(d, v); ok {
		if k.lengths == nil {
			k.lengths = map[key]bool{}
		}
		k.lengths[key{d, own.form, own.n, ""}] = true
	}
	return own, ok
}

func keyOf(d dnf.Dimension, v string) (key, bool) {
	if isAddress(d) {
		p, ok := prefix(v)
		return key{d, '/', p.Bits(), p.String()}, ok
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
	return key{d, form, len(v), v}, true
}

func isAddress(d dnf.Dimension) bool {
	return d.Kind == dnf.SourceIP || d.Kind == dnf.RemoteIP || d.Kind == dnf.DestinationIP
}

// over calls f with each key that a value may have which covers v.
func (k *keys) over(d dnf.Dimension, v string, f func(key)) {
	own, ok := keyOf(d, v)
	if !ok {
		return
	}
	if own.form == '/' {
		p := netip.MustParsePrefix(own.text)
		for n := range own.n + 1 {
			if k.lengths[key{d, '/', n, ""}] {
				f(key{d, '/', n, netip.PrefixFrom(p.Addr(), n).Masked().String()})
			}
		}
		return
	}
	if own.form == '=' {
		f(own)
	}
	for n := range own.n + 1 {
		if own.form != '>' && k.lengths[key{d, '<', n, ""}] {
			f(key{d, '<', n, own.text[:n]})
		}
		if own.form != '<' && k.lengths[key{d, '>', n, ""}] {
			f(key{d, '>', n, own.text[own.n-n:]})
		}
	}
	if own.form == '>' { // only a star covers the end of a text by its beginning
		f(key{d, '<', 0, ""})
	}
}
