package config

import "slices"

// A previousItems finds the compiled filter chains or IP ranges of a listener
// from the previous push, so that the compiler can reuse them. The key is the
// name for a filter chain, and the serialized bytes for an IP range.
//
// A listener may have 10,000 such elements, and a push usually keeps their
// order. A lookup therefore first tries the element after the last one found. A
// map is built only if that guess fails repeatedly.
type previousItems[T any] struct {
	elements             []*T
	keyOf                func(*T) string
	nextExpectedPosition int
	lookupMissCount      int
	positionByKey        map[string]int
}

// maxLinearSearches is how many lookups a [previousItems] performs by linear
// search before it switches to a map. Building the map costs about as much as
// this number of linear searches.
const maxLinearSearches = 4

// findByKey returns the filter chain or IP range with the given key that was
// compiled for the previous push. It returns nil if there is none.
func (pi *previousItems[T]) findByKey(key []byte) *T {
	has := func(part *T) bool { return pi.keyOf(part) == string(key) }
	at := pi.nextExpectedPosition
	if at >= len(pi.elements) || !has(pi.elements[at]) {
		pi.lookupMissCount++
		if pi.lookupMissCount <= maxLinearSearches {
			at = slices.IndexFunc(pi.elements, has)
		} else {
			at = pi.ensureIndex()[string(key)] - 1
		}
	}
	if at < 0 {
		return nil
	}
	pi.nextExpectedPosition = at + 1
	return pi.elements[at]
}

// ensureIndex returns a map from each key to its index in pi.elements plus one,
// so that 0 means not found. For a duplicate key, the first element wins. The
// map is built on first use.
func (pi *previousItems[T]) ensureIndex() map[string]int {
	if pi.positionByKey == nil {
		pi.positionByKey = make(map[string]int, len(pi.elements))
		for i, part := range slices.Backward(pi.elements) {
			pi.positionByKey[pi.keyOf(part)] = i + 1
		}
	}
	return pi.positionByKey
}
