package authz

import "net/netip"

// A matchIndex finds the first member of a long list that matches a request.
// The members are either the policies of a set or the alternatives of an Or.
// See "Indexing of large sets" in the package documentation.
//
// An index only selects candidates. Each candidate is evaluated in full, and a
// member that is not selected cannot match.
type matchIndex struct {
	policies     []compiledPolicy // either this or alternatives is set
	orOperands   []Clause
	root         *indexNode
	policyGroups []indexedPolicyGroup
}

// An indexNode is a node in the lookup tree of a policy index. It groups
// policies (or the operands of an Or clause) by attribute values, such as
// paths, that a request must have to match them.
type indexNode struct {
	lookupTables             []indexLookupTable
	unindexedPolicyPositions []int32 // members without a usable key, in order
}

// An indexLookupTable is a table of a policy index. It maps values of one
// request attribute, such as exact paths, to the policies or Or alternatives
// that require those values. All keys of a table use the same kind of
// comparison, such as exact or prefix.
type indexLookupTable struct {
	attributeIndex       uint8 // index into PolicySet.indexedAttributes
	keyMatchKind         keyMatchKind
	lowestPolicyPosition int32 // lowest member position in the table
	// maxKeyLength is the length of the longest key in entriesByExactKey.
	// Longer values are not looked up.
	maxKeyLength int

	entriesByExactKey   map[string]indexEntry // for keyExact and keyExactIgnoreCase
	prefixOrSuffixTable *prefixTable          // for prefix and suffix keys
	cidrRanges          *cidrTable            // for keyCIDR
	entriesByPort       map[uint16]indexEntry // for keyPort
}

// An indexEntry is the result of looking up one attribute value in a policy
// index. It identifies the policies or Or alternatives that require the value.
// A non-negative entry is the position of a single policy or alternative. A
// negative entry e refers to the group at matchIndex.policyGroups[^e].
type indexEntry int32

// An indexedPolicyGroup holds the policies or Or alternatives that require the
// same attribute value, such as the same path. A small group is a plain list. A
// large group is partitioned again by a child node of the index.
type indexedPolicyGroup struct {
	lowestPolicyPosition int32
	policyPositions      []int32 // in ascending order
	childNode            *indexNode
}

// maxCaseInsensitiveKeyLength is the maximum length in bytes of a
// case-insensitive exact key. The longest host name has 253 bytes.
const maxCaseInsensitiveKeyLength = 256

// firstMatch returns the position of the first indexed policy or Or alternative
// that matches the request. If none matches, it returns their total number.
//
// Multiple values of one attribute, such as the lines of a header, can lead to
// the same policies repeatedly, and the effect multiplies across attributes. A
// client must not be able to make the index slower than a linear scan.
// Therefore, once the search has cost twice as much as a linear scan,
// firstMatch falls back to evaluating all policies or alternatives in order.
func (x *matchIndex) firstMatch(e *requestEvaluation, r matchMode) int32 {
	end := int32(max(len(x.policies), len(x.orOperands)))
	outer := e.remainingIndexSearchSteps
	e.remainingIndexSearchSteps = 2 * int(end)
	bestPosition := x.searchNode(e, x.root, end, r)
	if e.remainingIndexSearchSteps < 0 {
		for position := range bestPosition {
			if x.matchesAtPosition(e, position, r) {
				bestPosition = position
				break
			}
		}
	}
	e.remainingIndexSearchSteps = outer
	return bestPosition
}

// searchNode searches the subtree n for a matching policy or alternative whose
// position is less than bestPosition, the earliest match so far. It returns the
// lowest such position, or bestPosition if there is none.
//
// Tracking the earliest match makes it unnecessary to merge candidate lists.
// The lists are sorted, so each scan stops as soon as it reaches bestPosition.
func (x *matchIndex) searchNode(e *requestEvaluation, n *indexNode, bestPosition int32, r matchMode) int32 {
	for i := range n.lookupTables {
		if t := &n.lookupTables[i]; t.lowestPolicyPosition < bestPosition {
			bestPosition = x.searchTable(e, t, bestPosition, r)
		}
	}
	return x.findFirstMatchAtPositions(e, n.unindexedPolicyPositions, bestPosition, r)
}

func (x *matchIndex) findFirstMatchAtPositions(
	e *requestEvaluation, members []int32, bestPosition int32, r matchMode,
) int32 {
	for _, position := range members {
		if position >= bestPosition || e.searchStepLimitExceeded() {
			break
		}
		if x.matchesAtPosition(e, position, r) {
			return position
		}
	}
	return bestPosition
}

// matchesAtPosition reports whether the request matches the policy at the given
// position in the indexed list. If x indexes an Or clause instead of policies,
// it evaluates the operand at that position under the match mode r. Policies
// ignore r and use their own mode.
func (x *matchIndex) matchesAtPosition(e *requestEvaluation, position int32, r matchMode) bool {
	if x.orOperands != nil {
		return e.matchClause(x.orOperands[position], r)
	}
	return e.matchPolicy(&x.policies[position])
}

// searchStepLimitExceeded counts one step of an index search and reports
// whether the step limit is now exceeded, in which case the search must stop.
// See matchIndex.firstMatch.
func (e *requestEvaluation) searchStepLimitExceeded() bool {
	e.remainingIndexSearchSteps--
	return e.remainingIndexSearchSteps < 0
}

func (x *matchIndex) searchEntry(e *requestEvaluation, to indexEntry, bestPosition int32, r matchMode) int32 {
	if e.searchStepLimitExceeded() {
		return bestPosition
	}
	if to >= 0 {
		if int32(to) < bestPosition && x.matchesAtPosition(e, int32(to), r) {
			return int32(to)
		}
		return bestPosition
	}
	g := &x.policyGroups[^to]
	switch {
	case g.lowestPolicyPosition >= bestPosition:
		return bestPosition
	case g.childNode != nil:
		return x.searchNode(e, g.childNode, bestPosition, r)
	}
	return x.findFirstMatchAtPositions(e, g.policyPositions, bestPosition, r)
}

func (x *matchIndex) searchTable(e *requestEvaluation, t *indexLookupTable, bestPosition int32, r matchMode) int32 {
	switch t.keyMatchKind {
	case keyCIDR:
		return x.searchAddress(e, t, bestPosition, r)
	case keyPort:
		return x.searchPort(e, t, bestPosition, r)
	}
	v := e.attributeCache.valuesOfAttribute(e, t.attributeIndex, r)
	switch v.cardinality {
	case noValue:
	case ambiguousValue:
		e.remainingIndexSearchSteps = -1 // force a linear scan; see firstMatch
	case multipleValues:
		for _, value := range v.allValues {
			bestPosition = x.searchTableByString(e, t, value, bestPosition, r)
		}
	default:
		bestPosition = x.searchTableByString(e, t, v.firstValue, bestPosition, r)
	}
	return bestPosition
}

func (x *matchIndex) searchTableByString(
	e *requestEvaluation, t *indexLookupTable, v string, bestPosition int32, r matchMode,
) int32 {
	switch t.keyMatchKind {
	case keyExact:
		if len(v) <= t.maxKeyLength {
			if to, ok := t.entriesByExactKey[v]; ok {
				return x.searchEntry(e, to, bestPosition, r)
			}
		}
	case keyExactIgnoreCase:
		if len(v) <= t.maxKeyLength {
			var lower [maxCaseInsensitiveKeyLength]byte
			for i := range len(v) {
				lower[i] = lowerByte(v[i])
			}
			if to, ok := t.entriesByExactKey[string(lower[:len(v)])]; ok {
				return x.searchEntry(e, to, bestPosition, r)
			}
		}
	default:
		for i := t.prefixOrSuffixTable.longestMatch(v); i >= 0; i = t.prefixOrSuffixTable.longestPrefixKeyIndexes[i] {
			bestPosition = x.searchEntry(e, t.prefixOrSuffixTable.indexEntriesByKey[i], bestPosition, r)
		}
	}
	return bestPosition
}

// searchAddress looks up the request's IP address in t, a table of CIDR ranges.
// It returns the position of the earliest matching policy or Or alternative, or
// bestPosition if none precedes that position. In possibleMatch mode, an
// unknown address matches every range.
func (x *matchIndex) searchAddress(e *requestEvaluation, t *indexLookupTable, bestPosition int32, r matchMode) int32 {
	of := e.attributeCache.attributes[t.attributeIndex].addressSelector
	if addr := e.requestAddress(of); addr.IsValid() {
		bestPosition = x.searchCIDRRanges(e, t, addr, bestPosition, r)
	} else if r == possibleMatch {
		for _, to := range t.cidrRanges.indexEntriesByRange {
			bestPosition = x.searchEntry(e, to, bestPosition, r)
		}
	}
	if also := e.alternateClientAddress(of, r); also.IsValid() {
		bestPosition = x.searchCIDRRanges(e, t, also, bestPosition, r)
	}
	return bestPosition
}

func (x *matchIndex) searchCIDRRanges(
	e *requestEvaluation, t *indexLookupTable, addr netip.Addr, bestPosition int32, r matchMode,
) int32 {
	addr = addr.WithZone("")
	for i := t.cidrRanges.smallestContainingRange(addr); i >= 0; i = t.cidrRanges.enclosingRangeIndexes[i] {
		bestPosition = x.searchEntry(e, t.cidrRanges.indexEntriesByRange[i], bestPosition, r)
	}
	if addr.Is4In6() { // may also match IPv4 ranges
		for i := t.cidrRanges.smallestContainingRange(addr.Unmap()); i >= 0; i = t.cidrRanges.enclosingRangeIndexes[i] {
			bestPosition = x.searchEntry(e, t.cidrRanges.indexEntriesByRange[i], bestPosition, r)
		}
	}
	return bestPosition
}

// searchPort looks up the request's destination port in the table t. It returns
// the position of the earliest matching policy or Or alternative, or
// bestPosition if none precedes that position. In possibleMatch mode, an
// unknown destination matches every port.
func (x *matchIndex) searchPort(e *requestEvaluation, t *indexLookupTable, bestPosition int32, r matchMode) int32 {
	if e.request.Destination.Addr().IsValid() {
		if to, ok := t.entriesByPort[e.request.Destination.Port()]; ok {
			bestPosition = x.searchEntry(e, to, bestPosition, r)
		}
	} else if r == possibleMatch {
		for _, to := range t.entriesByPort {
			bestPosition = x.searchEntry(e, to, bestPosition, r)
		}
	}
	return bestPosition
}

// An indexedOr is an Or with an index of its alternatives. Compile substitutes
// it for an Or with many alternatives, such as a list of ten thousand
// principals.
type indexedOr struct {
	Or
	index *matchIndex
}

func (*indexedOr) isClause() {}

func (c *indexedOr) match(e *requestEvaluation, r matchMode) bool {
	if e.attributeCache == nil || r == possibleMatch && e.policySet.isIdentityUnknown(e.request) {
		return e.matchClause(c.Or, r)
	}
	return int(c.index.firstMatch(e, r)) < len(c.Or)
}
