package authz

import (
	"slices"
	"strings"
)

// prefixes finds which of many texts a value begins with; or ends with, when it works backwards. It is a sorted list, where each
// text knows the longest other one that it begins with itself:
//
//	0  /            begins with no other
//	1  /api         begins with 0
//	2  /api/v1      begins with 1
//	3  /app         begins with 0
//
// Whatever a value begins with is at or before the value's own place in the order, and is a beginning of its neighbour there. So
// one binary search finds the neighbour, and the links lead to the rest. That is a trie with only the nodes that matter, in 20
// bytes a text.
type prefixTable struct {
	keys          []string
	parents       []int32 // -1: begins with no other
	entries       []indexEntry
	ignoreCase    bool // texts are in lower case, and values are read so
	matchSuffixes bool // texts and values are read from their ends
}

func newPrefixTable(entries map[string]indexEntry, fold, backward bool) *prefixTable {
	p := &prefixTable{
		keys: make([]string, 0, len(entries)), parents: make([]int32, len(entries)),
		entries:    make([]indexEntry, len(entries)),
		ignoreCase: fold, matchSuffixes: backward,
	}
	for text := range entries {
		p.keys = append(p.keys, text)
	}
	slices.SortFunc(p.keys, p.compare)
	open := int32(-1) // the text before, and by its links those that it begins with
	for i, text := range p.keys {
		for open >= 0 && !p.hasAffix(text, p.keys[open]) {
			open = p.parents[open]
		}
		p.parents[i], p.entries[i] = open, entries[text]
		open = int32(i)
	}
	return p
}

func (p *prefixTable) compare(a, b string) int {
	if !p.matchSuffixes {
		return strings.Compare(a, b)
	}
	for n := 0; n < len(a) && n < len(b); n++ {
		if x, y := a[len(a)-1-n], b[len(b)-1-n]; x != y {
			return int(x) - int(y)
		}
	}
	return len(a) - len(b)
}

func (p *prefixTable) hasAffix(s, with string) bool {
	if p.matchSuffixes {
		return strings.HasSuffix(s, with)
	}
	return strings.HasPrefix(s, with)
}

// longest returns the longest text that v begins with, or -1. Its parents are the others.
//
// The search compares no byte twice: between two texts that both share n bytes with v, all texts do.
func (p *prefixTable) longestMatch(v string) int32 {
	from, to := 0, len(p.keys) // the texts before from are not after v, those at to and later are
	sharedFrom, sharedTo := 0, 0
	for from < to {
		middle := int(uint(from+to) / 2)
		text := p.keys[middle]
		n := p.commonLength(text, v, min(sharedFrom, sharedTo))
		if n == len(text) || n < len(v) && p.byteAt(text, n) < p.foldedByteAt(v, n) {
			from, sharedFrom = middle+1, n
		} else {
			to, sharedTo = middle, n
		}
	}
	i := int32(from) - 1
	for i >= 0 && len(p.keys[i]) > sharedFrom {
		i = p.parents[i]
	}
	return i
}

// shared says how many bytes the text and the value have in common, of which n are known.
func (p *prefixTable) commonLength(text, v string, n int) int {
	least := min(len(text), len(v))
	if !p.ignoreCase && !p.matchSuffixes { // most are so
		for n < least && text[n] == v[n] {
			n++
		}
		return n
	}
	for n < least && p.byteAt(text, n) == p.foldedByteAt(v, n) {
		n++
	}
	return n
}

func (p *prefixTable) byteAt(s string, n int) byte {
	if p.matchSuffixes {
		n = len(s) - 1 - n
	}
	return s[n]
}

func (p *prefixTable) foldedByteAt(s string, n int) byte {
	b := p.byteAt(s, n)
	if p.ignoreCase {
		b = lowerByte(b)
	}
	return b
}
