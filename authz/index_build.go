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

// A policySetIndexer builds all indexes of one policy set.
type policySetIndexer struct {
	minPoliciesToIndex, minOrOperandsToIndex int

	keyExtractor *indexKeyExtractor
	indexes      []*matchIndex
	// matchConditionsPerIndex[i][j] lists the conditions that are necessary for
	// member j of indexes[i] to match.
	matchConditionsPerIndex [][][]indexCondition
	// indexedAttributePositions maps each of the extractor's attributes to its
	// index in PolicySet.indexedAttributes, or to -1 if the attribute is not
	// indexed.
	indexedAttributePositions []int8
}

// buildIndex builds an index of the set's policies if there are at least
// minPolicies of them. It also builds an index for every Or that has at least
// minAlternatives alternatives.
func (s *PolicySet) buildIndex(minPolicies, minAlternatives int) {
	b := &policySetIndexer{
		minPoliciesToIndex: minPolicies, minOrOperandsToIndex: minAlternatives, keyExtractor: newIndexKeyExtractor(),
	}
	for i := range s.policies {
		p := &s.policies[i]
		p.permissions, p.principals = b.indexOrClauses(p.permissions), b.indexOrClauses(p.principals)
	}
	if len(s.policies) >= b.minPoliciesToIndex {
		s.index = &matchIndex{policies: s.policies}
		whole := make(And, 2)
		b.addIndex(s.index, len(s.policies), func(i int) []indexCondition {
			whole[0], whole[1] = s.policies[i].permissions, s.policies[i].principals
			return b.keyExtractor.conditionsForAnd(whole)
		})
	}
	if b.indexes == nil {
		return
	}
	s.indexedAttributes = b.chooseIndexedAttributes()
	for i, x := range b.indexes {
		b.populateIndex(x, b.matchConditionsPerIndex[i])
	}
}

// indexOrClauses replaces every large Or in c with an indexedOr and returns the
// result. It modifies c in place, which is safe because the set owns its
// clauses.
func (b *policySetIndexer) indexOrClauses(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = b.indexOrClauses(c[i])
		}
	case Or:
		for i := range c {
			c[i] = b.indexOrClauses(c[i])
		}
		if len(c) >= b.minOrOperandsToIndex {
			x := &matchIndex{orOperands: c}
			b.addIndex(x, len(c), func(i int) []indexCondition { return b.keyExtractor.extractConditions(c[i]) })
			return &indexedOr{c, x}
		}
	case *Not:
		c.Clause = b.indexOrClauses(c.Clause)
	}
	return c
}

func (b *policySetIndexer) addIndex(x *matchIndex, n int, read func(i int) []indexCondition) {
	all := make([][]indexCondition, n)
	for i := range all {
		all[i] = read(i)
	}
	b.indexes, b.matchConditionsPerIndex = append(b.indexes, x), append(b.matchConditionsPerIndex, all)
}

// chooseIndexedAttributes returns the request attributes that the policies test
// most frequently, up to maxIndexedAttributes. It records the position of each
// chosen attribute in b.indexedAttributePositions.
func (b *policySetIndexer) chooseIndexedAttributes() []indexedAttribute {
	order := make([]int, len(b.keyExtractor.attributes))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Compare(b.keyExtractor.keyCountByAttribute[j], b.keyExtractor.keyCountByAttribute[i])
	})
	b.indexedAttributePositions = make([]int8, len(order))
	for i := range b.indexedAttributePositions {
		b.indexedAttributePositions[i] = -1
	}
	chosen := make([]indexedAttribute, 0, maxIndexedAttributes)
	for _, i := range order[:min(len(order), maxIndexedAttributes)] {
		b.indexedAttributePositions[i] = int8(len(chosen))
		chosen = append(chosen, b.keyExtractor.attributes[i])
	}
	return chosen
}

// A policyToIndex identifies a policy that is being inserted into the lookup
// tree of a policy index. In the index of a large Or clause, it identifies one
// of the Or's operands instead.
type policyToIndex struct {
	positionInList        int32
	usedConditionsBitmask uint32 // bit mask of conditions already split on
}

// A policyIndexTreeBuilder builds the lookup tree of one policy index. It
// groups policies (or the operands of an Or clause) by the attribute values
// that they require, such as a path or a principal. It then splits large groups
// by another attribute, starting with the largest.
//
// Splitting may add at most as many lookup keys as the policies require in
// total. An index therefore has at most twice as many entries as its policies
// have clauses, regardless of how they share keys.
type policyIndexTreeBuilder struct {
	*matchIndex
	indexedAttributePositions   []int8
	conditionsByPolicyOrOperand [][]indexCondition
	keyFrequencyCounters        []uint32 // two hashed rows; see keyCounterIndexes
	keyHashMask                 uint32
	remainingKeyBudget          int
	groupsToSplit               []unsplitPolicyGroup // groups that still need splitting
	policyPositionArena         sliceArena[int32]
}

// An unsplitPolicyGroup is a group of policies (or Or operands) that share an
// index key, such as a path. The group is too large to scan, so the index
// builder still has to partition it by another request attribute. If several
// keys lead to the same policies, they share one group.
type unsplitPolicyGroup struct {
	referringIndexEntries []indexEntry
	policiesToIndex       []policyToIndex
}

func (b *policySetIndexer) populateIndex(x *matchIndex, reads [][]indexCondition) {
	w := &policyIndexTreeBuilder{
		matchIndex: x, indexedAttributePositions: b.indexedAttributePositions, conditionsByPolicyOrOperand: reads,
	}
	all := make([]policyToIndex, len(reads))
	for i := range all {
		all[i].positionInList = int32(i)
	}
	keys := w.countCandidateKeys(all)
	w.keyFrequencyCounters = make([]uint32, 2*keyCounterRowSize(keys))
	w.remainingKeyBudget = keys + len(reads)
	x.root = w.buildNode(all)
	for len(w.groupsToSplit) > 0 {
		groups := w.groupsToSplit
		w.groupsToSplit = nil
		slices.SortStableFunc(groups, func(a, b unsplitPolicyGroup) int {
			return cmp.Compare(len(b.policiesToIndex), len(a.policiesToIndex))
		})
		for _, g := range groups {
			if w.remainingKeyBudget <= 0 {
				continue
			}
			n := w.buildNode(g.policiesToIndex)
			for _, e := range g.referringIndexEntries {
				w.policyGroups[^e].childNode, w.policyGroups[^e].policyPositions = n, nil
			}
		}
	}
	x.policyGroups = slices.Clone(x.policyGroups)
}

func (w *policyIndexTreeBuilder) countCandidateKeys(candidates []policyToIndex) int {
	n := 0
	for _, c := range candidates {
		for _, condition := range w.conditionsByPolicyOrOperand[c.positionInList] {
			n += len(condition.anyOfKeys)
		}
	}
	return n
}

// keyCounterRowSize returns the number of counters per row of the hash table
// that estimates key frequencies, for the given number of keys. The result is a
// power of two that is large enough for few keys to share a counter. It is
// capped, so collisions increase above half a million keys.
func keyCounterRowSize(keys int) int { return 1 << bits.Len(uint(min(2*keys, 1<<20-1))) }

// buildNode returns an index node that groups the given policies by the request
// attribute values that they require. Each policy is stored under its most
// selective requirement, which is the one whose most common value the fewest
// policies share. For example, policies that share a principal are stored by
// path, and policies that share a path are stored by principal.
func (w *policyIndexTreeBuilder) buildNode(candidates []policyToIndex) *indexNode {
	w.countKeyFrequencies(candidates)
	n := &indexNode{}
	chosen := make([]int8, len(candidates))
	sizes := map[lookupTableID]int{}
	for i, c := range candidates {
		chosen[i] = w.mostSelectiveCondition(c)
		if chosen[i] < 0 {
			n.unindexedPolicyPositions = append(n.unindexedPolicyPositions, c.positionInList)
			continue
		}
		candidates[i].usedConditionsBitmask |= 1 << chosen[i]
		for _, k := range w.conditionsByPolicyOrOperand[c.positionInList][chosen[i]].anyOfKeys {
			sizes[w.lookupTableIDForKey(&k)]++
		}
	}
	n.unindexedPolicyPositions = slices.Clone(n.unindexedPolicyPositions)

	tables := make(map[lookupTableID]*indexLookupTable, len(sizes))
	keys := make(map[lookupTableID]map[string]indexEntry, len(sizes))
	for id, size := range sizes {
		tables[id], keys[id] = &indexLookupTable{
			attributeIndex: id.attributeIndex, keyMatchKind: id.keyMatchKind, lowestPolicyPosition: -1,
		},
			make(map[string]indexEntry, size)
	}
	firstGroup := len(w.policyGroups)
	for i, c := range candidates {
		if chosen[i] < 0 {
			continue
		}
		for _, k := range w.conditionsByPolicyOrOperand[c.positionInList][chosen[i]].anyOfKeys {
			id := w.lookupTableIDForKey(&k)
			if t := tables[id]; t.lowestPolicyPosition < 0 {
				t.lowestPolicyPosition = c.positionInList
			}
			w.addPolicyUnderKey(keys[id], k.value, c.positionInList)
			w.remainingKeyBudget--
		}
	}
	w.compactAndQueuePolicyGroups(firstGroup, candidates)
	n.lookupTables = make([]indexLookupTable, 0, len(tables))
	for id, t := range tables {
		t.setKeys(keys[id])
		n.lookupTables = append(n.lookupTables, *t)
	}
	// Sort the tables by their first member, because an early match lets the
	// search skip later tables.
	slices.SortFunc(n.lookupTables, func(a, b indexLookupTable) int {
		return cmp.Or(cmp.Compare(a.lowestPolicyPosition, b.lowestPolicyPosition),
			cmp.Compare(a.attributeIndex, b.attributeIndex),
			cmp.Compare(a.keyMatchKind, b.keyMatchKind))
	})
	return n
}

// countKeyFrequencies counts how many of the given policies require each
// attribute value, such as a particular path, and stores the counts in
// w.keyFrequencyCounters. It skips the requirements that a parent node of the
// index has already used to look up the policy.
func (w *policyIndexTreeBuilder) countKeyFrequencies(candidates []policyToIndex) {
	w.keyHashMask = uint32(keyCounterRowSize(w.countCandidateKeys(candidates))) - 1
	clear(w.keyFrequencyCounters[:2*(w.keyHashMask+1)])
	for _, c := range candidates {
		for i, condition := range w.conditionsByPolicyOrOperand[c.positionInList] {
			if c.usedConditionsBitmask&(1<<i) != 0 {
				continue
			}
			for j := range condition.anyOfKeys {
				one, two := w.keyCounterIndexes(condition.anyOfKeys[j].hash)
				w.keyFrequencyCounters[one]++
				w.keyFrequencyCounters[two]++
			}
		}
	}
}

// keyCounterIndexes returns the two positions in w.keyFrequencyCounters that
// count the index key with the given hash. The counters form a count-min sketch
// with two rows, so other keys may share either counter. A rare key appears
// frequent only if frequent keys share both of its counters, which is unlikely.
func (w *policyIndexTreeBuilder) keyCounterIndexes(hash uint32) (one, two uint32) {
	const golden = 0x9e3779b1 // 2^32/golden ratio; spreads close hashes
	return hash & w.keyHashMask, w.keyHashMask + 1 + (hash*golden>>8)&w.keyHashMask
}

// mostSelectiveCondition chooses which of the requirements of the policy c,
// such as its path or its principal, the index uses to look c up. It returns
// the position of the requirement that the fewest other policies share, or -1
// if c has no usable requirement left. In the index of an Or clause, c is one
// of the operands.
func (w *policyIndexTreeBuilder) mostSelectiveCondition(c policyToIndex) int8 {
	best, rarest := -1, uint32(0)
	conditions := w.conditionsByPolicyOrOperand[c.positionInList]
	for i := range conditions {
		if c.usedConditionsBitmask&(1<<i) != 0 {
			continue
		}
		most, ok := w.maxKeyFrequency(conditions[i].anyOfKeys)
		if !ok {
			continue
		}
		if best >= 0 {
			// While at most three members share a key, prefer a cheaper lookup
			// to a rarer key.
			const few = maxLinearScanGroupSize / 2
			a, b := conditions[i].anyOfKeys, conditions[best].anyOfKeys
			if cmp.Or(
				cmp.Compare(max(most, few), max(rarest, few)), cmp.Compare(firstKeyMatchKind(a), firstKeyMatchKind(b)),
				cmp.Compare(most, rarest), cmp.Compare(len(a), len(b)),
			) >= 0 {
				continue
			}
		}
		best, rarest = i, most
	}
	return int8(best)
}

func firstKeyMatchKind(keys []indexKey) keyMatchKind {
	if len(keys) == 0 {
		return keyExact
	}
	return keys[0].matchKind
}

// maxKeyFrequency returns an estimate of how many of the policies being indexed
// require the most common of the attribute values in keys. It returns false if
// any key refers to a request attribute that is not indexed.
func (w *policyIndexTreeBuilder) maxKeyFrequency(keys []indexKey) (most uint32, ok bool) {
	for i := range keys {
		if w.indexedAttributePositions[keys[i].attributeIndex] < 0 {
			return 0, false
		}
		one, two := w.keyCounterIndexes(keys[i].hash)
		most = max(most, min(w.keyFrequencyCounters[one], w.keyFrequencyCounters[two]))
	}
	return most, true
}

type lookupTableID struct {
	attributeIndex uint8
	keyMatchKind   keyMatchKind
}

func (w *policyIndexTreeBuilder) lookupTableIDForKey(k *indexKey) lookupTableID {
	return lookupTableID{uint8(w.indexedAttributePositions[k.attributeIndex]), k.matchKind}
}

// addPolicyUnderKey records in the lookup table keys that the policy (or Or
// operand) at the given position requires the attribute value text. Calls must
// be made in ascending order of position.
func (w *policyIndexTreeBuilder) addPolicyUnderKey(keys map[string]indexEntry, text string, position int32) {
	to, ok := keys[text]
	switch {
	case !ok:
		keys[text] = indexEntry(position)
	case to < 0:
		// A member may have the same key twice.
		if g := &w.policyGroups[^to]; g.policyPositions[len(g.policyPositions)-1] != position {
			g.policyPositions = append(g.policyPositions, position)
		}
	case to != indexEntry(position):
		w.policyGroups = append(w.policyGroups, indexedPolicyGroup{int32(to), []int32{int32(to), position}, nil})
		keys[text] = ^indexEntry(len(w.policyGroups) - 1)
	}
}

// compactAndQueuePolicyGroups finishes the policy groups of a new index node,
// which are w.policyGroups[from:]. It copies each group's list of policies to a
// slice of the exact size. It also queues each group that is too large to scan,
// so that it is later partitioned by another request attribute. Groups with
// identical policies are queued together.
func (w *policyIndexTreeBuilder) compactAndQueuePolicyGroups(from int, candidates []policyToIndex) {
	same := map[string]int{} // member list to index in groupsToSplit
	for i := from; i < len(w.policyGroups); i++ {
		g := &w.policyGroups[i]
		packed := w.policyPositionArena.alloc(len(g.policyPositions))
		copy(packed, g.policyPositions)
		g.policyPositions = packed
		if len(packed) <= maxLinearScanGroupSize {
			continue
		}
		name := string(unsafe.Slice((*byte)(unsafe.Pointer(&packed[0])), 4*len(packed)))
		if position, ok := same[name]; ok {
			p := &w.groupsToSplit[position]
			p.referringIndexEntries = append(p.referringIndexEntries, ^indexEntry(i))
			g.policyPositions = w.policyGroups[^p.referringIndexEntries[0]].policyPositions
			continue
		}
		same[name] = len(w.groupsToSplit)
		w.groupsToSplit = append(w.groupsToSplit,
			unsplitPolicyGroup{[]indexEntry{^indexEntry(i)}, candidatesAtPositions(candidates, packed)})
	}
}

// candidatesAtPositions returns the elements of candidates whose
// positionInList, the policy's position in the indexed list, is in positions.
// Both slices must be sorted by that position.
func candidatesAtPositions(candidates []policyToIndex, positions []int32) []policyToIndex {
	some := make([]policyToIndex, 0, len(positions))
	for _, position := range positions {
		i, _ := slices.BinarySearchFunc(candidates, position, func(c policyToIndex, position int32) int {
			return cmp.Compare(c.positionInList, position)
		})
		some = append(some, candidates[i])
	}
	return some
}

// setKeys fills the table from keys, which maps attribute values to the
// policies that require them. It chooses the data structure by the table's kind
// of comparison: exact, prefix, suffix, CIDR range or port.
func (t *indexLookupTable) setKeys(keys map[string]indexEntry) {
	switch t.keyMatchKind {
	case keyExact, keyExactIgnoreCase:
		t.entriesByExactKey = keys
		for text := range keys {
			t.maxKeyLength = max(t.maxKeyLength, len(text))
		}
	case keyPrefix, keyPrefixIgnoreCase:
		t.prefixOrSuffixTable = newPrefixTable(keys, t.keyMatchKind == keyPrefixIgnoreCase, false)
	case keySuffix, keySuffixIgnoreCase:
		t.prefixOrSuffixTable = newPrefixTable(keys, t.keyMatchKind == keySuffixIgnoreCase, true)
	case keyCIDR:
		t.cidrRanges = newCIDRTable(keys)
	case keyPort:
		t.entriesByPort = make(map[uint16]indexEntry, len(keys))
		for text, to := range keys {
			t.entriesByPort[uint16(text[0])<<8|uint16(text[1])] = to
		}
	}
}
