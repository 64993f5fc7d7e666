package policydiff

import (
	"fmt"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file describes what decides requests at one proxy, for an [EditFinder].

// maxCachedProfiles limits the caches of an [EditFinder]. A log can name more Services and
// clients than fit in memory.
const maxCachedProfiles = 10_000

// A profiledRevision is one side of an [EditFinder].
type profiledRevision struct {
	PolicyRevision
	masked MaskedPathTest
	// dependents is the result of [dependentPolicies], in the new revision.
	dependents map[istio.Object]string
	proxies    map[*proxypath.Proxy]*proxyProfile
}

// A proxyProfile holds what decides requests at a proxy, in a form that can be compared.
type proxyProfile struct {
	rules ruleParts
	// settings describes what else the effect of the rules depends on. deniesByDefault is
	// true if there is an ALLOW policy.
	settings        string
	deniesByDefault bool
	trustedGateways string
	// jwtRules is a digest of those rules, or "" if there are none.
	jwtRules string
	// dependents matches the requests on which changedSetting has an effect that no replay shows.
	dependents     *ruleMatcher
	changedSetting string
}

// profileOf returns the profile of p, which is a proxy of r.
func (r *profiledRevision) profileOf(p *proxypath.Proxy) *proxyProfile {
	if known := r.proxies[p]; known != nil {
		return known
	}
	profile := &proxyProfile{rules: ruleParts{}}
	dependents := ruleParts{}
	for _, policy := range p.EnforcedPolicies(r.Manifests) {
		profile.rules.add(&policy)
		isAllow := policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW
		profile.deniesByDefault = profile.deniesByDefault || isAllow

		setting := r.dependents[istio.Object{Namespace: policy.Namespace, Name: policy.Name}]
		if setting == "" {
			continue
		}
		profile.changedSetting = setting
		dependents.add(&policy)
		if isAllow { // It also decides the requests that it does not match.
			dependents[rulePartKey{}] = &securityv1beta1.Operation{}
		}
	}
	profile.dependents = newRuleMatcher(dependents, r.masked)

	profile.settings = fmt.Sprint(p.Enforcer, p.Port, p.WaypointIdentity, p.ReceivesPlaintext, p.Target.TrustDomains)
	if w := p.Runtime(); w != nil {
		profile.trustedGateways = describeTrustedGateways(w)
		profile.settings += string(w.Implementation) + profile.trustedGateways
	}
	profile.jwtRules = digestOfJWTRules(r.Manifests, p)

	if r.proxies == nil || len(r.proxies) >= maxCachedProfiles {
		r.proxies = map[*proxypath.Proxy]*proxyProfile{}
	}
	r.proxies[p] = profile
	return profile
}

// digestOfJWTRules identifies the JWT rules of p, including their keys.
func digestOfJWTRules(set *manifest.Set, p *proxypath.Proxy) string {
	if p.Target.TCP || p.Enforcer == istio.ByZtunnel {
		return ""
	}
	var digests []string
	for _, a := range set.AuthenticationsFor(&p.Target) {
		for _, rule := range a.Spec.GetJwtRules() {
			digests = append(digests, manifest.DigestOf(rule))
		}
	}
	if digests == nil {
		return ""
	}
	slices.Sort(digests)
	return fmt.Sprint(slices.Compact(digests))
}
