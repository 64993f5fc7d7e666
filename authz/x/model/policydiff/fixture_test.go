package policydiff_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestCompareFixtures runs the fixtures in testdata. Each has a description,
// the two inputs for Service/shop/cart in the sections "before" and "after",
// and the expected output in "report".
func TestCompareFixtures(t *testing.T) {
	golden.RunFiles(t, "testdata/*.txt", func(t *testing.T, text string) string {
		in := golden.Parse(text)
		got := in.Description + "-- before --\n" + in.Text("before") + "-- after --\n" + in.Text("after") + "-- report --\n" +
			compareAndFormat(t, in.Text("before"), in.Text("after"))
		return got
	})
}

func compareAndFormat(t *testing.T, before, after string) string {
	t.Helper()
	report, err := policydiff.Compare(parsePolicyRevisionFromYAML(t, before), parsePolicyRevisionFromYAML(t, after),
		policydiff.Options{CountCoverage: true})
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	var b strings.Builder
	for _, c := range report.Changes {
		fmt.Fprintf(&b, "%v\n    %s\n", c, c.ExampleRequest.ShellArgs())
	}
	for _, e := range report.PolicyEdits {
		fmt.Fprintf(&b, "%s/%s %s, has an effect: %v\n", e.Namespace, e.Name, e.ChangeType, e.AffectsDecisions)
	}
	c := report.Coverage
	fmt.Fprintf(&b, "%d of %d alternatives, %d of %d clauses\n", c.MatchedRuleBranches, c.TotalRuleBranches,
		c.ClausesTestedInIsolation, c.ClauseCount)
	return b.String()
}

func parsePolicyRevisionFromYAML(t *testing.T, text string) policydiff.PolicyRevision {
	t.Helper()
	set, err := manifest.Read([]manifest.SourceFile{{Name: "policies.yaml", Data: []byte(text)}}, manifest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return policydiff.PolicyRevision{
		Manifests: set,
		Options: proxypath.Options{
			TargetOptions: manifest.TargetOptions{TargetName: "Service/shop/cart"},
		},
		PathOptions: pathnorm.Base,
	}
}
