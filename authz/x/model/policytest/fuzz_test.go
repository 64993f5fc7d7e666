package policytest_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policytest"
)

// FuzzParse verifies that Parse returns either cases or an error for any input.
func FuzzParse(f *testing.F) {
	for _, s := range []string{
		"cases: [{name: a, from: [x/y], to: GET /, expect: allow}]",
		"cases: [{name: a, <<: &a {expect: deny}, from: *a}]",
		"a: &a [*a]", "defaults: {jwt: {a: [1, null]}, headers: {x: [1]}}\ncases: []",
		"cases: [{name: a, expect: {x/y: [deny]}, to: [TCP]}]", "- 1", "", "{[",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		cases, err := policytest.Parse("f", []byte(text))
		if (err == nil) != (len(cases) > 0) {
			t.Errorf("Parse() = %d cases, %v, want either cases or an error", len(cases), err)
		}
	})
}
