package policytest

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// PolicyRuleCoverage reports how much of the authorization policies the test
// cases exercise.
//
// The unit of coverage is a rule alternative: one combination of a rule's
// "from" and "to" entries. For example, a rule with two sources and three
// operations has six alternatives. An alternative is covered if a test request
// reaches its policy and matches it. A request that a DENY policy denies never
// reaches the ALLOW policies, so it covers none of their rules.
type PolicyRuleCoverage struct {
	// TotalRuleBranches is the number of alternatives in the policies that
	// target a Service or Gateway, or that select the pods of some case.
	TotalRuleBranches   int `json:"alternatives"`
	CoveredRuleBranches int `json:"hit"`
	// UncoveredBranches lists the alternatives that no case hits.
	UncoveredBranches []UncoveredRuleBranch `json:"missed,omitempty"`
	// ExcludedPolicies lists the policies without targetRefs whose pods no case
	// targets. They do not count toward coverage.
	ExcludedPolicies []string `json:"uncounted,omitempty"`
}

// An UncoveredRuleBranch is a combination of a policy rule's "from" and "to"
// entries that no test case exercises.
type UncoveredRuleBranch struct {
	PolicyName       string `json:"policy"` // namespace/name
	LocationInPolicy string `json:"part"`   // such as rules[0] from[1] to[0]
	FieldPath        string `json:"field"`  // field path, for finding the line
	PolicyIndex      int    `json:"-"`
	// UnreachableReason explains why no case can hit the alternative if no case
	// has a target that its policy applies to. Otherwise it is empty.
	UnreachableReason string `json:"why,omitempty"`
}

// Percent returns the test coverage of the policies as a percentage from 0 to 100.
// Each combination of a rule's "from" and "to" entries counts as one unit. If
// there is nothing to cover, Percent returns 100.
func (c PolicyRuleCoverage) Percent() float64 {
	if c.TotalRuleBranches == 0 {
		return 100
	}
	return 100 * float64(c.CoveredRuleBranches) / float64(c.TotalRuleBranches)
}

// A coverageTracker records which combinations of "from" and "to" entries in
// the policy rules are exercised by the test cases.
type coverageTracker struct {
	ruleBranches        []dnf.ExpandedRule
	isRuleBranchCovered []bool
	// usedPolicies records, for each policy, whether some case has a target
	// that the policy applies to or hits the policy at a later proxy.
	usedPolicies             []bool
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
		ruleBranches:             all,
		isRuleBranchCovered:      make([]bool, len(all)),
		usedPolicies:             make([]bool, len(policies)),
		policies:                 policies,
		ruleAlternativesByPolicy: of,
	}
}

// A ruleCoverageRecorder measures test coverage for one part of a policy rule
// at one proxy. The part is one combination of the rule's "from" and "to"
// entries. When a test request matches that part, the recorder sets the
// booleans that ruleCoveredFlag and policyCoveredFlag point to. The
// coverageTracker owns those booleans.
type ruleCoverageRecorder struct {
	compiledRule          dnf.Matcher
	actionEvaluationOrder int // see actionOrder
	ruleCoveredFlag       *bool
	policyCoveredFlag     *bool
}

// actionOrder returns the position of action in the order of evaluation.
func actionOrder(action string) int {
	return map[string]int{"CUSTOM": 0, "AUDIT": 1, "DENY": 2, "ALLOW": 3}[action]
}

// recordHit updates the test coverage of one part of a policy rule. It marks
// the part as covered if the test request r matches it and r was not denied
// before the rule was evaluated. For example, a request that a DENY policy
// denies covers no ALLOW rule. v is the proxy's decision for r.
func (cr *ruleCoverageRecorder) recordHit(r *authz.Request, v *authz.Verdict) {
	if *cr.ruleCoveredFlag || !cr.compiledRule.Match(r) {
		return
	}
	if v.Allowed || actionOrder(actionOfDecidingPolicy(v)) >= cr.actionEvaluationOrder {
		*cr.ruleCoveredFlag = true
		*cr.policyCoveredFlag = true
	}
}

// actionOfDecidingPolicy returns the action of the policy that produced v.
func actionOfDecidingPolicy(v *authz.Verdict) string {
	if v.Source.Provider != "" {
		return "CUSTOM"
	}
	return v.Action.String()
}

// branchRecorders prepares to measure test coverage at the proxy t. For each
// combination of a rule's "from" and "to" entries, it returns a compiled
// matcher that marks the combination as covered when a request matches. indexes
// selects policies from c.policies. Policies that do not apply to t are
// skipped.
func (c *coverageTracker) branchRecorders(indexes []int, t istio.Target) ([]ruleCoverageRecorder, error) {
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
			c.usedPolicies[i] = true
		}
		for _, j := range c.ruleAlternativesByPolicy[i] {
			r := &c.ruleBranches[j]
			m, err := r.CompileMatcher(t)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", r.Location(), err)
			}
			out = append(out, ruleCoverageRecorder{
				m, actionOrder(r.Action().String()), &c.isRuleBranchCovered[j], &c.usedPolicies[i],
			})
		}
	}
	return out, nil
}

func (c *coverageTracker) result() PolicyRuleCoverage {
	var out PolicyRuleCoverage
	for i := range c.policies {
		if p := &c.policies[i]; !hasTargetRefs(p) && !c.usedPolicies[i] {
			out.ExcludedPolicies = append(out.ExcludedPolicies, p.Namespace+"/"+p.Name)
		}
	}
	for i := range c.ruleBranches {
		r := &c.ruleBranches[i]
		if !hasTargetRefs(r.Policy()) && !c.usedPolicies[r.PolicyIndex] {
			continue
		}
		out.TotalRuleBranches++
		if c.isRuleBranchCovered[i] {
			out.CoveredRuleBranches++
			continue
		}
		m := UncoveredRuleBranch{
			PolicyName:       r.Policy().Namespace + "/" + r.Policy().Name,
			LocationInPolicy: r.LocationInPolicy(),
			PolicyIndex:      r.PolicyIndex,
			FieldPath:        fieldPathOfRuleBranch(r),
		}
		if !c.usedPolicies[r.PolicyIndex] {
			m.UnreachableReason = "no case has a target that this policy applies to"
		}
		out.UncoveredBranches = append(out.UncoveredBranches, m)
	}
	return out
}

func hasTargetRefs(p *istio.Policy) bool {
	return p.Spec.GetTargetRef() != nil || len(p.Spec.GetTargetRefs()) > 0
}

// fieldPathOfRuleBranch returns the field path that identifies a part of a rule
// in a coverage report, such as spec.rules[0].to[1]. The part is one
// combination of the rule's "from" and "to" entries. The path names the entry
// that best distinguishes this combination from the rule's others.
func fieldPathOfRuleBranch(r *dnf.ExpandedRule) string {
	f := fmt.Sprintf("spec.rules[%d]", r.RuleIndex)
	switch {
	case r.ToIndex > 0 || (r.FromIndex < 0 && r.ToIndex >= 0):
		return fmt.Sprintf("%s.to[%d]", f, r.ToIndex)
	case r.FromIndex >= 0:
		return fmt.Sprintf("%s.from[%d]", f, r.FromIndex)
	}
	return f
}
