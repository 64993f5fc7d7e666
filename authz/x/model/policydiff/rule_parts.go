package policydiff

import (
	"sync"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file finds the rules that an edit adds or removes, and says whether they can match
// the method and the path of a request.

// ruleParts holds rules, each split by the values of its paths, so that a further path in a
// list edits nothing for the others. A value has only the conditions on method and path.
type ruleParts map[rulePartKey]*securityv1beta1.Operation

// A rulePartKey is equal for parts that have the same effect.
type rulePartKey struct {
	action              securityv1beta1.AuthorizationPolicy_Action
	provider, namespace string
	// rule and operation are digests of the other conditions.
	rule, operation string
	path            string
}

// add adds the rules of p.
func (parts ruleParts) add(p *istio.Policy) {
	key := rulePartKey{action: p.Spec.GetAction(), provider: p.Spec.GetProvider().GetName(), namespace: p.Namespace}
	for _, rule := range p.Spec.GetRules() {
		key.rule = manifest.DigestOf(&securityv1beta1.Rule{From: rule.GetFrom(), When: rule.GetWhen()})
		targets := rule.GetTo()
		if len(targets) == 0 {
			targets = []*securityv1beta1.Rule_To{{}}
		}
		for _, to := range targets {
			parts.addOperation(key, to.GetOperation())
		}
	}
}

func (parts ruleParts) addOperation(key rulePartKey, o *securityv1beta1.Operation) {
	rest := &securityv1beta1.Operation{}
	proto.Merge(rest, o)
	rest.Paths = nil
	key.operation = manifest.DigestOf(rest)

	part := func(paths ...string) *securityv1beta1.Operation {
		return &securityv1beta1.Operation{
			Methods:    o.GetMethods(),
			NotMethods: o.GetNotMethods(),
			Paths:      paths,
			NotPaths:   o.GetNotPaths(),
		}
	}
	if len(o.GetPaths()) == 0 {
		parts[key] = part()
	}
	for _, key.path = range o.GetPaths() {
		parts[key] = part(key.path)
	}
}

// editedParts returns the parts that only one of a and b has.
func editedParts(a, b ruleParts, onlyCustom bool) ruleParts {
	edited := ruleParts{}
	for _, own := range []ruleParts{a, b} {
		for key, part := range own {
			isRelevant := !onlyCustom || key.action == securityv1beta1.AuthorizationPolicy_CUSTOM
			if isRelevant && (a[key] == nil || b[key] == nil) {
				edited[key] = part
			}
		}
	}
	return edited
}

// A ruleMatcher says whether any of some [ruleParts] can match a request.
type ruleMatcher struct {
	// matchesAll is true if a part has no condition, or if the parts cannot be compiled.
	matchesAll bool
	// chain denies the matching requests. It is nil if there are no parts.
	chain               authz.Chain
	dependsOnMaskedText func(path string) bool
	// forAnyMethod returns the matcher for the parts without their conditions on the method.
	forAnyMethod func() *ruleMatcher
}

func newRuleMatcher(parts ruleParts, masked MaskedPathTest) *ruleMatcher {
	if len(parts) == 0 {
		return &ruleMatcher{}
	}
	rule := &securityv1beta1.Rule{}
	for _, part := range parts {
		if proto.Size(part) == 0 {
			return &ruleMatcher{matchesAll: true}
		}
		rule.To = append(rule.To, &securityv1beta1.Rule_To{Operation: part})
	}

	// In a DENY policy, a rule matches every spelling for which it would with another action.
	spec := &securityv1beta1.AuthorizationPolicy{
		Action: securityv1beta1.AuthorizationPolicy_DENY,
		Rules:  []*securityv1beta1.Rule{rule},
	}
	chain, err := proxypath.CompileAlone(spec)
	forAnyMethod := func() *ruleMatcher { return newRuleMatcher(parts.withoutMethods(), masked) }
	return &ruleMatcher{
		matchesAll:          err != nil,
		chain:               chain,
		dependsOnMaskedText: masked(spec),
		forAnyMethod:        sync.OnceValue(forAnyMethod),
	}
}

func (parts ruleParts) withoutMethods() ruleParts {
	out := make(ruleParts, len(parts))
	for key, part := range parts {
		out[key] = &securityv1beta1.Operation{Paths: part.GetPaths(), NotPaths: part.GetNotPaths()}
	}
	return out
}

// mayMatch reports whether a part can match r at one of its proxies, whatever the log lacks.
func (m *ruleMatcher) mayMatch(r *PartialRequest, at *proxypath.ProxyResult) bool {
	if r.LacksMethod && m.chain != nil {
		m = m.forAnyMethod()
	}
	switch {
	case m.matchesAll:
		return true
	case m.chain == nil:
		return false
	case r.LacksPath:
		return true
	case at.Request == nil || !at.Request.HTTP: // A DENY rule then loses its conditions on HTTP.
		return true
	}

	request := *at.Request
	request.CheckReadings = at.MayRunGowaypoint()
	return !m.chain.Decide(&request).Allowed || m.dependsOnMaskedText(request.Path)
}
