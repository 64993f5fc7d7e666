package proxypath

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// EnforcedPolicies returns the policies of set that can allow, deny or delegate a request at p.
func (p *Proxy) EnforcedPolicies(set *manifest.Set) []istio.Policy {
	return slices.DeleteFunc(set.PoliciesFor(&p.Target.Target), func(policy istio.Policy) bool {
		isAudit := policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT
		return isAudit || manifest.IsDryRun(&policy) || !p.Target.IsSelectedBy(policy.Namespace, policy.Spec)
	})
}

// CompileAlone returns the rules of a sidecar whose only policy is spec.
func CompileAlone(spec *securityv1beta1.AuthorizationPolicy) (authz.Chain, error) {
	const namespace = "generated"
	policy := istio.Policy{Namespace: namespace, Name: "rule", Spec: spec}
	pod := &istio.Workload{Namespace: namespace, Mode: istio.HasSidecar}
	rules, err := istio.Compile([]istio.Policy{policy}, istio.Target{Workload: pod})
	if err != nil {
		return nil, err
	}
	return rules.Chain()
}
