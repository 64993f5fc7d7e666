package golden

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// Cases compares the whole output of each case of a test with its section
// in testdata/golden. Its methods are safe for concurrent use.
type Cases struct {
	mu      sync.Mutex
	outputs map[string]string
}

// NewCases returns a Cases that is checked at the end of t. If baseline
// names a case, the other cases show only how they differ from it.
func NewCases(t *testing.T, baseline string) *Cases {
	c := &Cases{outputs: map[string]string{}}
	path := filepath.Join("testdata", "golden", t.Name()+".txt")
	t.Cleanup(func() {
		base, ran := c.outputs[baseline]
		if baseline != "" && !ran {
			return // -run has left it out
		}
		stored, _ := os.ReadFile(path) // a missing file fails every case
		want := Parse(string(stored))
		var all Archive
		for _, name := range slices.Sorted(maps.Keys(c.outputs)) {
			output := c.outputs[name]
			if ran && name != baseline {
				output = ChangedLines(base, output)
			}
			output += "\n" // a blank line separates the cases
			all.Add(name, output)
			if !*update && output != want.Text(name) {
				t.Errorf("case %q differs from %s (run with -update to rewrite it); got:\n%s", name, path, output)
			}
		}
		if *update {
			testutil.WriteFile(t, path, all.String())
		}
	})
	return c
}

// Add records the output of the named case.
func (c *Cases) Add(name, output string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outputs[name] = output
}

// ChangedLines returns the lines that only before has, marked with "-", and then
// those that only after has, marked with "+".
func ChangedLines(before, after string) string {
	var b strings.Builder
	added := slices.Collect(strings.Lines(after))
	for line := range strings.Lines(before) {
		if i := slices.Index(added, line); i >= 0 {
			added = slices.Delete(added, i, i+1)
		} else {
			b.WriteString("- " + line)
		}
	}
	for _, line := range added {
		b.WriteString("+ " + line)
	}
	return b.String()
}
