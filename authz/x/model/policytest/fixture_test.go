package policytest_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policytest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestRunFixtures runs the fixtures in testdata. Each has a description, the
// manifests in the section "policies" and the table in "cases". The expected
// output is in "result" and, optionally, "junit".
func TestRunFixtures(t *testing.T) {
	golden.RunFiles(t, "testdata/*.txt", func(t *testing.T, text string) string {
		in := golden.Parse(text)
		got := in.Description + "-- policies --\n" + in.Text("policies") + "-- cases --\n" + in.Text("cases")
		result, junit := runTable(t, in.Text("policies"), in.Text("cases"))
		got += "-- result --\n" + result
		if strings.Contains(text, "\n-- junit --\n") {
			got += "-- junit --\n" + junit
		}
		return got
	})
}

func runTable(t *testing.T, policies, table string) (text, junit string) {
	t.Helper()
	cases, err := policytest.Parse("cases.yaml", []byte(table))
	if err != nil {
		return "error:\n" + err.Error() + "\n", ""
	}
	set, err := manifest.Read([]manifest.SourceFile{{Name: "policies.yaml", Data: []byte(policies)}},
		manifest.Options{})
	testutil.NoError(t, err)
	against := policytest.MeshUnderTest{Manifests: set, PathOptions: pathnorm.Base}
	result, err := against.Run(cases)
	if err != nil {
		return "error:\n" + err.Error() + "\n", ""
	}
	var a, b strings.Builder
	if err := result.WriteText(&a, func(policy int, field string) string {
		return set.Policies[policy].FieldLocation(field).String()
	}); err != nil {
		t.Fatal(err)
	}
	testutil.NoError(t, result.WriteJUnit(&b))
	return a.String(), b.String()
}
