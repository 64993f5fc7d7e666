package authz

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// checkWithRandomLargePolicySets runs check with the given number of
// differently seeded generators, and fails the test if check returns a problem.
// The generated sets are large enough to be indexed.

func checkWithRandomLargePolicySets(t *testing.T, rounds uint64, check func(g largePolicySetGenerator) string) {
	t.Helper()
	for seed := range testutil.Scaled(rounds) {
		w := largePolicySetGenerator{
			policyGenerator{
				Rand:                   rand.New(rand.NewPCG(seed, 4)),
				repeatHeaders:          true,
				generateMalformedInput: true,
			},
		}
		if problem := check(w); problem != "" {
			t.Fatalf("seed %d: %s", seed, problem)
		}
	}
}

func (g largePolicySetGenerator) randomPolicies() []Policy {
	var all []Policy
	for _, r := range g.randomRules() {
		all = append(all, r.Policy)
	}
	return all
}

// randomPolicySetOrNil returns a random policy set with the given action. With
// a probability of one third, it returns nil instead.
func (g largePolicySetGenerator) randomPolicySetOrNil(action Action) *PolicySet {
	if g.IntN(3) == 0 {
		return nil
	}
	return mustCompileSet(action, g.randomPolicies()...)
}

// randomChain returns a random chain with the kinds of stages that istiod
// generates: CUSTOM, AUDIT, DENY and ALLOW. The last two also have dry-run
// policies.
func (g largePolicySetGenerator) randomChain() Chain {
	c := Chain{
		{Shadow: g.randomPolicySetOrNil(Deny), Provider: "p"}, {Enforced: g.randomPolicySetOrNil(Log)},
		{Shadow: g.randomPolicySetOrNil(Deny), Enforced: g.randomPolicySetOrNil(Deny)},
		{Shadow: g.randomPolicySetOrNil(Allow), Enforced: g.randomPolicySetOrNil(Allow)},
	}
	return c[g.IntN(2):]
}

func TestChainExplainAgreesWithDecide(t *testing.T) {
	checkWithRandomLargePolicySets(t, 200, func(g largePolicySetGenerator) string {
		c, r := g.randomChain(), g.randomRequest()
		v, n := c.Decide(r), g.IntN(4)
		x, top := c.Explain(r), c.ExplainTop(r, n)
		if !reflect.DeepEqual(v, x.Verdict) || !reflect.DeepEqual(v, top.Verdict) {
			return fmt.Sprintf("Decide says %+v, Explain %+v, ExplainTop %+v", v, x.Verdict, top.Verdict)
		}
		for i, s := range x.Stages {
			if s.Enforced == nil {
				continue
			}
			all, some := s.Enforced, top.Stages[i].Enforced
			d := c[i].Enforced.Decide(r)
			if !reflect.DeepEqual(d, all.Decision) || !reflect.DeepEqual(d, some.Decision) {
				return fmt.Sprintf("stage %d decides %+v, explained as %+v", i, d, all.Decision)
			}
			first := slices.IndexFunc(all.Policies, func(p PolicyExplanation) bool { return p.Matched })
			if (first >= 0 && all.Policies[first].Policy != all.Decision.Policy) ||
				(first < 0 && all.Decision.Policy != "") {
				return fmt.Sprintf("stage %d: %q decides, but policy %d is the first that matched", i,
					all.Decision.Policy, first)
			}
			if len(some.Policies) != min(n, len(all.Policies)) || some.Omitted != len(all.Policies)-len(some.Policies) {
				return fmt.Sprintf("stage %d: asked for %d policies of %d, got %d and %d omitted", i, n,
					len(all.Policies), len(some.Policies), some.Omitted)
			}
			if n == 0 || len(all.Policies) == 0 {
				continue
			}
			if first >= 0 && !containsPolicyExplanation(some.Policies, all.Policies[first]) {
				return fmt.Sprintf("stage %d: the policy that decided is omitted", i)
			}
			if first < 0 && !reflect.DeepEqual(some.Policies[some.Nearest], all.Policies[all.Nearest]) {
				return fmt.Sprintf("stage %d: the nearest policy is omitted", i)
			}
		}
		return ""
	})
}

func containsPolicyExplanation(list []PolicyExplanation, x PolicyExplanation) bool {
	return slices.ContainsFunc(list, func(y PolicyExplanation) bool { return reflect.DeepEqual(x, y) })
}

// TestInChainExtraDenyNeverAllowsAndExtraAllowNeverDenies verifies that an
// additional DENY policy never allows more requests, and that an additional
// ALLOW policy never allows fewer unless it is the first ALLOW policy.
func TestInChainExtraDenyNeverAllowsAndExtraAllowNeverDenies(t *testing.T) {
	first := 0
	checkWithRandomLargePolicySets(t, 500, func(g largePolicySetGenerator) string {
		deny, allow, r := g.randomPolicies(), g.randomPolicies(), g.randomRequest()
		if g.IntN(4) == 0 {
			allow = nil // rarely generated at random
		}
		more := Policy{"more", g.randomClauseList(), g.randomClauseList()}
		chain := func(deny, allow []Policy) Chain {
			c := Chain{{Enforced: mustCompileSet(Deny, deny...)}}
			if len(allow) > 0 { // istiod sends no ALLOW stage without policies
				c = append(c, Stage{Enforced: mustCompileSet(Allow, allow...)})
			}
			return c
		}
		before := chain(deny, allow).Decide(r).Allowed
		if after := chain(append(slices.Clone(deny), more), allow).Decide(r).Allowed; after && !before {
			return "one more DENY policy allows more"
		}
		after := chain(deny, append(slices.Clone(allow), more)).Decide(r).Allowed
		switch {
		case after && !before && len(allow) == 0:
			return "the first ALLOW policy allows more"
		case before && !after && len(allow) == 0:
			first++
		case before && !after:
			return "one more ALLOW policy allows less"
		}
		return ""
	})
	if first == 0 {
		t.Error("the first ALLOW policy never denied a request, want at least one such case")
	}
}

// TestShadowPoliciesDoNotAffectDecision verifies that removing the shadow and
// AUDIT sets from a chain never changes its decision.
func TestShadowPoliciesDoNotAffectDecision(t *testing.T) {
	checkWithRandomLargePolicySets(t, 500, func(g largePolicySetGenerator) string {
		c, r := g.randomChain(), g.randomRequest()
		bare := slices.Clone(c)
		for i := range bare {
			if bare[i].Shadow = nil; bare[i].Enforced.Action() == Log {
				bare[i].Enforced = nil
			}
		}
		with, without := c.Decide(r).IfProviderAllows(), bare.Decide(r)
		if with.Allowed != without.Allowed || with.Policy != without.Policy {
			return fmt.Sprintf("with shadows %+v, without %+v", with.Decision, without.Decision)
		}
		return ""
	})
}
