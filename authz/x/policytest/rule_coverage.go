package policytest

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// Coverage describes which parts of the policies the test cases exercise. It
// counts each combination of a rule's "from" and "to" entries separately. A
// combination is covered if a test request matches it and is not stopped by a
// policy that is evaluated earlier. For example, a request that a DENY policy
// denies covers no ALLOW rule.
type PolicyRuleCoverage struct {
	// RuleAlternativeCount is the number of alternatives in the policies that
	// target a Service or Gateway, or that select the pods of some case.
	RuleAlternativeCount    int `json:"alternatives"`
	CoveredAlternativeCount int `json:"hit"`
	// UncoveredAlternatives lists the alternatives that no case hits.
	UncoveredAlternatives []UncoveredRuleAlternative `json:"missed,omitempty"`
	// ExcludedPolicies lists the policies without targetRefs whose pods no case
	// targets. They do not count toward coverage.
	ExcludedPolicies []string `json:"uncounted,omitempty"`
}

// An UncoveredRuleAlternative is a combination of a policy rule's "from" and
// "to" entries that no test case exercises.
type UncoveredRuleAlternative struct {
	Policy           string `json:"policy"` // namespace/name
	LocationInPolicy string `json:"part"`   // such as rules[0] from[1] to[0]
	FieldPath        string `json:"field"`  // field path, for finding the line
	PolicyIndex      int    `json:"-"`      // index in the input's policies
	// Reason explains why no case can hit the alternative if no case has a
	// target that its policy applies to. Otherwise it is empty.
	Reason string `json:"why,omitempty"`
}

// Percent returns the percentage of the rules' "from" and "to" combinations
// that the test cases exercise, or 100 if the policies have none.
func (c PolicyRuleCoverage) Percent() float64 {
	if c.RuleAlternativeCount == 0 {
		return 100
	}
	return 100 * float64(c.CoveredAlternativeCount) / float64(c.RuleAlternativeCount)
}

// A coverageTracker records which combinations of "from" and "to" entries in
// the policy rules are exercised by the test cases.
type coverageTracker struct {
	ruleAlternatives         []dnf.ExpandedRule
	isRuleAlternativeCovered []bool
	// policyAppliesToSomeCase records, for each policy, whether some case has a
	// target that the policy applies to or hits the policy at a later proxy.
	policyAppliesToSomeCase  []bool
	policies                 []istio.Policy
	ruleAlternativesByPolicy [][]int // indexes into alternatives
}

func newCoverageTracker(policies []istio.Policy) coverageTracker {
	all := dnf.ExpandRules(policies)
	of := make([][]int, len(policies))
	for i := range all {
		of[all[i].PolicyIndex] = append(of[all[i].PolicyIndex], i)
	}
	return coverageTracker{
		ruleAlternatives: all, isRuleAlternativeCovered: make([]bool, len(all)),
		policyAppliesToSomeCase:  make([]bool, len(policies)),
		policies:                 policies,
		ruleAlternativesByPolicy: of,
	}
}

// A ruleCoverageProbe detects the test requests that exercise one combination
// of a rule's "from" and "to" entries. It holds the combination's matcher,
// compiled for one proxy, and pointers to its flags in the coverageTracker.
type ruleCoverageRecorder struct {
	ruleMatcher             dnf.Matcher
	policyActionPrecedence  int // see actionOrder
	isRuleCoveredByTest     *bool
	isPolicyExercisedByTest *bool
}

// actionOrder returns the position of action in the order of evaluation.
func actionOrder(action string) int {
	return map[string]int{"CUSTOM": 0, "AUDIT": 1, "DENY": 2, "ALLOW": 3}[action]
}

// recordHit marks the probe's part of a rule as covered if the test request r
// matches it. The verdict v for the request must show that evaluation reached
// the rule's action. For example, a request that a DENY policy denies covers no
// ALLOW rule.
func (a *ruleCoverageRecorder) recordHit(r *authz.Request, v *authz.Verdict) {
	if *a.isRuleCoveredByTest || !a.ruleMatcher.Match(r) {
		return
	}
	if v.Allowed || actionOrder(actionOfDecidingPolicy(v)) >= a.policyActionPrecedence {
		*a.isRuleCoveredByTest, *a.isPolicyExercisedByTest = true, true
	}
}

// decidingAction returns the action of the policy that produced v.
func actionOfDecidingPolicy(v *authz.Verdict) string {
	if v.Source.Provider != "" {
		return "CUSTOM"
	}
	return v.Action.String()
}

// probesForPolicies returns the coverage probes for the policies that have the
// given indexes and apply to the proxy t. There is one probe for each
// combination of a rule's "from" and "to" entries.
func (c *coverageTracker) newRecordersForPolicyRules(indexes []int, t istio.Target) ([]ruleCoverageRecorder, error) {
	var out []ruleCoverageRecorder
	for _, i := range indexes {
		rules, err := istio.Compile(c.policies[i:i+1], t)
		if err != nil {
			return nil, err
		}
		chain, err := rules.Chain()
		if err != nil {
			return nil, err
		}
		if len(chain) == 0 {
			continue
		}
		if len(c.ruleAlternativesByPolicy[i]) == 0 { // no alternatives that could be missed
			c.policyAppliesToSomeCase[i] = true
		}
		for _, j := range c.ruleAlternativesByPolicy[i] {
			a := &c.ruleAlternatives[j]
			m, err := a.CompileMatcher(t)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", a.Location(), err)
			}
			out = append(out, ruleCoverageRecorder{
				m, actionOrder(a.Action().String()), &c.isRuleAlternativeCovered[j], &c.policyAppliesToSomeCase[i],
			})
		}
	}
	return out, nil
}

func (c *coverageTracker) result() PolicyRuleCoverage {
	var out PolicyRuleCoverage
	for i := range c.policies {
		if p := &c.policies[i]; !hasTargetRefs(p) && !c.policyAppliesToSomeCase[i] {
			out.ExcludedPolicies = append(out.ExcludedPolicies, p.Namespace+"/"+p.Name)
		}
	}
	for i := range c.ruleAlternatives {
		a := &c.ruleAlternatives[i]
		if !hasTargetRefs(a.Policy()) && !c.policyAppliesToSomeCase[a.PolicyIndex] {
			continue
		}
		out.RuleAlternativeCount++
		if c.isRuleAlternativeCovered[i] {
			out.CoveredAlternativeCount++
			continue
		}
		m := UncoveredRuleAlternative{
			Policy: a.Policy().Namespace + "/" + a.Policy().Name, LocationInPolicy: a.LocationInPolicy(),
			PolicyIndex: a.PolicyIndex, FieldPath: ruleAlternativeFieldPath(a),
		}
		if !c.policyAppliesToSomeCase[a.PolicyIndex] {
			m.Reason = "no case has a target that this policy applies to"
		}
		out.UncoveredAlternatives = append(out.UncoveredAlternatives, m)
	}
	return out
}

func hasTargetRefs(p *istio.Policy) bool {
	return p.Spec.GetTargetRef() != nil || len(p.Spec.GetTargetRefs()) > 0
}

// ruleAlternativeFieldPath returns the policy field to point to in a report
// about a, which is one combination of a rule's "from" and "to" entries. It is
// the most specific field that distinguishes a from the policy's other
// combinations.
func ruleAlternativeFieldPath(a *dnf.ExpandedRule) string {
	f := fmt.Sprintf("spec.rules[%d]", a.RuleIndex)
	switch {
	case a.ToIndex > 0 || a.FromIndex < 0 && a.ToIndex >= 0:
		return fmt.Sprintf("%s.to[%d]", f, a.ToIndex)
	case a.FromIndex >= 0:
		return fmt.Sprintf("%s.from[%d]", f, a.FromIndex)
	}
	return f
}
