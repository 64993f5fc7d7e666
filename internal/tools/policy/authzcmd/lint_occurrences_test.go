package authzcmd

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// A dismissal that is stored under the fingerprint of an error must not move to a note.
func TestNoteDoesNotTakeFingerprintOfError(t *testing.T) {
	finding := func(rule string, severity lint.Severity) lint.Finding {
		return lint.Finding{RuleID: rule, Severity: severity, FieldPath: "spec.rules[0].when[0].notValues"}
	}
	var got []int
	for _, f := range onePerCause([]lint.Finding{
		finding("matches-nothing", lint.Info), finding("matches-nothing", lint.Error),
		finding("host-port", lint.Info), finding("host-port", lint.Warning),
	}) {
		got = append(got, f.Occurrence)
	}
	if want := []int{2, 1, 1, 2}; !slices.Equal(got, want) {
		t.Errorf("occurrences = %v, want %v", got, want)
	}
}

func TestNoteOnEnrollmentAppearsOnce(t *testing.T) {
	workload := func(name string) string {
		return strings.ReplaceAll(cartDeploymentYAML("")+allowRulesYAML("cart", cartSelector, "{}"), "cart", name)
	}
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"base/kustomization.yaml": "resources: [m.yaml]",
		"base/m.yaml":             shopNamespaceYAML("") + workload("cart") + workload("web"),
		"one/kustomization.yaml":  "resources: [../base]",
		"two/kustomization.yaml":  "resources: [../base, m.yaml]",
		"two/m.yaml":              strings.Replace(cartDeploymentYAML(""), "name: cart", "name: canary", 1),
	} {
		testutil.WriteFile(t, name, text)
	}
	out, _ := runForStdout(t, "lint", ".")
	if strings.Count(out, "[not-in-mesh]") != 1 || strings.Count(out, "AuthorizationPolicy shop/") != 2 {
		t.Errorf("want one note that names each policy once:\n%s", out)
	}
}
