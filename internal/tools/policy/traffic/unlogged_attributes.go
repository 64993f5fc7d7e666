package traffic

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// dropUnlogged returns copies of policies that can be evaluated with only the
// request attributes in knownFields. It also returns the other attributes that
// the original policies test.
//
// A condition on such a missing attribute is replaced with a fixed result. The
// callback unknownMatches receives the policy's action, and returns true if the
// condition should count as matching.
//
// Every rule keeps its index, so that a decision still refers to the right rule
// in the original file.
func dropUnlogged(
	policies []istio.Policy, knownFields AttributeSet, unknownMatches func(policyAction) bool,
) (out []istio.Policy, missing AttributeSet) {
	for _, p := range policies {
		cr := unloggedConditionRemover{
			loggedAttributes: knownFields,
			assumeMatch:      unknownMatches(p.Spec.GetAction()),
		}
		cr.preferDeny = cr.assumeMatch !=
			matchFavorsAllowingRequest(p.Spec.GetAction())
		spec := proto.CloneOf(p.Spec)
		// Keep the original selector, because a copy may select different pods.
		// See istio.SelectsNobody.
		spec.Selector = p.Spec.GetSelector()
		for i, rule := range spec.GetRules() {
			if !cr.removeFromRule(rule) {
				spec.Rules[i] = neverMatchingRule(spec.GetAction())
			}
		}
		missing |= cr.unloggedAttributesUsed
		p.Spec = spec
		out = append(out, p)
	}
	return out, missing
}

// matchFavorsAllowingRequest returns the best-case result for a policy
// condition on an attribute that the log lacks. The best case is the one that
// favors allowing the request. The result is true (a match) for the action
// ALLOW, and false for all other actions. matchFavorsDenyingRequest returns the
// opposite.
func matchFavorsAllowingRequest(a policyAction) bool {
	return a == securityv1beta1.AuthorizationPolicy_ALLOW
}

func matchFavorsDenyingRequest(a policyAction) bool {
	return !matchFavorsAllowingRequest(a)
}

// neverMatchingRule returns an AuthorizationPolicy rule that matches no request
// at any proxy and that is valid for the given action. Normally the rule tests
// for an impossible client identity. CUSTOM policies cannot test identities, so
// their rule requires an impossible host, path and port instead.
func neverMatchingRule(of policyAction) *securityv1beta1.Rule {
	if of == securityv1beta1.AuthorizationPolicy_CUSTOM {
		return &securityv1beta1.Rule{
			To: []*securityv1beta1.Rule_To{
				{
					Operation: &securityv1beta1.Operation{
						Paths: []string{"/nobody.invalid"},
						Hosts: []string{"nobody.invalid"},
						Ports: []string{"65535"},
					},
				},
			},
		}
	}
	return &securityv1beta1.Rule{
		From: []*securityv1beta1.Rule_From{
			{Source: &securityv1beta1.Source{Principals: []string{"nobody.invalid/ns/nobody/sa/nobody"}}},
		},
	}
}

type policyAction = securityv1beta1.AuthorizationPolicy_Action

type unloggedConditionRemover struct {
	loggedAttributes, unloggedAttributesUsed AttributeSet
	assumeMatch                              bool
	preferDeny                               bool
}

// shouldRemoveCondition reports whether a policy condition on the request
// attribute s must be removed, because the log does not contain s. As a side
// effect, it records s in cr.unloggedAttributesUsed if the log lacks it.
func (cr *unloggedConditionRemover) shouldRemoveCondition(s AttributeSet) bool {
	if cr.loggedAttributes&s != 0 {
		return false
	}
	cr.unloggedAttributesUsed |= s
	// Proxies already resolve an unknown address or port against the request,
	// so in strict mode such a condition is kept. Without it, the rest of the
	// rule might have no condition that ztunnel evaluates.
	return !cr.preferDeny || s&(Port|SourceIP|RemoteIP|DestinationIP) == 0
}

// removeFromRule modifies the policy rule r so that it tests only attributes
// that the log contains. Conditions on other attributes are removed. If
// cr.assumeMatch is false, those conditions count as failed. removeFromRule
// returns false if, as a result, the rule can no longer match.
func (cr *unloggedConditionRemover) removeFromRule(r *securityv1beta1.Rule) bool {
	if len(r.GetFrom()) > 0 {
		r.From = slices.DeleteFunc(r.From, func(f *securityv1beta1.Rule_From) bool {
			return !cr.removeFields(listFieldsOfRuleSource(f.GetSource()))
		})
		if len(r.From) == 0 {
			return false
		}
		if slices.ContainsFunc(r.From, func(f *securityv1beta1.Rule_From) bool {
			return proto.Size(f.GetSource()) == 0
		}) {
			r.From = nil // one entry now matches every client
		}
	}
	if len(r.GetTo()) > 0 {
		r.To = slices.DeleteFunc(r.To, func(t *securityv1beta1.Rule_To) bool {
			return !cr.removeFields(fieldsOfRuleOperation(t.GetOperation()))
		})
		if len(r.To) == 0 {
			return false
		}
		if slices.ContainsFunc(r.To, func(t *securityv1beta1.Rule_To) bool {
			return proto.Size(t.GetOperation()) == 0
		}) {
			r.To = nil
		}
	}
	dropped := false
	r.When = slices.DeleteFunc(r.When, func(c *securityv1beta1.Condition) bool {
		if !cr.shouldRemoveCondition(attributeForConditionKey(c.GetKey())) {
			return false
		}
		dropped = true
		return true
	})
	return !dropped || cr.assumeMatch
}

// removeFields sets to nil each list in all that tests an attribute missing
// from the log. The lists are the fields of one "from" or "to" entry of a rule,
// such as hosts and paths.
//
// It returns false if the entry can no longer match. That happens if a list was
// cleared and cr.assumeMatch is false.
func (cr *unloggedConditionRemover) removeFields(all []ruleFieldPointer) bool {
	ok := true
	for _, l := range all {
		if len(*l.values) > 0 && cr.shouldRemoveCondition(l.attributeToMatch) {
			*l.values = nil
			ok = cr.assumeMatch
		}
	}
	return ok
}

type ruleFieldPointer struct {
	attributeToMatch AttributeSet
	values           *[]string
}

func listFieldsOfRuleSource(s *securityv1beta1.Source) []ruleFieldPointer {
	if s == nil {
		return nil
	}
	return []ruleFieldPointer{
		{Identity, &s.Principals},
		{Identity, &s.NotPrincipals},
		{Identity, &s.Namespaces},
		{Identity, &s.NotNamespaces},
		{Identity, &s.ServiceAccounts},
		{Identity, &s.NotServiceAccounts},
		{Identity, &s.TrustDomains},
		{Identity, &s.NotTrustDomains},
		{SourceIP, &s.IpBlocks},
		{SourceIP, &s.NotIpBlocks},
		{RemoteIP, &s.RemoteIpBlocks},
		{RemoteIP, &s.NotRemoteIpBlocks},
		{attributeNeverLogged, &s.RequestPrincipals},
		{attributeNeverLogged, &s.NotRequestPrincipals},
	}
}

func fieldsOfRuleOperation(o *securityv1beta1.Operation) []ruleFieldPointer {
	if o == nil {
		return nil
	}
	return []ruleFieldPointer{
		{Host, &o.Hosts},
		{Host, &o.NotHosts},
		{Port, &o.Ports},
		{Port, &o.NotPorts},
		{Method, &o.Methods},
		{Method, &o.NotMethods},
		{Path, &o.Paths},
		{Path, &o.NotPaths},
	}
}

func attributeForConditionKey(key string) AttributeSet {
	switch {
	case key == "source.ip":
		return SourceIP
	case key == "remote.ip":
		return RemoteIP
	case key == "destination.ip":
		return DestinationIP
	case key == "destination.port":
		return Port
	case key == "connection.sni":
		return SNI
	case strings.HasPrefix(key, "source."):
		return Identity
	case strings.EqualFold(key, "request.headers[user-agent]"):
		return UserAgent
	case strings.EqualFold(key, "request.headers[:authority]"), strings.EqualFold(key, "request.headers[host]"):
		return Host
	case strings.EqualFold(key, "request.headers[:method]"):
		return Method
	case strings.EqualFold(key, "request.headers[:path]"):
		return Path
	}
	return attributeNeverLogged
}
