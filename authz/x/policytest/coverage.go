package policytest

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
)

// Coverage is which parts of the policies the cases have hit. An alternative (a from with a to entry of a rule) is hit by a
// request that matches it and reaches its action: a request that a DENY policy has refused reaches no ALLOW.
type Coverage struct {
	// Alternatives of the policies that are for a Service, a Gateway, or the pods of some case.
	Alternatives int `json:"alternatives"`
	Hit          int `json:"hit"`
	// Missed are the alternatives that no case hits.
	Missed []MissedAlternative `json:"missed,omitempty"`
	// Uncounted are policies without targetRefs of which no case is about the pods.
	ExcludedPolicies []string `json:"uncounted,omitempty"`
}

// Missed is an alternative that no case hits.
type MissedAlternative struct {
	Policy      string `json:"policy"` // namespace/name
	Part        string `json:"part"`   // rules[0] from[1] to[0]
	Field       string `json:"field"`  // the part's place in the policy, for its line
	PolicyIndex int    `json:"-"`      // of the policy
	// Why is "" or what keeps every case from hitting it: no case is about a target of the policy.
	Reason string `json:"why,omitempty"`
}

// Percent of the alternatives that are hit; 100 when there are none.
func (c Coverage) Percent() float64 {
	if c.Alternatives == 0 {
		return 100
	}
	return 100 * float64(c.Hit) / float64(c.Alternatives)
}

// cover collects hits.
type coverageTracker struct {
	alternatives         []dnf.Alternative
	hit                  []bool
	policyApplied        []bool // by policy: some case is about a target of it, or hits it on the way
	policies             []istio.Policy
	alternativesByPolicy [][]int // alternatives by policy
}

func newCoverageTracker(policies []istio.Policy) coverageTracker {
	all := dnf.Expand(policies)
	of := make([][]int, len(policies))
	for i := range all {
		of[all[i].PolicyIndex] = append(of[all[i].PolicyIndex], i)
	}
	return coverageTracker{
		alternatives: all, hit: make([]bool, len(all)), policyApplied: make([]bool, len(policies)), policies: policies,
		alternativesByPolicy: of,
	}
}

// asked is an alternative as requests for one target are put to it.
type coverageProbe struct {
	matcher       dnf.Matcher
	order         int // of its action in a chain
	hit           *bool
	policyApplied *bool // of its policy
}

// order in which actions are asked.
func actionOrder(action string) int {
	return map[string]int{"CUSTOM": 0, "AUDIT": 1, "DENY": 2, "ALLOW": 3}[action]
}

// ask marks the alternative if the request matches and reaches it.
func (a *coverageProbe) record(r *authz.Request, v *authz.Verdict) {
	if *a.hit || !a.matcher.Match(r) {
		return
	}
	if v.Allowed || actionOrder(decidingAction(v)) >= a.order {
		*a.hit, *a.policyApplied = true, true
	}
}

// deciding is the action that a verdict comes from.
func decidingAction(v *authz.Verdict) string {
	if v.Source.Provider != "" {
		return "CUSTOM"
	}
	return v.Action.String()
}

// asksOf are the alternatives of those of some policies that apply to a target.
func (c *coverageTracker) probesFor(indexes []int, t istio.Target) ([]coverageProbe, error) {
	var out []coverageProbe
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
		if len(c.alternativesByPolicy[i]) == 0 { // it has nothing that could be missed
			c.policyApplied[i] = true
		}
		for _, j := range c.alternativesByPolicy[i] {
			a := &c.alternatives[j]
			m, err := a.Matcher(t)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", a.Location(), err)
			}
			out = append(out, coverageProbe{m, actionOrder(a.Action().String()), &c.hit[j], &c.policyApplied[i]})
		}
	}
	return out, nil
}

func (c *coverageTracker) result() Coverage {
	var out Coverage
	for i := range c.policies {
		if p := &c.policies[i]; !hasTargetRefs(p) && !c.policyApplied[i] {
			out.ExcludedPolicies = append(out.ExcludedPolicies, p.Namespace+"/"+p.Name)
		}
	}
	for i := range c.alternatives {
		a := &c.alternatives[i]
		if !hasTargetRefs(a.Policy()) && !c.policyApplied[a.PolicyIndex] {
			continue
		}
		out.Alternatives++
		if c.hit[i] {
			out.Hit++
			continue
		}
		m := MissedAlternative{
			Policy: a.Policy().Namespace + "/" + a.Policy().Name, Part: a.LocationInPolicy(),
			PolicyIndex: a.PolicyIndex, Field: alternativeField(a),
		}
		if !c.policyApplied[a.PolicyIndex] {
			m.Reason = "no case has a target that this policy applies to"
		}
		out.Missed = append(out.Missed, m)
	}
	return out
}

func hasTargetRefs(p *istio.Policy) bool {
	return p.Spec.GetTargetRef() != nil || len(p.Spec.GetTargetRefs()) > 0
}

// field is the narrowest field that an alternative has to itself.
func alternativeField(a *dnf.Alternative) string {
	f := fmt.Sprintf("spec.rules[%d]", a.RuleIndex)
	switch {
	case a.ToIndex > 0 || a.FromIndex < 0 && a.ToIndex >= 0:
		return fmt.Sprintf("%s.to[%d]", f, a.ToIndex)
	case a.FromIndex >= 0:
		return fmt.Sprintf("%s.from[%d]", f, a.FromIndex)
	}
	return f
}
