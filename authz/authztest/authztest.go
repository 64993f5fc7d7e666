// Package authztest tries Istio's AuthorizationPolicy in go test, with the tables of cases that waypoint authz test takes.
//
//	func TestPolicies(t *testing.T) {
//		authztest.Run(t, "policies/", "cases.yaml")
//	}
//
// A table says who asks for what, and what is to come of it:
//
//	defaults: {for: Service/shop/cart, host: cart}
//	cases:
//	- name: the front reads carts
//	  from: cluster.local/ns/web/sa/front
//	  to: [GET /cart/1, HEAD /cart/1]
//	  expect: allow
//	  by: shop/read
//
// docs/guides/test-policies.md of this module explains its fields.
package authztest

import (
	"os"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policytest"
)

// Run tries each case of a table against the policies of a folder, or of one file, as a subtest with the case's name. One that comes out otherwise
// fails, with the request, the difference and the nearest reason. Which rules no case hits is in the test's log (go test -v).
//
// Policies or a table with a mistake in them, and a table without cases, end the test at once. Paths are relative to the test's package, as always in
// go test.
func Run(t *testing.T, dir, table string) {
	t.Helper()
	text, err := os.ReadFile(table)
	if err != nil {
		t.Fatal(err)
	}
	cases, err := policytest.Parse(table, text)
	if err != nil {
		t.Fatal(err)
	}
	set, err := manifest.Load([]string{dir}, manifest.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if len(set.Policies) == 0 {
		t.Fatalf("no AuthorizationPolicy found in %s", dir)
	}
	paths, err := manifest.ParseNormalization(set.PathNormalization())
	if err != nil {
		t.Fatal(err)
	}
	against := policytest.Environment{Set: set, PathOptions: paths}
	result, err := against.Run(cases)
	if err != nil {
		t.Fatal(err)
	}
	for i := range result.Outcomes {
		o := &result.Outcomes[i]
		t.Run(o.Case.Name, func(t *testing.T) {
			t.Helper()
			if !o.Passed {
				t.Errorf("\n%s", o)
			}
		})
	}
	c := result.Coverage
	t.Logf("the cases cover %d of %d rule alternatives (%.0f%%); an alternative is one \"from\" entry of a rule "+
		"combined with one of its \"to\" entries", c.Hit, c.Alternatives, c.Percent())
	for _, missed := range c.Missed {
		t.Logf("not covered by any case: %s: %s %s", set.Policies[missed.PolicyIndex].PlaceOf(missed.Field),
			missed.Policy, missed.Part)
	}
}
