package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// A proxy without a RequestAuthentication ignores tokens, so no edit to a rule about them
// would change a decision. But that resource is often in another team's repository.

const tokenAssumption = "assuming that the tokens are verified, although no RequestAuthentication in the input applies to their proxy; " +
	`without one, the proxy ignores every token, and "waypoint authz check" may print another decision`

// compareAssumingTokens is like compare, but takes a proxy that has a rule about tokens to
// verify them. It assumes nothing if the edit itself changes the JWT rules.
func compareAssumingTokens(before, after *evaluator, o *Options) (*Report, error) {
	isSame := func(a, b jwtsim.JWTRuleSettings) bool { return a.Key() == b.Key() }
	lacksAuthentication := before.lacksAuthentication() || after.lacksAuthentication()
	if !lacksAuthentication || !slices.EqualFunc(before.jwtRules, after.jwtRules, isSame) {
		return compare(before, after, o)
	}
	was, is := *before, *after
	was.AssumeVerifiedTokens = true
	is.AssumeVerifiedTokens = true
	report, err := compare(&was, &is, o)
	if err != nil {
		return nil, err
	}
	report.AssumesTokens = true
	if len(after.jwtRules) == 0 {
		return report, nil // Without the assumption, only the requests without a token remain.
	}
	// The assumption must not hide that a rule has moved away from its RequestAuthentication.
	plain, err := compare(before, after, o)
	isHidden := func(c DecisionChange) bool {
		return !slices.ContainsFunc(report.Changes, func(d DecisionChange) bool { return d.outcomes() == c.outcomes() })
	}
	if err != nil || slices.ContainsFunc(plain.Changes, isHidden) {
		return plain, err
	}
	return report, nil
}

// lacksAuthentication reports whether a proxy has a rule about tokens, but no JWT rule.
func (ev *evaluator) lacksAuthentication() bool {
	policies := slices.DeleteFunc(slices.Clone(ev.enforcedPolicies), ignoresTokens)
	return slices.ContainsFunc(ev.listProxiesOnAllPaths(), func(proxy *proxypath.Proxy) bool {
		t := &proxy.Target
		applies := func(p istio.Policy) bool { return t.IsSelectedBy(p.Namespace, p.Spec) }
		seesHTTP := !t.TCP && proxy.Enforcer != istio.ByZtunnel
		return seesHTTP && slices.ContainsFunc(policies, applies) && len(jwtsim.JWTRulesForTarget(ev.Manifests, t)) == 0
	})
}

// ignoresTokens reports whether no rule of p depends on a request's token.
func ignoresTokens(p istio.Policy) bool {
	return !slices.ContainsFunc(dnf.ExpandRules([]istio.Policy{p}), func(r dnf.ExpandedRule) bool {
		return slices.ContainsFunc(r.Constraints, func(c dnf.Constraint) bool {
			return c.Attribute.Kind == dnf.Token || c.Attribute.Kind == dnf.Claim
		})
	})
}
