package istio

import (
	"regexp"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"
)

// Patch releases of Istio have changed how istiod translates some policies. This file lists
// those changes, and finds the policies that they affect. The changes in what ztunnel
// enforces are in ztunnel_releases.go.

// An istiodChange is a change in how istiod translates policies.
type istiodChange uint8

const (
	serviceAccountEscaping istiodChange = iota // see [Version.escapesServiceAccounts]
	identityEscaping                           // see [Version.escapesIdentitiesInRegex]
	methodCase                                 // see [Version.ignoresMethodCase]
	hostCase                                   // see [Version.ignoresHostCase]
	peerIP                                     // see [Version.readsPeerIP]
	ztunnelDryRun                              // see [Version.omitsZtunnelDryRun]
)

// releases returns the first release of each minor version that has c, oldest first.
func (c istiodChange) releases() []Version {
	switch c {
	case serviceAccountEscaping:
		return []Version{newVersion(27, 9), newVersion(28, 6), newVersion(29, 2)}
	case identityEscaping:
		return []Version{newVersion(28, 7), newVersion(29, 3)}
	case methodCase:
		return []Version{newVersion(29, 9), newVersion(30, 6), newVersion(31, 2)}
	case hostCase, peerIP:
		return []Version{newVersion(30, 8), newVersion(31, 4)}
	default:
		return []Version{newVersion(25, 2)}
	}
}

// ChangesAtAnyProxy returns the results of [Version.ChangesAtZtunnel] and [Version.ChangesInIstiod].
func (v Version) ChangesAtAnyProxy(p *Policy, trustDomains []string) []PatchChange {
	return append(v.ChangesAtZtunnel(p, trustDomains), v.ChangesInIstiod(p)...)
}

// ChangesInIstiod returns the ways in which istiod translates p differently in other patch
// releases of v's minor version.
func (v Version) ChangesInIstiod(p *Policy) (changes []PatchChange) {
	for c := range ztunnelDryRun + 1 {
		since, other, ok := v.across(c.releases())
		if !ok {
			continue
		}
		subject, isAffected := c.affects(p)
		if !isAffected {
			continue
		}
		changes = append(changes, PatchChange{
			Subject:              subject,
			Since:                since,
			Other:                other,
			NeedsLowercaseMethod: c == methodCase && !slices.ContainsFunc(methodsOf(p), hasLowercase),
		})
	}
	return changes
}

// affects names the part of p that c concerns, and reports whether c can change a decision of p.
func (c istiodChange) affects(p *Policy) (subject string, ok bool) {
	switch c {
	case serviceAccountEscaping:
		return "the service accounts", slices.ContainsFunc(serviceAccountsOf(p), hasRegexOperator)
	case identityEscaping:
		return "the identities", slices.ContainsFunc(identityPatternsOf(p), hasRegexOperator)
	case methodCase:
		return "the methods", len(methodsOf(p)) > 0
	case hostCase:
		return "the hosts", len(conditionValues(p, "request.headers[host]", "request.headers[:authority]")) > 0
	case peerIP:
		return "the source addresses", testsSourceIP(p)
	default:
		_, hasAnnotation := p.Annotations[DryRun]
		return "the dry run", hasAnnotation && len(targetRefs(p.Spec)) == 0
	}
}

// TestsInternalAddress reports whether an Envoy waypoint of release v compares an address
// in p with one of its internal addresses, instead of the client's.
func (v Version) TestsInternalAddress(p *Policy) bool { return !v.readsPeerIP() && testsSourceIP(p) }

func testsSourceIP(p *Policy) bool {
	blocks := sourceValues(p, func(s *securityv1beta1.Source) []string {
		return slices.Concat(s.GetIpBlocks(), s.GetNotIpBlocks())
	})
	return len(blocks)+len(conditionValues(p, "source.ip")) > 0
}

func methodsOf(p *Policy) []string {
	methods := conditionValues(p, "request.headers[:method]")
	for _, r := range p.Spec.GetRules() {
		for _, to := range r.GetTo() {
			methods = append(methods, to.GetOperation().GetMethods()...)
			methods = append(methods, to.GetOperation().GetNotMethods()...)
		}
	}
	return methods
}

// serviceAccountsOf returns the service accounts in p, which become regular expressions.
func serviceAccountsOf(p *Policy) []string {
	accounts := sourceValues(p, func(s *securityv1beta1.Source) []string {
		return slices.Concat(s.GetServiceAccounts(), s.GetNotServiceAccounts())
	})
	return append(accounts, conditionValues(p, "source.serviceAccount")...)
}

// identityPatternsOf returns the other identities in p that become regular expressions:
// the namespaces, and the principals that start with a wildcard.
func identityPatternsOf(p *Policy) []string {
	principals := sourceValues(p, func(s *securityv1beta1.Source) []string {
		return slices.Concat(s.GetPrincipals(), s.GetNotPrincipals())
	})
	principals = append(principals, conditionValues(p, principalKey)...)
	principals = slices.DeleteFunc(principals, func(v string) bool { return !strings.HasPrefix(v, "*") })

	namespaces := sourceValues(p, func(s *securityv1beta1.Source) []string {
		return slices.Concat(s.GetNamespaces(), s.GetNotNamespaces())
	})
	return slices.Concat(principals, namespaces, conditionValues(p, "source.namespace"))
}

// sourceValues returns the results of valuesOf for all sources in p.
func sourceValues(p *Policy, valuesOf func(*securityv1beta1.Source) []string) (values []string) {
	for _, r := range p.Spec.GetRules() {
		for _, from := range r.GetFrom() {
			values = append(values, valuesOf(from.GetSource())...)
		}
	}
	return values
}

// conditionValues returns the values and notValues of the conditions in p with one of keys.
func conditionValues(p *Policy, keys ...string) (values []string) {
	for _, r := range p.Spec.GetRules() {
		for _, w := range r.GetWhen() {
			if slices.ContainsFunc(keys, func(key string) bool { return strings.EqualFold(key, w.GetKey()) }) {
				values = append(values, w.GetValues()...)
				values = append(values, w.GetNotValues()...)
			}
		}
	}
	return values
}

func hasLowercase(s string) bool { return s != strings.ToUpper(s) }

// hasRegexOperator reports whether value, apart from its wildcards, changes when it is escaped.
func hasRegexOperator(value string) bool {
	literal := strings.ReplaceAll(value, "*", "")
	return literal != regexp.QuoteMeta(literal)
}
