package traffic

import (
	"crypto/sha256"
	"fmt"
	"slices"
)

// A condition stands for tests that must all hold. It is the concatenation of their
// digests, and serves only to be compared.
type condition = string

// always is the condition without tests.
const always condition = ""

// alternatives is a list of conditions of which one must hold. An empty list never holds.
type alternatives []condition

// maxCombinations limits the result of [alternatives.and], unless an operand is longer.
const maxCombinations = 256

// and returns the alternatives under which both a and b hold. They are multiplied out, so
// that it does not matter how a policy divides them among its rules.
func (a alternatives) and(b alternatives) alternatives {
	if len(a) > 1 && len(b) > 1 && len(a)*len(b) > maxCombinations {
		b = alternatives{b.collapse()}
	}
	both := make(alternatives, 0, len(a)*len(b))
	for _, first := range a {
		for _, second := range b {
			both = append(both, first+second)
		}
	}
	return both
}

func (a alternatives) alwaysHolds() bool { return slices.Contains(a, always) }

// simplify returns the distinct conditions of a in order, or only always if a has that.
func (a alternatives) simplify() alternatives {
	if a.alwaysHolds() {
		return alternatives{always}
	}
	return sortedSet(a)
}

// collapse returns one condition that stands for a.
func (a alternatives) collapse() condition {
	if a.alwaysHolds() {
		return always
	}
	return digest(sortedSet(a)...)
}

// digest returns a short text that stands for parts.
func digest(parts ...string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return string(sum[:16])
}

func sortedSet(values []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(values)))
}
