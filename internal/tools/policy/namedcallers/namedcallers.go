// Package namedcallers finds the callers that policies expect to forward a client's
// address, but whose x-forwarded-for header gowaypoint does not trust.
//
// A rule with nginx in principals and an office in remoteIpBlocks admits the office on Envoy.
// gowaypoint also requires that nginx's own address is allowed, unless nginx is a gateway.
// It cannot trust every named caller, because the same rule can pin an application to a
// subnet. So the user must decide, and lint and preflight use this package to ask.
//
// The API of this package may change in any release.
package namedcallers

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// A Mesh holds what is known about a waypoint and its callers.
type Mesh struct {
	// TrustDomains lists the mesh's trust domain, and then its aliases. It must not be empty.
	TrustDomains []string
	// Gateways holds the waypoint's list of gateways with its aliases expanded. It is nil
	// if the waypoint has none.
	Gateways []string
	// Workloads, if not nil, returns the known workloads of a namespace.
	Workloads func(namespace string) []Workload
}

// A Workload is a possible caller.
type Workload struct {
	ServiceAccount string
	// IsGateway reports whether the proxy trusts the workload if it has no list.
	IsGateway bool
	// Addresses holds the addresses of its pods, if they are known.
	Addresses []netip.Addr
}

// A Caller is an identity that a policy names, and that is not trusted as a gateway.
type Caller struct {
	// Identity has the syntax of principals, so it may start or end with "*".
	Identity string
	// PolicyIndex and Field locate the condition on addresses that may deny its requests.
	PolicyIndex int
	Field       string

	hasList bool
}

// Problem says what happens to the requests that c forwards.
func (c Caller) Problem() string {
	status := "is not known to be one of Istio's gateways"
	if c.hasList {
		status = "is not listed in " + proxysetting.TrustedGateways
	}
	return fmt.Sprintf("the caller %s %s, so gowaypoint denies the requests that it forwards unless its own address is allowed too",
		c.Identity, status)
}

// Advice says how to allow those requests, and no others.
func (c Caller) Advice() string {
	entry := c.Identity
	if strings.Contains(entry, "*") {
		entry = "its exact identity"
	}
	action := "list " + entry + " and your other gateways in "
	if c.hasList {
		action = "add " + entry + " to "
	}
	return "if the caller is an ingress proxy, " + action + proxysetting.TrustedGateways +
		"; do not list an application, because it could then claim any address"
}

// Untrusted returns the callers that are named for the conditions on remote addresses in
// policies, and that are no gateways. The policies must apply to the same destination.
// hasUnnamed reports whether any caller may be meant by one of those conditions.
func (m Mesh) Untrusted(policies []istio.Policy) (callers []Caller, hasUnnamed bool) {
	rules := dnf.ExpandRules(policies)
	exempt, allowed := m.namedElsewhere(rules)
	for i := range rules {
		r := &rules[i]
		for _, test := range addressTests(r) {
			named := m.namedIn(r, func(c dnf.Constraint) []string { return c.Values })
			if named == nil {
				named = m.presumedCallers(r, exempt, allowed)
				// One gateway explains the rule. The other callers may use other rules.
				if slices.ContainsFunc(named, m.isTrusted) {
					continue
				}
			}
			hasUnnamed = hasUnnamed || (named == nil && test.mayExclude(nil))
			for _, identity := range named {
				if !m.isTrusted(identity) && test.mayExclude(m.addressesOf(identity)) {
					callers = append(callers, Caller{identity, r.PolicyIndex, test.field, m.Gateways != nil})
				}
			}
		}
	}
	return withoutRepeats(callers), hasUnnamed
}

// withoutRepeats keeps the first of the callers that have the same identity and policy.
func withoutRepeats(callers []Caller) []Caller {
	seen := map[Caller]bool{}
	return slices.DeleteFunc(callers, func(c Caller) bool {
		c.Field = ""
		isRepeat := seen[c]
		seen[c] = true
		return isRepeat
	})
}

// namedElsewhere returns the only callers that a DENY rule spares, and the callers that
// ALLOW rules name.
func (m Mesh) namedElsewhere(rules []dnf.ExpandedRule) (exempt, allowed []string) {
	for i := range rules {
		r := &rules[i]
		switch {
		case r.Action() == securityv1beta1.AuthorizationPolicy_ALLOW:
			allowed = append(allowed, m.namedIn(r, func(c dnf.Constraint) []string { return c.Values })...)
		case r.Action() == securityv1beta1.AuthorizationPolicy_DENY && testsOnly(r, dnf.Source):
			exempt = append(exempt, m.namedIn(r, func(c dnf.Constraint) []string { return c.NotValues })...)
		}
	}
	return exempt, allowed
}

// presumedCallers returns the callers that the other rules leave for r, which names none.
func (m Mesh) presumedCallers(r *dnf.ExpandedRule, exempt, allowed []string) []string {
	candidates := exempt
	isAllow := r.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
	restrictsEveryRequest := !isAllow && testsOnly(r, dnf.Source, dnf.RemoteIP)
	if candidates == nil && restrictsEveryRequest {
		candidates = allowed
	}
	excluded := m.namedIn(r, func(c dnf.Constraint) []string { return c.NotValues })
	var callers []string
	for _, identity := range candidates {
		if !overlapsAny(excluded, identity) {
			callers = append(callers, identity)
		}
	}
	return callers
}

func testsOnly(r *dnf.ExpandedRule, kinds ...dnf.AttributeKind) bool {
	isOther := func(c dnf.Constraint) bool { return !slices.Contains(kinds, c.Attribute.Kind) }
	return !slices.ContainsFunc(r.Constraints, isOther)
}

// namedIn returns the identities that the given values of r's constraints name. It prefers
// accounts to namespaces.
func (m Mesh) namedIn(r *dnf.ExpandedRule, values func(dnf.Constraint) []string) []string {
	var accounts, namespaces []string
	for _, c := range r.Constraints {
		for _, value := range values(c) {
			id := istioname.Principal{TrustDomain: m.TrustDomains[0]}
			switch c.Name {
			case "principals", "source.principal":
				if value != "*" {
					accounts = append(accounts, istio.ExpandAliases([]string{value}, m.TrustDomains)[0])
				}
			case "serviceAccounts", "source.serviceAccount":
				var hasNamespace bool
				if id.Namespace, id.ServiceAccount, hasNamespace = strings.Cut(value, "/"); !hasNamespace {
					id.Namespace = r.Policy().Namespace
					id.ServiceAccount = value
				}
				accounts = append(accounts, id.String())
			case "namespaces", "source.namespace":
				id.Namespace = value
				id.ServiceAccount = "*"
				if !strings.Contains(value, "*") {
					namespaces = append(namespaces, id.String())
				}
			}
		}
	}
	if accounts != nil {
		return accounts
	}
	return namespaces
}

// isTrusted reports whether a caller with the given identity is a gateway. For a pattern,
// one such caller is enough.
func (m Mesh) isTrusted(identity string) bool {
	if m.Gateways != nil {
		return overlapsAny(m.Gateways, identity)
	}
	if known := m.workloadsOf(identity); len(known) > 0 {
		return slices.ContainsFunc(known, func(w Workload) bool { return w.IsGateway })
	}
	// istiod names the account of a Gateway after it and its class.
	_, account, _ := strings.Cut(identity, "/sa/")
	if strings.HasSuffix(account, "-istio") || manifest.IsGatewayServiceAccount(account) {
		return true
	}
	id, _ := istioname.ParsePrincipal(identity)
	isWholeNamespace := account == "" || account == "*"
	return isWholeNamespace && strings.HasPrefix(id.Namespace, "istio-")
}

// workloadsOf returns the known workloads that identity matches.
func (m Mesh) workloadsOf(identity string) (all []Workload) {
	id, _ := istioname.ParsePrincipal(identity)
	if m.Workloads == nil || id.Namespace == "" || strings.Contains(id.Namespace, "*") {
		return nil
	}
	own := istioname.Principal{TrustDomain: m.TrustDomains[0], Namespace: id.Namespace}
	for _, w := range m.Workloads(id.Namespace) {
		own.ServiceAccount = w.ServiceAccount
		if overlaps(own.String(), identity) {
			all = append(all, w)
		}
	}
	return all
}

// addressesOf returns the addresses of the callers with the given identity, or nil unless
// all are known.
func (m Mesh) addressesOf(identity string) (all []netip.Addr) {
	for _, w := range m.workloadsOf(identity) {
		if len(w.Addresses) == 0 {
			return nil
		}
		all = append(all, w.Addresses...)
	}
	return all
}

func overlapsAny(patterns []string, pattern string) bool {
	return slices.ContainsFunc(patterns, func(other string) bool { return overlaps(other, pattern) })
}

// overlaps reports whether one of two patterns matches the literal text of the other, so
// that an identity matches both.
func overlaps(a, b string) bool {
	matches := func(pattern, other string) bool {
		return istioname.MatchesAny([]string{pattern}, istioname.Scheme+istioname.TrimScheme(other))
	}
	return matches(a, b) || matches(b, a)
}
