package lint

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// tokens looks at policies and RequestAuthentications beside each other.
func (l *linter) tokens() {
	authenticated, demanded := l.authenticated()
	for _, p := range l.policies {
		tests := l.tests(p)
		i := slices.IndexFunc(tests, ofToken)
		if i < 0 || authenticated[p] {
			continue
		}
		t := tests[i]
		field := t.Field
		if len(t.Values) == 0 {
			field = t.NotField
		}
		what := "no request has a verified token and the rule never matches"
		if len(t.Values) == 0 {
			what = "the rule treats every request as having no token"
		}
		fix := "add a RequestAuthentication with the same targetRefs"
		if n := len(l.set.Authentications); n > 0 {
			fix = fmt.Sprintf("give a RequestAuthentication the same targetRefs as this policy; the input has %d, "+
				"but only for other targets", n)
		}
		text := fmt.Sprintf("%s requires a RequestAuthentication for the same target, but the input has none. As a "+
			"result, %s", t.Name, what)
		if len(l.set.Authentications) == 0 && l.set.Mesh.Partial { // they may live elsewhere, as the rest of the mesh does
			l.reportAs(Info, p, "jwt-without-authentication", field, "The input may be incomplete: "+text, fix)
		} else {
			l.report(p, "jwt-without-authentication", field, text, fix)
		}
	}
	there := l.there()
	for i := range l.set.Authentications {
		if ra := &l.set.Authentications[i]; !l.refused(ra) && !l.forNothing(ra, there) && !l.unenforced(ra) && !demanded[ra] {
			l.notDemanded(ra)
		}
	}
}

// forNothing reports a RequestAuthentication whose target is not there.
func (l *linter) forNothing(ra *manifest.RequestAuthentication, there map[string][]string) bool {
	for i, o := range manifest.RefsIn(ra.Namespace, ra.Spec) {
		field := fmt.Sprintf("spec.targetRefs[%d].name", i)
		if !ra.Has(field) {
			field = "spec.targetRef.name"
		}
		if text, hint := l.missing("RequestAuthentication", ra.Name, o, there[o.Kind]); text != "" {
			l.reportOf(ra, "target-missing", field, text, hint)
			return true
		}
	}
	return false
}

// unenforced reports a RequestAuthentication at which no proxy looks, for the reasons that a policy in its place would have.
func (l *linter) unenforced(ra *manifest.RequestAuthentication) bool {
	as := istio.Policy{Namespace: ra.Namespace, Name: ra.Name, Spec: &securityv1beta1.AuthorizationPolicy{
		Selector: ra.Spec.GetSelector(), TargetRefs: ra.Spec.GetTargetRefs(), TargetRef: ra.Spec.GetTargetRef(), Rules: []*securityv1beta1.Rule{{}},
	}}
	if l.set.Unnamed("RequestAuthentication", ra.Name) {
		return false // it may be applied to any namespace
	}
	e := l.enforced(&as)
	labels := as.Spec.GetSelector().GetMatchLabels()
	if l.ztunnelsAlone(&as, &e) {
		l.reportOf(ra, "l7-at-ztunnel", "spec.selector", "tokens are not verified: the selected pods are in ambient "+
			"mode, where ztunnel cannot read tokens and waypoints ignore selectors",
			"target the Service or its waypoint in targetRefs")
		return true
	}
	for _, t := range e.Traps {
		switch t.ID {
		case "selects-nothing", "target-without-waypoint", "waypoint-missing":
			if l.set.Mesh.Partial || l.set.Unnamed("Workload", "") || len(labels) > 0 && (l.set.IsGateway(ra.Namespace, labels) || l.set.SelectsGateway(ra.Namespace, labels)) {
				continue // what it lacks may live elsewhere
			}
		case "selects-waypoint", "waypoint-for", "gatewayclass-outside-root", "gatewayclass-name":
		default:
			continue
		}
		l.reportOf(ra, t.ID, strings.TrimSuffix("spec."+t.Field, "."), t.Text, t.Fix)
		return true
	}
	return false
}

// refused reports a RequestAuthentication that istiod would not take.
func (l *linter) refused(ra *manifest.RequestAuthentication) bool {
	_, err := istio.Authenticate([]istio.RequestAuthentication{ra.RequestAuthentication}, l.target())
	if err == nil {
		return false
	}
	for text := range strings.SplitSeq(err.Error(), "\n") {
		text = strings.TrimPrefix(text, "RequestAuthentication "+ra.Namespace+"/"+ra.Name+": ")
		field, _, _ := strings.Cut(text, ": ")
		l.reportOf(ra, "invalid", "spec."+field, text, "istiod rejects this resource; correct the field")
	}
	return true
}

// ofToken tells whether a test asks for something that only a token has.
func ofToken(t dnf.Test) bool {
	return t.Dimension.Kind == dnf.Token || t.Dimension.Kind == dnf.Claim
}

// authenticated are the policies about tokens for which some RequestAuthentication reads them, and the RequestAuthentications whose tokens a policy asks for.
func (l *linter) authenticated() (policies map[*policy]bool, demanded map[*manifest.RequestAuthentication]bool) {
	policies, demanded = map[*policy]bool{}, map[*manifest.RequestAuthentication]bool{}
	var asking, anywhere []*policy
	near := map[string][]*policy{} // the others, by their namespace
	meet := func(p *policy, ra *manifest.RequestAuthentication) {
		policies[p], demanded[ra] = true, demanded[ra] || !p.dryRun
	}
	for _, p := range l.policies {
		if !slices.ContainsFunc(l.tests(p), ofToken) {
			continue
		}
		if asking = append(asking, p); l.reachesOut("AuthorizationPolicy", p.Namespace, p.Name, p.refs) {
			anywhere = append(anywhere, p)
		} else {
			near[p.Namespace] = append(near[p.Namespace], p)
		}
		for i := range p.at {
			for _, ra := range l.set.AuthenticationsFor(&p.at[i]) {
				meet(p, ra)
			}
		}
	}
	for i := range l.set.Authentications { // the few for which that was not enough
		ra := &l.set.Authentications[i]
		others := asking
		if !l.reachesOut("RequestAuthentication", ra.Namespace, ra.Name, manifest.RefsIn(ra.Namespace, ra.Spec)) {
			others = slices.Concat(near[ra.Namespace], anywhere)
		}
		for _, p := range others {
			if policies[p] && demanded[ra] {
				continue
			}
			mine, theirs := p.Namespace, ra.Namespace
			switch { // what names no namespace may be applied to that of the other one
			case l.set.Unnamed("AuthorizationPolicy", p.Name):
				mine = theirs
			case l.set.Unnamed("RequestAuthentication", ra.Name):
				theirs = mine
			}
			if proxypath.Meet(l.set, mine, p.Spec, theirs, ra.Spec) {
				meet(p, ra)
			}
		}
	}
	return policies, demanded
}

// reachesOut tells whether an object may hold for what is in another namespace than its own.
func (l *linter) reachesOut(kind, namespace, name string, refs []istio.Object) bool {
	return namespace == l.set.RootNamespace() || l.set.Unnamed(kind, name) || slices.ContainsFunc(refs, func(o istio.Object) bool { return o.Kind == "Gateway" })
}

// notDemanded reports a RequestAuthentication whose tokens nobody asks for.
func (l *linter) notDemanded(ra *manifest.RequestAuthentication) {
	rules := ra.Spec.GetJwtRules()
	if len(rules) > 0 && !slices.ContainsFunc(rules, func(r *securityv1beta1.JWTRule) bool { return r.GetPresence() == securityv1beta1.JWTRule_REQUIRED }) {
		l.reportOf(ra, "jwt-optional", "spec.jwtRules", "requests with an invalid token are rejected, but requests "+
			"without a token are allowed because no policy in the input requires one",
			`add an AuthorizationPolicy for the same target that allows requestPrincipals: ["*"], or denies notRequestPrincipals: ["*"]`)
	}
}
