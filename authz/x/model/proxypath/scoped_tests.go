package proxypath

import (
	"fmt"
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// A policy may give each of many partners its own addresses and its own path or host. A
// request then needs trials with the addresses of one partner. This file finds that rule.

// maxUnscopedAddresses is the number of addresses that are cheaper to try than to narrow down.
const maxUnscopedAddresses = 8

// A scopedTests holds the conditions on facts at one proxy, by the paths and hosts to which
// their rules are limited.
type scopedTests struct {
	general []dnf.Constraint // of the rules for any path and host
	// scoped has the other rules that test a fact. For each, scopes has a DENY rule on its
	// paths and hosts, which matches every spelling of them.
	scoped []istio.Policy
	scopes ruleTree

	byMatches map[string]*factTests
}

func newScopedTests(policies []istio.Policy, target *istio.Target) *scopedTests {
	t := &scopedTests{scopes: ruleTree{target: target}, byMatches: map[string]*factTests{}}
	var general []istio.Policy
	for _, policy := range policies {
		for _, rule := range policy.Spec.GetRules() {
			alone := withOnlyRule(policy, rule)
			scope := scopeOf(rule)
			if scope == nil {
				general = append(general, alone)
			} else if len(constraintsOf([]istio.Policy{alone})) > 0 {
				t.add(alone, scope)
			}
		}
	}
	t.general = constraintsOf(general)
	return t
}

// add adds a policy that has one rule, with the given scope.
func (t *scopedTests) add(p istio.Policy, scope *securityv1beta1.Rule) {
	t.scoped = append(t.scoped, p)

	spec := withOnlyRule(p, scope).Spec
	spec.Action = securityv1beta1.AuthorizationPolicy_DENY
	spec.ActionDetail = nil
	t.scopes.rules = append(t.scopes.rules,
		istio.Policy{Namespace: p.Namespace, Name: strconv.Itoa(len(t.scoped)), Spec: spec})
}

// withOnlyRule returns a copy of p whose only rule is rule.
func withOnlyRule(p istio.Policy, rule *securityv1beta1.Rule) istio.Policy {
	p.Spec = &securityv1beta1.AuthorizationPolicy{
		Selector:     p.Spec.GetSelector(),
		TargetRef:    p.Spec.GetTargetRef(),
		TargetRefs:   p.Spec.GetTargetRefs(),
		Action:       p.Spec.GetAction(),
		ActionDetail: p.Spec.GetActionDetail(),
		Rules:        []*securityv1beta1.Rule{rule},
	}
	return p
}

// scopeOf returns a rule with only the paths and hosts of rule, or nil if those do not limit it.
func scopeOf(rule *securityv1beta1.Rule) *securityv1beta1.Rule {
	if len(rule.GetTo()) == 0 {
		return nil
	}
	scope := &securityv1beta1.Rule{}
	for _, to := range rule.GetTo() {
		o := &securityv1beta1.Operation{Paths: to.GetOperation().GetPaths(), Hosts: to.GetOperation().GetHosts()}
		if len(o.Paths)+len(o.Hosts) == 0 {
			return nil
		}
		scope.To = append(scope.To, &securityv1beta1.Rule_To{Operation: o})
	}
	return scope
}

// hasFinalScope reports whether no missing fact can change the path or the host that the
// policies of r test. Another port could be for TCP, and another route could rewrite both.
func hasFinalScope(r *ProxyResult) bool {
	if r.Request == nil || !r.Request.HTTP || r.Port == 0 || len(r.PrecedingRules) > 0 {
		return false
	}
	return r.Request.Authority != "" || r.Rules.tests.hosts == nil
}

// testsFor returns the tests in the rules that can match the request of r, on either proxy.
func (t *scopedTests) testsFor(r *ProxyResult) *factTests {
	request := *r.Request
	request.CheckReadings = true
	request.CheckCallerAddress = false
	if r.runtime != nil && r.runtime.Rewrite != nil {
		request.Rewrite = r.runtime.Rewrite(request.Path)
	}
	matches := t.scopes.appendMatches(nil, 0, &request)

	key := fmt.Sprint(matches)
	if t.byMatches[key] == nil {
		if len(t.byMatches) >= maxCacheEntries {
			clear(t.byMatches)
		}
		var policies []istio.Policy
		for _, i := range matches {
			policies = append(policies, t.scoped[i])
		}
		t.byMatches[key] = newFactTests(slices.Concat(t.general, constraintsOf(policies)))
	}
	return t.byMatches[key]
}
