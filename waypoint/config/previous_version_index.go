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
func (e *previousItems[T]) findByKey(key []byte) *T {
	has := func(part *T) bool { return e.keyOf(part) == string(key) }
	at := e.nextExpectedPosition
	if at >= len(e.elements) || !has(e.elements[at]) {
		if e.lookupMissCount++; e.lookupMissCount <= maxLinearSearches {
			at = slices.IndexFunc(e.elements, has)
		} else {
			at = e.ensureIndex()[string(key)] - 1
		}
	}
	if at < 0 {
		return nil
	}
	e.nextExpectedPosition = at + 1
	return e.elements[at]
}

// ensureIndex returns a map from each key to its index in e.elements plus one,
// so that 0 means not found. For a duplicate key, the first element wins. The
// map is built on first use.
func (e *previousItems[T]) ensureIndex() map[string]int {
	if e.positionByKey == nil {
		e.positionByKey = make(map[string]int, len(e.elements))
		for i, part := range slices.Backward(e.elements) {
			e.positionByKey[e.keyOf(part)] = i + 1
		}
	}
	return e.positionByKey
}
