package authz

import (
	"encoding/binary"
	"slices"
	"sort"
	"strings"
)

// An affixTable stores a set of strings (keys) and finds all keys that are
// prefixes of a given value. For example, /api/v2 matches the keys / and /api.
// If isSuffixTable is set, the table finds suffixes instead.
//
// The keys are sorted. Each key links to its parent, the longest other key that
// is its prefix:
//
//	0 /        no parent
//	1 /api     parent 0
//	2 /api/v1  parent 1
//	3 /app     parent 0
//
// A lookup uses binary search to find the last key that sorts at or before the
// value. Every matching key is a prefix of that last key, so the parent links
// lead to all matches. The table is equivalent to a trie without intermediate
// nodes, and uses 32 bytes per key.
type affixTable struct {
	keys               []string
	parents            []int32 // -1 if no other key is a prefix
	policiesByKeyIndex []indexRef
	// words holds eight bytes of each key as a number, from the first byte at which any
	// keys differ. Searching them is much faster than searching the keys.
	words         []uint64
	commonLen     int  // the number of bytes before those
	ignoreCase    bool // keys are lowercase; values are folded
	isSuffixTable bool // compare keys and values from the end
}

func newPrefixTable(entries map[string]indexRef, fold, backward bool) *affixTable {
	t := &affixTable{
		keys:               make([]string, 0, len(entries)),
		parents:            make([]int32, len(entries)),
		policiesByKeyIndex: make([]indexRef, len(entries)),
		ignoreCase:         fold,
		isSuffixTable:      backward,
	}
	for text := range entries {
		t.keys = append(t.keys, text)
	}
	slices.SortFunc(t.keys, t.compareKeysForSorting)
	open := int32(-1) // the previous key, or one of its parents
	for i, text := range t.keys {
		for open >= 0 && !t.valueMatchesKey(text, t.keys[open]) {
			open = t.parents[open]
		}
		t.parents[i] = open
		t.policiesByKeyIndex[i] = entries[text]
		open = int32(i)
	}
	if len(t.keys) > 0 {
		t.commonLen = t.commonPrefixOrSuffixLen(t.keys[0], t.keys[len(t.keys)-1], 0)
	}
	t.words = make([]uint64, len(t.keys))
	for i, text := range t.keys {
		t.words[i] = t.wordOf(text)
	}
	return t
}

// wordOf returns the eight bytes of s that follow commonLen, padded with zeros. The
// order of the results is that of the strings, unless the results are equal.
func (t *affixTable) wordOf(s string) (word uint64) {
	const size = 8
	n := min(len(s)-t.commonLen, size)
	if n == size && !t.ignoreCase && !t.isSuffixTable { // the common case
		return binary.BigEndian.Uint64([]byte(s[t.commonLen : t.commonLen+size]))
	}
	for i := range n {
		word = word<<8 | uint64(t.foldedByteAt(s, t.commonLen+i))
	}
	return word << (8 * (size - n))
}

// keysWithWordOf returns the range of keys that have the same word as v, which must have
// the bytes that all keys have in common.
func (t *affixTable) keysWithWordOf(v string) (from, to int) {
	word := t.wordOf(v)
	from, found := slices.BinarySearch(t.words, word)
	if !found {
		return from, from
	}
	rest := t.words[from:]
	if len(rest) == 1 || rest[1] != word {
		return from, from + 1
	}
	return from, from + sort.Search(len(rest), func(i int) bool { return rest[i] > word })
}

func (t *affixTable) compareKeysForSorting(a, b string) int {
	if !t.isSuffixTable {
		return strings.Compare(a, b)
	}
	for n := 0; n < len(a) && n < len(b); n++ {
		if x, y := a[len(a)-1-n], b[len(b)-1-n]; x != y {
			return int(x) - int(y)
		}
	}
	return len(a) - len(b)
}

func (t *affixTable) valueMatchesKey(s, with string) bool {
	if t.isSuffixTable {
		return strings.HasSuffix(s, with)
	}
	return strings.HasPrefix(s, with)
}

// longestMatch returns the index in t.keys of the longest key that is a prefix
// of v, or -1 if there is none. If t.isSuffixTable is set, it looks for a
// suffix instead. To find the shorter matching keys, follow the links in
// t.parents from the result.
//
// The binary search avoids comparing bytes again. If the keys at both ends of
// the search range start with the same n bytes as v, so does every key between
// them.
func (t *affixTable) longestMatch(v string) int32 {
	if len(t.keys) == 0 || !t.hasCommonBytes(v) {
		return -1
	}
	from, to := t.keysWithWordOf(v) // keys[:from] <= v < keys[to:]
	sharedFrom, sharedTo := t.commonLen, t.commonLen
	for from < to {
		middle := int(uint(from+to) / 2)
		text := t.keys[middle]
		n := t.commonPrefixOrSuffixLen(text, v, min(sharedFrom, sharedTo))
		if n == len(text) || (n < len(v) && t.byteAt(text, n) < t.foldedByteAt(v, n)) {
			from = middle + 1
			sharedFrom = n
		} else {
			to = middle
			sharedTo = n
		}
	}
	i := int32(from) - 1
	if i >= 0 {
		sharedFrom = t.commonPrefixOrSuffixLen(t.keys[i], v, sharedFrom)
	}
	for i >= 0 && len(t.keys[i]) > sharedFrom {
		i = t.parents[i]
	}
	return i
}

func (t *affixTable) hasCommonBytes(v string) bool {
	if !t.ignoreCase && !t.isSuffixTable {
		return strings.HasPrefix(v, t.keys[0][:t.commonLen])
	}
	return t.commonPrefixOrSuffixLen(t.keys[0], v, 0) >= t.commonLen
}

// commonPrefixOrSuffixLen returns the length of the common prefix (or suffix)
// of the key text and the value v. The first n bytes are already known to be
// equal.
func (t *affixTable) commonPrefixOrSuffixLen(text, v string, n int) int {
	least := min(len(text), len(v))
	if !t.ignoreCase && !t.isSuffixTable { // the common case
		for n < least && text[n] == v[n] {
			n++
		}
		return n
	}
	for n < least && t.byteAt(text, n) == t.foldedByteAt(v, n) {
		n++
	}
	return n
}

func (t *affixTable) byteAt(s string, n int) byte {
	if t.isSuffixTable {
		n = len(s) - 1 - n
	}
	return s[n]
}

func (t *affixTable) foldedByteAt(s string, n int) byte {
	b := t.byteAt(s, n)
	if t.ignoreCase {
		b = lowerByte(b)
	}
	return b
}
