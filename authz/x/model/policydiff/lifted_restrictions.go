package policydiff

import (
	"slices"
	"strings"
	"sync"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
)

// On gowaypoint, a DENY of *.php also denies /x.php%3F.css, which an ALLOW of *.css admits.
// Removing that DENY changes nothing on Envoy, and so nothing that the solver can find. This
// file does not model such readings. It finds the restrictions on paths and hosts that an
// edit lifts without a visible effect, so that the report claims no proof for them.

// A restriction is a set of requests that the old version of a rule denied, delegated or
// excluded by their path or host, and that the new rules do not.
type restriction struct {
	requests solver.Formula
	// others has only the rule's conditions on other attributes.
	others solver.Formula
}

// findLiftedRestrictions returns the policies with a restriction whose removal no change
// shows. reaching holds for the requests that may reach gowaypoint, and passing for those
// that Envoy would then allow.
func (pr *prover) findLiftedRestrictions(
	edited Pair[[]dnf.ExpandedRule], reaching, passing solver.Formula,
) []policyName {
	s := pr.solver
	var policies []policyName
	remaining := map[string]solver.Formula{} // by provider
	inspect := func(rule *dnf.ExpandedRule, restrictions []restriction) {
		provider := rule.Policy().Spec.GetProvider().GetName()
		isHidden := func(r restriction) bool {
			if _, known := remaining[provider]; !known {
				remaining[provider] = pr.remainingRestrictions(provider)
			}
			lifted := s.And(r.requests, -remaining[provider])
			hasNoEffectOnEnvoy := pr.isPossible(lifted, reaching) && !pr.isPossible(lifted, passing)
			return hasNoEffectOnEnvoy && pr.isPossible(r.others, passing)
		}

		name := nameOf(rule.Policy())
		if !slices.Contains(policies, name) && slices.ContainsFunc(restrictions, isHidden) {
			policies = append(policies, name)
		}
	}

	for i := range edited.Before {
		inspect(&edited.Before[i], pr.restrictionsOf(&edited.Before[i], edited.After))
	}
	excluded := sync.OnceValue(pr.excludedPaths)
	for i := range edited.After {
		if rule := &edited.After[i]; allowsSuffix(rule) {
			inspect(rule, pr.exceptionsBypassedBy(rule, excluded()))
		}
	}
	return policies
}

// restrictionsOf returns a restriction for each path and host in a removed rule.
func (pr *prover) restrictionsOf(rule *dnf.ExpandedRule, added []dnf.ExpandedRule) (all []restriction) {
	formula := func(constraints ...dnf.Constraint) solver.Formula {
		return pr.translator.formula(solver.View{}, rule, constraints...)
	}
	for i, c := range rule.Constraints {
		if !hasReadings(c) {
			continue
		}
		others := formula(slices.DeleteFunc(slices.Clone(rule.Constraints), hasReadings)...)

		switch rule.Action() {
		case securityv1beta1.AuthorizationPolicy_DENY, securityv1beta1.AuthorizationPolicy_CUSTOM:
			whole := formula(rule.Constraints...)
			if len(c.Values) == 0 {
				all = append(all, restriction{whole, others})
			}
			for _, value := range c.Values {
				all = append(all, restriction{pr.solver.And(whole, formula(c.With([]string{value}, nil))), others})
			}
		case securityv1beta1.AuthorizationPolicy_ALLOW:
			// An exception restricts the rule's successor only if that still has it.
			for _, kept := range exceptionsOfSuccessors(rule, i, added) {
				for _, value := range c.NotValues {
					excluded := pr.solver.And(others, formula(c.With([]string{value}, nil)))
					if len(kept) > 0 {
						excluded = pr.solver.And(excluded, formula(c.With(nil, kept)))
					}
					all = append(all, restriction{excluded, others})
				}
			}
		case securityv1beta1.AuthorizationPolicy_AUDIT:
		}
	}
	return all
}

// exceptionsOfSuccessors returns the negative values of each rule in added that differs from
// rule only in those of its constraint i.
func exceptionsOfSuccessors(rule *dnf.ExpandedRule, i int, added []dnf.ExpandedRule) (all [][]string) {
	name := rule.Constraints[i].Name
	if len(rule.Constraints[i].NotValues) == 0 {
		return nil
	}
	split := func(r dnf.ExpandedRule) (key string, exceptions []string) {
		r.Constraints = slices.Clone(r.Constraints)
		for k := range r.Constraints {
			if c := &r.Constraints[k]; c.Name == name {
				exceptions = append(exceptions, c.NotValues...)
				c.NotValues = nil
			}
		}
		return r.DeduplicationKey(), exceptions
	}

	own, _ := split(*rule)
	for _, other := range added {
		if key, exceptions := split(other); key == own {
			all = append(all, exceptions)
		}
	}
	return all
}

// allowsSuffix reports whether r allows paths by their end. Such a rule also admits a path
// whose end a backend cuts off, as in /admin%3F.css.
func allowsSuffix(r *dnf.ExpandedRule) bool {
	isSuffix := func(value string) bool { return value != "*" && strings.HasPrefix(value, "*") }
	hasSuffix := func(c dnf.Constraint) bool {
		return c.Attribute.Kind == dnf.Path && slices.ContainsFunc(c.Values, isSuffix)
	}
	return r.Action() == securityv1beta1.AuthorizationPolicy_ALLOW && slices.ContainsFunc(r.Constraints, hasSuffix)
}

// excludedPaths returns the requests for each value of notPaths in the old ALLOW rules.
func (pr *prover) excludedPaths() (all []solver.Formula) {
	for _, r := range waypointRules(pr.before.enforcedPolicies) {
		for _, c := range r.Constraints {
			if c.Attribute.Kind != dnf.Path || r.Action() != securityv1beta1.AuthorizationPolicy_ALLOW {
				continue
			}
			others := slices.DeleteFunc(slices.Clone(r.Constraints), hasReadings)
			for _, value := range c.NotValues {
				constraints := append(slices.Clip(others), c.With([]string{value}, nil))
				all = append(all, pr.translator.formula(solver.View{}, &r, constraints...))
			}
		}
	}
	return all
}

// exceptionsBypassedBy returns a restriction for each of the excluded paths that an added
// ALLOW rule does not exclude too.
func (pr *prover) exceptionsBypassedBy(rule *dnf.ExpandedRule, excluded []solver.Formula) (all []restriction) {
	var withoutPaths []dnf.Constraint
	for _, c := range rule.Constraints {
		switch {
		case c.Attribute.Kind != dnf.Path:
			withoutPaths = append(withoutPaths, c)
		case len(c.NotValues) > 0:
			withoutPaths = append(withoutPaths, c.With(nil, c.NotValues))
		}
	}
	admitted := pr.translator.formula(solver.View{}, rule, withoutPaths...)
	for _, paths := range excluded {
		all = append(all, restriction{pr.solver.And(admitted, paths), admitted})
	}
	return all
}

// remainingRestrictions returns the requests that the new waypoint denies with a DENY rule,
// or sends to provider.
func (pr *prover) remainingRestrictions(provider string) solver.Formula {
	var matches []solver.Formula
	for _, r := range waypointRules(pr.after.enforcedPolicies) {
		isDeny := r.Action() == securityv1beta1.AuthorizationPolicy_DENY
		if isDeny || (provider != "" && r.Policy().Spec.GetProvider().GetName() == provider) {
			matches = append(matches, pr.translator.formula(solver.View{}, &r, r.Constraints...))
		}
	}
	return pr.solver.Or(matches...)
}

// hasReadings reports whether gowaypoint also tests other readings of the attribute of c.
func hasReadings(c dnf.Constraint) bool {
	return c.Attribute.Kind == dnf.Path || c.Attribute.Kind == dnf.Host
}
