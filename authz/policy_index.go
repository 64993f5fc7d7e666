package authz

import "net/netip"

// A matchIndex finds the first member of a long list that matches a request.
// The members are either the policies of a set or the alternatives of an Or.
// See "Indexing of large sets" in the package documentation.
//
// An index only selects candidates. Each candidate is evaluated in full, and a
// member that is not selected cannot match.
type policyLookupIndex struct {
	policies         []compiledPolicy // either this or alternatives is set
	orClauseOperands []Clause
	root             *policyLookupTreeNode
	policyGroups     []policiesSharingLookupKey
}

// An indexNode is a node in the lookup tree of a policy index. It groups
// policies (or the operands of an Or clause) by attribute values, such as
// paths, that a request must have to match them.
type policyLookupTreeNode struct {
	lookupTables           []policyLookupTable
	policiesToScanLinearly []int32 // members without a usable key, in order
}

// An indexLookupTable is a table of a policy index. It maps values of one
// request attribute, such as exact paths, to the policies or Or alternatives
// that require those values. All keys of a table use the same kind of
// comparison, such as exact or prefix.
type policyLookupTable struct {
	requestAttributeIndex uint8 // index into PolicySet.indexedAttributes
	matchType             lookupMatchType
	minPolicyIndex        int32 // lowest member position in the table
	// maxKeyLength is the length of the longest key in entriesByExactKey.
	// Longer values are not looked up.
	maxKeyLength int

	entriesByExactKey        map[string]policyOrGroupRef // for keyExact and keyExactIgnoreCase
	policiesByPrefixOrSuffix *prefixOrSuffixTable        // for prefix and suffix keys
	cidrRanges               *cidrTable                  // for keyCIDR
	entriesByPort            map[uint16]policyOrGroupRef // for keyPort
}

// An indexEntry is the result of looking up one attribute value in a policy
// index. It identifies the policies or Or alternatives that require the value.
// A non-negative entry is the position of a single policy or alternative. A
// negative entry e refers to the group at matchIndex.policyGroups[^e].
type policyOrGroupRef int32

// An indexedPolicyGroup holds the policies or Or alternatives that require the
// same attribute value, such as the same path. A small group is a plain list. A
// large group is partitioned again by a child node of the index.
type policiesSharingLookupKey struct {
	minPolicyIndex      int32
	sortedPolicyIndexes []int32 // in ascending order
	childNode           *policyLookupTreeNode
}

// maxCaseInsensitiveKeyLength is the maximum length in bytes of a
// case-insensitive exact key. The longest host name has 253 bytes.
const maxCaseInsensitiveLookupBytes = 256

// firstMatch returns the position of the first indexed policy or Or alternative
// that matches the request. If none matches, it returns their total number.
//
// Multiple values of one attribute, such as the lines of a header, can lead to
// the same policies repeatedly, and the effect multiplies across attributes. A
// client must not be able to make the index slower than a linear scan.
// Therefore, once the search has cost twice as much as a linear scan,
// firstMatch falls back to evaluating all policies or alternatives in order.
func (x *policyLookupIndex) firstMatch(e *requestEvaluator, r matchCertainty) int32 {
	end := int32(max(len(x.policies), len(x.orClauseOperands)))
	outer := e.remainingIndexSearchSteps
	e.remainingIndexSearchSteps = 2 * int(end)
	bestPosition := x.searchNode(e, x.root, end, r)
	if e.remainingIndexSearchSteps < 0 {
		for position := range bestPosition {
			if x.nthPolicyMatchesRequest(e, position, r) {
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
func (x *policyLookupIndex) searchNode(e *requestEvaluator, n *policyLookupTreeNode, bestPosition int32, r matchCertainty) int32 {
	for i := range n.lookupTables {
		if t := &n.lookupTables[i]; t.minPolicyIndex < bestPosition {
			bestPosition = x.searchTable(e, t, bestPosition, r)
		}
	}
	return x.findFirstMatchAtPositions(e, n.policiesToScanLinearly, bestPosition, r)
}

func (x *policyLookupIndex) findFirstMatchAtPositions(
	e *requestEvaluator, members []int32, bestPosition int32, r matchCertainty,
) int32 {
	for _, position := range members {
		if position >= bestPosition || e.indexSearchBudgetExhausted() {
			break
		}
		if x.nthPolicyMatchesRequest(e, position, r) {
			return position
		}
	}
	return bestPosition
}

// matchesAtPosition reports whether the request matches the policy at the given
// position in the indexed list. If x indexes an Or clause instead of policies,
// it evaluates the operand at that position under the match mode r. Policies
// ignore r and use their own mode.
func (x *policyLookupIndex) nthPolicyMatchesRequest(e *requestEvaluator, position int32, r matchCertainty) bool {
	if x.orClauseOperands != nil {
		return e.matchClause(x.orClauseOperands[position], r)
	}
	return e.matchPolicy(&x.policies[position])
}

// searchStepLimitExceeded counts one step of an index search and reports
// whether the step limit is now exceeded, in which case the search must stop.
// See matchIndex.firstMatch.
func (e *requestEvaluator) indexSearchBudgetExhausted() bool {
	e.remainingIndexSearchSteps--
	return e.remainingIndexSearchSteps < 0
}

func (x *policyLookupIndex) firstMatchInPolicyOrGroup(e *requestEvaluator, to policyOrGroupRef, bestPosition int32, r matchCertainty) int32 {
	if e.indexSearchBudgetExhausted() {
		return bestPosition
	}
	if to >= 0 {
		if int32(to) < bestPosition && x.nthPolicyMatchesRequest(e, int32(to), r) {
			return int32(to)
		}
		return bestPosition
	}
	g := &x.policyGroups[^to]
	switch {
	case g.minPolicyIndex >= bestPosition:
		return bestPosition
	case g.childNode != nil:
		return x.searchNode(e, g.childNode, bestPosition, r)
	}
	return x.findFirstMatchAtPositions(e, g.sortedPolicyIndexes, bestPosition, r)
}

func (x *policyLookupIndex) searchTable(e *requestEvaluator, t *policyLookupTable, bestPosition int32, r matchCertainty) int32 {
	switch t.matchType {
	case keyCIDR:
		return x.searchAddress(e, t, bestPosition, r)
	case keyPort:
		return x.searchPort(e, t, bestPosition, r)
	}
	v := e.attributeCache.valuesOfAttribute(e, t.requestAttributeIndex, r)
	switch v.cardinality {
	case noValue:
	case ambiguousValue:
		e.remainingIndexSearchSteps = -1 // force a linear scan; see firstMatch
	case multipleValues:
		for _, value := range v.valuesIfMultiple {
			bestPosition = x.firstMatchByStringValue(e, t, value, bestPosition, r)
		}
	default:
		bestPosition = x.firstMatchByStringValue(e, t, v.firstValue, bestPosition, r)
	}
	return bestPosition
}

func (x *policyLookupIndex) firstMatchByStringValue(
	e *requestEvaluator, t *policyLookupTable, v string, bestPosition int32, r matchCertainty,
) int32 {
	switch t.matchType {
	case keyExact:
		if len(v) <= t.maxKeyLength {
			if to, ok := t.entriesByExactKey[v]; ok {
				return x.firstMatchInPolicyOrGroup(e, to, bestPosition, r)
			}
		}
	case keyExactIgnoreCase:
		if len(v) <= t.maxKeyLength {
			var lower [maxCaseInsensitiveLookupBytes]byte
			for i := range len(v) {
				lower[i] = lowerByte(v[i])
			}
			if to, ok := t.entriesByExactKey[string(lower[:len(v)])]; ok {
				return x.firstMatchInPolicyOrGroup(e, to, bestPosition, r)
			}
		}
	default:
		for i := t.policiesByPrefixOrSuffix.longestMatch(v); i >= 0; i = t.policiesByPrefixOrSuffix.parentKeyIndexes[i] {
			bestPosition = x.firstMatchInPolicyOrGroup(e, t.policiesByPrefixOrSuffix.policiesPerKey[i], bestPosition, r)
		}
	}
	return bestPosition
}

// searchAddress looks up the request's IP address in t, a table of CIDR ranges.
// It returns the position of the earliest matching policy or Or alternative, or
// bestPosition if none precedes that position. In possibleMatch mode, an
// unknown address matches every range.
func (x *policyLookupIndex) searchAddress(e *requestEvaluator, t *policyLookupTable, bestPosition int32, r matchCertainty) int32 {
	of := e.attributeCache.attributes[t.requestAttributeIndex].whichIPAddress
	if addr := e.requestAddress(of); addr.IsValid() {
		bestPosition = x.firstMatchByIPAddress(e, t, addr, bestPosition, r)
	} else if r == possibleMatch {
		for _, to := range t.cidrRanges.policiesPerCIDR {
			bestPosition = x.firstMatchInPolicyOrGroup(e, to, bestPosition, r)
		}
	}
	if also := e.additionalRemoteIPToMatch(of, r); also.IsValid() {
		bestPosition = x.firstMatchByIPAddress(e, t, also, bestPosition, r)
	}
	return bestPosition
}

func (x *policyLookupIndex) firstMatchByIPAddress(
	e *requestEvaluator, t *policyLookupTable, addr netip.Addr, bestPosition int32, r matchCertainty,
) int32 {
	addr = addr.WithZone("")
	for i := t.cidrRanges.smallestContainingRange(addr); i >= 0; i = t.cidrRanges.parentCIDRIndexes[i] {
		bestPosition = x.firstMatchInPolicyOrGroup(e, t.cidrRanges.policiesPerCIDR[i], bestPosition, r)
	}
	if addr.Is4In6() { // may also match IPv4 ranges
		for i := t.cidrRanges.smallestContainingRange(addr.Unmap()); i >= 0; i = t.cidrRanges.parentCIDRIndexes[i] {
			bestPosition = x.firstMatchInPolicyOrGroup(e, t.cidrRanges.policiesPerCIDR[i], bestPosition, r)
		}
	}
	return bestPosition
}

// searchPort looks up the request's destination port in the table t. It returns
// the position of the earliest matching policy or Or alternative, or
// bestPosition if none precedes that position. In possibleMatch mode, an
// unknown destination matches every port.
func (x *policyLookupIndex) searchPort(e *requestEvaluator, t *policyLookupTable, bestPosition int32, r matchCertainty) int32 {
	if e.request.Destination.Addr().IsValid() {
		if to, ok := t.entriesByPort[e.request.Destination.Port()]; ok {
			bestPosition = x.firstMatchInPolicyOrGroup(e, to, bestPosition, r)
		}
	} else if r == possibleMatch {
		for _, to := range t.entriesByPort {
			bestPosition = x.firstMatchInPolicyOrGroup(e, to, bestPosition, r)
		}
	}
	return bestPosition
}

// An indexedOr is an Or with an index of its alternatives. Compile substitutes
// it for an Or with many alternatives, such as a list of ten thousand
// principals.
type indexedOrClause struct {
	Or
	operandLookupIndex *policyLookupIndex
}

func (*indexedOrClause) isClause() {}

func (c *indexedOrClause) anyOperandMatches(e *requestEvaluator, r matchCertainty) bool {
	if e.attributeCache == nil || r == possibleMatch && e.policySet.isIdentityUnknown(e.request) {
		return e.matchClause(c.Or, r)
	}
	return int(c.operandLookupIndex.firstMatch(e, r)) < len(c.Or)
}
