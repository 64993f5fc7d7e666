package authz

import (
	"cmp"
	"math/bits"
	"slices"
	"unsafe"
)

// These thresholds mark the sizes at which an index becomes faster than a
// linear scan, as measured by BenchmarkCrossover. A lookup costs as much as
// evaluating a few policies, so smaller sets and smaller groups under one key
// are scanned linearly. An alternative of an Or is cheaper to evaluate than a
// policy, so its threshold is higher.
const (
	minIndexedPolicies     = 6
	minIndexedOrOperands   = 10
	maxLinearScanGroupSize = 6
)

// A policyIndexBuilder builds all indexes of one policy set.
type policyIndexBuilder struct {
	minPoliciesToIndex, minOrOperandsToIndex int

	lookupKeyExtractor *policyLookupKeyExtractor
	indexesToPopulate  []*policyLookupIndex
	// requiredValuesPerIndex[i][j] lists the conditions that are necessary for
	// member j of indexes[i] to match.
	requiredValuesPerIndex [][][]requiredAttributeValues
	// attributeCacheSlots maps each of the extractor's attributes to its index
	// in PolicySet.indexedRequestAttributes, or to -1 if the attribute is not
	// indexed.
	attributeCacheSlots []int8
}

// buildIndex builds an index of the set's policies if there are at least
// minPolicies of them. It also builds an index for every Or that has at least
// minAlternatives alternatives.
func (s *PolicySet) buildIndex(minPolicies, minAlternatives int) {
	b := &policyIndexBuilder{
		minPoliciesToIndex: minPolicies, minOrOperandsToIndex: minAlternatives,
		lookupKeyExtractor: newIndexKeyExtractor(),
	}
	for i := range s.policies {
		p := &s.policies[i]
		p.permissions, p.principals = b.addIndexesToLargeOrClauses(p.permissions),
			b.addIndexesToLargeOrClauses(p.principals)
	}
	if len(s.policies) >= b.minPoliciesToIndex {
		s.index = &policyLookupIndex{policies: s.policies}
		whole := make(And, 2)
		b.queueIndexForPopulation(s.index, len(s.policies), func(i int) []requiredAttributeValues {
			whole[0], whole[1] = s.policies[i].permissions, s.policies[i].principals
			return b.lookupKeyExtractor.valuesRequiredByAndClause(whole)
		})
	}
	if b.indexesToPopulate == nil {
		return
	}
	s.indexedRequestAttributes = b.chooseIndexedAttributes()
	for i, x := range b.indexesToPopulate {
		b.buildLookupTree(x, b.requiredValuesPerIndex[i])
	}
}

// addIndexesToLargeOrClauses builds a lookup index for every [Or] clause in c
// that has many operands, and replaces that clause with an indexedOrClause. It
// returns the updated clause. The clause c is modified in place, which is safe
// because the policy set owns its clauses.
func (b *policyIndexBuilder) addIndexesToLargeOrClauses(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = b.addIndexesToLargeOrClauses(c[i])
		}
	case Or:
		for i := range c {
			c[i] = b.addIndexesToLargeOrClauses(c[i])
		}
		if len(c) >= b.minOrOperandsToIndex {
			x := &policyLookupIndex{orClauseOperands: c}
			b.queueIndexForPopulation(x, len(c), func(i int) []requiredAttributeValues {
				return b.lookupKeyExtractor.valuesRequiredByClause(c[i])
			})
			return &indexedOrClause{c, x}
		}
	case *Not:
		c.Clause = b.addIndexesToLargeOrClauses(c.Clause)
	}
	return c
}

func (b *policyIndexBuilder) queueIndexForPopulation(
	x *policyLookupIndex, n int, read func(i int) []requiredAttributeValues,
) {
	all := make([][]requiredAttributeValues, n)
	for i := range all {
		all[i] = read(i)
	}
	b.indexesToPopulate, b.requiredValuesPerIndex = append(b.indexesToPopulate, x),
		append(b.requiredValuesPerIndex, all)
}

// chooseIndexedAttributes returns the request attributes that the policies test
// most frequently, up to maxIndexedAttributes. It records the position of each
// chosen attribute in b.attributeCacheSlots.
func (b *policyIndexBuilder) chooseIndexedAttributes() []indexedRequestAttribute {
	order := make([]int, len(b.lookupKeyExtractor.attributes))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Compare(b.lookupKeyExtractor.keyCountByRequestAttribute[j],
			b.lookupKeyExtractor.keyCountByRequestAttribute[i])
	})
	b.attributeCacheSlots = make([]int8, len(order))
	for i := range b.attributeCacheSlots {
		b.attributeCacheSlots[i] = -1
	}
	chosen := make([]indexedRequestAttribute, 0, maxIndexedAttributes)
	for _, i := range order[:min(len(order), maxIndexedAttributes)] {
		b.attributeCacheSlots[i] = int8(len(chosen))
		chosen = append(chosen, b.lookupKeyExtractor.attributes[i])
	}
	return chosen
}

// A policyBeingIndexed identifies a policy that is being added to a lookup
// index. It also records which of the policy's conditions the index has already
// used. The operands of a large [Or] clause are indexed in the same way, and
// each is treated as a policy.
type policyBeingIndexed struct {
	evaluationOrder          int32
	alreadyIndexedValuesMask uint32 // bit mask of conditions already split on
}

// A policyIndexTreeBuilder builds a tree of lookup tables that quickly finds
// the policies that may match a request. It first groups the policies by a
// value that they require, such as their path. It then subdivides large groups
// by another attribute, such as the principal, starting with the largest group.
// The operands of an [Or] clause can be indexed in the same way.
//
// Subdividing may at most double the number of lookup keys. An index therefore
// never has more than two entries per policy clause.
type policyIndexTreeBuilder struct {
	*policyLookupIndex
	attributeCacheSlots      []int8
	requiredValuesPerPolicy  [][]requiredAttributeValues
	keyFrequencySketch       []uint32 // two hashed rows; see countMinSketchSlots
	keyHashMask              uint32
	remainingLookupKeyBudget int
	oversizedPolicyGroups    []oversizedPolicyGroup // groups that still need splitting
	policyListAllocator      sliceArena[int32]
}

// An oversizedPolicyGroup is a pending work item of the index builder. It holds
// policies that all require the same value, such as the same path, and that are
// too many to evaluate one by one. The builder will subdivide them by another
// request attribute. Several values share one group if they lead to the same
// policies. In the index of an [Or] clause, the group holds operands instead of
// policies.
type oversizedPolicyGroup struct {
	refsToThisGroup []policyOrGroupRef
	policies        []policyBeingIndexed
}

func (b *policyIndexBuilder) buildLookupTree(x *policyLookupIndex, reads [][]requiredAttributeValues) {
	w := &policyIndexTreeBuilder{
		policyLookupIndex: x, attributeCacheSlots: b.attributeCacheSlots, requiredValuesPerPolicy: reads,
	}
	all := make([]policyBeingIndexed, len(reads))
	for i := range all {
		all[i].evaluationOrder = int32(i)
	}
	keys := w.countLookupKeysOfPolicies(all)
	w.keyFrequencySketch = make([]uint32, 2*countMinSketchWidth(keys))
	w.remainingLookupKeyBudget = keys + len(reads)
	x.root = w.buildNode(all)
	for len(w.oversizedPolicyGroups) > 0 {
		groups := w.oversizedPolicyGroups
		w.oversizedPolicyGroups = nil
		slices.SortStableFunc(groups, func(a, b oversizedPolicyGroup) int {
			return cmp.Compare(len(b.policies), len(a.policies))
		})
		for _, g := range groups {
			if w.remainingLookupKeyBudget <= 0 {
				continue
			}
			n := w.buildNode(g.policies)
			for _, e := range g.refsToThisGroup {
				w.policyGroups[^e].childNode, w.policyGroups[^e].sortedPolicyIndexes = n, nil
			}
		}
	}
	x.policyGroups = slices.Clone(x.policyGroups)
}

func (w *policyIndexTreeBuilder) countLookupKeysOfPolicies(candidates []policyBeingIndexed) int {
	n := 0
	for _, c := range candidates {
		for _, condition := range w.requiredValuesPerPolicy[c.evaluationOrder] {
			n += len(condition.acceptedValues)
		}
	}
	return n
}

// countMinSketchWidth returns the width of the count-min sketch that estimates
// how often each index key occurs. The argument keys is the number of keys to
// count. The result is a power of two that is large enough to make collisions
// rare. The width is capped, so collisions increase above half a million keys.
func countMinSketchWidth(keys int) int { return 1 << bits.Len(uint(min(2*keys, 1<<20-1))) }

// buildNode returns one node of the policy index, with lookup tables that map
// request attribute values to the given policies. Each policy is stored under
// the attribute that best distinguishes it from the others. For example,
// policies that all require the same principal but different paths are stored
// by path. If a policy accepts several values of an attribute, the most widely
// shared value determines how well that attribute distinguishes it.
func (w *policyIndexTreeBuilder) buildNode(candidates []policyBeingIndexed) *policyLookupTreeNode {
	w.countKeyFrequencies(candidates)
	n := &policyLookupTreeNode{}
	chosen := make([]int8, len(candidates))
	sizes := map[attributeAndMatchType]int{}
	for i, c := range candidates {
		chosen[i] = w.mostSelectiveCondition(c)
		if chosen[i] < 0 {
			n.policiesToScanLinearly = append(n.policiesToScanLinearly, c.evaluationOrder)
			continue
		}
		candidates[i].alreadyIndexedValuesMask |= 1 << chosen[i]
		for _, k := range w.requiredValuesPerPolicy[c.evaluationOrder][chosen[i]].acceptedValues {
			sizes[w.attributeAndMatchTypeOf(&k)]++
		}
	}
	n.policiesToScanLinearly = slices.Clone(n.policiesToScanLinearly)

	tables := make(map[attributeAndMatchType]*policyLookupTable, len(sizes))
	keys := make(map[attributeAndMatchType]map[string]policyOrGroupRef, len(sizes))
	for id, size := range sizes {
		tables[id], keys[id] = &policyLookupTable{
			requestAttributeIndex: id.requestAttributeIndex, matchType: id.matchType, minPolicyIndex: -1,
		},
			make(map[string]policyOrGroupRef, size)
	}
	firstGroup := len(w.policyGroups)
	for i, c := range candidates {
		if chosen[i] < 0 {
			continue
		}
		for _, k := range w.requiredValuesPerPolicy[c.evaluationOrder][chosen[i]].acceptedValues {
			id := w.attributeAndMatchTypeOf(&k)
			if t := tables[id]; t.minPolicyIndex < 0 {
				t.minPolicyIndex = c.evaluationOrder
			}
			w.addPolicyToLookupTable(keys[id], k.attributeValue, c.evaluationOrder)
			w.remainingLookupKeyBudget--
		}
	}
	w.finalizeNewPolicyGroups(firstGroup, candidates)
	n.lookupTables = make([]policyLookupTable, 0, len(tables))
	for id, t := range tables {
		t.populateFromMap(keys[id])
		n.lookupTables = append(n.lookupTables, *t)
	}
	// Sort the tables by their first member, because an early match lets the
	// search skip later tables.
	slices.SortFunc(n.lookupTables, func(a, b policyLookupTable) int {
		return cmp.Or(cmp.Compare(a.minPolicyIndex, b.minPolicyIndex),
			cmp.Compare(a.requestAttributeIndex, b.requestAttributeIndex),
			cmp.Compare(a.matchType, b.matchType))
	})
	return n
}

// countKeyFrequencies counts how many of the given policies require each
// attribute value, such as the path /api. It stores the counts in
// w.keyFrequencySketch. Conditions that a higher level of the index tree
// already looks up are not counted.
func (w *policyIndexTreeBuilder) countKeyFrequencies(candidates []policyBeingIndexed) {
	w.keyHashMask = uint32(countMinSketchWidth(w.countLookupKeysOfPolicies(candidates))) - 1
	clear(w.keyFrequencySketch[:2*(w.keyHashMask+1)])
	for _, c := range candidates {
		for i, condition := range w.requiredValuesPerPolicy[c.evaluationOrder] {
			if c.alreadyIndexedValuesMask&(1<<i) != 0 {
				continue
			}
			for j := range condition.acceptedValues {
				one, two := w.countMinSketchSlots(condition.acceptedValues[j].hash)
				w.keyFrequencySketch[one]++
				w.keyFrequencySketch[two]++
			}
		}
	}
}

// countMinSketchSlots maps the hash of an index key to two positions in
// w.keyFrequencySketch. Both counters are incremented for each occurrence of
// the key, and the smaller one estimates the key's frequency (a count-min
// sketch). Collisions inflate the estimate only if they affect both counters,
// which is unlikely.
func (w *policyIndexTreeBuilder) countMinSketchSlots(hash uint32) (one, two uint32) {
	const golden = 0x9e3779b1 // 2^32/golden ratio; spreads close hashes
	return hash & w.keyHashMask, w.keyHashMask + 1 + (hash*golden>>8)&w.keyHashMask
}

// mostSelectiveCondition chooses the condition under which the policy c is
// stored in the index, such as "path is /a" or "principal is X". It prefers the
// condition that the fewest other policies share. The result is an index into
// the policy's list of conditions, or -1 if no usable condition is left. In the
// index of an [Or] clause, c is an operand instead of a policy.
func (w *policyIndexTreeBuilder) mostSelectiveCondition(c policyBeingIndexed) int8 {
	best, rarest := -1, uint32(0)
	conditions := w.requiredValuesPerPolicy[c.evaluationOrder]
	for i := range conditions {
		if c.alreadyIndexedValuesMask&(1<<i) != 0 {
			continue
		}
		most, ok := w.maxPoliciesSharingAKey(conditions[i].acceptedValues)
		if !ok {
			continue
		}
		if best >= 0 {
			// While at most three members share a key, prefer a cheaper lookup
			// to a rarer key.
			const few = maxLinearScanGroupSize / 2
			a, b := conditions[i].acceptedValues, conditions[best].acceptedValues
			if cmp.Or(
				cmp.Compare(max(most, few), max(rarest, few)),
				cmp.Compare(matchTypeOfFirstLookupKey(a), matchTypeOfFirstLookupKey(b)),
				cmp.Compare(most, rarest), cmp.Compare(len(a), len(b)),
			) >= 0 {
				continue
			}
		}
		best, rarest = i, most
	}
	return int8(best)
}

func matchTypeOfFirstLookupKey(keys []policyLookupKey) lookupMatchType {
	if len(keys) == 0 {
		return keyExact
	}
	return keys[0].matchType
}

// maxPoliciesSharingAKey returns the highest frequency among keys. A key is an
// attribute value such as the path /api, and its frequency is the estimated
// number of policies that require the value. The result ok is false if any key
// belongs to a request attribute that is not indexed.
func (w *policyIndexTreeBuilder) maxPoliciesSharingAKey(keys []policyLookupKey) (most uint32, ok bool) {
	for i := range keys {
		if w.attributeCacheSlots[keys[i].attributeIndex] < 0 {
			return 0, false
		}
		one, two := w.countMinSketchSlots(keys[i].hash)
		most = max(most, min(w.keyFrequencySketch[one], w.keyFrequencySketch[two]))
	}
	return most, true
}

type attributeAndMatchType struct {
	requestAttributeIndex uint8
	matchType             lookupMatchType
}

func (w *policyIndexTreeBuilder) attributeAndMatchTypeOf(k *policyLookupKey) attributeAndMatchType {
	return attributeAndMatchType{uint8(w.attributeCacheSlots[k.attributeIndex]), k.matchType}
}

// addPolicyToLookupTable adds a policy to keys[text], the index entry for the
// attribute value text. The argument position is the policy's index in the list
// of policies, or an operand's index in an [Or] clause. Policies must be added
// in ascending order of position.
func (w *policyIndexTreeBuilder) addPolicyToLookupTable(keys map[string]policyOrGroupRef, text string, position int32) {
	to, ok := keys[text]
	switch {
	case !ok:
		keys[text] = policyOrGroupRef(position)
	case to < 0:
		// A member may have the same key twice.
		if g := &w.policyGroups[^to]; g.sortedPolicyIndexes[len(g.sortedPolicyIndexes)-1] != position {
			g.sortedPolicyIndexes = append(g.sortedPolicyIndexes, position)
		}
	case to != policyOrGroupRef(position):
		w.policyGroups = append(w.policyGroups, policiesSharingLookupKey{int32(to), []int32{int32(to), position}, nil})
		keys[text] = ^policyOrGroupRef(len(w.policyGroups) - 1)
	}
}

// finalizeNewPolicyGroups post-processes w.policyGroups[from:] after an index
// node has been built. Each group lists the policies that require one attribute
// value, such as one path.
//
// Every list is copied to a slice without spare capacity. A list that is too
// long to evaluate one by one is also queued, to be subdivided later by another
// attribute. Identical lists share one queue entry.
func (w *policyIndexTreeBuilder) finalizeNewPolicyGroups(from int, candidates []policyBeingIndexed) {
	same := map[string]int{} // member list to index in oversizedPolicyGroups
	for i := from; i < len(w.policyGroups); i++ {
		g := &w.policyGroups[i]
		packed := w.policyListAllocator.alloc(len(g.sortedPolicyIndexes))
		copy(packed, g.sortedPolicyIndexes)
		g.sortedPolicyIndexes = packed
		if len(packed) <= maxLinearScanGroupSize {
			continue
		}
		name := string(unsafe.Slice((*byte)(unsafe.Pointer(&packed[0])), 4*len(packed)))
		if position, ok := same[name]; ok {
			p := &w.oversizedPolicyGroups[position]
			p.refsToThisGroup = append(p.refsToThisGroup, ^policyOrGroupRef(i))
			g.sortedPolicyIndexes = w.policyGroups[^p.refsToThisGroup[0]].sortedPolicyIndexes
			continue
		}
		same[name] = len(w.oversizedPolicyGroups)
		w.oversizedPolicyGroups = append(w.oversizedPolicyGroups,
			oversizedPolicyGroup{
				[]policyOrGroupRef{^policyOrGroupRef(i)}, selectPoliciesByPosition(candidates, packed),
			})
	}
}

// selectPoliciesByPosition returns the subset of candidates whose
// evaluationOrder field appears in positions. That field is the policy's index
// in the full list of policies. Both slices must be sorted by that index.
func selectPoliciesByPosition(candidates []policyBeingIndexed, positions []int32) []policyBeingIndexed {
	some := make([]policyBeingIndexed, 0, len(positions))
	for _, position := range positions {
		i, _ := slices.BinarySearchFunc(candidates, position, func(c policyBeingIndexed, position int32) int {
			return cmp.Compare(c.evaluationOrder, position)
		})
		some = append(some, candidates[i])
	}
	return some
}

// populateFromMap fills the table from keys, which maps attribute values to the
// policies that require them. It chooses the data structure by the table's kind
// of comparison: exact, prefix, suffix, CIDR range or port.
func (t *policyLookupTable) populateFromMap(keys map[string]policyOrGroupRef) {
	switch t.matchType {
	case keyExact, keyExactIgnoreCase:
		t.entriesByExactKey = keys
		for text := range keys {
			t.maxKeyLength = max(t.maxKeyLength, len(text))
		}
	case keyPrefix, keyPrefixIgnoreCase:
		t.policiesByPrefixOrSuffix = newPrefixTable(keys, t.matchType == keyPrefixIgnoreCase, false)
	case keySuffix, keySuffixIgnoreCase:
		t.policiesByPrefixOrSuffix = newPrefixTable(keys, t.matchType == keySuffixIgnoreCase, true)
	case keyCIDR:
		t.cidrRanges = newCIDRTable(keys)
	case keyPort:
		t.entriesByPort = make(map[uint16]policyOrGroupRef, len(keys))
		for text, to := range keys {
			t.entriesByPort[uint16(text[0])<<8|uint16(text[1])] = to
		}
	}
}
