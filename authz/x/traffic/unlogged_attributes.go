package traffic

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// rewritePoliciesForUnloggedAttributes rewrites policies for requests of which
// only the attributes in knownFields are known. Each condition on another
// attribute is assumed to match if unknownMatches returns true for the policy's
// action, and not to match otherwise. The function also returns the unknown
// attributes that the policies refer to.
//
// Rules keep their indexes, so that decisions name the rule in the original
// file.
func rewritePoliciesForUnloggedAttributes(
	policies []istio.Policy, knownFields RequestAttributeMask, unknownMatches func(policyAction) bool,
) (out []istio.Policy, missing RequestAttributeMask) {
	for _, p := range policies {
		a := missingLogFieldRuleSimplifier{
			loggedAttributes: knownFields, treatMissingFieldsAsMatching: unknownMatches(p.Spec.GetAction()),
		}
		a.resolvesUnknownsTowardDeny = a.treatMissingFieldsAsMatching != bestCaseAssumesConditionMatches(p.Spec.GetAction())
		spec := proto.CloneOf(p.Spec)
		// Keep the original selector, because a copy may select different pods.
		// See istio.SelectsNobody.
		spec.Selector = p.Spec.GetSelector()
		for i, rule := range spec.GetRules() {
			if !a.dropConditionsOnMissingFields(rule) {
				spec.Rules[i] = neverMatchingRule(spec.GetAction())
			}
		}
		missing |= a.unloggedAttributesUsed
		p.Spec = spec
		out = append(out, p)
	}
	return out, missing
}

// unloggedMatchesWhenPermissive reports whether a condition on an attribute
// that the log lacks should be assumed to match, if the goal is to favor
// allowing the request. That is true only in an ALLOW policy.
// unloggedMatchesWhenStrict returns the opposite.
func bestCaseAssumesConditionMatches(a policyAction) bool {
	return a == securityv1beta1.AuthorizationPolicy_ALLOW
}

func worstCaseAssumesConditionMatches(a policyAction) bool {
	return !bestCaseAssumesConditionMatches(a)
}

// neverMatchingRule returns a rule that matches no request at any proxy, for a
// policy with the given action. CUSTOM policies need a different rule because
// they cannot match on identities.
func neverMatchingRule(of policyAction) *securityv1beta1.Rule {
	if of == securityv1beta1.AuthorizationPolicy_CUSTOM {
		return &securityv1beta1.Rule{
			To: []*securityv1beta1.Rule_To{
				{
					Operation: &securityv1beta1.Operation{
						Paths: []string{"/nobody.invalid"}, Hosts: []string{"nobody.invalid"}, Ports: []string{"65535"},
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

type missingLogFieldRuleSimplifier struct {
	loggedAttributes, unloggedAttributesUsed RequestAttributeMask
	treatMissingFieldsAsMatching             bool
	resolvesUnknownsTowardDeny               bool
}

// shouldDropCondition reports whether a policy condition on the attribute f
// must be removed because the log does not contain f. It also adds a missing
// attribute to a.unloggedAttributesUsed.
func (a *missingLogFieldRuleSimplifier) shouldDropConditionOnAttribute(f RequestAttributeMask) bool {
	if a.loggedAttributes&f != 0 {
		return false
	}
	a.unloggedAttributesUsed |= f
	// Proxies already resolve an unknown address or port against the request,
	// so in strict mode such a condition is kept. Without it, the rest of the
	// rule might have no condition that ztunnel evaluates.
	return !a.resolvesUnknownsTowardDeny || f&(Port|SourceIP|RemoteIP|DestinationIP) == 0
}

// simplifyRule removes from the policy rule r the conditions on request
// attributes that the log does not contain. It returns false if such conditions
// are assumed not to match and the rule therefore cannot match.
func (a *missingLogFieldRuleSimplifier) dropConditionsOnMissingFields(r *securityv1beta1.Rule) bool {
	if len(r.GetFrom()) > 0 {
		r.From = slices.DeleteFunc(r.From, func(f *securityv1beta1.Rule_From) bool {
			return !a.clearRuleFieldsMissingFromLog(sourceValueLists(f.GetSource()))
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
			return !a.clearRuleFieldsMissingFromLog(fieldsOfRuleOperation(t.GetOperation()))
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
		if !a.shouldDropConditionOnAttribute(attributeForConditionKey(c.GetKey())) {
			return false
		}
		dropped = true
		return true
	})
	return !dropped || a.treatMissingFieldsAsMatching
}

// clearUnloggedAttributeLists empties the fields of a rule's "from" or "to"
// entry that test request attributes missing from the log. It returns false if
// such fields are assumed not to match and the entry therefore cannot match.
func (a *missingLogFieldRuleSimplifier) clearRuleFieldsMissingFromLog(all []policyRuleFieldRef) bool {
	ok := true
	for _, l := range all {
		if len(*l.fieldValues) > 0 && a.shouldDropConditionOnAttribute(l.testedRequestAttribute) {
			*l.fieldValues = nil
			ok = a.treatMissingFieldsAsMatching
		}
	}
	return ok
}

type policyRuleFieldRef struct {
	testedRequestAttribute RequestAttributeMask
	fieldValues            *[]string
}

func sourceValueLists(s *securityv1beta1.Source) []policyRuleFieldRef {
	if s == nil {
		return nil
	}
	return []policyRuleFieldRef{
		{Identity, &s.Principals}, {Identity, &s.NotPrincipals}, {Identity, &s.Namespaces},
		{Identity, &s.NotNamespaces}, {Identity, &s.ServiceAccounts},
		{Identity, &s.NotServiceAccounts}, {Identity, &s.TrustDomains}, {Identity, &s.NotTrustDomains},
		{SourceIP, &s.IpBlocks}, {SourceIP, &s.NotIpBlocks},
		{RemoteIP, &s.RemoteIpBlocks}, {RemoteIP, &s.NotRemoteIpBlocks}, {attributeNeverLogged, &s.RequestPrincipals},
		{attributeNeverLogged, &s.NotRequestPrincipals},
	}
}

func fieldsOfRuleOperation(o *securityv1beta1.Operation) []policyRuleFieldRef {
	if o == nil {
		return nil
	}
	return []policyRuleFieldRef{
		{Host, &o.Hosts}, {Host, &o.NotHosts}, {Port, &o.Ports}, {Port, &o.NotPorts}, {Method, &o.Methods},
		{Method, &o.NotMethods}, {Path, &o.Paths}, {Path, &o.NotPaths},
	}
}

func attributeForConditionKey(key string) RequestAttributeMask {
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
