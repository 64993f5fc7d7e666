package dnf

import (
	"fmt"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
)

// A Translator turns constraints into formulas of one solver. It is not safe for
// concurrent use.
type Translator struct {
	*solver.Solver
	target   istio.Target
	formulas map[string]solver.Formula
}

// NewTranslator returns a Translator that compiles constraints for t.
func NewTranslator(s *solver.Solver, t istio.Target) *Translator {
	return &Translator{s, t, map[string]solver.Formula{}}
}

// Formula returns the condition that a request satisfies all constraints, which are
// from a policy in namespace. It returns an error if one of them is invalid.
func (t *Translator) Formula(v solver.View, namespace string, all ...Constraint) (solver.Formula, error) {
	var parts []solver.Formula
	context := fmt.Sprint(v, namespace)
	for i, c := range all {
		key := fmt.Sprintf("%s%q%q%s", c.Name, c.Values, c.NotValues, context)
		if t.formulas[key] == 0 {
			m, err := CompileConstraints(all[i:i+1], namespace, t.target)
			if err != nil {
				return solver.False, err
			}
			t.formulas[key] = m.Formula(t.Solver, v)
		}
		parts = append(parts, t.formulas[key])
	}
	return t.And(parts...), nil
}

// Formula returns the condition that [Matcher.Match] tests.
func (m Matcher) Formula(s *solver.Solver, v solver.View) solver.Formula {
	return s.AnyRule(m.policySet, v)
}

// With returns a constraint on the same field as c, with other values.
func (c *Constraint) With(values, notValues []string) Constraint {
	out := *c
	out.Values = values
	out.NotValues = notValues
	return out
}

// Enforced returns the constraints of r that a proxy evaluates. For TCP, those on
// HTTP attributes are dropped, and ok is false if an ALLOW rule has any.
func (r *ExpandedRule) Enforced(tcp bool) (all []Constraint, ok bool) {
	for _, c := range r.Constraints {
		if !tcp || !c.HTTPOnly {
			all = append(all, c)
		}
	}
	return all, len(all) == len(r.Constraints) || r.Action() != securityv1beta1.AuthorizationPolicy_ALLOW
}
