package authz

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/internal/facts"
)

// An Explanation is a [Decision] together with the reasons why each policy did
// or did not match. It quotes request attributes, including headers, so it is
// as confidential as the request itself.
type Explanation struct {
	Decision Decision `json:"decision"`
	// Policies lists the policies in evaluation order, including those after
	// the deciding policy. Only [PolicySet.ExplainTop] omits policies.
	Policies []PolicyExplanation `json:"policies"`
	// Omitted is the number of policies that [PolicySet.ExplainTop] omitted.
	Omitted int `json:"omitted,omitempty"`
	// Nearest is the index in Policies of the policy that was closest to
	// matching. A policy that names the request's client or resource is closer
	// than one that does not, and then the one with the fewest failing
	// attributes is closest. Nearest is -1 if a policy matched, if there are no
	// policies, or if the closest policy was omitted.
	Nearest int `json:"nearest"`
	// Values lists the request attributes that the policies test, with the
	// values that the policies see, in the order in which they are first
	// tested.
	Values []Value `json:"values"`

	missing facts.Set // that may have caused a denial; only if the set requires facts
}

// A Value holds the name of one request attribute and the value that policies
// are compared with. That value can differ from the raw request. For example,
// the attribute "path" excludes the query string, and "header :authority"
// includes the port.
type Value struct {
	Attribute string `json:"attribute"`
	// Value is the attribute's value, quoted if it is a string. It can also be
	// "absent" or "unknown".
	Value string `json:"value"`
}

// A PolicyExplanation describes whether one policy matched a request, and why.
type PolicyExplanation struct {
	Policy  string `json:"policy"`
	Source  Source `json:"source,omitzero"`
	Action  Action `json:"action"`
	Matched bool   `json:"matched"`
	// Position is where the rule is written. It is zero unless the policies
	// came from files.
	Position Position `json:"position,omitzero"`
	// Reasons lists the clauses that prevented a match, all of which would have
	// to change for the policy to match. If the policy matched, Reasons lists
	// the clauses that made it match. A policy that matches every request has
	// no reasons.
	Reasons []Reason `json:"reasons,omitempty"`

	ties // set only for the closest policy
}

// A Reason describes one clause by its attribute, the expected value and the
// actual value. If AnyOf is set, the Reason instead describes several
// alternatives. The fields use the terms of Envoy's RBAC rules, and
// [Reason.String] translates them.
type Reason struct {
	Attribute string `json:"attribute,omitempty"` // such as "header :method"
	Wanted    string `json:"wanted,omitempty"`    // such as `"GET" or "HEAD"`
	Got       string `json:"got,omitempty"`       // such as `"POST"`, or "absent"
	// AnyOf, if non-nil, replaces Attribute, Wanted and Got. It lists
	// alternatives: satisfying all reasons of any one alternative would have
	// been sufficient. The closest alternative is first.
	AnyOf [][]Reason `json:"anyOf,omitempty"`
}

// Explain returns the same decision as [PolicySet.Decide], together with its
// reasons. It allocates, and it evaluates every policy.
func (s *PolicySet) Explain(r *Request) Explanation { return s.ExplainTop(r, s.Len()) }

// ExplainTop is like [PolicySet.Explain], but explains at most n policies. It
// selects the deciding policy first, then the other matching policies, then the
// policies that were closest to matching. It still evaluates every policy in
// order to rank it, but retains only the selected explanations. Use it for sets
// that are too large to read in full.
func (s *PolicySet) ExplainTop(r *Request, n int) Explanation {
	if s == nil {
		return Explanation{Decision: Decision{Allowed: true}, Nearest: -1}
	}
	s = s.forRequest(r)
	e := s.newEvaluation(r)
	defer e.releaseHeaders()
	firstMatchIndex := s.firstMatch(&e)
	x := Explanation{Decision: *e.decision(firstMatchIndex), Nearest: -1}
	if s.config().RequiresFacts && !x.Decision.Allowed {
		x.missing = e.unknownFactsAt(firstMatchIndex)
	}
	ranked := e.rankPolicies(len(s.policies))
	top := pickPolicies(ranked, firstMatchIndex, n)
	for _, at := range top {
		if firstMatchIndex == len(s.policies) && at == ranked[0].at {
			x.Nearest = len(x.Policies)
			x.Policies = append(x.Policies, e.explainClosest(ranked))
		} else {
			x.Policies = append(x.Policies, e.explainPolicy(&s.policies[at]))
		}
	}
	x.Omitted = len(s.policies) - len(top)
	x.Values = e.requestValuesUsedByPolicies(s.policies, top)
	return x
}

// pickPolicies returns the indexes of the n most relevant policies, in
// ascending order. It picks the deciding policy, if deciding is the index of
// one, and then follows ranked.
func pickPolicies(ranked []rankedPolicy, deciding, n int) []int {
	var top []int
	if deciding < len(ranked) && n > 0 {
		top = append(top, deciding)
	}
	for _, p := range ranked {
		if len(top) < n && p.at != deciding {
			top = append(top, p.at)
		}
	}
	slices.Sort(top)
	return top
}

func (e *requestEvaluator) explainPolicy(p *compiledPolicy) PolicyExplanation {
	if !e.matchPolicy(p) {
		return e.explainMismatch(p)
	}
	return PolicyExplanation{
		Policy:   p.name,
		Source:   p.onMatch.Source,
		Position: e.policySet.positionOf(p.onMatch.Source),
		Action:   p.onMatch.Action,
		Matched:  true,
		Reasons:  e.explainClauseResult(And{p.permissions, p.principals}, p.ambiguityMode, true),
	}
}

// explainMismatch explains the policy p, which did not match.
func (e *requestEvaluator) explainMismatch(p *compiledPolicy) PolicyExplanation {
	return PolicyExplanation{
		Policy:   p.name,
		Source:   p.onMatch.Source,
		Position: e.policySet.positionOf(p.onMatch.Source),
		Action:   p.onMatch.Action,
		Reasons:  e.mismatchReasons(And{p.permissions, p.principals}, p.ambiguityMode, true),
	}
}

// requestValuesUsedByPolicies returns the request's value for each attribute,
// such as the path, that the selected policies test. selected holds indexes
// into policies. Each attribute is listed once.
func (e *requestEvaluator) requestValuesUsedByPolicies(policies []compiledPolicy, selected []int) []Value {
	var all []Value
	seen := map[string]bool{}
	var walk func(Clause)
	walk = func(c Clause) {
		switch c := c.(type) {
		case And:
			for _, part := range c {
				walk(part)
			}
		case Or:
			for _, part := range c {
				walk(part)
			}
		case *indexedOr:
			walk(c.Or)
		case *Not:
			walk(c.Clause)
		case Always:
		default:
			if r := e.describeLeafClause(c); !seen[r.Attribute] {
				seen[r.Attribute] = true
				all = append(all, Value{r.Attribute, r.Got})
			}
		}
	}
	for _, i := range selected {
		walk(policies[i].permissions)
		walk(policies[i].principals)
	}
	return all
}
