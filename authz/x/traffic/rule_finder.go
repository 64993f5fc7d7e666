package traffic

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A ruleFinder finds all of its rules that match a request, whereas a decision names only
// the first. It bisects them, so that a request does not cost one decision for each rule.
type ruleFinder struct {
	policy istio.Policy // supplies the action and the namespace, but not the rules
	target istio.Target

	rules       []*securityv1beta1.Rule
	indexByText map[string]int
	chains      map[ruleRange]compiledRules // filled on demand
}

// A ruleRange selects ruleFinder.rules[start:end].
type ruleRange struct{ start, end int }

type compiledRules struct {
	chain authz.Chain
	err   error
}

func newRuleFinder(policy istio.Policy, target istio.Target) *ruleFinder {
	return &ruleFinder{
		policy:      policy,
		target:      target,
		indexByText: map[string]int{},
		chains:      map[ruleRange]compiledRules{},
	}
}

// add returns the index of rule, and adds it unless f has an equal one.
func (f *ruleFinder) add(rule *securityv1beta1.Rule) int {
	text := rule.String()
	index, ok := f.indexByText[text]
	if !ok {
		index = len(f.rules)
		f.indexByText[text] = index
		f.rules = append(f.rules, rule)
	}
	return index
}

// find returns the indexes of the rules that match request, in ascending order.
func (f *ruleFinder) find(request *authz.Request) []int {
	if len(f.rules) == 0 {
		return nil
	}
	return f.appendMatches(nil, request, ruleRange{0, len(f.rules)}, noRule)
}

const noRule = -1

// appendMatches appends the indexes in r. named is the rule that the decision for an
// enclosing range has named. A range with that rule needs no decision of its own.
func (f *ruleFinder) appendMatches(indexes []int, request *authz.Request, r ruleRange, named int) []int {
	isSingle := r.end == r.start+1
	hasNamed := r.start <= named && named < r.end
	if isSingle || !hasNamed {
		var ok bool
		if named, ok = f.findOne(request, r); !ok {
			return indexes
		}
	}
	if isSingle {
		return append(indexes, r.start)
	}
	middle := (r.start + r.end) / 2
	indexes = f.appendMatches(indexes, request, ruleRange{r.start, middle}, named)
	return f.appendMatches(indexes, request, ruleRange{middle, r.end}, named)
}

// findOne returns the index of a rule in r that matches request, or false if none does. It
// returns noRule and true if the rules do not compile, because any of them may then match.
func (f *ruleFinder) findOne(request *authz.Request, r ruleRange) (index int, ok bool) {
	compiled, ok := f.chains[r]
	if !ok {
		compiled.chain, compiled.err = f.compile(f.rules[r.start:r.end])
		f.chains[r] = compiled
	}
	if compiled.err != nil {
		return noRule, true
	}
	verdict := compiled.chain.Decide(request).IfProviderAllows()
	if verdict.Custom != nil {
		return r.start + verdict.Custom.Source.Rule, true
	}
	return r.start + verdict.Source.Rule, verdict.Policy != ""
}

func (f *ruleFinder) compile(rules []*securityv1beta1.Rule) (authz.Chain, error) {
	policy, spec := f.policy, f.policy.Spec
	policy.Spec = &securityv1beta1.AuthorizationPolicy{
		Selector:     spec.GetSelector(),
		TargetRef:    spec.GetTargetRef(),
		TargetRefs:   spec.GetTargetRefs(),
		Action:       spec.GetAction(),
		ActionDetail: spec.GetActionDetail(),
		Rules:        rules,
	}
	compiled, err := istio.Compile([]istio.Policy{policy}, f.target)
	if err != nil {
		return nil, err
	}
	return compiled.Chain()
}

// decidesRequests reports whether a rule of policy can allow, deny or delegate request at
// target. That is false for a dry run, an audit, and a policy for another proxy.
func decidesRequests(policy istio.Policy, target istio.Target, request *authz.Request) bool {
	finder := newRuleFinder(policy, target)
	finder.add(&securityv1beta1.Rule{})
	return len(finder.find(request)) > 0
}
