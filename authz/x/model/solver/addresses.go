package solver

import (
	"net/netip"
	"slices"
)

// findAddress returns a value of v that is in all ranges of pass and in none of fail.
// Its cost grows with their number, and not with the square of it, so that an
// allowlist can have hundreds of ranges.
func (s *Solver) findAddress(v *variable, pass, fail []*test) *value {
	excluded := make(map[netip.Prefix]bool, len(fail))
	var lengths []int
	for _, t := range fail {
		excluded[t.addresses] = true
		if !slices.Contains(lengths, t.addresses.Bits()) {
			lengths = append(lengths, t.addresses.Bits())
		}
	}
	fits := func(text string) bool {
		s.steps -= stepsPerTest * (len(pass) + len(lengths))
		a := netip.MustParseAddr(text)
		isOutside := func(t *test) bool { return !t.addresses.Contains(a) }
		isExcluded := func(bits int) bool { return excluded[netip.PrefixFrom(a, bits).Masked()] }
		return !slices.ContainsFunc(pass, isOutside) && !slices.ContainsFunc(lengths, isExcluded)
	}
	for _, candidate := range v.preferred {
		if fits(candidate.texts[0]) {
			return candidate
		}
	}
	// If ranges leave any address, they leave one at which a range or a family starts
	// or ends.
	for i, t := range slices.Concat(pass, fail) {
		candidates := t.edges
		if i == 0 {
			candidates = append(slices.Clip(candidates), "2001:db8::7", "0.0.0.0", "::")
		}
		if j := slices.IndexFunc(candidates, fits); j >= 0 {
			return valuesOf(candidates[j])[0]
		}
	}
	return nil
}
