package authz

import (
	"strconv"
	"strings"
)

// key is a necessary condition in a form that can be looked up: an attribute has a value that passes a test with a text.
type indexKey struct {
	value     string
	hash      uint32 // of all the rest
	attribute uint16
	test      keyTest
}

type keyTest uint8

const (
	keyExact keyTest = iota
	keyExactFold
	keyPrefix
	keyPrefixFold
	keySuffix
	keySuffixFold
	keyCIDR // text is a rangeText
	keyPort // text is two bytes
)

// condition is a list of keys that a request has at least one of, if the clause holds that the condition was read off. No keys
// at all mean that the clause never holds.
type condition struct {
	keys      []indexKey
	attribute int32 // the attribute, if all keys are about one; else mixed
}

const mixedAttributes = -1

// maxConditions bounds what is read off one clause, since an And of Ors could go on for long. Thirty-two fit a mask (see
// candidate); istiod writes at most one for each field of a rule.
const maxConditions = 32

// keyReader reads conditions off clauses. Keys and conditions come from two arenas, which go when the index has been built.
type keyExtractor struct {
	attributes       []attribute
	attributeIndexes map[attributeID]uint16
	useCounts        []int // keys about each attribute
	keys             arena[indexKey]
	conditions       arena[condition]
}

// attributeID is what tells attributes apart.
type attributeID struct {
	kind    attributeKind
	address Address
	name    string
}

func newKeyExtractor() *keyExtractor {
	return &keyExtractor{attributeIndexes: map[attributeID]uint16{}}
}

// arena hands out slices that are cut from larger ones.
type arena[T any] struct{ free []T }

func (a *arena[T]) alloc(n int) []T {
	const chunk = 512
	if n > len(a.free) {
		if n >= chunk/4 {
			return make([]T, n)
		}
		a.free = make([]T, chunk)
	}
	s := a.free[:n:n]
	a.free = a.free[n:]
	return s
}

func (x *keyExtractor) singleCondition(keys []indexKey) []condition {
	c := x.conditions.alloc(1)
	c[0] = newCondition(keys)
	return c
}

func newCondition(keys []indexKey) condition {
	attr := int32(mixedAttributes)
	for i := range keys {
		if attr = int32(keys[i].attribute); attr != int32(keys[0].attribute) {
			return condition{keys, mixedAttributes}
		}
	}
	return condition{keys, attr}
}

// read returns conditions that are each necessary for the clause to hold, under either reading. None at all: nothing that an
// index can look up is necessary.
//
// Both readings may share their keys, because cache.of gives for each all values that can make a clause hold under it. What is
// below a Not is not read: that some value does not match is no condition on a value that an index could find.
func (x *keyExtractor) extract(c Clause) []condition {
	switch c := c.(type) {
	case And:
		return x.extractAnd(c)
	case Or:
		return x.extractOr(len(c), func(i int) []condition { return x.extract(c[i]) })
	case *indexedOr:
		return x.extract(c.Or)
	case *Header:
		if c.Test != HeaderMatches || c.Invert || c.MissingIsEmpty && c.Pattern.Match("") {
			return nil // the last: a header that is absent, and has no value to look up, matches
		}
		name := c.Name
		if name == "host" { // as evaluation.lineOf has it
			name = ":authority"
		}
		if c.foldedPattern != nil { // what it needs is needed under both readings
			return x.extractPattern(attribute{kind: attrHeader, name: name}, c.foldedPattern)
		}
		return x.extractPattern(attribute{kind: attrHeader, name: name}, &c.Pattern)
	case *Path:
		return x.extractPattern(attribute{kind: attrPath}, &c.Pattern)
	case *URITemplate:
		return x.extractTemplate(&c.Template)
	case *ServerName:
		return x.extractPattern(attribute{kind: attrServerName}, &c.Pattern)
	case *FilterStateIs:
		return x.extractPattern(attribute{kind: attrFilterState, name: c.Key}, &c.Pattern)
	case *Authenticated:
		if c.Pattern == nil {
			return nil
		}
		return x.extractPattern(attribute{kind: attrPeerName}, c.Pattern)
	case *Certificate:
		if c.Names == AnyName || c.Joined || c.Host != "" {
			return nil
		}
		return x.extractPattern(attribute{kind: attrPeerName}, &c.Pattern)
	case *MetadataIs:
		if c.Invert {
			return nil
		}
		return x.extractValueTest(c, c.Value, true)
	case *IP:
		return x.keyCondition(attribute{kind: attrAddress, address: c.Of}, keyCIDR, encodeCIDR(c.Range))
	case *DestinationPort:
		if c.To != c.From+1 || c.From > 65535 {
			return nil
		}
		return x.keyCondition(attribute{kind: attrPort}, keyPort, string([]byte{byte(c.From >> 8), byte(c.From)}))
	}
	return nil
}

// and: what is necessary for a part is necessary for the whole.
func (x *keyExtractor) extractAnd(parts []Clause) []condition {
	var all []condition
	for _, part := range parts {
		some := x.extract(part)
		if all == nil {
			all = some
		} else if len(some) > 0 {
			all = append(all, some...) // copies: the arena's slices are full
		}
	}
	return all[:min(len(all), maxConditions)]
}

// or: one condition of each part, put together, is necessary for the whole. There are as many as there are attributes that every
// part says something about, so that a choice between GET of /a and POST of /b can be looked up by method and by path.
func (x *keyExtractor) extractOr(n int, part func(i int) []condition) []condition {
	if n == 0 {
		return x.singleCondition(nil)
	}
	if n == 1 {
		return part(0)
	}
	parts := make([][]condition, n)
	for i := range n {
		if parts[i] = part(i); len(parts[i]) == 0 {
			return nil
		}
	}
	var all []condition
	for i := range parts[0] {
		attr := parts[0][i].attribute
		if attr == mixedAttributes || i > 0 && hasConditionOn(parts[0][:i], attr) {
			continue
		}
		if c, ok := x.union(parts, attr); ok {
			all = append(all, c)
		}
	}
	if all == nil {
		c, _ := x.union(parts, mixedAttributes)
		all = append(all, c)
	}
	return all
}

func hasConditionOn(conditions []condition, attr int32) bool {
	for i := range conditions {
		if conditions[i].attribute == attr {
			return true
		}
	}
	return false
}

// union puts together the best condition of each part, of those on one attribute, or of all if on is mixed. A part that never
// holds adds nothing.
func (x *keyExtractor) union(parts [][]condition, attr int32) (condition, bool) {
	chosen := make([]*condition, len(parts))
	n := 0
	for i, conditions := range parts {
		for j := range conditions {
			c := &conditions[j]
			if attr != mixedAttributes && c.attribute != attr && len(c.keys) > 0 {
				continue
			}
			if chosen[i] == nil || x.selectivityRank(c) < x.selectivityRank(chosen[i]) {
				chosen[i] = c
			}
		}
		if chosen[i] == nil {
			return condition{}, false
		}
		n += len(chosen[i].keys)
	}
	keys := x.keys.alloc(n)[:0]
	for _, c := range chosen {
		keys = append(keys, c.keys...)
	}
	return newCondition(compactKeys(keys)), true
}

// withoutRepeats drops a key that is the same as the one before: what the forms of one expression have in common.
func compactKeys(keys []indexKey) []indexKey {
	distinct := keys[:0]
	for i := range keys {
		if i == 0 || keys[i] != distinct[len(distinct)-1] {
			distinct = append(distinct, keys[i])
		}
	}
	return distinct
}

// rank orders conditions by what they are likely to tell apart, the least first: identities and paths before namespaces, those
// before beginnings and ends, those before methods and ports.
func (x *keyExtractor) selectivityRank(c *condition) int {
	worst := 0
	for i := range c.keys {
		k := &c.keys[i]
		rank := [...]int{
			keyExact: 0, keyExactFold: 1, keyCIDR: 3, keyPrefix: 4, keyPrefixFold: 4, keySuffix: 5,
			keySuffixFold: 5, keyPort: 8,
		}[k.test]
		switch a := &x.attributes[k.attribute]; {
		case a.kind == attrNamespace || a.kind == attrServiceAccount:
			rank = 2
		case a.kind == attrHeader && a.name == ":method":
			rank = 9
		}
		worst = max(worst, rank)
	}
	return worst
}

// key makes one condition of one key.
func (x *keyExtractor) keyCondition(a attribute, test keyTest, text string) []condition {
	id := attributeID{a.kind, a.address, a.name}
	n, ok := x.attributeIndexes[id]
	if !ok {
		if len(x.attributes) > 1<<15 {
			return nil // more than are looked up by far
		}
		n = uint16(len(x.attributes))
		x.attributeIndexes[id] = n
		x.attributes, x.useCounts = append(x.attributes, a), append(x.useCounts, 0)
	}
	x.useCounts[n]++
	keys := x.keys.alloc(1)
	keys[0] = indexKey{value: text, hash: hashKey(text, uint32(n)<<8|uint32(test)), attribute: n, test: test}
	return x.singleCondition(keys)
}

// hashOf is FNV-1a. It serves to count keys, where two that collide only seem more frequent than they are.
func hashKey(text string, seed uint32) uint32 {
	h := 2166136261 ^ seed
	for i := range len(text) {
		h = (h ^ uint32(text[i])) * 16777619
	}
	return h ^ h>>15
}

func (x *keyExtractor) extractPattern(a attribute, p *Pattern) []condition {
	exactly, begins, ends := keyExact, keyPrefix, keySuffix
	if p.ignoreCase {
		exactly, begins, ends = keyExactFold, keyPrefixFold, keySuffixFold
	}
	switch p.op {
	case opExact:
		if p.ignoreCase && len(p.text) > maxFoldedLength {
			return x.keyCondition(a, begins, p.text)
		}
		return x.keyCondition(a, exactly, p.text)
	case opPrefix:
		return x.affixCondition(a, begins, p.text)
	case opSuffix:
		return x.affixCondition(a, ends, p.text)
	case opRegex:
		if p.regex.re != nil {
			return x.affixCondition(a, keyPrefix, p.regex.prefix)
		}
		return x.extractOr(len(p.regex.globs), func(i int) []condition { return x.extractGlob(a, &p.regex.globs[i]) })
	}
	return nil
}

// textKey makes no condition of an empty text, which every value begins and ends with.
func (x *keyExtractor) affixCondition(a attribute, test keyTest, text string) []condition {
	if text == "" {
		return nil
	}
	return x.keyCondition(a, test, text)
}

// glob reads off how a value begins and ends, and the namespace and service account in it: istiod asks for those with
// .*/ns/shop/.* and spiffe://.+/ns/shop/(.+/|)sa/web(/.+)?.
//
// Only filter state is looked at for these two. Its values come from certificates; a path, which anyone may write, could hold
// /ns/ ten thousand times.
func (x *keyExtractor) extractGlob(a attribute, g *glob) []condition {
	last := len(g.literals) - 1
	if last == 0 {
		return x.keyCondition(a, keyExact, g.literals[0])
	}
	all := append(x.affixCondition(a, keyPrefix, g.literals[0]), x.affixCondition(a, keySuffix, g.literals[last])...)
	if a.kind != attrFilterState {
		return all
	}
	for _, part := range []struct {
		kind   attributeKind
		marker string
	}{{attrNamespace, namespaceMarker}, {attrServiceAccount, serviceAccountMarker}} {
		for i, literal := range g.literals {
			if segment, ok := findMarkedSegment(literal, part.marker, i == last); ok {
				all = append(all, x.keyCondition(attribute{kind: part.kind, name: a.name}, keyExact, segment)...)
				break
			}
		}
	}
	return all
}

// markedIn finds a whole segment after a mark in a literal: one that ends with a slash, or with the value.
func findMarkedSegment(literal, marker string, endsValue bool) (string, bool) {
	for at := strings.Index(literal, marker); at >= 0; {
		segment, rest := segmentAfter(literal[at:], marker)
		if endsValue || 1+len(segment) < len(rest) {
			return segment, true
		}
		literal = rest
		at = strings.Index(literal, marker)
	}
	return "", false
}

func (x *keyExtractor) extractTemplate(t *Template) []condition {
	a := attribute{kind: attrPath}
	if len(t.leadingParts) == 1 && !t.hasMultiWildcard && t.suffix == "" {
		return x.keyCondition(a, keyExact, t.leadingParts[0])
	}
	return append(x.affixCondition(a, keyPrefix, t.leadingParts[0]), x.affixCondition(a, keySuffix, t.suffix)...) // the head begins with a slash, always
}

// value reads a test of a metadata value. The attribute has a string for its value, or the strings of a list, so a test of an
// element of a list in a list has no key.
func (x *keyExtractor) extractValueTest(m *MetadataIs, t ValueTest, top bool) []condition {
	switch t := t.(type) {
	case *ValueString:
		return x.extractPattern(attribute{
			kind: attrMetadata, address: Address(m.From), name: metadataName(m), metadataClause: m,
		}, &t.Pattern)
	case *ValueListHas:
		if top {
			return x.extractValueTest(m, t.Element, false)
		}
	case ValueAnyOf:
		return x.extractOr(len(t), func(i int) []condition { return x.extractValueTest(m, t[i], top) })
	}
	return nil
}

// metadataName tells values of metadata apart.
func metadataName(m *MetadataIs) string {
	name := strconv.AppendQuote(nil, m.Filter)
	for _, part := range m.Path {
		name = strconv.AppendQuote(append(name, ' '), part)
	}
	return string(name)
}
