package generated

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
)

// TestDiff verifies that "waypoint authz diff" exits with 0 only if an edit
// changes no decision.
func TestDiff(t *testing.T) {
	var codes [3]atomic.Int32
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		original := Generate(seed, toolOptions(seed))
		edited := Edit(original, seed, toolOptions(seed))
		// The same edit, for the smaller meshes of the shrinker.
		edit := func(m Mesh) (Mesh, string) {
			if len(edited) >= len(original) {
				o := edited[len(edited)-1]
				return m.With(o), "applying" + Mesh{o}.YAML()[3:]
			}
			id := original[slices.IndexFunc(original, func(o Object) bool { return edited.Find(o.ID()) == nil })].ID()
			return m.Without(id), "deleting " + id
		}
		requests := append(Requests(original, seed, 200), IndirectRequests(original, seed)...)
		first := true
		failIf(t, original, func(before Mesh) string {
			after, description := edit(before)
			out, code := runAuthz(before.YAML(), "diff", "-", writeMesh(t, after))
			if first {
				codes[code].Add(1)
			}
			first = false
			if code != 0 {
				return ""
			}
			was, is := observe(t, before, requests), observe(t, after, requests)
			for i, r := range requests {
				if _, _, changed := Changed(was[i], is[i]); changed && isStable(t, r, before, after) {
					requests = requests[i : i+1]
					return fmt.Sprintf("diff = %q, but %v changes from %v to %v after %s", out, r, was[i], is[i],
						description)
				}
			}
			return ""
		})
	})
	t.Logf("no change: %d, changes: %d, incomplete: %d", codes[0].Load(), codes[1].Load(), codes[2].Load())
	if n := meshes(3); n >= 24 && (int(codes[0].Load()) < n/5 || int(codes[1].Load()) < n/10) {
		t.Error("diff rarely gives a definite result, want both exit codes 0 and 1 to be common")
	}
}

// isStable reports whether the decision for r differs between two meshes even if
// a waypoint gets to pick each of its backends.
func isStable(t *testing.T, r Request, before, after Mesh) bool {
	t.Helper()
	many := slices.Repeat([]Request{r}, 30)
	_, _, changed := Changed(slices.Concat(observe(t, before, many)...), slices.Concat(observe(t, after, many)...))
	return changed
}
