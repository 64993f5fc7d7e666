// Package dnf expands the rules of AuthorizationPolicies into disjunctive
// normal form. A rule matches a request if any of its from entries, any of its
// to entries and all of its conditions match. Each pair of a from and a to
// entry therefore forms an [ExpandedRule], which matches if all of its
// [Constraint] values are satisfied.
//
//	for _, a := range dnf.ExpandRules(policies) {
//		fmt.Println(a.Location(), a.Constraints)
//	}
//
// Constraints on the same request attribute share a [RequestAttribute], however
// they are written. For example, principals, namespaces and a condition on
// source.principal all constrain the source. Attributes are independent of each
// other, so an alternative can match a request if and only if the constraints
// on each of its attributes can be satisfied. Witness generation, coverage and
// lint rely on this property.
//
// The API of this package may change in any release.
package dnf

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// An ExpandedRule is one way in which an AuthorizationPolicy rule can match. It
// combines one "from" entry and one "to" entry of the rule with all of the
// rule's conditions.
type ExpandedRule struct {
	PolicyIndex int // index into the input of ExpandRules
	RuleIndex   int // index into spec.rules
	// FromIndex and ToIndex are the indexes of the rule's from and to entries,
	// or -1 if the rule has no such entries.
	FromIndex, ToIndex int
	Constraints        []Constraint

	policy    *istio.Policy
	ruleProto *securityv1beta1.Rule // reduced to this alternative
}

// A Constraint restricts one attribute of a request. The attribute must match
// one of Values, unless Values is empty, and must match none of NotValues.
type Constraint struct {
	// Name is the name used in the AuthorizationPolicy API: either the positive
	// form of a source or operation field, such as "principals", or the key of
	// a condition.
	Name string
	// Attribute is the request attribute that the constraint restricts.
	Attribute RequestAttribute
	// FieldPath and NotValuesPath are the paths of Values and NotValues in the
	// policy, such as spec.rules[0].from[0].source.principals.
	FieldPath, NotValuesPath string
	Values, NotValues        []string
	// HTTPOnly is true if TCP connections do not have the attribute.
	HTTPOnly bool
}

// WrittenPath returns the path of Values or, if there are none, of NotValues.
func (c *Constraint) WrittenPath() string {
	if len(c.Values) == 0 {
		return c.NotValuesPath
	}
	return c.FieldPath
}

// ExpandRules expands every rule of policies into one [ExpandedRule] for each
// combination of its "from" and "to" entries, and returns them in order. A
// policy without rules yields none.
func ExpandRules(policies []istio.Policy) []ExpandedRule {
	var out []ExpandedRule
	for i := range policies {
		for j, rule := range policies[i].Spec.GetRules() {
			for _, from := range allIndexesOrMinusOne(len(rule.GetFrom())) {
				for _, to := range allIndexesOrMinusOne(len(rule.GetTo())) {
					r := ExpandedRule{
						PolicyIndex: i,
						RuleIndex:   j,
						FromIndex:   from,
						ToIndex:     to,
						policy:      &policies[i],
						ruleProto:   &securityv1beta1.Rule{When: rule.GetWhen()},
					}
					at := fmt.Sprintf("spec.rules[%d]", j)
					if from >= 0 {
						r.ruleProto.From = rule.GetFrom()[from : from+1]
						r.Constraints = append(r.Constraints,
							ExtractSourceConstraints(fmt.Sprintf("%s.from[%d].source", at, from),
								rule.GetFrom()[from].GetSource())...)
					}
					if to >= 0 {
						r.ruleProto.To = rule.GetTo()[to : to+1]
						r.Constraints = append(r.Constraints,
							ExtractOperationConstraints(fmt.Sprintf("%s.to[%d].operation", at, to),
								rule.GetTo()[to].GetOperation())...)
					}
					r.Constraints = append(r.Constraints, WhenConstraints(at, rule.GetWhen())...)
					out = append(out, r)
				}
			}
		}
	}
	return out
}

// allIndexesOrMinusOne returns the indexes of a list of length n, or the single
// index -1 if the list is empty.
func allIndexesOrMinusOne(n int) []int {
	if n == 0 {
		return []int{-1}
	}
	var out []int
	for i := range n {
		out = append(out, i)
	}
	return out
}

// Action returns the action, such as ALLOW or DENY, of the AuthorizationPolicy
// that this part of a rule belongs to.
func (r *ExpandedRule) Action() securityv1beta1.AuthorizationPolicy_Action {
	return r.policy.Spec.GetAction()
}

// Policy returns the AuthorizationPolicy that this part of a rule belongs to.
func (r *ExpandedRule) Policy() *istio.Policy { return r.policy }

// Location returns the name of the policy that a belongs to, followed by the
// indexes of its rule and of its "from" and "to" entries, such as "shop/readers
// rules[0] from[1] to[0]".
func (r *ExpandedRule) Location() string {
	return r.policy.Namespace + "/" + r.policy.Name + " " + r.LocationInPolicy()
}

// LocationInPolicy is like [ExpandedRule.Location] but omits the name of the
// policy.
func (r *ExpandedRule) LocationInPolicy() string {
	s := fmt.Sprintf("rules[%d]", r.RuleIndex)
	if r.FromIndex >= 0 {
		s += fmt.Sprintf(" from[%d]", r.FromIndex)
	}
	if r.ToIndex >= 0 {
		s += fmt.Sprintf(" to[%d]", r.ToIndex)
	}
	return s
}

// DeduplicationKey returns a key for detecting duplicate rules. Two
// ExpandedRule values have the same key if they have the same action, namespace
// and constraints.
func (r *ExpandedRule) DeduplicationKey() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\x00%s", r.Action(), r.policy.Namespace)
	for _, t := range r.Constraints {
		fmt.Fprintf(&b, "\x00%s %q not %q", t.Name, t.Values, t.NotValues)
	}
	return b.String()
}

// TestedRequestAttributes returns the request attributes that the alternative
// constrains, without duplicates.
func (r *ExpandedRule) TestedRequestAttributes() []RequestAttribute {
	var out []RequestAttribute
	for _, t := range r.Constraints {
		if !slices.Contains(out, t.Attribute) {
			out = append(out, t.Attribute)
		}
	}
	return out
}

// A Matcher is a compiled rule that requests can be matched against. It is
// immutable.
type Matcher struct{ policySet *authz.PolicySet }

// Match reports whether r matches the compiled rule.
func (m Matcher) Match(r *authz.Request) bool { return m.policySet.Decide(r).Policy != "" }

// CompileMatcher returns a Matcher that tests requests against the receiver, a
// policy rule reduced to one "from" entry and one "to" entry. The rule is
// compiled as it would be for the proxy t.
//
// The Matcher fails closed. For example, a request with an unknown client
// address does not match an IP condition in an ALLOW policy, but does match it
// for every other action.
func (r *ExpandedRule) CompileMatcher(t istio.Target) (Matcher, error) {
	return compileRule(r.policy.Namespace, r.ruleProto, r.Action(), t)
}

// compileRule returns a Matcher that tests requests against a single
// AuthorizationPolicy rule, compiled for the proxy t.
//
// The action matters only for uncertain request attributes, such as an unknown
// client address. They do not match for ALLOW, and do match for DENY, AUDIT and
// CUSTOM.
func compileRule(
	namespace string, rule *securityv1beta1.Rule, action securityv1beta1.AuthorizationPolicy_Action, t istio.Target,
) (Matcher, error) {
	const name = "alternative"
	if action != securityv1beta1.AuthorizationPolicy_ALLOW {
		action = securityv1beta1.AuthorizationPolicy_DENY
	}
	only := istio.Policy{
		Namespace: namespace,
		Name:      name,
		Spec: &securityv1beta1.AuthorizationPolicy{
			TargetRefs: serviceTargetRefs(name),
			Action:     action,
			Rules:      []*securityv1beta1.Rule{rule},
		},
	}
	t.Objects = []istio.Object{{Kind: "Service", Namespace: namespace, Name: name}}
	if t.Workload != nil {
		// A pod's own proxy ignores a policy for a Service. It enforces one
		// without a target in the root namespace.
		only.Spec.TargetRefs = nil
		t.RootNamespace = namespace
	}
	rules, err := istio.Compile([]istio.Policy{only}, t)
	if err != nil {
		return Matcher{}, err
	}
	chain, err := rules.Chain()
	// On a TCP port, an ALLOW rule with HTTP attributes is dropped entirely, so
	// the chain can be empty.
	if err != nil || len(chain) == 0 {
		return Matcher{}, err
	}
	return Matcher{chain[0].Enforced}, nil
}
