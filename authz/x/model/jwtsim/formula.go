package jwtsim

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
)

// Gate rejects the requests that [SimulateJWTFilter] rejects, if their tokens have
// not expired. forwarded is the condition that the token survives [Forward].
func Gate(s *solver.Solver, v solver.View, rules []JWTRuleSettings) (g *solver.Gate, forwarded solver.Formula) {
	hasToken := s.HasToken(v)
	var known, accepted, removed, missing []solver.Formula
	// As in RuleFor, a rule without an issuer comes last.
	rules = slices.Clone(rules)
	slices.SortStableFunc(rules, func(a, b JWTRuleSettings) int {
		return min(len(b.Issuer), 1) - min(len(a.Issuer), 1)
	})
	for _, r := range rules {
		accepts := hasToken
		if r.Issuer != "" {
			accepts = s.And(s.Is(solver.Claim("iss"), r.Issuer), hasToken)
		}
		known = append(known, accepts)
		var audiences []solver.Formula
		for _, audience := range jwtrule.Audiences(r.Audiences).Spellings() {
			p := authz.Exact(audience)
			audiences = append(audiences, s.Matches(v, solver.Claim("aud"), &p), s.Contains(v, solver.Claim("aud"), &p))
		}
		if audiences != nil {
			accepts = s.And(accepts, s.Or(audiences...))
		}
		if !r.ForwardsToken {
			removed = append(removed, s.And(accepts, -s.Or(accepted...)))
		}
		if r.TokenRequired {
			missing = append(missing, s.And(-accepts, -isPreflight(s, v)))
		}
		accepted = append(accepted, accepts)
	}
	unknownIssuer := s.And(hasToken, -s.Or(known...))
	otherAudience := s.And(s.Or(known...), -s.Or(accepted...))
	return s.Denying(append(missing, unknownIssuer, otherAudience)...), -s.Or(removed...)
}

func isPreflight(s *solver.Solver, v solver.View) solver.Formula {
	parts := []solver.Formula{s.Is(solver.Method, "OPTIONS")}
	for _, a := range []solver.Attribute{solver.Header("origin"), solver.Header("access-control-request-method")} {
		parts = append(parts, s.Has(v, a), -s.Matches(v, a, new(authz.Exact(""))))
	}
	return s.And(parts...)
}

// ForwardView marks the attributes that [Forward] and [SplitClaims] may change.
func ForwardView(v *solver.View, rules []JWTRuleSettings) {
	var keys []string
	var changed []solver.Attribute
	for _, r := range rules {
		keys = append(keys, r.Key())
		for _, name := range r.Output.HeaderNames() {
			changed = append(changed, solver.Header(name))
		}
		for _, l := range r.tokenLocations {
			if l.Kind == jwtrule.Header && !r.ForwardsToken {
				changed = append(changed, solver.Header(l.Name))
			}
		}
		for _, name := range r.SpaceDelimitedClaims {
			changed = append(changed, solver.Claim(name))
		}
	}
	slices.Sort(changed)
	for _, a := range slices.Compact(changed) {
		v.Rewrite(a, fmt.Sprint(keys, v.TokenRemoved))
	}
}
