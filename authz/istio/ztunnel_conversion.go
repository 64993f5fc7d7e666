package istio

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// The behavior of a rule at ztunnel follows from two pieces of code. istiod's
// convertAuthorizationPolicy (pilot/pkg/serviceregistry/ambient) converts the
// rule into clauses: one for its "to" entries, one for its "from" entries, and
// one for each condition. Each clause is a list of alternatives from which the
// HTTP attributes have been removed. ztunnel (src/rbac.rs) requires one
// alternative of every clause to match. An alternative that has become empty
// matches nothing, except in a DENY rule since [widensHTTPDenials].

const (
	principalKey   = "source.principal"
	trustDomainKey = "source.trustDomain"
)

// A ztunnelRule is a rule after istiod has converted it for ztunnel.
type ztunnelRule struct {
	// rule is the part that ztunnel enforces, with all aliases expanded. It is nil
	// if it matches no connection.
	rule *securityv1beta1.Rule
	// l7Fields lists the fields that require HTTP. istiod drops an ALLOW rule
	// that has any.
	l7Fields []string
	// droppedFields lists the fields for trust domains that older releases drop
	// without a warning.
	droppedFields []string
	// inexactFields lists the fields for trust domains that newer releases cannot
	// express as principals. istiod drops an ALLOW rule that has any, and widens a
	// DENY rule.
	inexactFields []string
}

// explain returns how c differs from the rule as written, or "" if it does not.
func (c *ztunnelRule) explain() string {
	lost := slices.Concat(c.l7Fields, c.droppedFields, c.inexactFields)
	if len(lost) == 0 {
		return ""
	}
	effect := "the rule is enforced without that condition"
	if c.rule == nil {
		effect = "the rule matches nothing"
	}
	return "ztunnel cannot evaluate " + strings.Join(lost, ", ") + ", so " + effect
}

// A ztunnelConverter converts one rule.
type ztunnelConverter struct {
	ztunnelRule
	*Target
	// emptyMatchesAll is true if ztunnel lets an empty alternative match.
	emptyMatchesAll bool
	neverMatches    bool
}

// convertForZtunnel returns what the ztunnel of t enforces for the rule r of an
// ALLOW or a DENY policy.
func (t *Target) convertForZtunnel(r *securityv1beta1.Rule, allow bool) ztunnelRule {
	if r == nil {
		return ztunnelRule{}
	}
	c := ztunnelConverter{Target: t, emptyMatchesAll: !allow && t.Version.has(widensHTTPDenials)}
	converted := &securityv1beta1.Rule{}
	converted.To = c.convertOperations(r.GetTo())
	converted.From = c.convertSources(r.GetFrom())
	converted.When = c.convertConditions(r.GetWhen())

	isDropped := allow && len(c.l7Fields)+len(c.inexactFields) > 0
	if !isDropped && !c.neverMatches {
		c.rule = converted
	}
	return c.ztunnelRule
}

// clauseOf returns the alternatives of a clause that started with total of them.
// kept holds those that have not become empty. A nil result is no restriction.
func clauseOf[T any](c *ztunnelConverter, kept []T, total int) []T {
	switch {
	case len(kept) == total:
	case c.emptyMatchesAll:
		return nil
	case len(kept) == 0:
		c.neverMatches = true
	}
	return kept
}

func (c *ztunnelConverter) convertOperations(all []*securityv1beta1.Rule_To) []*securityv1beta1.Rule_To {
	var kept []*securityv1beta1.Rule_To
	for i, to := range all {
		o := to.GetOperation()
		c.l7Fields = append(c.l7Fields, nonEmptyFields(fmt.Sprintf("to[%d].operation.", i), httpOperationFields(o))...)
		if len(o.GetPorts())+len(o.GetNotPorts()) > 0 {
			ports := &securityv1beta1.Operation{Ports: o.GetPorts(), NotPorts: o.GetNotPorts()}
			kept = append(kept, &securityv1beta1.Rule_To{Operation: ports})
		}
	}
	return clauseOf(c, kept, len(all))
}

func (c *ztunnelConverter) convertSources(all []*securityv1beta1.Rule_From) []*securityv1beta1.Rule_From {
	var kept []*securityv1beta1.Rule_From
	matchesAnySource := false
	for i, from := range all {
		s, isExact := c.convertSource(fmt.Sprintf("from[%d].source.", i), from.GetSource())
		if proto.Size(s) > 0 {
			kept = append(kept, &securityv1beta1.Rule_From{Source: s})
		} else if !isExact {
			matchesAnySource = true
		}
	}
	if matchesAnySource {
		return nil
	}
	return clauseOf(c, kept, len(all))
}

// convertSource returns the part of s that ztunnel evaluates, and whether that
// expresses its trust domains exactly.
func (c *ztunnelConverter) convertSource(path string, s *securityv1beta1.Source) (*securityv1beta1.Source, bool) {
	httpFields := append(jwtSourceFields(s),
		fieldValues{"remoteIpBlocks", s.GetRemoteIpBlocks()}, fieldValues{"notRemoteIpBlocks", s.GetNotRemoteIpBlocks()})
	c.l7Fields = append(c.l7Fields, nonEmptyFields(path, httpFields)...)
	out := &securityv1beta1.Source{
		Principals:         c.principals(s.GetPrincipals()),
		NotPrincipals:      c.principals(s.GetNotPrincipals()),
		Namespaces:         s.GetNamespaces(),
		NotNamespaces:      s.GetNotNamespaces(),
		ServiceAccounts:    s.GetServiceAccounts(),
		NotServiceAccounts: s.GetNotServiceAccounts(),
		IpBlocks:           s.GetIpBlocks(),
		NotIpBlocks:        s.GetNotIpBlocks(),
	}
	if !c.Version.has(expandsTrustDomains) {
		c.droppedFields = append(c.droppedFields, nonEmptyFields(path, trustDomainFields(s))...)
		return out, true
	}

	inexactBefore := len(c.inexactFields)
	if len(s.GetTrustDomains()) > 0 {
		var isExact bool
		out.Principals, isExact = c.restrictToDomains(out.Principals, s.GetTrustDomains())
		if !isExact {
			c.inexactFields = append(c.inexactFields, path+"trustDomains")
		}
	}
	excluded, isExact := c.principalsInDomains(s.GetNotTrustDomains())
	out.NotPrincipals = slices.Concat(out.NotPrincipals, excluded)
	if !isExact {
		c.inexactFields = append(c.inexactFields, path+"notTrustDomains")
	}
	return out, len(c.inexactFields) == inexactBefore
}

func (c *ztunnelConverter) convertConditions(all []*securityv1beta1.Condition) (kept []*securityv1beta1.Condition) {
	for i, w := range all {
		path := fmt.Sprintf("when[%d]", i)
		switch key := w.GetKey(); {
		case key == principalKey:
			kept = append(kept, &securityv1beta1.Condition{
				Key:       key,
				Values:    c.principals(w.GetValues()),
				NotValues: c.principals(w.GetNotValues()),
			})
		case key == trustDomainKey && c.Version.has(expandsTrustDomains):
			included, includesExactly := c.restrictToDomains(nil, w.GetValues())
			excluded, excludesExactly := c.principalsInDomains(w.GetNotValues())
			if !includesExactly || !excludesExactly {
				c.inexactFields = append(c.inexactFields, path)
			}
			if len(included)+len(excluded) > 0 {
				principals := &securityv1beta1.Condition{Key: principalKey, Values: included, NotValues: excluded}
				kept = append(kept, principals)
			}
		case c.Version.isClientKeyAtZtunnel(key), key == "destination.ip", key == "destination.port":
			kept = append(kept, w)
		default:
			c.l7Fields = append(c.l7Fields, path)
			c.neverMatches = c.neverMatches || !c.emptyMatchesAll
		}
	}
	return kept
}

// principals returns the principals that ztunnel receives for those of a policy.
func (c *ztunnelConverter) principals(list []string) []string {
	if len(c.TrustDomains) == 0 || !c.Version.has(expandsTrustDomains) {
		return list
	}
	return ExpandAliases(list, c.TrustDomains)
}

// principalsInDomains returns patterns for the principals in the given trust
// domains. It returns false if it had to leave out a domain that no prefix expresses.
func (c *ztunnelConverter) principalsInDomains(domains []string) (patterns []string, isExact bool) {
	isExact = true
	for _, domain := range expandTrustDomains(domains, c.TrustDomains) {
		prefix, hasWildcard := strings.CutSuffix(domain, "*")
		switch {
		case strings.Contains(prefix, "*"), hasWildcard && strings.Contains(prefix, "/"):
			isExact = false
		case hasWildcard:
			patterns = append(patterns, domain)
		default:
			patterns = append(patterns, domain+"/*")
		}
	}
	return patterns, isExact
}

// restrictToDomains returns patterns for those of principals that are in the given
// trust domains. An empty list stands for all principals. If no list expresses
// that, it returns a wider one and false.
func (c *ztunnelConverter) restrictToDomains(principals, domains []string) (patterns []string, isExact bool) {
	inDomains, isExact := c.principalsInDomains(domains)
	if len(principals) == 0 {
		if !isExact {
			return []string{"*"}, false
		}
		return inDomains, true
	}

	isPattern := func(p string) bool { return strings.HasPrefix(p, "*") || strings.HasSuffix(p, "*") }
	kept := slices.DeleteFunc(slices.Clone(principals), func(p string) bool {
		return !slices.ContainsFunc(inDomains, func(pattern string) bool { return matchesPrefixPattern(p, pattern) })
	})
	if !isExact || slices.ContainsFunc(principals, isPattern) || len(kept) == 0 {
		return principals, false
	}
	return kept, true
}
