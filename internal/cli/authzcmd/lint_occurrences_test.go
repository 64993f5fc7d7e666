package authzcmd

import (
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/lint"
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
