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
	minIndexedPolicies = 6
	minIndexedOperands = 10
	maxScanSize        = 6
)

// A policyIndexBuilder builds all indexes of one policy set.
type policyIndexBuilder struct {
	minPoliciesToIndex, minOperands int

	lookupKeyExtractor *keyExtractor
	pendingIndexes     []*policyLookupIndex
	// conditions[i][j] lists the conditions that are necessary for member j of
	// pendingIndexes[i] to match.
	conditions [][][]indexCondition
	// slots maps each of the extractor's attributes to its index in
	// PolicySet.attributes, or to -1 if the attribute is not indexed.
	slots []int8
}

// buildIndex builds an index of the set's policies if there are at least
// minPolicies of them. It also builds an index for every Or that has at least
// minAlternatives alternatives.
func (s *PolicySet) buildIndex(minPolicies, minAlternatives int) {
	b := &policyIndexBuilder{
		minPoliciesToIndex: minPolicies,
		minOperands:        minAlternatives,
		lookupKeyExtractor: newIndexKeyExtractor(),
	}
	for i := range s.policies {
		p := &s.policies[i]
		p.permissions = b.indexOrClauses(p.permissions)
		p.principals = b.indexOrClauses(p.principals)
	}
	if len(s.policies) >= b.minPoliciesToIndex {
		s.index = &policyLookupIndex{policies: s.policies}
		whole := make(And, 2)
		b.addPendingIndex(s.index, len(s.policies), func(i int) []indexCondition {
			whole[0] = s.policies[i].permissions
			whole[1] = s.policies[i].principals
			return b.lookupKeyExtractor.extractAnd(whole)
		})
	}
	if b.pendingIndexes == nil {
		return
	}
	s.attributes = b.chooseIndexedAttributes()
	for i, x := range b.pendingIndexes {
		b.buildLookupTree(x, b.conditions[i])
	}
}

// indexOrClauses builds a lookup index for every [Or] clause in c that has many
// operands, and replaces that clause with an indexedOr. It returns the updated
// clause. The clause c is modified in place, which is safe because the policy
// set owns its clauses.
func (b *policyIndexBuilder) indexOrClauses(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = b.indexOrClauses(c[i])
		}
	case Or:
		for i := range c {
			c[i] = b.indexOrClauses(c[i])
		}
		if len(c) >= b.minOperands {
			x := &policyLookupIndex{operands: c}
			b.addPendingIndex(x, len(c), func(i int) []indexCondition {
				return b.lookupKeyExtractor.extractFromClause(c[i])
			})
			return &indexedOr{c, x}
		}
	case *Not:
		c.Clause = b.indexOrClauses(c.Clause)
	}
	return c
}

func (b *policyIndexBuilder) addPendingIndex(x *policyLookupIndex, n int, read func(i int) []indexCondition) {
	all := make([][]indexCondition, n)
	for i := range all {
		all[i] = read(i)
	}
	b.pendingIndexes = append(b.pendingIndexes, x)
	b.conditions = append(b.conditions, all)
}

// chooseIndexedAttributes returns the request attributes that the policies test
// most frequently, up to maxIndexedAttributes. It records the position of each
// chosen attribute in b.slots.
func (b *policyIndexBuilder) chooseIndexedAttributes() []indexedAttribute {
	order := make([]int, len(b.lookupKeyExtractor.attributesSeen))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Compare(b.lookupKeyExtractor.keyCounts[j], b.lookupKeyExtractor.keyCounts[i])
	})
	b.slots = make([]int8, len(order))
	for i := range b.slots {
		b.slots[i] = -1
	}
	chosen := make([]indexedAttribute, 0, maxIndexedAttributes)
	for _, i := range order[:min(len(order), maxIndexedAttributes)] {
		b.slots[i] = int8(len(chosen))
		chosen = append(chosen, b.lookupKeyExtractor.attributesSeen[i])
	}
	return chosen
}

// A policyToIndex identifies a policy that is being added to a lookup index. It
// also records which of the policy's conditions the index has already used. The
// operands of a large [Or] clause are indexed in the same way, and each is
// treated as a policy.
type policyToIndex struct {
	position int32
	used     uint32 // bit mask of conditions already split on
}

// A treeBuilder builds a tree of lookup tables that quickly finds the policies
// that may match a request. It first groups the policies by a value that they
// require, such as their path. It then subdivides large groups by another
// attribute, such as the principal, starting with the largest group. The
// operands of an [Or] clause can be indexed in the same way.
//
// Subdividing may at most double the number of lookup keys. An index therefore
// never has more than two entries per policy clause.
type treeBuilder struct {
	*policyLookupIndex
	slots               []int8
	conditionsByPolicy  [][]indexCondition
	keyCounts           []uint32 // two hashed rows; see counterSlots
	slotMask            uint32
	keysLeft            int
	policyGroupsToSplit []policyGroupToSplit
	arenaForPolicyLists sliceArena[int32]
}

// A policyGroupToSplit is a pending work item of the index builder. It holds
// policies that all require the same value, such as the same path, and that are
// too many to evaluate one by one. The builder will subdivide them by another
// request attribute. Several values share one group if they lead to the same
// policies. In the index of an [Or] clause, the group holds operands instead of
// policies.
type policyGroupToSplit struct {
	referrers []indexRef
	policies  []policyToIndex
}

func (b *policyIndexBuilder) buildLookupTree(x *policyLookupIndex, reads [][]indexCondition) {
	tb := &treeBuilder{
		policyLookupIndex:  x,
		slots:              b.slots,
		conditionsByPolicy: reads,
	}
	all := make([]policyToIndex, len(reads))
	for i := range all {
		all[i].position = int32(i)
	}
	keys := tb.countKeysInPolicies(all)
	tb.keyCounts = make([]uint32, 2*countMinSketchWidth(keys))
	tb.keysLeft = keys + len(reads)
	x.root = tb.buildNode(all)
	for len(tb.policyGroupsToSplit) > 0 {
		groups := tb.policyGroupsToSplit
		tb.policyGroupsToSplit = nil
		slices.SortStableFunc(groups, func(a, b policyGroupToSplit) int {
			return cmp.Compare(len(b.policies), len(a.policies))
		})
		for _, g := range groups {
			if tb.keysLeft <= 0 {
				continue
			}
			n := tb.buildNode(g.policies)
			for _, e := range g.referrers {
				tb.policyGroups[^e].childNode = n
				tb.policyGroups[^e].positions = nil
			}
		}
	}
	x.policyGroups = slices.Clone(x.policyGroups)
}

func (tb *treeBuilder) countKeysInPolicies(candidates []policyToIndex) int {
	n := 0
	for _, c := range candidates {
		for _, condition := range tb.conditionsByPolicy[c.position] {
			n += len(condition.anyOfKeys)
		}
	}
	return n
}

// countMinSketchWidth returns the width of the count-min sketch that estimates
// how often each index key occurs. keys is the number of keys to count. The
// result is a power of two that is large enough to make collisions rare. The
// width is capped, so collisions increase above half a million keys.
func countMinSketchWidth(keys int) int { return 1 << bits.Len(uint(min(2*keys, 1<<20-1))) }

// buildNode returns one node of the policy index, with lookup tables that map
// request attribute values to the given policies. Each policy is stored under
// the attribute that best distinguishes it from the others. For example,
// policies that all require the same principal but different paths are stored
// by path. If a policy accepts several values of an attribute, the most widely
// shared value determines how well that attribute distinguishes it.
func (tb *treeBuilder) buildNode(candidates []policyToIndex) *policyLookupTreeNode {
	tb.countKeyFrequencies(candidates)
	n := &policyLookupTreeNode{}
	chosen := make([]int8, len(candidates))
	sizes := map[lookupTableID]int{}
	for i, c := range candidates {
		chosen[i] = tb.mostSelectiveCondition(c)
		if chosen[i] < 0 {
			n.scanned = append(n.scanned, c.position)
			continue
		}
		candidates[i].used |= 1 << chosen[i]
		for _, k := range tb.conditionsByPolicy[c.position][chosen[i]].anyOfKeys {
			sizes[tb.tableID(&k)]++
		}
	}
	n.scanned = slices.Clone(n.scanned)

	tables := make(map[lookupTableID]*policyLookupTable, len(sizes))
	keys := make(map[lookupTableID]map[string]indexRef, len(sizes))
	for id, size := range sizes {
		tables[id] = &policyLookupTable{
			attribute: id.attribute,
			matchType: id.matchType,
			earliest:  -1,
		}
		keys[id] = make(map[string]indexRef, size)
	}
	firstGroup := len(tb.policyGroups)
	for i, c := range candidates {
		if chosen[i] < 0 {
			continue
		}
		for _, k := range tb.conditionsByPolicy[c.position][chosen[i]].anyOfKeys {
			id := tb.tableID(&k)
			if t := tables[id]; t.earliest < 0 {
				t.earliest = c.position
			}
			tb.addPolicyToLookupTable(keys[id], k.attributeValue, c.position)
			tb.keysLeft--
		}
	}
	tb.compactGroups(firstGroup, candidates)
	n.lookupTables = make([]policyLookupTable, 0, len(tables))
	for id, t := range tables {
		t.populateFromMap(keys[id])
		n.lookupTables = append(n.lookupTables, *t)
	}
	// Sort the tables by their first member, because an early match lets the
	// search skip later tables.
	slices.SortFunc(n.lookupTables, func(a, b policyLookupTable) int {
		return cmp.Or(cmp.Compare(a.earliest, b.earliest),
			cmp.Compare(a.attribute, b.attribute),
			cmp.Compare(a.matchType, b.matchType))
	})
	return n
}

// countKeyFrequencies counts how many of the given policies require each
// attribute value, such as the path /api. It stores the counts in tb.keyCounts.
// Conditions that a higher level of the index tree already looks up are not
// counted.
func (tb *treeBuilder) countKeyFrequencies(candidates []policyToIndex) {
	tb.slotMask = uint32(countMinSketchWidth(tb.countKeysInPolicies(candidates))) - 1
	clear(tb.keyCounts[:2*(tb.slotMask+1)])
	for _, c := range candidates {
		for i, condition := range tb.conditionsByPolicy[c.position] {
			if c.used&(1<<i) != 0 {
				continue
			}
			for j := range condition.anyOfKeys {
				one, two := tb.counterSlots(condition.anyOfKeys[j].hash)
				tb.keyCounts[one]++
				tb.keyCounts[two]++
			}
		}
	}
}

// counterSlots maps the hash of an index key to two positions in tb.keyCounts.
// Both counters are incremented for each occurrence of the key, and the smaller
// one estimates the key's frequency (a count-min sketch). Collisions inflate
// the estimate only if they affect both counters, which is unlikely.
func (tb *treeBuilder) counterSlots(hash uint32) (one, two uint32) {
	const golden = 0x9e3779b1 // 2^32/golden ratio; spreads close hashes
	return hash & tb.slotMask, tb.slotMask + 1 + (hash*golden>>8)&tb.slotMask
}

// mostSelectiveCondition chooses the condition under which the policy c is
// stored in the index, such as "path is /a" or "principal is X". It prefers the
// condition that the fewest other policies share. The result is an index into
// the policy's list of conditions, or -1 if no usable condition is left. In the
// index of an [Or] clause, c is an operand instead of a policy.
func (tb *treeBuilder) mostSelectiveCondition(c policyToIndex) int8 {
	best, rarest := -1, uint32(0)
	conditions := tb.conditionsByPolicy[c.position]
	for i := range conditions {
		if c.used&(1<<i) != 0 {
			continue
		}
		most, ok := tb.estimateMaxPoliciesPerKey(conditions[i].anyOfKeys)
		if !ok {
			continue
		}
		if best >= 0 {
			// While at most three members share a key, prefer a cheaper lookup
			// to a rarer key.
			const few = maxScanSize / 2
			a, b := conditions[i].anyOfKeys, conditions[best].anyOfKeys
			if cmp.Or(
				cmp.Compare(max(most, few), max(rarest, few)),
				cmp.Compare(firstKeyMatchType(a), firstKeyMatchType(b)),
				cmp.Compare(most, rarest), cmp.Compare(len(a), len(b)),
			) >= 0 {
				continue
			}
		}
		best = i
		rarest = most
	}
	return int8(best)
}

func firstKeyMatchType(keys []policyLookupKey) keyComparisonKind {
	if len(keys) == 0 {
		return keyExact
	}
	return keys[0].matchType
}

// estimateMaxPoliciesPerKey returns the highest frequency among keys. A key is
// an attribute value such as the path /api, and its frequency is the estimated
// number of policies that require the value. The result ok is false if any key
// belongs to a request attribute that is not indexed.
func (tb *treeBuilder) estimateMaxPoliciesPerKey(keys []policyLookupKey) (most uint32, ok bool) {
	for i := range keys {
		if tb.slots[keys[i].attributeIndex] < 0 {
			return 0, false
		}
		one, two := tb.counterSlots(keys[i].hash)
		most = max(most, min(tb.keyCounts[one], tb.keyCounts[two]))
	}
	return most, true
}

type lookupTableID struct {
	attribute uint8
	matchType keyComparisonKind
}

func (tb *treeBuilder) tableID(k *policyLookupKey) lookupTableID {
	return lookupTableID{uint8(tb.slots[k.attributeIndex]), k.matchType}
}

// addPolicyToLookupTable adds a policy to keys[text], the index entry for the
// attribute value text. position is the policy's index in the list of policies,
// or an operand's index in an [Or] clause. Policies must be added in ascending
// order of position.
func (tb *treeBuilder) addPolicyToLookupTable(keys map[string]indexRef, text string, position int32) {
	to, ok := keys[text]
	switch {
	case !ok:
		keys[text] = indexRef(position)
	case to < 0:
		// A member may have the same key twice.
		if g := &tb.policyGroups[^to]; g.positions[len(g.positions)-1] != position {
			g.positions = append(g.positions, position)
		}
	case to != indexRef(position):
		tb.policyGroups = append(tb.policyGroups, policyGroup{int32(to), []int32{int32(to), position}, nil})
		keys[text] = ^indexRef(len(tb.policyGroups) - 1)
	}
}

// compactGroups post-processes tb.policyGroups[from:] after an index node has
// been built. Each group lists the policies that require one attribute value,
// such as one path.
//
// Every list is copied to a slice without spare capacity. A list that is too
// long to evaluate one by one is also queued, to be subdivided later by another
// attribute. Identical lists share one queue entry.
func (tb *treeBuilder) compactGroups(from int, candidates []policyToIndex) {
	same := map[string]int{} // member list to index in policyGroupsToSplit
	for i := from; i < len(tb.policyGroups); i++ {
		g := &tb.policyGroups[i]
		packed := tb.arenaForPolicyLists.alloc(len(g.positions))
		copy(packed, g.positions)
		g.positions = packed
		if len(packed) <= maxScanSize {
			continue
		}
		name := string(unsafe.Slice((*byte)(unsafe.Pointer(&packed[0])), 4*len(packed)))
		if position, ok := same[name]; ok {
			p := &tb.policyGroupsToSplit[position]
			p.referrers = append(p.referrers, ^indexRef(i))
			g.positions = tb.policyGroups[^p.referrers[0]].positions
			continue
		}
		same[name] = len(tb.policyGroupsToSplit)
		tb.policyGroupsToSplit = append(tb.policyGroupsToSplit, policyGroupToSplit{
			[]indexRef{^indexRef(i)}, filterPoliciesByListIndex(candidates, packed),
		})
	}
}

// filterPoliciesByListIndex returns the subset of candidates whose position
// field appears in positions. That field is the policy's index in the full list
// of policies. Both slices must be sorted by that index.
func filterPoliciesByListIndex(candidates []policyToIndex, positions []int32) []policyToIndex {
	some := make([]policyToIndex, 0, len(positions))
	for _, position := range positions {
		i, _ := slices.BinarySearchFunc(candidates, position, func(c policyToIndex, position int32) int {
			return cmp.Compare(c.position, position)
		})
		some = append(some, candidates[i])
	}
	return some
}

// populateFromMap fills the table from keys, which maps attribute values to the
// policies that require them. It chooses the data structure by the table's kind
// of comparison: exact, prefix, suffix, CIDR range or port.
func (t *policyLookupTable) populateFromMap(keys map[string]indexRef) {
	switch t.matchType {
	case keyExact, keyExactIgnoreCase:
		t.exact = keys
		for text := range keys {
			t.maxKeyLength = max(t.maxKeyLength, len(text))
		}
	case keyPrefix, keyPrefixIgnoreCase:
		t.affixes = newPrefixTable(keys, t.matchType == keyPrefixIgnoreCase, false)
	case keySuffix, keySuffixIgnoreCase:
		t.affixes = newPrefixTable(keys, t.matchType == keySuffixIgnoreCase, true)
	case keyCIDR:
		t.cidrRanges = newCIDRTable(keys)
	case keyPort:
		t.entriesByPort = make(map[uint16]indexRef, len(keys))
		for text, to := range keys {
			t.entriesByPort[uint16(text[0])<<8|uint16(text[1])] = to
		}
	}
}
