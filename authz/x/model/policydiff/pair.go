package policydiff

import "iter"

// A Pair holds a value for the old revision and one for the new revision.
type Pair[T any] struct{ Before, After T }

// A side selects a revision in code that treats both alike.
type side int

// The IDs of some edits depend on these numbers.
const (
	sideBefore side = iota
	sideAfter
)

func (s side) other() side { return Pair[side]{Before: sideAfter, After: sideBefore}.at(s) }

func (s side) String() string { return Pair[string]{Before: "before", After: "after"}.at(s) }

func (p Pair[T]) at(s side) T {
	if s == sideBefore {
		return p.Before
	}
	return p.After
}

func (p *Pair[T]) set(s side, value T) {
	if s == sideBefore {
		p.Before = value
	} else {
		p.After = value
	}
}

// all yields the old value, and then the new one.
func (p Pair[T]) all() iter.Seq2[side, T] {
	return func(yield func(side, T) bool) {
		if yield(sideBefore, p.Before) {
			yield(sideAfter, p.After)
		}
	}
}
