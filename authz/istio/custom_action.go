package istio

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	httpextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
)

// These names link an ext_authz filter to the preceding RBAC filter. The RBAC
// filter writes the key of the matching policy to dynamic metadata, and
// ext_authz calls its provider only if that key starts with the provider's
// prefix.
const (
	extAuthzPolicyNamePrefix    = "istio-ext-authz"
	extAuthzStatPrefix          = "istio_ext_authz_"
	extAuthzPolicyKey           = extAuthzStatPrefix + "shadow_effective_policy_id"
	badProviderPolicyNameSuffix = "-deny-due-to-bad-CUSTOM-action"
	httpRBACFilter              = "envoy.filters.http.rbac"
	tcpRBACFilter               = "envoy.filters.network.rbac"
	httpExtAuthzFilter          = "envoy.filters.http.ext_authz"
	networkExtAuthzFilter       = "envoy.filters.network.ext_authz"
	multipleProvidersEnvVar     = "PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS"
)

// Custom is the configuration generated for the CUSTOM policies of one
// extension provider. It consists of shadow rules, which are evaluated but not
// enforced, and an ext_authz filter that calls the provider for the requests
// that match them.
//
// Two quirks of istiod are reproduced. If the provider is unusable, there is no
// ext_authz filter, and the rules of its policies are enforced as DENY rules.
// Since 1.30, dry-run CUSTOM policies are also enforced as DENY rules; earlier
// releases ignore them. Rules.Notes lists the affected policies.
type Custom struct {
	Pair
	// Provider is the name of the extension provider.
	Provider string
	// Bad is the reason why the provider is unusable, or empty if it is usable.
	Bad string
	// HTTP and Network are the ext_authz configurations that call the provider
	// on HTTP and TCP filter chains, respectively. Both are nil if the provider
	// is unusable.
	HTTP    *httpextauthzv3.ExtAuthz
	Network *networkextauthzv3.ExtAuthz
}

// addCustomActionPolicies translates policies, the CUSTOM policies that apply
// to t, and appends the result to r.Custom.
func (r *Rules) addCustomActionPolicies(policies []*Policy, t *Target) error {
	groups := map[string]*extAuthzPolicyGroup{}
	for _, p := range policies {
		// Before 1.30, all policies form one group, which supports only one
		// provider.
		name := p.Spec.GetProvider().GetName()
		key := ""
		prefix := extAuthzPolicyNamePrefix + "-"
		if t.Version.groupsByProvider() {
			key = name
			if name != "" {
				prefix += name + "-"
			}
		}
		g := groups[key]
		if g == nil {
			g = &extAuthzPolicyGroup{}
			groups[key] = g
		}
		g.providers = insertSorted(g.providers, name)
		dry := r.isDryRun(p)
		if dry && t.Version.groupsByProvider() {
			r.addNote(p, "the dry-run CUSTOM policy is enforced: istiod turns it into a DENY rule")
		} else if dry {
			r.addNote(p, "istiod ignores dry-run CUSTOM policies, so matching requests are neither sent to the provider nor logged")
		}
		err := r.translatePolicy(p, t, g.rbacRules.ensureRules(dry, rbacv3.RBAC_DENY), prefix)
		if err != nil {
			return p.wrapError(err)
		}
	}
	providers := resolveProviders(t)
	names := slices.Sorted(maps.Keys(groups))
	for _, key := range names {
		if c := groups[key].buildFilters(providers, names, t); c != nil {
			r.Custom = append(r.Custom, *c)
		}
	}
	for _, p := range policies {
		r.noteUnusableProvider(p, t)
	}
	return nil
}

// An extAuthzPolicyGroup holds the rules of all AuthorizationPolicies with
// action CUSTOM that share one ext_authz filter. Enforced rules and dry-run
// rules are stored separately, exactly as the policies specify them. The method
// buildFilters later applies istiod's special cases, such as denying requests
// if the extension provider is unusable.
type extAuthzPolicyGroup struct {
	providers []string // sorted
	rbacRules Pair
}

func insertSorted(sorted []string, s string) []string {
	i, found := slices.BinarySearch(sorted, s)
	if found {
		return sorted
	}
	return slices.Insert(sorted, i, s)
}

// buildFilters returns the RBAC rules and the ext_authz configuration that
// istiod would generate for the CUSTOM policies in g. It returns nil if istiod
// generates no filter, as for an HTTP extension provider on a TCP port.
//
// groups names all groups of CUSTOM policies for the proxy t. It is used to
// detect that the policies need more than one provider.
func (g *extAuthzPolicyGroup) buildFilters(providers map[string]*extAuthzProvider, groups []string, t *Target) *Custom {
	c := &Custom{Provider: g.providers[0]}
	p := providers[c.Provider]
	switch {
	case len(g.providers) > 1:
		c.Provider = ""
		c.Bad = fmt.Sprintf("CUSTOM policies for one workload use several providers (%s), but istiod %s supports only one",
			strings.Join(g.providers, ", "), t.Version)
	case len(groups) > 1 && !t.MultipleProviders:
		c.Bad = fmt.Sprintf("CUSTOM policies for one workload use several providers (%s), which requires %s on istiod",
			strings.Join(groups, ", "), multipleProvidersEnvVar)
	case p == nil:
		c.Bad = fmt.Sprintf("external authorization provider %q is not defined in meshConfig.extensionProviders",
			c.Provider)
	case p.err != nil:
		c.Bad = fmt.Sprintf("extension provider %q: %v", c.Provider, p.err)
	}
	if c.Bad != "" {
		c.Enforced = denyRulesForBadProvider(g.rbacRules.Enforced)
		return c
	}
	prefix := extAuthzPolicyNamePrefix
	c.Shadow = g.rbacRules.Enforced
	if t.Version.groupsByProvider() {
		prefix += "-" + c.Provider
		if c.Shadow == nil {
			c.Shadow = &rbacv3.RBAC{Action: rbacv3.RBAC_DENY}
		}
		if len(g.rbacRules.Shadow.GetPolicies()) > 0 {
			c.Enforced = g.rbacRules.Shadow
		}
	}
	if !t.TCP {
		c.HTTP = p.httpFilterConfig(prefix)
		return c
	}
	c.Network = p.networkFilterConfig(prefix)
	if c.Network == nil {
		return nil
	}
	return c
}

// noteUnusableProvider adds an explanation to r.Notes or r.Skipped if the
// extension provider of the CUSTOM policy p will not be called.
func (r *Rules) noteUnusableProvider(p *Policy, t *Target) {
	name := p.Spec.GetProvider().GetName()
	for i := range r.Custom {
		c := &r.Custom[i]
		if c.Bad != "" && (c.Provider == name || !t.Version.groupsByProvider()) {
			r.addNote(p, "all requests that match its rules are denied: "+c.Bad)
			return
		}
		if c.Provider == name {
			return
		}
	}
	// Only an HTTP provider on a TCP port has no entry in r.Custom.
	r.recordSkippedPolicy(p,
		fmt.Sprintf("extension provider %q uses HTTP, so istiod does not apply it to TCP ports", name))
}

// denyRulesForBadProvider returns the DENY rules that istiod substitutes for
// the given CUSTOM rules if their extension provider is unusable. They match
// the same requests, and each policy name gets the suffix
// -deny-due-to-bad-CUSTOM-action.
func denyRulesForBadProvider(rules *rbacv3.RBAC) *rbacv3.RBAC {
	out := &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: map[string]*rbacv3.Policy{}}
	for key, p := range rules.GetPolicies() {
		out.Policies[key+badProviderPolicyNameSuffix] = p
	}
	return out
}

// newExtAuthzEnabledMatcher returns the metadata matcher that enables an
// ext_authz filter. It matches if the named RBAC filter matched a policy whose
// key starts with policyPrefix.
func newExtAuthzEnabledMatcher(filter, policyPrefix string) *matcherv3.MetadataMatcher {
	return metadataMatcher(filter, []string{extAuthzPolicyKey},
		stringValueMatcher(prefixMatcher(policyPrefix)))
}
