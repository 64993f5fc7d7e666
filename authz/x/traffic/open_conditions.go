package traffic

import (
	"encoding/binary"
	"fmt"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// This file finds the open conditions of a logged request: those on unknown attributes, in
// the rules that the rest of the request matches. Two sets of policies with the same open
// conditions decide the request alike, whatever those attributes were. The reverse does
// not hold, because a wildcard can make another value redundant.

// openConditions summarizes the open conditions of a request at one proxy.
type openConditions struct {
	// digest is equal for equal conditions. It is empty if the proxy is certain to allow the
	// request without a provider.
	digest string
	// alwaysAsks says, for each provider that the proxy may ask, whether it is certain to.
	alwaysAsks map[string]bool
}

// A ruleEffect is what a rule does to the requests that it matches.
type ruleEffect struct {
	action   policyAction
	provider string
}

func effectOf(spec *securityv1beta1.AuthorizationPolicy) ruleEffect {
	return ruleEffect{spec.GetAction(), spec.GetProvider().GetName()}
}

// splitPolicies holds the rules that a proxy enforces.
type splitPolicies struct {
	groups []*ruleGroup
	// pathTests describes, for each value that is compared with the path, how it is used.
	pathTests map[string][]string
	// pathHeaderTests does the same for the header :path, which includes the query.
	pathHeaderTests []string
}

func (p *splitPolicies) addPathTests(spec *securityv1beta1.AuthorizationPolicy) {
	for _, list := range pathListsOf(spec) {
		for _, value := range list.values {
			test := fmt.Sprintln(effectOf(spec), list.isNegated, list.isHeader, value)
			if list.isHeader {
				p.pathHeaderTests = append(p.pathHeaderTests, test)
			} else {
				p.pathTests[value] = append(p.pathTests[value], test)
			}
		}
	}
}

type splitPoliciesKey struct {
	rules   *proxypath.ProxyRules
	doubted AttributeSet
}

type openConditionsKey struct {
	policies *splitPolicies
	matches  string // the results of its finders
}

// openConditionsAt returns the open conditions of the request that result evaluates. The
// attributes in doubted count as unknown, even if the log has them.
func (e *incompleteLogEvaluator) openConditionsAt(result *proxypath.ProxyResult, doubted AttributeSet) openConditions {
	policies := e.splitPoliciesAt(result, doubted)
	matches := make([][]int, len(policies.groups))
	var encoded []byte
	for i, group := range policies.groups {
		matches[i] = group.finder.find(result.Request)
		encoded = binary.AppendUvarint(encoded, uint64(len(matches[i])))
		for _, index := range matches[i] {
			encoded = binary.AppendUvarint(encoded, uint64(index))
		}
	}
	key := openConditionsKey{policies, string(encoded)}
	open, ok := e.conditionsCache[key]
	if !ok {
		open = policies.openConditions(matches)
		if e.conditionsCache == nil || len(e.conditionsCache) >= maxCachedProxies {
			e.conditionsCache = map[openConditionsKey]openConditions{}
		}
		e.conditionsCache[key] = open
	}
	return open
}

// openConditions returns the conditions for a request with the given results of p's finders.
func (p *splitPolicies) openConditions(matches [][]int) openConditions {
	byEffect := map[ruleEffect]alternatives{}
	for i, group := range p.groups {
		effect := effectOf(group.finder.policy.Spec)
		byEffect[effect] = append(byEffect[effect], group.openConditions(matches[i])...)
	}
	open := openConditions{alwaysAsks: map[string]bool{}}
	var parts []string
	for effect, conditions := range byEffect {
		isAllow := effect.action == securityv1beta1.AuthorizationPolicy_ALLOW
		canMatch := len(conditions) > 0
		if (isAllow && conditions.alwaysHolds()) || (!isAllow && !canMatch) {
			continue // the same as having no such policy
		}
		if effect.action == securityv1beta1.AuthorizationPolicy_CUSTOM {
			open.alwaysAsks[effect.provider] = conditions.alwaysHolds()
		}
		parts = append(parts, digest(effect.action.String(), effect.provider, conditions.collapse()))
	}
	if len(parts) > 0 {
		open.digest = digest(sortedSet(parts)...)
	}
	return open
}

// splitPoliciesAt returns the policies of the proxy that produced result.
func (e *incompleteLogEvaluator) splitPoliciesAt(result *proxypath.ProxyResult, doubted AttributeSet) *splitPolicies {
	key := splitPoliciesKey{result.Rules, doubted}
	if policies := e.policiesCache[key]; policies != nil {
		return policies
	}
	known := knownAttributes(result.Proxy, e.logged) &^ doubted
	if result.Target.TCP {
		known |= attributeNeverLogged // a connection has no headers or tokens
	}
	type groupKey struct {
		effect    ruleEffect
		namespace string
	}
	groups := map[groupKey]*ruleGroup{}
	policies := &splitPolicies{pathTests: map[string][]string{}}
	for _, policy := range e.permissive.Manifests.PoliciesFor(&result.Target.Target) {
		if !decidesRequests(policy, result.Target.Target, result.Request) {
			continue
		}
		kind := groupKey{effectOf(policy.Spec), policy.Namespace}
		if groups[kind] == nil {
			groups[kind] = &ruleGroup{
				known:        known,
				seesWaypoint: result.WaypointIdentity != "",
				finder:       newRuleFinder(policy, result.Target.Target),
			}
			policies.groups = append(policies.groups, groups[kind])
		}
		for _, rule := range policy.Spec.GetRules() {
			groups[kind].add(rule)
		}
		policies.addPathTests(policy.Spec)
	}
	if e.policiesCache == nil || len(e.policiesCache) >= maxCachedProxies {
		e.policiesCache = map[splitPoliciesKey]*splitPolicies{}
	}
	e.policiesCache[key] = policies
	return policies
}
