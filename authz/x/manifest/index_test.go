package manifest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestWorkloadsWithLabelsUsesIndex verifies that workloads are matched on all
// labels of a selector and returned in input order, without scanning the rest
// of the namespace.
func TestWorkloadsWithLabelsUsesIndex(t *testing.T) {
	var text strings.Builder
	for i := range 500 {
		fmt.Fprintf(&text,
			"---\napiVersion: v1\nkind: Pod\nmetadata: {name: p%d, labels: {team: a, app: a%d, version: v%d}}\n",
			i, i/2, i%2)
	}
	set, err := Read([]SourceFile{{Name: "pods.yaml", Data: []byte(text.String())}}, Options{})
	testutil.NoError(t, err)
	for want, selector := range map[string]labels{
		"p6 p7 ": {"team": "a", "app": "a3"}, "p7 ": {"app": "a3", "version": "v1"}, "": {"team": "a", "app": "none"},
	} {
		got := ""
		for _, w := range set.WorkloadsWithLabels("default", selector) {
			got += w.Name + " "
		}
		looked := len(candidateIndexesForLabels(set.lazyLookupTables().workloadsByLabel, "default", selector))
		if got != want || looked > 2 {
			t.Errorf("%v: %q after a look at %d, want %q", selector, got, looked, want)
		}
	}
}
