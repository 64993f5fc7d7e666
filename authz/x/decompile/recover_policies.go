package decompile

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/proto"
	meshconfig "istio.io/api/mesh/v1alpha1"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// An RBACFilterRules holds the enforced and shadow rule sets of an RBAC filter.
type RBACFilterRules struct {
	Rules, ShadowRules *rbacv3.RBAC
	// IsCustomAction is true for the filter that precedes an ext_authz filter.
	// Its shadow rules are policies with action CUSTOM.
	IsCustomAction bool
	// IsNetworkFilter is true for a network filter.
	IsNetworkFilter bool
}

// customActionStatPrefix is the stat prefix that istiod gives to the shadow
// rules of CUSTOM policies.
const customActionStatPrefix = "istio_ext_authz_"

// HTTPFilterRules returns the rules of an HTTP filter.
func HTTPFilterRules(f *httpv3.RBAC) RBACFilterRules {
	return RBACFilterRules{
		Rules:          f.GetRules(),
		ShadowRules:    f.GetShadowRules(),
		IsCustomAction: f.GetShadowRulesStatPrefix() == customActionStatPrefix,
	}
}

// NetworkFilterRules returns the rules of a network filter.
func NetworkFilterRules(f *networkv3.RBAC) RBACFilterRules {
	return RBACFilterRules{
		Rules:           f.GetRules(),
		ShadowRules:     f.GetShadowRules(),
		IsCustomAction:  f.GetShadowRulesStatPrefix() == customActionStatPrefix,
		IsNetworkFilter: true,
	}
}

// A RecoveredPolicy is an AuthorizationPolicy recovered from RBAC rules. It has
// no selector or targetRefs, because RBAC does not record them.
type RecoveredPolicy struct {
	istio.Policy
	// FailureReason explains why the rules could not be recovered, in which
	// case Spec has none. It is empty if compiling Spec produces the same RBAC.
	FailureReason string
	// OriginalRBACPolicies holds the original RBAC rules of the policy, keyed
	// by name.
	OriginalRBACPolicies map[string]*rbacv3.Policy
	// FromNetworkFilter is true if the policy was recovered from a network
	// filter, which omits HTTP attributes.
	FromNetworkFilter bool
}

// RecoverPolicies recovers the policies from the filters of one chain, ordered
// by filter and name. RBAC rules whose names do not follow istiod's scheme are
// returned as policies without a namespace.
func RecoverPolicies(filters []RBACFilterRules) []RecoveredPolicy {
	var out []RecoveredPolicy
	for _, f := range filters {
		out = append(out, decompileRuleSet(f, f.ShadowRules, true)...)
		out = append(out, decompileRuleSet(f, f.Rules, false)...)
	}
	return out
}

// decompileRuleSet recovers the policies from rbac, which is the enforced or
// the shadow rule set of f.
func decompileRuleSet(f RBACFilterRules, rbac *rbacv3.RBAC, shadow bool) []RecoveredPolicy {
	byName := map[string]*RecoveredPolicy{}
	for _, name := range slices.Sorted(maps.Keys(rbac.GetPolicies())) {
		source, ok := authz.ParseSource(name)
		if !ok {
			source.Name = name
		}
		key := source.Namespace + "/" + source.Name
		p := byName[key]
		if p == nil {
			p = &RecoveredPolicy{
				FromNetworkFilter:    f.IsNetworkFilter,
				OriginalRBACPolicies: map[string]*rbacv3.Policy{},
			}
			p.Namespace = source.Namespace
			p.Name = source.Name
			p.Spec = &securityv1beta1.AuthorizationPolicy{Action: policyAction(rbac.GetAction())}
			if !ok {
				p.FailureReason = "its name does not follow istiod's naming scheme"
			}
			byName[key] = p
		}
		p.OriginalRBACPolicies[name] = rbac.GetPolicies()[name]
		bad := strings.HasSuffix(name, "-deny-due-to-bad-CUSTOM-action")
		if (f.IsCustomAction && shadow) || bad || source.Provider != "" {
			p.Spec.Action = securityv1beta1.AuthorizationPolicy_CUSTOM
			p.Spec.ActionDetail = &securityv1beta1.AuthorizationPolicy_Provider{
				Provider: &securityv1beta1.AuthorizationPolicy_ExtensionProvider{Name: source.Provider},
			}
			if source.Provider == "" {
				p.FailureReason = "the RBAC configuration does not name its extension provider"
			}
			if bad {
				p.FailureReason = "its extension provider is missing or invalid, so istiod generated a DENY rule instead"
			}
		} else if shadow {
			p.Annotations = map[string]string{istio.DryRun: "true"}
		}
	}
	var out []RecoveredPolicy
	for _, key := range slices.Sorted(maps.Keys(byName)) {
		p := byName[key]
		if p.FailureReason == "" {
			p.FailureReason = p.recoverRules()
		}
		if p.FailureReason != "" {
			p.Spec.Rules = nil
		}
		out = append(out, *p)
	}
	return out
}

func policyAction(a rbacv3.RBAC_Action) securityv1beta1.AuthorizationPolicy_Action {
	switch a {
	case rbacv3.RBAC_DENY:
		return securityv1beta1.AuthorizationPolicy_DENY
	case rbacv3.RBAC_LOG:
		return securityv1beta1.AuthorizationPolicy_AUDIT
	}
	return securityv1beta1.AuthorizationPolicy_ALLOW
}

// recoverRules converts the Envoy RBAC policies in p.OriginalRBACPolicies back
// to AuthorizationPolicy rules, and stores them in p.Spec.Rules. It then
// recompiles the rules to verify that they yield the same RBAC policies. It
// returns an error message, or "" on success.
func (p *RecoveredPolicy) recoverRules() string {
	rules := map[int]*rbacv3.Policy{}
	for name, r := range p.OriginalRBACPolicies {
		source, _ := authz.ParseSource(name)
		rules[source.Rule] = r
	}
	if len(rules) == 1 && rules[0] != nil && isNeverMatchRule(rules[0]) {
		return p.verifyRoundTrip()
	}
	for i := range len(rules) {
		r := rules[i]
		if r == nil {
			return fmt.Sprintf("its rules[%d] is missing from this filter chain", i)
		}
		one, err := decompileRule(r)
		if err != nil {
			return fmt.Sprintf("rules[%d] was not generated by istiod: %v", i, err)
		}
		p.Spec.Rules = append(p.Spec.Rules, one)
	}
	return p.verifyRoundTrip()
}

// isNeverMatchRule reports whether r is the rule that istiod generates for a
// policy without rules.
func isNeverMatchRule(r *rbacv3.Policy) bool {
	return len(r.GetPermissions()) == 1 && r.GetPermissions()[0].GetNotRule().GetAny() && len(r.GetPrincipals()) == 1 &&
		r.GetPrincipals()[0].GetNotId().GetAny()
}

// verifyRoundTrip compiles the recovered policy p as each release of istiod
// would, and compares the result with p.OriginalRBACPolicies. It returns "" if
// any version matches, and a description of the problem otherwise.
func (p *RecoveredPolicy) verifyRoundTrip() string {
	problem := ""
	for _, v := range istio.DistinctVersions() {
		if problem = p.verifyRoundTripForVersion(v); problem == "" {
			return ""
		}
	}
	return problem
}

func (p *RecoveredPolicy) verifyRoundTripForVersion(v istio.Version) string {
	const name = "waypoint"
	probe := istio.Policy{Namespace: p.Namespace, Name: p.Name, Annotations: p.Annotations, Spec: proto.CloneOf(p.Spec)}
	probe.Spec.TargetRefs = []*typev1beta1.PolicyTargetReference{
		{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: name},
	}
	rules, err := istio.Compile([]istio.Policy{probe}, istio.Target{
		Version: v,
		Gateway: istio.Object{Namespace: p.Namespace, Name: name},
		TCP:     p.FromNetworkFilter,
		Providers: []*meshconfig.MeshConfig_ExtensionProvider{{
			Name: p.Spec.GetProvider().GetName(),
			Provider: &meshconfig.MeshConfig_ExtensionProvider_EnvoyExtAuthzGrpc{
				EnvoyExtAuthzGrpc: &meshconfig.MeshConfig_ExtensionProvider_EnvoyExternalAuthorizationGrpcProvider{
					Service: "provider.local",
					Port:    80,
				},
			},
		}},
	})
	if err != nil {
		return fmt.Sprintf("the reconstructed policy is invalid: %v", err)
	}
	got := map[string]*rbacv3.Policy{}
	pairs := []istio.Pair{rules.Audit, rules.Deny, rules.Allow}
	for _, c := range rules.Custom {
		pairs = append(pairs, c.Pair)
	}
	for _, pair := range pairs {
		maps.Copy(got, pair.Enforced.GetPolicies())
		maps.Copy(got, pair.Shadow.GetPolicies())
	}
	for _, key := range slices.Sorted(maps.Keys(p.OriginalRBACPolicies)) {
		if !proto.Equal(got[key], p.OriginalRBACPolicies[key]) {
			return key + " would not convert back to the same RBAC rule"
		}
	}
	if len(got) != len(p.OriginalRBACPolicies) {
		return "the reconstructed policy would not convert back to the same RBAC rules"
	}
	return ""
}
