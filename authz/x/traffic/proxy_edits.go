package traffic

import (
	"fmt"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// This file compares the old and the new proxies on one path of a logged request.

// A cause is a reason why a request may change.
type cause struct {
	text string // for [Change.Cause]
	// dependsOn names what decides the request now, if its old decision was definite.
	dependsOn string
	remedy    string // optional
}

// A revision is one side of a [Comparison].
type revision struct {
	*Replayer
	// dependents is the result of policydiff.DependentPolicies, in the new revision.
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
	// requiresMTLS is true if the proxy may close a client's plaintext connection.
	requiresMTLS bool
	// dependents matches the requests on which changedSetting has an effect that no replay shows.
	dependents     *ruleMatcher
	changedSetting string
}

// profileOf returns the profile of p, which is a proxy of r.
func (r *revision) profileOf(p *proxypath.Proxy) *proxyProfile {
	if known := r.proxies[p]; known != nil {
		return known
	}
	profile := &proxyProfile{rules: ruleParts{}}
	dependents := ruleParts{}
	for _, policy := range enforcedPolicies(r.Manifests, p) {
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
	profile.dependents = newRuleMatcher(dependents)

	profile.settings = fmt.Sprint(p.Enforcer, p.Port, p.WaypointIdentity, p.ReceivesPlaintext, p.Target.TrustDomains)
	if w := p.Runtime(); w != nil {
		profile.trustedGateways = fmt.Sprint(w.TrustedGateways)
		profile.settings += string(w.Implementation) + profile.trustedGateways
	}
	profile.jwtRules = digestOfJWTRules(r.Manifests, p)
	if w := p.Target.Workload; w != nil && p.WaypointIdentity == "" && p.Enforcer != istio.ByGateway {
		isStrict := func(m manifest.MTLSSetting) bool { return m.Mode == manifest.MTLSStrict }
		profile.requiresMTLS = slices.ContainsFunc(r.Manifests.MTLSModesIn(p.Target.Version, w, p.Port), isStrict)
	}

	if r.proxies == nil || len(r.proxies) >= maxCachedProxies {
		r.proxies = map[*proxypath.Proxy]*proxyProfile{}
	}
	r.proxies[p] = profile
	return profile
}

// enforcedPolicies returns the policies that can allow, deny or delegate a request at p.
func enforcedPolicies(set *manifest.Set, p *proxypath.Proxy) []istio.Policy {
	return slices.DeleteFunc(set.PoliciesFor(&p.Target.Target), func(policy istio.Policy) bool {
		isAudit := policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT
		return isAudit || manifest.IsDryRun(&policy) || !p.Target.IsSelectedBy(policy.Namespace, policy.Spec)
	})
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

// compareProxies returns why the old and the current proxies on a path may treat e
// differently, or nil if they cannot. Both revisions have the decision of result.
func (c *Comparison) compareProxies(
	e *LogEntry, result *ReplayResult, old, current []proxypath.ProxyResult,
) *cause {
	if found := c.compareUnloggedInput(e, old, current); found != nil {
		return found
	}
	if result.Decision == Denied {
		return nil
	}
	if found := c.compareAuthentication(e, old, current); found != nil {
		return found
	}
	isAllowed := result.Decision == Allowed
	if isAllowed && len(result.providers) == 0 {
		return nil
	}

	if len(old) != len(current) {
		return &cause{text: "it passes other proxies"}
	}
	for i := range current {
		if found := c.compareRules(&old[i], &current[i], isAllowed); found != nil {
			return found
		}
	}
	return nil
}

// compareUnloggedInput looks for a changed setting that decides what the proxies see of e,
// or that is not evaluated. Even a definite decision does not hold then.
func (c *Comparison) compareUnloggedInput(e *LogEntry, old, current []proxypath.ProxyResult) *cause {
	for i := range current {
		profile := c.after.profileOf(current[i].Proxy)
		setting := ""
		switch {
		case profile.dependents.mayMatch(&current[i]):
			setting = profile.changedSetting
		case e.UnloggedClientIP.IsValid() && i < len(old) && len(profile.rules) > 0:
			// The list of gateways decides which of a caller's two addresses the log has.
			if c.before.profileOf(old[i].Proxy).trustedGateways != profile.trustedGateways {
				setting = "the trusted gateways"
			}
		}
		if setting != "" {
			return &cause{text: "a policy depends on a setting that changed", dependsOn: "effect of " + setting}
		}
	}
	return nil
}

// compareAuthentication looks for a changed check that precedes the policies. It can reject
// a request that they allow.
func (c *Comparison) compareAuthentication(e *LogEntry, old, current []proxypath.ProxyResult) *cause {
	describe := func(r *revision, results []proxypath.ProxyResult) (jwtRules string, requiresMTLS bool) {
		for i := range results {
			profile := r.profileOf(results[i].Proxy)
			jwtRules += profile.jwtRules
			requiresMTLS = requiresMTLS || profile.requiresMTLS
		}
		return jwtRules, requiresMTLS
	}
	oldRules, requiredMTLS := describe(&c.before, old)
	rules, requiresMTLS := describe(&c.after, current)

	mayBePlaintext := e.ClientIdentity == "" && !e.atWaypoint && !e.loggedByClientProxy
	switch {
	case oldRules != rules:
		return &cause{text: "its RequestAuthentications changed", dependsOn: "token"}
	case mayBePlaintext && requiresMTLS && !requiredMTLS:
		return &cause{text: "a PeerAuthentication starts to require mutual TLS", dependsOn: "client identity"}
	}
	return nil
}

type ruleEditKey struct {
	before, after *proxyProfile
	onlyCustom    bool
}

// compareRules looks for an edit at one proxy that concerns an undecided request. If
// onlyCustom is true, the policies are known to allow it unless a provider denies it.
func (c *Comparison) compareRules(old, current *proxypath.ProxyResult, onlyCustom bool) *cause {
	key := ruleEditKey{c.before.profileOf(old.Proxy), c.after.profileOf(current.Proxy), onlyCustom}
	was, is := old.Request, current.Request
	if was == nil && is == nil { // Both proxies close the connection.
		return nil
	}
	hasSameSettings := was != nil && is != nil && key.before.settings == key.after.settings &&
		was.Path == is.Path && was.Authority == is.Authority && was.KeepEscapedSlashes == is.KeepEscapedSlashes
	if !hasSameSettings {
		return &cause{text: "a setting of " + current.String() + " changed"}
	}

	edited := c.editedRules[key]
	if edited == nil {
		edited = newRuleMatcher(editedParts(key.before.rules, key.after.rules, onlyCustom))
		if c.editedRules == nil || len(c.editedRules) >= maxCachedProxies {
			c.editedRules = map[ruleEditKey]*ruleMatcher{}
		}
		c.editedRules[key] = edited
	}
	switch {
	case edited.mayMatch(current):
		return &cause{
			text:   "an added or removed rule can match it",
			remedy: `a rule that was only rewritten also counts as edited: "waypoint authz diff" proves whether it decides alike`,
		}
	case !onlyCustom && key.before.deniesByDefault != key.after.deniesByDefault:
		return &cause{text: "the first ALLOW policy of " + current.String() + " was added, or the last one removed"}
	}
	return nil
}
