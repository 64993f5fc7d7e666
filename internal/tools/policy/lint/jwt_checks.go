package lint

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// checkJWTPolicies reports mismatches between AuthorizationPolicies that test
// JWTs and the RequestAuthentications that verify those tokens.
func (l *linter) checkJWTPolicies() {
	authenticated, demanded := l.pairAuthzWithAuthnPolicies()
	for _, p := range l.policies {
		tests := l.constraints(p)
		i := slices.IndexFunc(tests, constraintTestsJWT)
		if i < 0 || authenticated[p] {
			continue
		}
		t := tests[i]
		field := t.WrittenPath()
		effect := "no request has a verified token and the rule never matches"
		if len(t.Values) == 0 {
			effect = "the rule treats every request as having no token"
		}
		fix := "add a RequestAuthentication with the same targetRefs"
		if n := len(l.manifests.Authentications); n > 0 {
			fix = fmt.Sprintf("give a RequestAuthentication the same targetRefs as this policy; the input has %d, but only for other targets", n)
		}
		text := fmt.Sprintf("%s requires a RequestAuthentication for the same target, but the input has none. As a result, %s", t.Name, effect)
		// The RequestAuthentications may be defined elsewhere, like the rest of
		// the mesh.
		if len(l.manifests.Authentications) == 0 && !l.manifests.AppearsComplete("Service", p.Namespace) {
			l.reportWithSeverity(Info, p, findingid.JWTWithoutAuthentication, field,
				"The input may be incomplete: "+text, fix)
		} else {
			l.reportFinding(p, findingid.JWTWithoutAuthentication, field, text, fix)
		}
	}
	existing := l.targetNamesByKind()
	for i := range l.manifests.Authentications {
		ra := &l.manifests.Authentications[i]
		if !l.checkAuthenticationValidity(ra) &&
			!l.checkAuthenticationTarget(ra, existing) && !l.checkAuthenticationEnforced(ra) && !demanded[ra] {
			l.reportJWTNotRequired(ra)
		}
	}
}

// checkAuthenticationTarget reports ra if its target does not exist. It returns
// true if it found this problem.
func (l *linter) checkAuthenticationTarget(ra *manifest.RequestAuthentication, existing map[string][]string) bool {
	for i, o := range manifest.TargetRefsInNamespace(ra.Namespace, ra.Spec) {
		field := fmt.Sprintf("spec.targetRefs[%d].name", i)
		if !ra.IsFieldWrittenInFile(field) {
			field = "spec.targetRef.name"
		}
		text, hint := l.describeMissingTarget("RequestAuthentication", ra.Name, o, existing[o.Kind])
		if text != "" && (l.manifests.HasKind(o.Kind, o.Namespace) || !l.mayHaveNamesake(o)) {
			n := len(l.findings)
			l.reportAuthn(ra, findingid.TargetMissing, field, text, hint)
			if len(l.findings) > n {
				l.findings[n].hasEvidence = hasSimilarName(o, existing[o.Kind])
			}
			return true
		}
	}
	return false
}

// checkAuthenticationEnforced adds a lint finding if no proxy enforces the
// RequestAuthentication ra, for example because its selector matches no pods.
// It uses the same analysis as for an AuthorizationPolicy. It returns true if
// it added a finding.
func (l *linter) checkAuthenticationEnforced(ra *manifest.RequestAuthentication) bool {
	as := istio.Policy{
		Namespace: ra.Namespace,
		Name:      ra.Name,
		Spec: &securityv1beta1.AuthorizationPolicy{
			Selector:   ra.Spec.GetSelector(),
			TargetRefs: ra.Spec.GetTargetRefs(),
			TargetRef:  ra.Spec.GetTargetRef(),
			Rules:      []*securityv1beta1.Rule{{}},
		},
	}
	if l.manifests.HasUnnamespaced("RequestAuthentication", ra.Name) {
		return false // it may be applied to any namespace
	}
	e := l.findPolicyEnforcers(&as)
	labels := as.Spec.GetSelector().GetMatchLabels()
	if l.isZtunnelOnly(&as, &e) {
		l.reportAuthn(ra, findingid.L7AtZtunnel, "spec.selector",
			"tokens are not verified: the selected pods are in ambient mode, where ztunnel cannot read tokens and waypoints ignore selectors",
			"Target the Service or its waypoint in targetRefs. "+findingid.TargetRefsCaution)
		return true
	}
	for _, t := range e.Traps {
		switch t.ID {
		case findingid.SelectsNothing, findingid.TargetWithoutWaypoint, findingid.WaypointMissing:
			if l.enrollmentHint(t.ID, manifest.TargetRefs(&as)) == proxypath.EnrollingScript ||
				!l.hasEvidence(t.ID, ra.Namespace) || l.manifests.HasUnnamespaced("Workload", "") ||
				(len(labels) > 0 &&
					(l.manifests.IsGateway(ra.Namespace, labels) ||
						l.manifests.SelectsGateway(ra.Namespace, labels))) {
				// The missing resource may be defined elsewhere.
				continue
			}
		case findingid.SelectsWaypoint, findingid.WaypointFor, findingid.GatewayClassOutsideRoot,
			findingid.GatewayClassName:
		default:
			continue
		}
		first := len(l.findings)
		l.reportAuthn(ra, t.ID, strings.TrimSuffix("spec."+t.Field, "."), t.Text, t.Fix)
		l.recordEvidence(first, t)
		return true
	}
	return false
}

// checkAuthenticationValidity reports ra if istiod would reject it. It returns
// true if it found this problem.
func (l *linter) checkAuthenticationValidity(ra *manifest.RequestAuthentication) bool {
	_, err := istio.Authenticate([]istio.RequestAuthentication{ra.RequestAuthentication}, l.dummyProxy())
	if err == nil {
		return false
	}
	for text := range strings.SplitSeq(err.Error(), "\n") {
		text = strings.TrimPrefix(text, "RequestAuthentication "+ra.Namespace+"/"+ra.Name+": ")
		field, _, _ := strings.Cut(text, ": ")
		l.reportAuthn(ra, findingid.Invalid, "spec."+field, text, "istiod rejects this resource; correct the field")
	}
	return true
}

// constraintTestsJWT reports whether t restricts an attribute that only
// requests with a JWT have.
func constraintTestsJWT(t dnf.Constraint) bool {
	return t.Attribute.Kind == dnf.Token || t.Attribute.Kind == dnf.Claim
}

// pairAuthzWithAuthnPolicies links each AuthorizationPolicy that tests JWT
// attributes to the RequestAuthentications for the same target. It returns two
// sets:
//   - policies holds the linked AuthorizationPolicies, whose tokens are
//     therefore verified.
//   - demanded holds the RequestAuthentications that are linked to at least one
//     policy that is not a dry run.
func (l *linter) pairAuthzWithAuthnPolicies() (
	policies map[*lintedPolicy]bool, demanded map[*manifest.RequestAuthentication]bool,
) {
	policies, demanded = map[*lintedPolicy]bool{}, map[*manifest.RequestAuthentication]bool{}
	var tokenPolicies, anywhere []*lintedPolicy
	byNamespace := map[string][]*lintedPolicy{} // policies confined to their namespace
	link := func(p *lintedPolicy, ra *manifest.RequestAuthentication) {
		policies[p] = true
		demanded[ra] = demanded[ra] || !p.dryRun
	}
	for _, p := range l.policies {
		if !slices.ContainsFunc(l.constraints(p), constraintTestsJWT) {
			continue
		}
		tokenPolicies = append(tokenPolicies,
			p)
		if l.mayApplyToOtherNamespaces("AuthorizationPolicy", p.Namespace, p.Name, p.targetRefs) {
			anywhere = append(anywhere, p)
		} else {
			byNamespace[p.Namespace] = append(byNamespace[p.Namespace], p)
		}
		for i := range p.certainTargets {
			for _, ra := range l.manifests.AuthenticationsFor(&p.certainTargets[i]) {
				link(p, ra)
			}
		}
	}
	// Compare pairwise for the few objects that the lookup above did not match.
	for i := range l.manifests.Authentications {
		ra := &l.manifests.Authentications[i]
		others := tokenPolicies
		if !l.mayApplyToOtherNamespaces("RequestAuthentication", ra.Namespace, ra.Name,
			manifest.TargetRefsInNamespace(ra.Namespace, ra.Spec)) {
			others = slices.Concat(byNamespace[ra.Namespace], anywhere)
		}
		for _, p := range others {
			if policies[p] && demanded[ra] {
				continue
			}
			mine, theirs := p.Namespace, ra.Namespace
			// An object without a namespace may be applied to the namespace of
			// the other object.
			switch {
			case l.manifests.HasUnnamespaced("AuthorizationPolicy", p.Name):
				mine = theirs
			case l.manifests.HasUnnamespaced("RequestAuthentication", ra.Name):
				theirs = mine
			}
			if proxypath.PoliciesMayOverlap(l.manifests, mine, p.Spec, theirs, ra.Spec) {
				link(p, ra)
			}
		}
	}
	return policies, demanded
}

// mayApplyToOtherNamespaces reports whether the given object can apply to
// targets outside its own namespace.
func (l *linter) mayApplyToOtherNamespaces(kind, namespace, name string, refs []istio.Object) bool {
	return namespace == l.manifests.RootNamespace() || l.manifests.HasUnnamespaced(kind, name) ||
		slices.ContainsFunc(refs, func(o istio.Object) bool { return o.Kind == "Gateway" })
}

// reportJWTNotRequired adds a lint finding that requests without a token are
// still allowed under the RequestAuthentication ra. The caller must have
// checked that no AuthorizationPolicy requires a token. No finding is added if
// a JWT rule of ra makes the token mandatory.
func (l *linter) reportJWTNotRequired(ra *manifest.RequestAuthentication) {
	rules := ra.Spec.GetJwtRules()
	if len(rules) > 0 && !slices.ContainsFunc(rules, func(r *securityv1beta1.JWTRule) bool {
		return r.GetPresence() == securityv1beta1.JWTRule_REQUIRED
	}) {
		l.reportAuthn(ra, findingid.JWTOptional, "spec.jwtRules",
			"requests with an invalid token are rejected, but requests without a token are allowed because no policy in the input requires one",
			`to require a token, add a DENY policy for the same target and its HTTP ports with notRequestPrincipals: ["*"]`)
	}
}
