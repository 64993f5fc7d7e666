package rollout

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// lintResult returns how serious a finding of "waypoint authz lint" is for a
// running waypoint. It returns Passed for advice, and for what
// [policyChecker.checkPitfalls] reports.
func lintResult(rule string) CheckResult {
	switch rule {
	case findingid.JWTWithoutAuthentication:
		return Failed
	case findingid.DenyWithoutRules, findingid.MatchesNothing, findingid.MethodForm, findingid.PathForm,
		findingid.PathNotNormal, findingid.PathRegex, findingid.MiddleWildcard, findingid.HostForm,
		findingid.PortNotOfService, findingid.RequestPrincipalForm, findingid.L7AtZtunnel:
		return Warning
	}
	return Passed
}

// checkLint reports the findings about the policies that the waypoint enforces,
// and about RequestAuthentications that select the pods behind it.
func (c *policyChecker) checkLint(all []kubeObject) {
	var options lint.Options
	for _, rule := range lint.AllRuleDefinitions() {
		if lintResult(rule.ID) == Passed {
			options.DisabledRules = append(options.DisabledRules, rule.ID)
		}
	}
	byName := map[string]*kubeObject{}
	verifiesTokens := false
	for i := range all {
		o := &all[i]
		byName[o.key()] = o
		verifiesTokens = verifiesTokens || mayAddJWTFilter(o)
	}
	for _, f := range lint.Check(c.set, options) {
		p := byName[f.Object]
		result := lintResult(f.RuleID)
		if p == nil || result == Passed {
			continue
		}
		concernsWaypoint := c.cluster.attachesTo(p, c.report.waypoint()) || c.selectsBackend(p)
		enforcedByPods := p.Kind == "AuthorizationPolicy" && len(p.targetRefs()) == 0
		if !concernsWaypoint || enforcedByPods {
			continue
		}
		// A RequestAuthentication that was not read, or a filter, may verify the tokens.
		if p.isDryRun() || verifiesTokens || c.cluster.meshWideErr != nil {
			result = Warning
		}
		_, advice, _ := strings.Cut(f.Advice(), ": ")
		c.report.addCheck("policy", result, c.report.describe(p)+": "+f.Message, advice)
	}
}

// mayAddJWTFilter reports whether o is an EnvoyFilter that mentions Envoy's JWT
// filter. It searches the text because a patch can nest the filter at any depth.
// A false match only turns a failure into a warning.
func mayAddJWTFilter(o *kubeObject) bool {
	return o.Kind == "EnvoyFilter" && strings.Contains(o.specJSON(), "jwt_authn")
}

// selectsBackend reports whether the selector of o matches a pod of a Service that
// the waypoint serves. A resource without targets or a selector matches all.
func (c *policyChecker) selectsBackend(o *kubeObject) bool {
	n, selector := c.cluster.in(o.namespace()), o.podSelector()
	if n == nil || len(o.targetRefs()) > 0 {
		return false
	}
	return slices.ContainsFunc(n.Pods, func(p kubeObject) bool {
		if p.hasSidecar() || !mesh.Selects(selector, p.Metadata.Labels) {
			return false
		}
		return slices.ContainsFunc(n.Services, func(s kubeObject) bool {
			return s.selectsPod(&p) && n.effectiveWaypoint(&s) == c.report.waypoint()
		})
	})
}

// checkSelector reports an extension without targetRefs that is meant for the
// waypoint or for the pods behind it. Neither runs it.
func (c *policyChecker) checkSelector(o *kubeObject) {
	r, selector := c.report, o.podSelector()
	g, _ := c.cluster.gateway(r.waypoint())
	const hint = "Replace the selector with targetRefs to the Gateway or the Service. " + findingid.TargetRefsCaution
	// Before this minor release, an EnvoyFilter selects waypoints like other proxies.
	const firstTargetRefsRelease = 25
	selectorApplies := o.Kind == "EnvoyFilter" && c.cluster.istio.OlderThan(firstTargetRefsRelease)
	if len(selector) == 0 || selectorApplies {
		return
	}
	selectsWaypoint := g != nil && o.namespace() == r.Namespace && mesh.Selects(selector, g.podLabels())
	if selectsWaypoint {
		result := Failed
		if o.Kind == "Telemetry" {
			result = Warning
		}
		r.addCheck("policy", result, r.describe(o)+" selects the waypoint's pods, but waypoints ignore selectors", hint)
	} else if o.Kind != "RequestAuthentication" && c.selectsBackend(o) { // checkLint covers that kind
		r.addCheck("policy", Warning, r.describe(o)+" has no effect on the pods behind the waypoint, because they have no sidecar", hint)
	}
}
