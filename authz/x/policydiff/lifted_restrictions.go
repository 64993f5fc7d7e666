package policydiff

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/solver"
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
	for i := range edited.Before {
		rule := &edited.Before[i]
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
		if !slices.Contains(policies, name) && slices.ContainsFunc(pr.restrictionsOf(rule, edited.After), isHidden) {
			policies = append(policies, name)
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
