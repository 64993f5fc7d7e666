package authz

import (
	"strconv"
	"strings"
)

// A policyLookupKey is a simple test of a request attribute that can be done by
// table lookup, such as "the path has the prefix /api/". It consists of an
// attribute, a type of comparison and a value. If the attribute has several
// values in a request, one matching value passes the test.
type policyLookupKey struct {
	attributeValue string
	hash           uint32 // hash of the other fields
	attributeIndex uint16
	matchType      keyComparisonKind
}

type keyComparisonKind uint8

const (
	keyExact keyComparisonKind = iota
	keyExactIgnoreCase
	keyPrefix
	keyPrefixIgnoreCase
	keySuffix
	keySuffixIgnoreCase
	keyCIDR // the value is the result of encodeCIDR
	keyPort // the value is a two-byte port number
)

// An indexCondition is a necessary condition for a policy clause to match, such
// as "the method is GET or HEAD". It lists attribute values that the policy
// index can look up. A request meets the condition if it has at least one of
// the values. No request meets a condition with an empty list.
type indexCondition struct {
	anyOfKeys []policyLookupKey
	attribute int32 // common to all keys, or multipleAttributesSentinel
}

const multipleAttributesSentinel = -1

// maxIndexedConditionsPerClause is the maximum number of indexable conditions,
// such as "the method is GET or HEAD", that are extracted from one clause. A
// limit is needed because a clause can combine any number of conditions. The
// value is the number of bits in policyToIndex.used. istiod generates at most
// one condition per field of a rule.
const maxIndexedConditionsPerClause = 32

// A keyExtractor finds the attribute values, such as paths or principals, that
// a request must have to match a clause. The policy index uses these values as
// lookup keys. The extractor allocates memory for its results in bulk, and that
// memory is discarded once the index is built.
type keyExtractor struct {
	attributesSeen     []indexedAttribute
	attributeIndexes   map[requestAttributeID]uint16
	keyCounts          []int // number of keys for each attribute
	arenaForKeys       sliceArena[policyLookupKey]
	arenaForConditions sliceArena[indexCondition]
}

// A requestAttributeID identifies a request attribute, such as the path or one
// header, in a form that can be used as a map key.
type requestAttributeID struct {
	kind          requestAttributeKind
	ipAddressKind Address
	name          string
}

func newIndexKeyExtractor() *keyExtractor {
	return &keyExtractor{attributeIndexes: map[requestAttributeID]uint16{}}
}

// A sliceArena allocates small slices from larger chunks.
type sliceArena[T any] struct{ freeSpace []T }

func (a *sliceArena[T]) alloc(n int) []T {
	const chunk = 512
	if n > len(a.freeSpace) {
		if n >= chunk/4 {
			return make([]T, n)
		}
		a.freeSpace = make([]T, chunk)
	}
	s := a.freeSpace[:n:n]
	a.freeSpace = a.freeSpace[n:]
	return s
}

func (x *keyExtractor) newConditionFromKeys(keys []policyLookupKey) []indexCondition {
	c := x.arenaForConditions.alloc(1)
	c[0] = newIndexableCondition(keys)
	return c
}

func newIndexableCondition(keys []policyLookupKey) indexCondition {
	attr := int32(multipleAttributesSentinel)
	for i := range keys {
		if attr = int32(keys[i].attributeIndex); attr != int32(keys[0].attributeIndex) {
			return indexCondition{keys, multipleAttributesSentinel}
		}
	}
	return indexCondition{keys, attr}
}

// extractFromClause returns necessary conditions for the clause c to match,
// such as "the path is /a". It returns only conditions that the policy index
// can check by table lookup, so the result may be empty. A negated clause
// yields none, because a table cannot look up "is not /a".
//
// The conditions also apply to attributes with several values, such as a
// repeated header, with either ambiguousInputMode. That is because the index
// looks up every value that could satisfy a clause; see
// attributeCache.valuesOfAttribute.
func (x *keyExtractor) extractFromClause(c Clause) []indexCondition {
	switch c := c.(type) {
	case And:
		return x.extractAnd(c)
	case Or:
		return x.extractOr(len(c), func(i int) []indexCondition {
			return x.extractFromClause(c[i])
		})
	case *indexedOr:
		return x.extractFromClause(c.Or)
	case *Header:
		if c.Test != HeaderMatches || c.Invert || (c.MissingIsEmpty && c.Pattern.Match("")) {
			// With MissingIsEmpty, an absent header can match but has no value
			// to look up.
			return nil
		}
		name := c.Name
		if name == "host" { // as in requestEvaluator.headerLine
			name = ":authority"
		}
		if name == ":path" {
			return x.extractPathPattern(indexedAttribute{kind: attrHeader, name: name}, &c.Pattern)
		}
		if c.hostPattern != nil { // its keys are necessary in both modes
			return x.extractPattern(indexedAttribute{kind: attrHeader, name: name}, c.hostPattern)
		}
		return x.extractPattern(indexedAttribute{kind: attrHeader, name: name}, &c.Pattern)
	case *Path:
		return x.extractPathPattern(indexedAttribute{kind: attrPath}, &c.Pattern)
	case *URITemplate:
		return x.extractTemplate(&c.Template)
	case *ServerName:
		return x.extractPattern(indexedAttribute{kind: attrServerName}, &c.Pattern)
	case *FilterStateIs:
		return x.extractPattern(indexedAttribute{kind: attrFilterState, name: c.Key}, &c.Pattern)
	case *Authenticated:
		if c.Pattern == nil {
			return nil
		}
		return x.extractPattern(indexedAttribute{kind: attrPeerCertificateName}, c.Pattern)
	case *Certificate:
		if c.Names == AnyName || c.Joined || c.Host != "" {
			return nil
		}
		return x.extractPattern(indexedAttribute{kind: attrPeerCertificateName}, &c.Pattern)
	case *MetadataIs:
		if c.Invert {
			return nil
		}
		return x.extractMetadata(c, c.Value, true)
	case *IP:
		return x.singleCondition(indexedAttribute{kind: attrIPAddress, ipAddressKind: c.Of}, keyCIDR,
			encodeCIDR(c.Range))
	case *DestinationPort:
		if c.To != c.From+1 || c.From > 65535 {
			return nil
		}
		return x.singleCondition(indexedAttribute{kind: attrPort}, keyPort,
			string([]byte{byte(c.From >> 8), byte(c.From)}))
	}
	return nil
}

// extractAnd returns necessary conditions, such as "the path is /a", for an
// [And] clause with the operands parts to match. The result is the
// concatenation of the conditions of all operands, truncated to
// maxIndexedConditionsPerClause. The policy index uses the conditions as lookup
// keys.
func (x *keyExtractor) extractAnd(parts []Clause) []indexCondition {
	var all []indexCondition
	for _, part := range parts {
		some := x.extractFromClause(part)
		if all == nil {
			all = some
		} else if len(some) > 0 {
			all = append(all, some...) // copies, as arena slices are full
		}
	}
	return all[:min(len(all), maxIndexedConditionsPerClause)]
}

// extractOr returns necessary conditions for an [Or] clause to match, which the
// policy index uses as lookup keys. For example, "GET /a or POST /b" yields two
// conditions: "the method is GET or POST" and "the path is /a or /b". There is
// one condition for each attribute that all operands test.
//
// The clause has n operands, and the callback part(i) returns the conditions of
// operand i.
func (x *keyExtractor) extractOr(n int, part func(i int) []indexCondition) []indexCondition {
	if n == 0 {
		return x.newConditionFromKeys(nil)
	}
	if n == 1 {
		return part(0)
	}
	parts := make([][]indexCondition, n)
	for i := range n {
		parts[i] = part(i)
		if len(parts[i]) == 0 {
			return nil
		}
	}
	var all []indexCondition
	for i := range parts[0] {
		attr := parts[0][i].attribute
		if attr == multipleAttributesSentinel || (i > 0 && hasConditionOnAttribute(parts[0][:i], attr)) {
			continue
		}
		if c, ok := x.mergeOr(parts, attr); ok {
			all = append(all, c)
		}
	}
	if all == nil {
		c, _ := x.mergeOr(parts, multipleAttributesSentinel)
		all = append(all, c)
	}
	return all
}

func hasConditionOnAttribute(conditions []indexCondition, attr int32) bool {
	for i := range conditions {
		if conditions[i].attribute == attr {
			return true
		}
	}
	return false
}

// mergeOr merges the conditions of the operands of an [Or] clause into one
// condition for the policy index. For example, "path is /a" and "path is /b"
// become "path is /a or /b".
//
// parts[i] lists the conditions of operand i, and the most selective one is
// used. Only conditions on the attribute attr are eligible, unless attr is
// multipleAttributesSentinel. The function returns false if some operand has no
// eligible condition. An operand that never matches adds nothing to the result.
func (x *keyExtractor) mergeOr(parts [][]indexCondition, attr int32) (indexCondition, bool) {
	chosen := make([]*indexCondition, len(parts))
	n := 0
	for i, conditions := range parts {
		for j := range conditions {
			c := &conditions[j]
			if attr != multipleAttributesSentinel && c.attribute != attr && len(c.anyOfKeys) > 0 {
				continue
			}
			if chosen[i] == nil || x.estimateSelectivity(c) < x.estimateSelectivity(chosen[i]) {
				chosen[i] = c
			}
		}
		if chosen[i] == nil {
			return indexCondition{}, false
		}
		n += len(chosen[i].anyOfKeys)
	}
	keys := x.arenaForKeys.alloc(n)[:0]
	for _, c := range chosen {
		keys = append(keys, c.anyOfKeys...)
	}
	return newIndexableCondition(dedupeAdjacentKeys(keys)), true
}

// dedupeAdjacentKeys removes consecutive duplicates from a list of index keys.
// They occur when a regular expression expands to several wildcard patterns
// that have the same key, such as the same prefix.
func dedupeAdjacentKeys(keys []policyLookupKey) []policyLookupKey {
	distinct := keys[:0]
	for i := range keys {
		if i == 0 || keys[i] != distinct[len(distinct)-1] {
			distinct = append(distinct, keys[i])
		}
	}
	return distinct
}

// estimateSelectivity returns a score for how few requests are likely to meet
// the condition c. A lower score means fewer requests, and therefore a better
// key for the policy index. From low to high, the order is: exact identities
// and paths, namespaces, prefixes and suffixes, ports and methods.
func (x *keyExtractor) estimateSelectivity(c *indexCondition) int {
	worst := 0
	for i := range c.anyOfKeys {
		k := &c.anyOfKeys[i]
		rank := [...]int{
			keyExact:            0,
			keyExactIgnoreCase:  1,
			keyCIDR:             3,
			keyPrefix:           4,
			keyPrefixIgnoreCase: 4,
			keySuffix:           5,
			keySuffixIgnoreCase: 5,
			keyPort:             8,
		}[k.matchType]
		a := &x.attributesSeen[k.attributeIndex]
		switch {
		case a.kind == attrNamespace || a.kind == attrServiceAccount:
			rank = 2
		case a.kind == attrHeader && a.name == ":method":
			rank = 9
		}
		worst = max(worst, rank)
	}
	return worst
}

// singleCondition returns a one-element list with a condition for the policy
// index, such as "the path starts with /api". In that example, a is the request
// attribute ("path"), test is the comparison ("starts with"), and text is the
// value ("/api"). The result is nil if adding a would exceed the limit on
// distinct attributes.
func (x *keyExtractor) singleCondition(a indexedAttribute, test keyComparisonKind, text string) []indexCondition {
	id := requestAttributeID{a.kind, a.ipAddressKind, a.name}
	n, ok := x.attributeIndexes[id]
	if !ok {
		if len(x.attributesSeen) > 1<<15 {
			return nil // far more than are ever indexed
		}
		n = uint16(len(x.attributesSeen))
		x.attributeIndexes[id] = n
		x.attributesSeen = append(x.attributesSeen, a)
		x.keyCounts = append(x.keyCounts, 0)
	}
	x.keyCounts[n]++
	keys := x.arenaForKeys.alloc(1)
	keys[0] = policyLookupKey{
		attributeValue: text,
		hash:           hashKey(text, uint32(n)<<8|uint32(test)),
		attributeIndex: n,
		matchType:      test,
	}
	return x.newConditionFromKeys(keys)
}

// hashKey returns a seeded FNV-1a hash of text. The index builder uses the hash
// only to estimate how many policies require the same value. A collision
// therefore only inflates that estimate.
func hashKey(text string, seed uint32) uint32 {
	h := 2166136261 ^ seed
	for i := range len(text) {
		h = (h ^ uint32(text[i])) * 16777619
	}
	return h ^ h>>15
}

func (x *keyExtractor) extractPattern(a indexedAttribute, p *Pattern) []indexCondition {
	exactly := keyExact
	begins := keyPrefix
	ends := keySuffix
	if p.ignoreCase {
		exactly = keyExactIgnoreCase
		begins = keyPrefixIgnoreCase
		ends = keySuffixIgnoreCase
	}
	switch p.matchOp {
	case opExact:
		if p.ignoreCase && len(p.textToMatch) > maxFoldedBytes {
			return x.singleCondition(a, begins, p.textToMatch)
		}
		return x.singleCondition(a, exactly, p.textToMatch)
	case opPrefix:
		return x.affixCondition(a, begins, p.textToMatch)
	case opSuffix:
		return x.affixCondition(a, ends, p.textToMatch)
	case opRegex:
		if p.regex.re != nil {
			return x.affixCondition(a, keyPrefix, p.regex.literalPrefix)
		}
		return x.extractOr(len(p.regex.globs), func(i int) []indexCondition {
			return x.extractFromGlob(a, &p.regex.globs[i])
		})
	}
	return nil
}

// affixCondition returns a condition for the policy index: "the request
// attribute a starts with text" or "ends with text". test selects between the
// two. The result is nil if text is empty, because every value would meet the
// condition.
func (x *keyExtractor) affixCondition(a indexedAttribute, test keyComparisonKind, text string) []indexCondition {
	if text == "" {
		return nil
	}
	return x.singleCondition(a, test, text)
}

// extractFromGlob returns necessary conditions for the request attribute a to
// match the wildcard pattern g. The policy index uses them as lookup keys. For
// example, /api/*.json requires the prefix /api/ and the suffix .json.
//
// A pattern for a SPIFFE identity can also require a namespace or a service
// account. istiod generates such patterns: .*/ns/shop/.* and
// spiffe://.+/ns/shop/(.+/|)sa/web(/.+)?. These two conditions are extracted
// only if a is filter state, whose values are read from certificates. A path is
// controlled by the client and could contain /ns/ ten thousand times.
func (x *keyExtractor) extractFromGlob(a indexedAttribute, g *glob) []indexCondition {
	last := len(g.literals) - 1
	if last == 0 {
		return x.singleCondition(a, keyExact, g.literals[0])
	}
	all := append(x.affixCondition(a, keyPrefix, g.literals[0]),
		x.affixCondition(a, keySuffix, g.literals[last])...)
	if a.kind != attrFilterState {
		return all
	}
	for _, part := range []struct {
		kind   requestAttributeKind
		marker string
	}{{attrNamespace, spiffeNamespaceMarker}, {attrServiceAccount, spiffeServiceAccountMarker}} {
		for i, literal := range g.literals {
			if segment, ok := findPathSegmentAfter(literal, part.marker, i == last); ok {
				all = append(all,
					x.singleCondition(indexedAttribute{kind: part.kind, name: a.name},
						keyExact, segment)...)
				break
			}
		}
	}
	return all
}

// findPathSegmentAfter returns the first complete path segment after marker in
// literal. For example, it returns "shop" for the literal "/ns/shop/sa" and the
// marker "/ns/". It returns false if there is no such segment.
//
// The literal is a fixed part of a wildcard pattern, so a wildcard may continue
// its last segment. That segment counts as complete only if endsValue is true,
// which means that the pattern ends with literal.
func findPathSegmentAfter(literal, marker string, endsValue bool) (string, bool) {
	for at := strings.Index(literal, marker); at >= 0; {
		segment, rest := pathSegmentAfterMarker(literal[at:], marker)
		if endsValue || 1+len(segment) < len(rest) {
			return segment, true
		}
		literal = rest
		at = strings.Index(literal, marker)
	}
	return "", false
}

func (x *keyExtractor) valuesRequiredByURITemplate(t *Template) []indexCondition {
	a := indexedAttribute{kind: attrPath}
	if len(t.pathPrefixTokens) == 1 && !t.multiSegment && t.literalSuffix == "" {
		return x.singleCondition(a, keyExact, t.pathPrefixTokens[0])
	}
	// t.head always starts with a slash.
	return append(x.affixCondition(a, keyPrefix, t.pathPrefixTokens[0]),
		x.affixCondition(a, keySuffix, t.literalSuffix)...)
}

// extractMetadata returns lookup keys for the policy index from a test on
// metadata, such as a JWT claim. The keys are the strings that the metadata
// value must have to pass the test t. The clause m specifies where the value is
// stored.
//
// Only a string or a list of strings can be looked up, so a test on a nested
// list yields no keys. topLevel is false if t applies to an element of a list.
func (x *keyExtractor) extractMetadata(m *MetadataIs, t ValueTest, topLevel bool) []indexCondition {
	switch t := t.(type) {
	case *ValueString:
		return x.extractPattern(indexedAttribute{
			kind:                   attrMetadata,
			ipAddressKind:          Address(m.From),
			name:                   metadataAttributeName(m),
			clauseWithMetadataPath: m,
		}, &t.Pattern)
	case *ValueListHas:
		if topLevel {
			return x.extractMetadata(m, t.Element, false)
		}
	case ValueAnyOf:
		return x.extractOr(len(t), func(i int) []indexCondition {
			return x.extractMetadata(m, t[i], topLevel)
		})
	}
	return nil
}

// metadataAttributeName returns a name that uniquely identifies the filter and
// path of the metadata value that m tests.
func metadataAttributeName(m *MetadataIs) string {
	name := strconv.AppendQuote(nil, m.Filter)
	for _, part := range m.Path {
		name = strconv.AppendQuote(append(name, ' '), part)
	}
	return string(name)
}
