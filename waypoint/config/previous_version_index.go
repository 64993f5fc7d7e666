package config

import "slices"

// A prevVersionIndex looks up the compiled elements of a listener's previous
// version, so that they can be reused. Filter chains are found by name, and IP
// ranges by their serialized bytes. There may be 10,000 elements, and a push
// usually preserves their order. Each lookup therefore tries the position after
// the previous hit first, and a map is built only if that fails often.
type previousListenerIndex[T any] struct {
	elements             []*T
	keyOf                func(*T) string
	nextExpectedPosition int
	lookupMissCount      int
	positionByKey        map[string]int
}

// maxScansBeforeBuildingMap is the number of linear searches after which a
// [prevVersionIndex] builds a map. That many searches take about as long as
// building the map.
const maxLinearSearchesBeforeIndexing = 4

// find returns an element of the previous version that has the given key, or
// nil if there is none.
func (e *previousListenerIndex[T]) findByKey(key []byte) *T {
	has := func(part *T) bool { return e.keyOf(part) == string(key) }
	at := e.nextExpectedPosition
	if at >= len(e.elements) || !has(e.elements[at]) {
		if e.lookupMissCount++; e.lookupMissCount <= maxLinearSearchesBeforeIndexing {
			at = slices.IndexFunc(e.elements, has)
		} else {
			at = e.getOrBuildPositionMap()[string(key)] - 1
		}
	}
	if at < 0 {
		return nil
	}
	e.nextExpectedPosition = at + 1
	return e.elements[at]
}

// positionsByKey returns a map from each key to the 1-based position of the
// first element with that key. It builds the map on first use.
func (e *previousListenerIndex[T]) getOrBuildPositionMap() map[string]int {
	if e.positionByKey == nil {
		e.positionByKey = make(map[string]int, len(e.elements))
		for i, part := range slices.Backward(e.elements) {
			e.positionByKey[e.keyOf(part)] = i + 1
		}
	}
	return e.positionByKey
}
