package config

import "slices"

// earlier finds the parts of a resource's last version by their keys: its chains by name, its ranges by their bytes. There may be 10,000, and a push mostly leaves
// them in their order. So each is looked for behind the one before it, and a map is made only if that fails often.
type prevIndex[T any] struct {
	parts     []*T
	keyOf     func(*T) string
	nextPos   int
	missCount int
	byKey     map[string]int
}

// fewMisses is how often all parts can be looked through in the time that a map of them takes.
const maxLinearScans = 4

// find returns a part that has the key; nil: there is none.
func (e *prevIndex[T]) find(key []byte) *T {
	has := func(part *T) bool { return e.keyOf(part) == string(key) }
	at := e.nextPos
	if at >= len(e.parts) || !has(e.parts[at]) {
		if e.missCount++; e.missCount <= maxLinearScans {
			at = slices.IndexFunc(e.parts, has)
		} else {
			at = e.positionsByKey()[string(key)] - 1
		}
	}
	if at < 0 {
		return nil
	}
	e.nextPos = at + 1
	return e.parts[at]
}

// index returns the places of the parts, from 1.
func (e *prevIndex[T]) positionsByKey() map[string]int {
	if e.byKey == nil {
		e.byKey = make(map[string]int, len(e.parts))
		for i, part := range slices.Backward(e.parts) {
			e.byKey[e.keyOf(part)] = i + 1
		}
	}
	return e.byKey
}
