package lint_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// TestRuleFixtures runs the fixture named after each lint rule. A fixture has a
// description, an input with the error (section "bad"), the rule's findings
// ("findings"), and an input for which the rule must report nothing ("good").
func TestRuleFixtures(t *testing.T) {
	files := 0
	for _, rule := range lint.AllRuleDefinitions() {
		file := filepath.Join("testdata", "rules", rule.ID+".txt")
		raw, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) && slices.Contains(istio.TrapIDs(), rule.ID) {
			continue // package istio has the fixtures
		}
		files++
		t.Run(rule.ID, func(t *testing.T) {
			testutil.NoError(t, err)
			runRuleFixture(t, rule.ID, file, string(raw))
		})
	}
	if existing, err := filepath.Glob("testdata/rules/*.txt"); err != nil || len(existing) != files {
		t.Errorf("found %d fixtures (error: %v), want %d, one for each rule", len(existing), err, files)
	}
}

func runRuleFixture(t *testing.T, id, file, raw string) {
	t.Helper()
	in := golden.Parse(raw)
	bad, good := lintManifest(t, "bad.yaml", in.Text("bad")), lintManifest(t, "good.yaml", in.Text("good"))
	has := func(f lint.Finding) bool { return f.RuleID == id }
	if !slices.ContainsFunc(bad, has) {
		t.Errorf("findings = %v, want one of rule %v", bad, id)
	}
	for _, f := range good {
		if has(f) {
			t.Errorf("unexpected finding in the good manifest: %v", f)
		}
	}
	got := in.Description + "-- bad --\n" + in.Text("bad") + "-- findings --\n" + formatFindings(findingsOf(bad, id)) +
		"-- good --\n" + in.Text("good")
	golden.Check(t, file, got)
}

// TestEveryPolicyMisconfigurationHasLintRule verifies that the linter can
// report every kind of misconfiguration that package istio detects. Each ID
// from istio.TrapIDs must also be the ID of a lint rule, except for two that
// the rule principal-form reports.
func TestEveryPolicyMisconfigurationHasLintRule(t *testing.T) {
	otherwise := []string{"spiffe-prefix", "address-as-principal"} // reported as principal-form
	for _, id := range istio.TrapIDs() {
		if !slices.ContainsFunc(lint.AllRuleDefinitions(), func(r lint.RuleDefinition) bool { return r.ID == id }) &&
			!slices.Contains(otherwise, id) {
			t.Errorf("pitfall %s has no lint rule", id)
		}
	}
}

// TestCorrectPoliciesHaveNoUnexpectedFindings lints a corpus of correct
// policies. The only findings allowed are those listed in a fixture's
// "findings" section, which the fixture explains.
func TestCorrectPoliciesHaveNoUnexpectedFindings(t *testing.T) {
	golden.RunFiles(t, "testdata/good/*.txt", func(t *testing.T, text string) string {
		in := golden.Parse(text)
		got := in.Description + "-- policies --\n" + in.Text("policies") + "-- findings --\n" +
			formatFindings(lintManifest(t, "good.yaml", in.Text("policies")))
		return got
	})
}

func lintManifest(t *testing.T, name, text string) []lint.Finding {
	t.Helper()
	inFolder := strings.Contains(text, "$patch") // Patches are skipped only in directories.
	set, err := manifest.Read([]manifest.SourceFile{{Name: name, Data: []byte(text), FoundByDirectoryWalk: inFolder}},
		manifest.Options{SkipUnreadable: true})
	testutil.NoError(t, err)
	return lint.Check(set, lint.Options{})
}

func formatFindings(findings []lint.Finding) string {
	var b strings.Builder
	for _, f := range findings {
		b.WriteString(f.String() + "\n")
	}
	return b.String()
}
