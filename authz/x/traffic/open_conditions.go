package traffic

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// This file finds the open conditions of a logged request: those on attributes that the
// log lacks, in the rules that the rest of the request matches. Two sets of policies with
// the same open conditions decide the request alike, whatever those attributes were.

// A ruleEffect is what a rule does to the requests that it matches.
type ruleEffect struct {
	action   policyAction
	provider string
}

// openConditions holds, for each effect that a proxy may apply to a request, the
// conditions of which one must hold. The list is empty if the effect is certain.
type openConditions map[ruleEffect][]string

// String returns a text that is equal for equal conditions.
func (c openConditions) String() string {
	var parts []string
	for effect, conditions := range c {
		// A rule that is certain to allow the request is the same as no ALLOW policy.
		if effect.action != securityv1beta1.AuthorizationPolicy_ALLOW || len(conditions) > 0 {
			parts = append(parts, effect.action.String()+" "+effect.provider+": "+strings.Join(conditions, " or "))
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, "; ")
}

// openConditionsAt returns the open conditions of the request that result evaluates.
func (e *incompleteLogEvaluator) openConditionsAt(result *proxypath.ProxyResult) openConditions {
	open := openConditions{}
	for _, rule := range e.splitRulesAt(result) {
		if rule.logged.matches(result.Request) {
			open[rule.effect] = append(open[rule.effect], rule.openCondition(result.Request))
		}
	}
	for effect, conditions := range open {
		open[effect] = alternatives(conditions)
	}
	return open
}

// alternatives returns the distinct conditions in order, or nil if one of them is empty,
// and so always holds.
func alternatives(conditions []string) []string {
	if slices.Contains(conditions, "") {
		return nil
	}
	slices.Sort(conditions)
	return slices.Compact(conditions)
}

// A splitRule is a rule whose conditions on logged attributes are separated from the others.
type splitRule struct {
	effect   ruleEffect
	logged   ruleTest
	from, to []splitEntry
	when     []string // the conditions on other attributes
}

// A splitEntry is one entry in the "from" or "to" list of a [splitRule].
type splitEntry struct {
	logged   ruleTest
	unlogged string
}

// A ruleTest is a chain with a single rule. The zero value matches every request.
type ruleTest struct{ chain *authz.Chain }

func (t ruleTest) matches(request *authz.Request) bool {
	if t.chain == nil {
		return true
	}
	verdict := t.chain.Decide(request).IfProviderAllows()
	return verdict.Policy != "" || verdict.Custom != nil
}

// openCondition returns what else must hold for r to match request, or "" if nothing must.
func (r *splitRule) openCondition(request *authz.Request) string {
	required := slices.Clone(r.when)
	for _, entries := range [][]splitEntry{r.from, r.to} {
		var conditions []string
		for _, entry := range entries {
			if entry.logged.matches(request) {
				conditions = append(conditions, entry.unlogged)
			}
		}
		if conditions = alternatives(conditions); len(conditions) > 0 {
			required = append(required, "("+strings.Join(conditions, " or ")+")")
		}
	}
	return strings.Join(required, " and ")
}

// splitRulesAt returns the rules of the proxy that produced result.
func (e *incompleteLogEvaluator) splitRulesAt(result *proxypath.ProxyResult) []splitRule {
	if rules, ok := e.splitRules[result.Rules]; ok {
		return rules
	}
	var rules []splitRule
	for _, policy := range e.permissive.Manifests.PoliciesFor(&result.Target.Target) {
		if policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT {
			continue
		}
		splitter := ruleSplitter{policy, result.Target.Target, knownAttributes(result.Proxy, e.logged)}
		for _, rule := range policy.Spec.GetRules() {
			rules = append(rules, splitter.split(rule))
		}
	}
	if e.splitRules == nil || len(e.splitRules) >= maxCachedProxies {
		e.splitRules = map[*proxypath.ProxyRules][]splitRule{}
	}
	e.splitRules[result.Rules] = rules
	return rules
}

// A ruleSplitter splits the rules of one policy for one proxy.
type ruleSplitter struct {
	policy istio.Policy
	target istio.Target
	known  AttributeSet
}

func (s *ruleSplitter) split(rule *securityv1beta1.Rule) splitRule {
	out := splitRule{
		effect: ruleEffect{s.policy.Spec.GetAction(), s.policy.Spec.GetProvider().GetName()},
		logged: s.compileLogged(rule),
	}
	// The test of the whole rule covers an entry that has no alternative.
	for _, from := range rule.GetFrom() {
		entry := splitEntry{unlogged: s.describeUnlogged(listFieldsOfRuleSource(from.GetSource()))}
		if len(rule.GetFrom()) > 1 {
			entry.logged = s.compileLogged(&securityv1beta1.Rule{From: []*securityv1beta1.Rule_From{from}})
		}
		out.from = append(out.from, entry)
	}
	for _, to := range rule.GetTo() {
		entry := splitEntry{unlogged: s.describeUnlogged(fieldsOfRuleOperation(to.GetOperation()))}
		if len(rule.GetTo()) > 1 {
			entry.logged = s.compileLogged(&securityv1beta1.Rule{To: []*securityv1beta1.Rule_To{to}})
		}
		out.to = append(out.to, entry)
	}
	when := map[string]bool{}
	for _, c := range rule.GetWhen() {
		if s.known&attributeForConditionKey(c.GetKey()) == 0 {
			when[fmt.Sprintf("%q in %s, not in %s", c.GetKey(), describeSet(c.GetValues()), describeSet(c.GetNotValues()))] = true
		}
	}
	out.when = slices.Sorted(maps.Keys(when))
	return out
}

// describeUnlogged returns a text that is equal for entries with the same conditions on
// attributes that the log lacks. It is empty if there are none.
func (s *ruleSplitter) describeUnlogged(fields []ruleFieldPointer) string {
	var parts []string
	for i, field := range fields {
		if len(*field.values) > 0 && s.known&field.attributeToMatch == 0 {
			parts = append(parts, fmt.Sprintf("field %d of %s is %s", i, field.attributeToMatch, describeSet(*field.values)))
		}
	}
	return strings.Join(parts, " and ")
}

func describeSet(values []string) string {
	return fmt.Sprintf("%q", slices.Compact(slices.Sorted(slices.Values(values))))
}

// compileLogged returns a test of the conditions of rule on logged attributes. It never
// matches if the proxy does not enforce the policy.
func (s *ruleSplitter) compileLogged(rule *securityv1beta1.Rule) ruleTest {
	rule = proto.CloneOf(rule)
	remover := unloggedConditionRemover{loggedAttributes: s.known, assumeMatch: true}
	remover.removeFromRule(rule)

	policy, spec := s.policy, s.policy.Spec
	policy.Spec = &securityv1beta1.AuthorizationPolicy{
		Selector:     spec.GetSelector(),
		TargetRef:    spec.GetTargetRef(),
		TargetRefs:   spec.GetTargetRefs(),
		Action:       spec.GetAction(),
		ActionDetail: spec.GetActionDetail(),
		Rules:        []*securityv1beta1.Rule{rule},
	}
	// The whole policy has compiled, so a part of it does too. If not, it may match.
	compiled, err := istio.Compile([]istio.Policy{policy}, s.target)
	if err != nil {
		return ruleTest{}
	}
	chain, err := compiled.Chain()
	if err != nil {
		return ruleTest{}
	}
	return ruleTest{&chain}
}
