package conformance

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	meshconfig "istio.io/api/mesh/v1alpha1"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file finds the policies that are attached to a proxy and still do not work.

// findMisfit returns why the proxies in e cannot enforce p as written, or "".
func (c *policyChecker) findMisfit(p *anyPolicy, e istio.Enforcement) string {
	// The ports of a Service are unknown if only the dump shows that it exists.
	seesHTTP := func(by istio.EnforcedBy) bool {
		return by.L7 || (by.Enforcer == istio.ByWaypoint && len(c.set.Ports(by.Guards)) == 0)
	}
	lacksHTTP := len(e.By) > 0 && len(e.Unknown) == 0 && !slices.ContainsFunc(e.By, seesHTTP)
	if p.kind == kindAuthentication {
		if lacksHTTP {
			return "It applies only to ztunnel or to ports that are not HTTP, where no token is verified. Target a Service with an HTTP port in targetRefs. " +
				findingid.TargetRefsCaution
		}
		return ""
	}
	knowsProviders := c.set.MeshConfig != nil && !c.set.IsAnyUnreadable("ConfigMap")
	if name := p.Spec.GetProvider().GetName(); name != "" && knowsProviders {
		provider := c.findProvider(name)
		if provider == nil {
			return fmt.Sprintf("Its provider %q is not defined in meshConfig.extensionProviders, so istiod denies all requests that its rules match.", name)
		}
		if provider.GetEnvoyExtAuthzHttp() != nil && lacksHTTP {
			return fmt.Sprintf("Its provider %q uses HTTP, and istiod does not call such a provider for ports that are not HTTP.", name)
		}
	}
	knowsAuthentications := c.set.HasAllAuthentications && !c.set.IsAnyUnreadable(kindAuthentication)
	needsTokens := len(e.By) > 0 && testsToken(p.Spec)
	lacksTokens := knowsAuthentications && needsTokens && !slices.ContainsFunc(e.By, c.mayVerifyTokens)
	if lacksTokens && !p.isOfMatrix() { // the matrix tests such a policy on purpose
		return "Its rules depend on a JWT, but no RequestAuthentication applies to its targets, so no request has a verified token. " +
			"Add one with the same targetRefs."
	}
	return ""
}

// findProvider returns the external authorization provider with the given name, or
// nil if the MeshConfig has none.
func (c *policyChecker) findProvider(name string) *meshconfig.MeshConfig_ExtensionProvider {
	for _, p := range c.set.MeshConfig.GetExtensionProviders() {
		authorizes := p.GetEnvoyExtAuthzHttp() != nil || p.GetEnvoyExtAuthzGrpc() != nil
		if authorizes && p.GetName() == name {
			return p
		}
	}
	return nil
}

// testsToken reports whether a rule of policy has a condition on a JWT.
func testsToken(policy *securityv1beta1.AuthorizationPolicy) bool {
	for _, rule := range policy.GetRules() {
		for _, from := range rule.GetFrom() {
			if len(from.GetSource().GetRequestPrincipals())+len(from.GetSource().GetNotRequestPrincipals()) > 0 {
				return true
			}
		}
		for _, condition := range rule.GetWhen() {
			if strings.HasPrefix(condition.GetKey(), "request.auth.") {
				return true
			}
		}
	}
	return false
}

// mayVerifyTokens reports whether by may verify a JWT for some of its traffic. It
// returns false only for a waypoint.
func (c *policyChecker) mayVerifyTokens(by istio.EnforcedBy) bool {
	if by.Enforcer != istio.ByWaypoint {
		return true
	}
	t := c.set.NewTarget(manifest.TargetOptions{Version: c.options.Version})
	t.Gateway = istio.Object{Namespace: by.Name.Namespace, Name: by.Name.Name}
	objects := []istio.Object{by.Guards}
	if by.Guards == by.Name {
		for _, s := range c.servicesAt[by.Name] {
			objects = append(objects, s.Object)
		}
	}
	return slices.ContainsFunc(objects, func(o istio.Object) bool {
		t.Object = o
		t.Objects = []istio.Object{o}
		isJWTFilter := func(u *manifest.Unknown) bool { return u.Mentions(string(manifest.RoleJWT)) }
		return c.set.HasAuthentication(&t) ||
			slices.ContainsFunc(c.set.UnknownsAt(manifest.BeforePolicies, &t, istio.ByWaypoint), isJWTFilter)
	})
}

// findBypass returns why requests evade p at the waypoint by, or nil if none do.
func (c *policyChecker) findBypass(p *anyPolicy, by istio.EnforcedBy) *PolicyResult {
	if by.Enforcer != istio.ByWaypoint {
		return nil
	}
	if by.Guards != by.Name {
		return c.checkEnrollment(c.set.Service(by.Guards))
	}
	for _, s := range c.servicesAt[by.Name] {
		var bypass *PolicyResult
		if c.isDialedAround(s, by.Name) {
			bypass = c.checkHeadless(p, s, by.Name)
		} else {
			bypass = c.checkEnrollment(s)
		}
		if bypass != nil {
			return bypass
		}
	}
	return nil
}

// isDialedAround reports whether s is headless, has no ordinary twin, and has a
// waypoint that does not handle the traffic to pod IPs.
func (c *policyChecker) isDialedAround(s *istio.Service, waypoint istio.Object) bool {
	isDialedByPodIP := s.Headless && len(s.Selector) > 0
	return isDialedByPodIP && !c.set.GatewayByName(waypoint.Namespace, waypoint.Name).Takes("workload") && !c.isCompanion(s)
}

// checkHeadless returns a result if the headless Service s allows a request that p
// would deny at the waypoint, and nil otherwise.
func (c *policyChecker) checkHeadless(p *anyPolicy, s *istio.Service, waypoint istio.Object) *PolicyResult {
	isBypassed := verdict.MayServeHTTP(c.set, s.Object)
	if p.kind == kindPolicy {
		var err error
		if isBypassed, err = verdict.IsBypassedByHeadless(c.set, s.Object, waypoint, &p.Policy); err != nil {
			return new(policyNotChecked("Cannot determine whether requests to the headless %s evade it: %v.", s.Object, err))
		}
	}
	if !isBypassed {
		return nil
	}
	return new(notEnforced("%s is headless, so its requests bypass the waypoint. %s", s.Object, verdict.HeadlessHint))
}

// headlessWarning names the headless Services that bypass the waypoints which
// enforce a policy for all of their traffic. It returns "" if there are none.
func (c *policyChecker) headlessWarning(e istio.Enforcement) string {
	names := map[string]bool{}
	for _, by := range e.By {
		if by.Enforcer != istio.ByWaypoint || by.Guards != by.Name {
			continue
		}
		for _, s := range c.servicesAt[by.Name] {
			if c.isDialedAround(s, by.Name) {
				names[s.Object.String()] = true
			}
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("Requests to the headless %s bypass the waypoint, but this policy would deny none that succeed today. "+
		"Label a Service that needs no waypoint with istio.io/use-waypoint=none.", strings.Join(slices.Sorted(maps.Keys(names)), ", "))
}

// isCompanion reports whether the headless Service s is the twin of an ordinary one,
// which has the same selector.
func (c *policyChecker) isCompanion(s *istio.Service) bool {
	return slices.ContainsFunc(c.set.Mesh.Services, func(other istio.Service) bool {
		return other.Namespace == s.Namespace && !other.Headless && maps.Equal(other.Selector, s.Selector)
	})
}

// checkEnrollment returns a result if the pods of s are outside the mesh, and nil
// otherwise. Only ztunnel sends requests to a waypoint.
func (c *policyChecker) checkEnrollment(s *istio.Service) *PolicyResult {
	if s == nil || len(s.Selector) == 0 {
		return nil
	}
	if _, isWaypoint := c.set.FindServicePort(s.Object, hbonePort); isWaypoint {
		return nil
	}
	for _, w := range c.set.WorkloadsWithLabels(s.Namespace, s.Selector) {
		isOutside := w.Mode == istio.NotInMesh
		isAssumed := strings.HasSuffix(w.Name, assumedPodsSuffix)
		switch {
		case c.set.IsGateway(w.Namespace, w.Labels): // its clients are outside the mesh
		case isAssumed && c.set.IsComplete(manifest.KindWorkload, s.Namespace): // s has no pods
		case isOutside && !isAssumed:
			return new(notEnforced("The pods of %s are not in the ambient mesh, so requests can bypass the waypoint. Find out why with: %s",
				s.Object, c.options.commandLine("status", "-n", s.Namespace)))
		case isOutside, c.set.MayBeLabeled(s.Namespace):
			return new(policyNotChecked(
				"The input does not show that namespace %s or the pods of %s are in the ambient mesh, so requests may bypass the waypoint.",
				s.Namespace, s.Object))
		}
	}
	return nil
}

// findDefects returns the policies that do not work on a port although the waypoint
// has loaded their rules, by name. expected is the translation that it has loaded.
func (c *ruleChecker) findDefects(t *istio.Target, expected *istio.Rules, loaded *loadedRules) map[string]PolicyResult {
	defects := map[string]PolicyResult{}
	for _, name := range loaded.testsInternalIP {
		namespace, policy, _ := strings.Cut(name, "/")
		text := internalIPText(c.set.Policy(namespace, policy))
		switch c.userAgent() {
		case gowaypointUserAgent:
		case "":
			defects[name] = policyNotChecked("The dump does not show which proxy this is; check the live waypoint, or its whole /config_dump. %s", text)
		default:
			defects[name] = notEnforced("%s", text)
		}
	}
	for _, custom := range expected.Custom {
		if custom.Bad == "" || c.set.IsAnyUnreadable("ConfigMap") {
			continue
		}
		for _, p := range c.set.PoliciesFor(t) {
			provider := p.Spec.GetProvider().GetName()
			usesProvider := provider != "" && (custom.Provider == "" || custom.Provider == provider)
			if usesProvider && t.IsSelectedBy(p.Namespace, p.Spec) {
				defects[p.Namespace+"/"+p.Name] = notEnforced("istiod denies all requests that its rules match: %s.", custom.Bad)
			}
		}
	}
	return defects
}

// internalIPText returns the explanation of "authz lint" for a policy that tests the
// source IP at a waypoint. p is nil if the policy is not in the input.
func internalIPText(p *manifest.Policy) string {
	if p == nil {
		return ""
	}
	// Any waypoint that the policy applies to gives the same text.
	m := istio.Mesh{Gateways: []istio.Gateway{{Namespace: p.Namespace, Name: "waypoint"}}}
	atWaypoint := istio.Policy{Namespace: p.Namespace, Spec: &securityv1beta1.AuthorizationPolicy{
		TargetRef: gatewayRef("waypoint"),
		Action:    p.Spec.GetAction(),
		Rules:     p.Spec.GetRules(),
	}}
	for _, trap := range m.WhoEnforces(&atWaypoint).Traps {
		if trap.ID == findingid.IPAtWaypoint {
			return trap.Text + " " + trap.Fix
		}
	}
	return "The waypoint has an older version of it, which tests the source IP."
}

func gatewayRef(name string) *typev1beta1.PolicyTargetReference {
	g := manifest.GatewayObject("", name)
	return &typev1beta1.PolicyTargetReference{Group: g.Group, Kind: g.Kind, Name: g.Name}
}
