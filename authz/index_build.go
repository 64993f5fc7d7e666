package authz

import (
	"cmp"
	"math/bits"
	"slices"
	"unsafe"
)

// When an index pays, as BenchmarkCrossover shows: a lookup costs as much as trying a few policies, so a set of fewer is tried in
// turn, as is a group that a lookup has led to. An alternative of an Or is cheaper to try than a policy.
const (
	minIndexedPolicies     = 6
	minIndexedAlternatives = 10
	maxLinearGroupSize     = 6
)

// indexer makes the indexes of one set.
type indexer struct {
	minPolicies, minAlternatives int

	extractor *keyExtractor
	indexes   []*index
	// reads has, for each list and each of its members, the conditions for it to hold.
	conditions     [][][]condition
	attributeSlots []int8 // for each attribute of the reader its place in the set's list, or -1
}

// buildIndex gives the set an index of its policies, and one to each of their Ors that has many parts.
func (s *PolicySet) buildIndex(minPolicies, minAlternatives int) {
	b := &indexer{minPolicies: minPolicies, minAlternatives: minAlternatives, extractor: newKeyExtractor()}
	for i := range s.policies {
		p := &s.policies[i]
		p.permissions, p.principals = b.indexOrs(p.permissions), b.indexOrs(p.principals)
	}
	if len(s.policies) >= b.minPolicies {
		s.index = &index{policies: s.policies}
		whole := make(And, 2)
		b.addIndex(s.index, len(s.policies), func(i int) []condition {
			whole[0], whole[1] = s.policies[i].permissions, s.policies[i].principals
			return b.extractor.extractAnd(whole)
		})
	}
	if b.indexes == nil {
		return
	}
	s.attributes = b.chooseAttributes()
	for i, x := range b.indexes {
		b.build(x, b.conditions[i])
	}
}

// indexOrs puts an indexedOr in the place of every Or of many parts. The clauses are the set's own, so they may be changed.
func (b *indexer) indexOrs(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = b.indexOrs(c[i])
		}
	case Or:
		for i := range c {
			c[i] = b.indexOrs(c[i])
		}
		if len(c) >= b.minAlternatives {
			x := &index{alternatives: c}
			b.addIndex(x, len(c), func(i int) []condition { return b.extractor.extract(c[i]) })
			return &indexedOr{c, x}
		}
	case *Not:
		c.Clause = b.indexOrs(c.Clause)
	}
	return c
}

func (b *indexer) addIndex(x *index, n int, read func(i int) []condition) {
	all := make([][]condition, n)
	for i := range all {
		all[i] = read(i)
	}
	b.indexes, b.conditions = append(b.indexes, x), append(b.conditions, all)
}

// chooseAttributes takes the attributes that are asked about most often.
func (b *indexer) chooseAttributes() []attribute {
	order := make([]int, len(b.extractor.attributes))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Compare(b.extractor.useCounts[j], b.extractor.useCounts[i])
	})
	b.attributeSlots = make([]int8, len(order))
	for i := range b.attributeSlots {
		b.attributeSlots[i] = -1
	}
	chosen := make([]attribute, 0, maxAttributes)
	for _, i := range order[:min(len(order), maxAttributes)] {
		b.attributeSlots[i] = int8(len(chosen))
		chosen = append(chosen, b.extractor.attributes[i])
	}
	return chosen
}

// candidate is a member of a list on its way into a node.
type candidate struct {
	position       int32
	usedConditions uint32 // the conditions that it has been divided by, as a mask
}

// build fills an index, node by node, the largest groups first. There is a limit to the keys of groups that are divided: as many
// as all conditions have. So an index has at most twice as many entries as its list has clauses, however members share keys.
type indexBuilder struct {
	*index
	attributeSlots []int8
	conditions     [][]condition
	keyCounts      []uint32 // two rows, by the hash of a key: see placesOf
	hashMask       uint32
	keyBudget      int
	pendingGroups  []pendingGroup // still to be divided
	memberArena    arena[int32]
}

// pendingGroup is a list that several keys lead to, and that has to be divided only once.
type pendingGroup struct {
	entries    []indexEntry
	candidates []candidate
}

func (b *indexer) build(x *index, reads [][]condition) {
	w := &indexBuilder{index: x, attributeSlots: b.attributeSlots, conditions: reads}
	all := make([]candidate, len(reads))
	for i := range all {
		all[i].position = int32(i)
	}
	keys := w.totalKeys(all)
	w.keyCounts = make([]uint32, 2*countRowSize(keys))
	w.keyBudget = keys + len(reads)
	x.root = w.buildNode(all)
	for len(w.pendingGroups) > 0 {
		groups := w.pendingGroups
		w.pendingGroups = nil
		slices.SortStableFunc(groups, func(a, b pendingGroup) int {
			return cmp.Compare(len(b.candidates), len(a.candidates))
		})
		for _, g := range groups {
			if w.keyBudget <= 0 {
				continue
			}
			n := w.buildNode(g.candidates)
			for _, e := range g.entries {
				w.groups[^e].node, w.groups[^e].members = n, nil
			}
		}
	}
	x.groups = slices.Clone(x.groups)
}

func (w *indexBuilder) totalKeys(candidates []candidate) int {
	n := 0
	for _, c := range candidates {
		for _, condition := range w.conditions[c.position] {
			n += len(condition.keys)
		}
	}
	return n
}

// tableSize is a power of two, so that few keys share a count; with more than half a million keys more of them do.
func countRowSize(keys int) int { return 1 << bits.Len(uint(min(2*keys, 1<<20-1))) }

// node divides candidates. Each goes by the condition of which the most frequent key is rarest among them: by path, where they
// all share one principal, and by principal where they share the path.
func (w *indexBuilder) buildNode(candidates []candidate) *indexNode {
	w.countKeys(candidates)
	n := &indexNode{}
	chosen := make([]int8, len(candidates))
	sizes := map[tableID]int{}
	for i, c := range candidates {
		chosen[i] = w.rarestCondition(c)
		if chosen[i] < 0 {
			n.unindexedMembers = append(n.unindexedMembers, c.position)
			continue
		}
		candidates[i].usedConditions |= 1 << chosen[i]
		for _, k := range w.conditions[c.position][chosen[i]].keys {
			sizes[w.tableIDOf(&k)]++
		}
	}
	n.unindexedMembers = slices.Clone(n.unindexedMembers)

	tables := make(map[tableID]*lookupTable, len(sizes))
	keys := make(map[tableID]map[string]indexEntry, len(sizes))
	for id, size := range sizes {
		tables[id], keys[id] = &lookupTable{attribute: id.attribute, test: id.test, firstMember: -1},
			make(map[string]indexEntry, size)
	}
	firstGroup := len(w.groups)
	for i, c := range candidates {
		if chosen[i] < 0 {
			continue
		}
		for _, k := range w.conditions[c.position][chosen[i]].keys {
			id := w.tableIDOf(&k)
			if t := tables[id]; t.firstMember < 0 {
				t.firstMember = c.position
			}
			w.insertMember(keys[id], k.value, c.position)
			w.keyBudget--
		}
	}
	w.finishGroups(firstGroup, candidates)
	n.tables = make([]lookupTable, 0, len(tables))
	for id, t := range tables {
		t.setKeys(keys[id])
		n.tables = append(n.tables, *t)
	}
	// By where they begin: what is found early saves the later ones.
	slices.SortFunc(n.tables, func(a, b lookupTable) int {
		return cmp.Or(cmp.Compare(a.firstMember, b.firstMember), cmp.Compare(a.attribute, b.attribute),
			cmp.Compare(a.test, b.test))
	})
	return n
}

// count counts the keys that candidates may still be divided by.
func (w *indexBuilder) countKeys(candidates []candidate) {
	w.hashMask = uint32(countRowSize(w.totalKeys(candidates))) - 1
	clear(w.keyCounts[:2*(w.hashMask+1)])
	for _, c := range candidates {
		for i, condition := range w.conditions[c.position] {
			if c.usedConditions&(1<<i) != 0 {
				continue
			}
			for j := range condition.keys {
				one, two := w.counterIndexes(condition.keys[j].hash)
				w.keyCounts[one]++
				w.keyCounts[two]++
			}
		}
	}
}

// placesOf is where a key is counted, once in each row. Other keys may be counted in either place; that a frequent one is in both,
// and makes a rare one seem frequent, is unlikely enough.
func (w *indexBuilder) counterIndexes(hash uint32) (one, two uint32) {
	const golden = 0x9e3779b1 // 2^32 by the golden ratio: spreads what is close
	return hash & w.hashMask, w.hashMask + 1 + (hash*golden>>8)&w.hashMask
}

// rarest returns the condition to divide a candidate by, or -1.
func (w *indexBuilder) rarestCondition(c candidate) int8 {
	best, rarest := -1, uint32(0)
	conditions := w.conditions[c.position]
	for i := range conditions {
		if c.usedConditions&(1<<i) != 0 {
			continue
		}
		most, ok := w.maxKeyFrequency(conditions[i].keys)
		if !ok {
			continue
		}
		if best >= 0 {
			// Up to what two or three may share, a test that is cheaper to look up is worth more than a key that is rarer.
			const few = maxLinearGroupSize / 2
			a, b := conditions[i].keys, conditions[best].keys
			if cmp.Or(
				cmp.Compare(max(most, few), max(rarest, few)), cmp.Compare(firstKeyTest(a), firstKeyTest(b)),
				cmp.Compare(most, rarest), cmp.Compare(len(a), len(b)),
			) >= 0 {
				continue
			}
		}
		best, rarest = i, most
	}
	return int8(best)
}

func firstKeyTest(keys []indexKey) keyTest {
	if len(keys) == 0 {
		return keyExact
	}
	return keys[0].test
}

// mostFrequent is how many candidates share the most frequent key; not ok if one is about an attribute that is not in the set's
// list.
func (w *indexBuilder) maxKeyFrequency(keys []indexKey) (most uint32, ok bool) {
	for i := range keys {
		if w.attributeSlots[keys[i].attribute] < 0 {
			return 0, false
		}
		one, two := w.counterIndexes(keys[i].hash)
		most = max(most, min(w.keyCounts[one], w.keyCounts[two]))
	}
	return most, true
}

type tableID struct {
	attribute uint8
	test      keyTest
}

func (w *indexBuilder) tableIDOf(k *indexKey) tableID {
	return tableID{uint8(w.attributeSlots[k.attribute]), k.test}
}

// insert adds a member, which comes after all that are there.
func (w *indexBuilder) insertMember(keys map[string]indexEntry, text string, at int32) {
	to, ok := keys[text]
	switch {
	case !ok:
		keys[text] = indexEntry(at)
	case to < 0:
		if g := &w.groups[^to]; g.members[len(g.members)-1] != at { // a member may have a key twice
			g.members = append(g.members, at)
		}
	case to != indexEntry(at):
		w.groups = append(w.groups, memberGroup{int32(to), []int32{int32(to), at}, nil})
		keys[text] = ^indexEntry(len(w.groups) - 1)
	}
}

// finishGroups packs small groups, and lists the others to be divided, those with the same members together.
func (w *indexBuilder) finishGroups(from int, candidates []candidate) {
	same := map[string]int{} // by members, the place in pending
	for i := from; i < len(w.groups); i++ {
		g := &w.groups[i]
		packed := w.memberArena.alloc(len(g.members))
		copy(packed, g.members)
		g.members = packed
		if len(packed) <= maxLinearGroupSize {
			continue
		}
		name := string(unsafe.Slice((*byte)(unsafe.Pointer(&packed[0])), 4*len(packed)))
		if at, ok := same[name]; ok {
			p := &w.pendingGroups[at]
			p.entries = append(p.entries, ^indexEntry(i))
			g.members = w.groups[^p.entries[0]].members
			continue
		}
		same[name] = len(w.pendingGroups)
		w.pendingGroups = append(w.pendingGroups,
			pendingGroup{[]indexEntry{^indexEntry(i)}, candidatesAt(candidates, packed)})
	}
}

// among takes the candidates of the given places. Both lists are in order.
func candidatesAt(candidates []candidate, positions []int32) []candidate {
	some := make([]candidate, 0, len(positions))
	for _, at := range positions {
		i, _ := slices.BinarySearchFunc(candidates, at, func(c candidate, at int32) int {
			return cmp.Compare(c.position, at)
		})
		some = append(some, candidates[i])
	}
	return some
}

// finish gives the table the form in which it is searched.
func (t *lookupTable) setKeys(keys map[string]indexEntry) {
	switch t.test {
	case keyExact, keyExactFold:
		t.exact = keys
		for text := range keys {
			t.maxKeyLength = max(t.maxKeyLength, len(text))
		}
	case keyPrefix, keyPrefixFold:
		t.prefixes = newPrefixTable(keys, t.test == keyPrefixFold, false)
	case keySuffix, keySuffixFold:
		t.prefixes = newPrefixTable(keys, t.test == keySuffixFold, true)
	case keyCIDR:
		t.ranges = newCIDRTable(keys)
	case keyPort:
		t.ports = make(map[uint16]indexEntry, len(keys))
		for text, to := range keys {
			t.ports[uint16(text[0])<<8|uint16(text[1])] = to
		}
	}
}
