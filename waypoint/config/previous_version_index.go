package config

import "slices"

// A prevVersionIndex finds the parts of a resource's previous version by key:
// filter chains by name, and IP ranges by their bytes. There may be 10,000
// parts, and a push usually preserves their order. Each lookup therefore tries
// the position after the previous hit first, and a map is built only if that
// fails often.
type prevVersionIndex[T any] struct {
	elements      []*T
	keyOf         func(*T) string
	nextPos       int
	missCount     int
	positionByKey map[string]int
}

// maxLinearScans is the number of linear scans of all parts that take about as
// long as building a map of them.
const maxLinearScans = 4

// find returns a part with the given key, or nil if there is none.
func (e *prevVersionIndex[T]) find(key []byte) *T {
	has := func(part *T) bool { return e.keyOf(part) == string(key) }
	at := e.nextPos
	if at >= len(e.elements) || !has(e.elements[at]) {
		if e.missCount++; e.missCount <= maxLinearScans {
			at = slices.IndexFunc(e.elements, has)
		} else {
			at = e.positionsByKey()[string(key)] - 1
		}
	}
	if at < 0 {
		return nil
	}
	e.nextPos = at + 1
	return e.elements[at]
}

// positionsByKey returns a map from each key to the 1-based position of its
// first part. It builds the map on first use.
func (e *prevVersionIndex[T]) positionsByKey() map[string]int {
	if e.positionByKey == nil {
		e.positionByKey = make(map[string]int, len(e.elements))
		for i, part := range slices.Backward(e.elements) {
			e.positionByKey[e.keyOf(part)] = i + 1
		}
	}
	return e.positionByKey
}
