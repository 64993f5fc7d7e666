package lint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// coverers finds the alternatives that may cover another one. Who covers an alternative covers each of its values, and is found by its own (see keys). It is
// kept by the values of the one test whose keys are rarest, so that of thousands for one target each is compared with a few.
type coverers struct {
	keys
	anchored map[key][]coverer
	loose    []coverer // without anchors
}

type coverer struct {
	*dnf.Alternative
	policy *policy
	place  int
}

func newCoverers(policies []*policy) *coverers {
	c := &coverers{anchored: map[key][]coverer{}}
	count := map[key]int{}
	for _, p := range policies {
		for i := range p.alternatives {
			for _, anchors := range c.anchorsOf(&p.alternatives[i]) {
				for _, anchor := range anchors {
					count[anchor]++
				}
			}
		}
	}
	place := 0
	for _, p := range policies {
		for i := range p.alternatives {
			one := coverer{&p.alternatives[i], p, place}
			place++
			var best []key
			least := 0
			for _, anchors := range c.anchorsOf(one.Alternative) {
				n := 0
				for _, anchor := range anchors {
					n += count[anchor]
				}
				if best == nil || n < least {
					best, least = anchors, n
				}
			}
			if best == nil {
				c.loose = append(c.loose, one)
			}
			for _, anchor := range best {
				if at := c.anchored[anchor]; len(at) == 0 || at[len(at)-1].place != one.place { // of two values with one key
					c.anchored[anchor] = append(at, one)
				}
			}
		}
	}
	return c
}

// anchorsOf are the keys of each test of which all values have one.
func (c *coverers) anchorsOf(a *dnf.Alternative) [][]key {
	var out [][]key
	for i := range a.Tests {
		t := &a.Tests[i]
		var anchors []key
		for _, v := range t.Values {
			anchor, ok := c.anchor(a, t, v)
			if !ok {
				anchors = nil
				break
			}
			anchors = append(anchors, anchor)
		}
		if anchors != nil {
			out = append(out, anchors)
		}
	}
	return out
}

// candidates may cover a, in their order.
func (c *coverers) candidates(a *dnf.Alternative) []coverer {
	out := slices.Clone(c.loose)
	for i := range a.Tests {
		t := &a.Tests[i]
		if len(t.Values) == 0 {
			continue
		}
		add := func(k key) { out = append(out, c.anchored[k]...) }
		switch t.Dimension.Kind {
		case dnf.Source:
			if own, ok := c.anchor(a, t, t.Values[0]); ok {
				add(own)
				if namespace, _, whole := strings.Cut(own.text, "/"); whole {
					add(key{t.Dimension, '=', 0, namespace})
				}
			}
		case dnf.Token, dnf.Metadata, dnf.Unknown:
		default:
			c.over(t.Dimension, t.Values[0], add)
		}
	}
	slices.SortFunc(out, func(a, b coverer) int { return cmp.Compare(a.place, b.place) })
	return slices.CompactFunc(out, func(a, b coverer) bool { return a.place == b.place })
}

// anchor is the key of a value: for a client its namespace and account, or the namespace alone. What is written in several ways has none.
func (c *coverers) anchor(a *dnf.Alternative, t *dnf.Test, v string) (key, bool) {
	switch t.Dimension.Kind {
	case dnf.Token, dnf.Metadata, dnf.Unknown:
		return key{}, false
	case dnf.Source:
		namespace, account, ok := clientIn(a, t, v)
		if !ok || strings.ContainsAny(namespace, "*{") {
			return key{}, false
		}
		if account != "" && !strings.Contains(account, "*") {
			namespace += "/" + account
		}
		return key{t.Dimension, '=', 0, namespace}, true
	}
	return c.add(t.Dimension, v)
}

// clientIn is the namespace of the clients that a value is for, and the account if it is for one.
func clientIn(a *dnf.Alternative, t *dnf.Test, v string) (namespace, account string, ok bool) {
	switch form(t) {
	case "principals":
		_, rest, found := strings.Cut(v, "/ns/")
		namespace, rest, whole := strings.Cut(rest, "/")
		account, _ = strings.CutPrefix(rest, "sa/")
		return namespace, account, found && whole
	case "namespaces":
		return v, "", true
	case "serviceAccounts":
		_, account, found := strings.Cut(v, "/")
		if !found {
			account = v
		}
		return namespaceOf(v, a), account, true
	}
	return "", "", false
}
