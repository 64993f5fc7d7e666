package policyfile

import (
	"fmt"
	"slices"
	"strings"

	security "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// mesh describes what the application's proxies would do to a request.
func (a *application) mesh() authz.Mesh {
	rules := slices.Concat(
		jwtsim.JWTRulesForTarget(a.set, &a.waypoint),
		jwtsim.JWTRulesForTarget(a.set, &manifest.Target{Target: a.sidecar}))
	return authz.Mesh{
		TrustDomains: a.knownTrustDomains(),
		ClaimHeaders: jwtsim.OutputHeaders(rules),
		HeaderFromClaims: func(name string, claims map[string]any) (string, bool) {
			// Policies see these two claims as lists, but a header has them as in the token.
			for _, claim := range []string{"scope", "permission"} {
				if words, ok := claims[claim].([]any); ok {
					claims[claim] = strings.TrimSuffix(fmt.Sprintln(words...), "\n")
				}
			}
			var q query.Query
			jwtsim.Forward(&q, rules, claims)
			return q.Header(name)
		},
	}
}

// knownTrustDomains returns the mesh's trust domain and its aliases, the domains that it
// federates with, and those that a policy of the application names.
func (a *application) knownTrustDomains() []string {
	all := a.set.TrustDomains()
	for _, root := range a.set.MeshConfig.GetCaCertificates() {
		all = append(all, root.GetTrustDomains()...)
	}
	known := setOf(all)
	for _, p := range a.appliedPolicies() {
		for _, principal := range p.Principals() {
			domain, _, hasPath := strings.Cut(principal, "/")
			// In a policy, the default stands for the mesh's own domain.
			namesDomain := hasPath && domain != "*" && domain != manifest.DefaultTrustDomain
			if namesDomain && !known[domain] {
				known[domain] = true
				all = append(all, domain)
			}
		}
	}
	return all
}

// checkTrustDomain returns an error if a policy names a trust domain that may be the mesh's
// own, and a rule restricts clients of cluster.local. That would then stand for this domain.
func (a *application) checkTrustDomain() error {
	known := a.knownTrustDomains()
	other := known[len(known)-1]
	if !a.set.AssumesTrustDomain() || len(known) == len(a.set.TrustDomains()) {
		return nil
	}
	for _, p := range a.appliedPolicies() {
		for i, rule := range p.Spec.GetRules() {
			isDefault := func(principal string) bool { return strings.HasPrefix(principal, manifest.DefaultTrustDomain+"/") }
			if slices.ContainsFunc(restrictedPrincipals(p.Spec.GetAction(), rule), isDefault) {
				return fmt.Errorf("%s: cluster.local stands for the mesh's trust domain, which may be %s: set it in Options.MeshConfig",
					p.FieldLocation(fmt.Sprintf("spec.rules[%d]", i)), other)
			}
		}
	}
	return nil
}

// restrictedPrincipals returns the principals that rule denies, or excludes from an ALLOW.
func restrictedPrincipals(action security.AuthorizationPolicy_Action, rule *security.Rule) (all []string) {
	add := func(values, notValues []string) {
		if action == security.AuthorizationPolicy_ALLOW {
			values = notValues
		}
		all = append(all, values...)
	}
	for _, from := range rule.GetFrom() {
		add(from.GetSource().GetPrincipals(), from.GetSource().GetNotPrincipals())
	}
	for _, when := range rule.GetWhen() {
		if when.GetKey() == "source.principal" {
			add(when.GetValues(), when.GetNotValues())
		}
	}
	return all
}

func (a *application) appliedPolicies() (all []*manifest.Policy) {
	for i := range a.set.Policies {
		if p := &a.set.Policies[i]; a.enforces(p) {
			all = append(all, p)
		}
	}
	return all
}
