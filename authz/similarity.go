package authz

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
)

// maxShortListBytes is about as much of a list of values as a log line shows.
const maxShortListBytes = 160

// joinMostSimilar joins the expected values in wanted, separated by joiner. If
// limit is positive, a long list starts with the values that are most similar
// to got, so that a misspelled one is not lost. Of more than limit+1 values,
// only limit are listed, and the others are counted.
func joinMostSimilar(wanted []string, got, joiner string, limit int) string {
	all := strings.Join(wanted, joiner)
	if limit <= 0 || len(wanted) == 1 || (len(wanted) <= limit+1 && len(all) <= maxShortListBytes) {
		return all
	}
	type scored struct {
		text  string
		score int
	}
	values := make([]scored, len(wanted))
	for i, w := range wanted {
		// A byte that is found counts for the value, and an edit against it.
		values[i] = scored{w, min(len(w), maxPatternBytes) - 2*editsToFind(w, got)}
	}
	slices.SortStableFunc(values, func(a, b scored) int { return cmp.Compare(b.score, a.score) })
	for i, v := range values {
		wanted[i] = v.text
	}
	if len(wanted) > limit+1 {
		wanted = append(wanted[:limit], fmt.Sprintf("%d more", len(wanted)-limit))
	}
	return strings.Join(wanted, joiner)
}

// hasSimilarPath reports whether one of reasons expects a path that resembles
// the request's, such as "/orders/" for "/order", or excludes the request's.
func hasSimilarPath(reasons []Reason) bool {
	return slices.ContainsFunc(reasons, func(r Reason) bool {
		if r.Attribute != "path" {
			return slices.ContainsFunc(r.AnyOf, hasSimilarPath)
		}
		for word := range strings.FieldsSeq(r.Wanted) {
			if word == "not" || (strings.ContainsAny(word, `"/`) && resemblesPath(word, r.Got)) {
				return true
			}
		}
		return false
	})
}

// resemblesPath reports whether got has the text around the wildcards of pattern
// with few edits, or lacks only its leading segments, as "/cart/1" does for
// "/api/v1/cart/*". got is quoted, and pattern may be.
func resemblesPath(pattern, got string) bool {
	edits, size, lastSegment := 0, 0, ""
	for text := range strings.FieldsFuncSeq(pattern, func(c rune) bool { return strings.ContainsRune(`"*{}`, c) }) {
		edits += editsToFind(text, got)
		size += min(len(text), maxPatternBytes)
		lastSegment = path.Base(text)
	}
	return edits <= size/3 || strings.HasPrefix(got, `"/`+lastSegment)
}

// maxPatternBytes is the number of bytes at the end of a pattern that
// [editsToFind] compares. Long identities and paths mostly share their start.
const maxPatternBytes = 64

// editsToFind returns the number of bytes of pattern that must be inserted,
// deleted, replaced or swapped with a neighbor for text to contain it. It
// ignores the case of ASCII letters. Patterns often describe only a part of a
// value, such as its namespace, so the rest of text costs nothing.
//
// The proxy calls it for denied requests, so it must not take quadratic time.
// It is Myers' bit-vector algorithm, with Hyyrö's extension for swaps: bit i
// of up and down says whether row i+1 of the usual table of edit distances is
// larger or smaller than the row above it.
func editsToFind(pattern, text string) int {
	pattern = pattern[max(len(pattern)-maxPatternBytes, 0):]
	if pattern == "" {
		return 0
	}
	const lowercase = 0x20
	var positions [256]uint64
	for i := range len(pattern) {
		positions[pattern[i]|lowercase] |= 1 << i
	}
	lastRow := len(pattern) - 1
	edits, fewest := len(pattern), len(pattern)
	up := ^uint64(0)
	var down, diagonal, previous uint64
	for i := range len(text) {
		equal := positions[text[i]|lowercase]
		swapped := ((equal &^ diagonal) << 1) & previous
		diagonal = (((equal & up) + up) ^ up) | equal | down | swapped
		grows, shrinks := down|^(diagonal|up), diagonal&up
		edits += int(grows>>lastRow&1) - int(shrinks>>lastRow&1)
		fewest = min(fewest, edits)
		up = shrinks<<1 | ^(diagonal | grows<<1)
		down = diagonal & (grows << 1)
		previous = equal
	}
	return fewest
}
