package shrink_test

import (
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/gen"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/shrink"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestShrink verifies the test case minimizer with a simulated bug. The bug
// occurs whenever the policies contain a uri_template rule and the request path
// contains "%". Random failing cases must be reduced to just that rule and that
// character.
func TestShrink(t *testing.T) {
	faulty := func(p shrink.PolicyRequestPair) bool {
		text := ""
		for _, f := range p.PolicySet.Filters {
			text += f.Rules.String() + f.ShadowRules.String()
		}
		return strings.Contains(text, "uri_template") && strings.Contains(p.Request.RequestTarget, "%")
	}
	shrunk := 0
	for i := range uint64(200) {
		g := gen.New(13, i)
		s := g.RandomRBACPolicySet(false)
		p := shrink.PolicyRequestPair{PolicySet: s, Request: g.RandomRequests(s, 1)[0]}
		if !faulty(p) {
			continue
		}
		shrunk++
		got, err := shrink.Shrink(p, 50, func(candidates []shrink.PolicyRequestPair) (int, error) {
			if len(candidates) > 50 {
				t.Errorf("got %d candidates in one batch, want at most 50", len(candidates))
			}
			for i, c := range candidates {
				if faulty(c) {
					return i, nil
				}
			}
			return -1, nil
		})
		testutil.NoError(t, err)
		if !faulty(got) {
			t.Fatal("the shrunk case passes, want it to fail like the original")
		}
		if len(got.Request.HeaderLines) > 0 {
			t.Errorf("stream %d: shrunk headers = %v, want none", i, got.Request.HeaderLines)
		}
		if got.Request.RequestTarget != "/%" {
			t.Errorf("stream %d: shrunk request target = %q, want %q", i, got.Request.RequestTarget, "/%")
		}
		if got.Request.Claims != nil {
			t.Errorf("stream %d: shrunk claims = %v, want nil", i, got.Request.Claims)
		}
		if n := countPolicies(got.PolicySet); n > 1 {
			t.Errorf("stream %d: shrunk to %d policies, want at most 1", i, n)
		}
	}
	if shrunk < 5 {
		t.Errorf("shrank %d pairs, want at least 5", shrunk)
	}
}

// countPolicies returns the number of enforced and shadow policies in p.
func countPolicies(p *pair.ChainPolicies) int {
	n := 0
	for _, f := range p.Filters {
		for _, rules := range []*rbacv3.RBAC{f.Rules, f.ShadowRules} {
			n += len(rules.GetPolicies())
		}
	}
	return n
}
