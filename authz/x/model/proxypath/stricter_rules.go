package proxypath

import (
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// This file finds the rules that gowaypoint matches more strictly than Envoy. A decision
// does not show them if another rule, perhaps for another client, decides alike on both.

// A RuleSearch holds the rules of a waypoint. It is not safe for concurrent use.
type RuleSearch struct {
	// denying has the DENY and CUSTOM rules. The ALLOW rules are in granting if only an
	// ambiguous path can keep them from matching, and in excluding otherwise.
	denying, excluding, granting ruleTree
}

// NewRuleSearch returns the search for the given policies of the waypoint p.
func NewRuleSearch(p *Proxy, policies []istio.Policy) *RuleSearch {
	empty := ruleTree{target: &p.Target.Target}
	rules := &RuleSearch{empty, empty, empty}
	seen := map[string]bool{}
	for _, policy := range policies {
		action := securityv1beta1.AuthorizationPolicy_DENY
		if policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW {
			action = securityv1beta1.AuthorizationPolicy_ALLOW
		}
		for _, rule := range policy.Spec.GetRules() {
			spec := withOnlyRule(policy, rule).Spec
			spec.Action = action
			spec.ActionDetail = nil
			if key := policy.Namespace + manifest.DigestOf(spec); !seen[key] {
				seen[key] = true
				rules.add(istio.Policy{Namespace: policy.Namespace, Name: strconv.Itoa(len(seen)), Spec: spec})
			}
		}
	}
	return rules
}

// add adds a policy that has one rule.
func (r *RuleSearch) add(p istio.Policy) {
	rule := p.Spec.GetRules()[0]
	excludes := func(to *securityv1beta1.Rule_To) bool {
		o := to.GetOperation()
		return len(o.GetNotPaths())+len(o.GetHosts())+len(o.GetNotHosts()) > 0
	}
	testsRemoteIP := func(from *securityv1beta1.Rule_From) bool {
		return len(from.GetSource().GetRemoteIpBlocks())+len(from.GetSource().GetNotRemoteIpBlocks()) > 0
	}

	tree := &r.granting
	if p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
		tree = &r.denying
	} else if len(rule.GetWhen()) > 0 || slices.ContainsFunc(rule.GetTo(), excludes) ||
		slices.ContainsFunc(rule.GetFrom(), testsRemoteIP) {
		tree = &r.excluding
	}
	tree.rules = append(tree.rules, p)
}

// TurnsAgainst reports whether a rule denies a request only on gowaypoint, or allows it only
// on Envoy. The arguments are that request as each proxy evaluates it.
func (r *RuleSearch) TurnsAgainst(onEnvoy, onGowaypoint *authz.Request) bool {
	if r.denying.hasRuleOnlyFor(onGowaypoint, onEnvoy) || r.excluding.hasRuleOnlyFor(onEnvoy, onGowaypoint) {
		return true
	}
	// Most paths are unambiguous, so their grants need no search.
	readings, isWithinLimits := pathnorm.Readings(onGowaypoint.Path)
	isAmbiguous := len(readings) > 0 || !isWithinLimits
	return isAmbiguous && r.granting.hasRuleOnlyFor(onEnvoy, onGowaypoint)
}

// A ruleTree searches rules with the same action. A decision names only the first rule that
// matches, so the tree bisects them.
type ruleTree struct {
	rules  []istio.Policy // each has one rule
	target *istio.Target

	// These fields are set on demand.
	chain  authz.Chain
	halves []ruleTree
}

// hasRuleOnlyFor reports whether a rule of t matches request, but not other.
func (t *ruleTree) hasRuleOnlyFor(request, other *authz.Request) bool {
	switch {
	case len(t.rules) == 0 || !t.matches(request):
		return false
	case len(t.rules) == 1:
		return !t.matches(other)
	}
	t.split()
	return t.halves[0].hasRuleOnlyFor(request, other) || t.halves[1].hasRuleOnlyFor(request, other)
}

// appendMatches appends the indexes of the rules of t that match request, plus offset.
func (t *ruleTree) appendMatches(indexes []int, offset int, request *authz.Request) []int {
	switch {
	case len(t.rules) == 0 || !t.matches(request):
		return indexes
	case len(t.rules) == 1:
		return append(indexes, offset)
	}
	t.split()
	indexes = t.halves[0].appendMatches(indexes, offset, request)
	return t.halves[1].appendMatches(indexes, offset+len(t.halves[0].rules), request)
}

func (t *ruleTree) split() {
	if t.halves == nil {
		middle := len(t.rules) / 2
		t.halves = []ruleTree{{rules: t.rules[:middle], target: t.target}, {rules: t.rules[middle:], target: t.target}}
	}
}

func (t *ruleTree) matches(r *authz.Request) bool {
	if t.chain == nil {
		// These rules have compiled before, in the request's best or worst case.
		if rules, err := istio.Compile(t.rules, *t.target); err == nil {
			t.chain, _ = rules.Chain()
		}
	}
	isAllow := t.rules[0].Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW
	return t.chain.Decide(r).Allowed == isAllow
}
