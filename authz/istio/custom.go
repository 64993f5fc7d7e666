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

// Names that tie an ext_authz filter to the RBAC filter before it: the RBAC filter writes the key of the policy that
// matches as metadata, and ext_authz asks its provider only where the key begins with its prefix.
const (
	customPolicyPrefix      = "istio-ext-authz"
	customStatPrefix        = "istio_ext_authz_"
	customMetadataKey       = customStatPrefix + "shadow_effective_policy_id"
	badCustomSuffix         = "-deny-due-to-bad-CUSTOM-action"
	httpRBACFilter          = "envoy.filters.http.rbac"
	tcpRBACFilter           = "envoy.filters.network.rbac"
	httpExtAuthz            = "envoy.filters.http.ext_authz"
	networkExtAuthz         = "envoy.filters.network.ext_authz"
	multipleProvidersEnvVar = "PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS"
)

// Custom is what the policies of action CUSTOM with one extension provider become: rules that are only evaluated
// (Shadow), and a filter that asks the provider about what they match.
//
// Two peculiarities of istiod are kept. A provider that cannot be asked leaves no filter, and its policies' rules are
// enforced as DENY. And dry-run policies are enforced as DENY rules too since 1.30 (before, they were left out); Rules.Notes
// names them.
type Custom struct {
	Pair
	// Provider is the name of the extension provider.
	Provider string
	// Bad says why the provider cannot be asked; "" when it can.
	Bad string
	// HTTP and Network ask the provider, on chains of their kind; nil for a bad provider.
	HTTP    *httpextauthzv3.ExtAuthz
	Network *networkextauthzv3.ExtAuthz
}

// addCustom translates the policies of action CUSTOM that apply.
func (r *Rules) addCustom(policies []*Policy, t *Target) error {
	groups := map[string]*customGroup{}
	for _, p := range policies {
		// Before 1.30 all policies are one group, which can have one provider.
		name, key, prefix := p.Spec.GetProvider().GetName(), "", customPolicyPrefix+"-"
		if t.Version.groupsByProvider() {
			key = name
			if name != "" {
				prefix += name + "-"
			}
		}
		g := groups[key]
		if g == nil {
			g = &customGroup{}
			groups[key] = g
		}
		g.providers = insertSorted(g.providers, name)
		dry := r.isDryRun(p)
		if dry && t.Version.groupsByProvider() {
			r.addNote(p, "the dry-run CUSTOM policy is enforced: istiod turns it into a DENY rule")
		} else if dry {
			r.addNote(p, "istiod ignores dry-run CUSTOM policies, so matching requests are neither sent to the "+
				"provider nor logged")
		}
		if err := r.translatePolicy(p, t, g.rules.ensureRules(dry, rbacv3.RBAC_DENY), prefix); err != nil {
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

// customGroup is the policies that share a filter, as they are written: what is to be enforced, and dry runs.
type customGroup struct {
	providers []string // sorted
	rules     Pair
}

func insertSorted(sorted []string, s string) []string {
	i, found := slices.BinarySearch(sorted, s)
	if found {
		return sorted
	}
	return slices.Insert(sorted, i, s)
}

// custom makes the filters of a group, one of those named. It is nil where istiod makes none: for a provider over HTTP on
// a TCP port.
func (g *customGroup) buildFilters(providers map[string]*extAuthzProvider, groups []string, t *Target) *Custom {
	c := &Custom{Provider: g.providers[0]}
	p := providers[c.Provider]
	switch {
	case len(g.providers) > 1:
		c.Provider = ""
		c.Bad = fmt.Sprintf("CUSTOM policies for one workload use several providers (%s), but istiod %s "+
			"supports only one", strings.Join(g.providers, ", "), t.Version)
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
		c.Enforced = denyRulesForBadProvider(g.rules.Enforced)
		return c
	}
	prefix := customPolicyPrefix
	c.Shadow = g.rules.Enforced
	if t.Version.groupsByProvider() {
		prefix += "-" + c.Provider
		if c.Shadow == nil {
			c.Shadow = &rbacv3.RBAC{Action: rbacv3.RBAC_DENY}
		}
		if len(g.rules.Shadow.GetPolicies()) > 0 {
			c.Enforced = g.rules.Shadow
		}
	}
	if !t.TCP {
		c.HTTP = p.httpFilterConfig(prefix)
		return c
	}
	if c.Network = p.networkFilterConfig(prefix); c.Network == nil {
		return nil
	}
	return c
}

// noteProvider says what becomes of a policy whose provider is not asked.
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
	// Every other provider has a filter.
	r.addSkipped(p, fmt.Sprintf("extension provider %q uses HTTP, so istiod does not apply it to TCP ports", name))
}

// badRules denies what the rules match, under other names.
func denyRulesForBadProvider(rules *rbacv3.RBAC) *rbacv3.RBAC {
	out := &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: map[string]*rbacv3.Policy{}}
	for key, p := range rules.GetPolicies() {
		out.Policies[key+badCustomSuffix] = p
	}
	return out
}

// enabledBy is the condition of an ext_authz filter: the RBAC filter of that name has found a policy with the prefix.
func extAuthzCondition(filter, policyPrefix string) *matcherv3.MetadataMatcher {
	return metadataMatcher(filter, []string{customMetadataKey}, stringValueMatcher(prefixMatcher(policyPrefix)))
}
