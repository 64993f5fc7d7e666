package traffic

import (
	"slices"
	"strconv"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// This file predicts a switch from Envoy to gowaypoint. If a log lacks the clients, both
// proxies may allow a request in its best case and deny it in its worst, although gowaypoint
// denies it for further clients. There is then a rule that the two match differently.

// previewSwitch sets the field OnGowaypoint of out, which is the result for q. best is its
// best case.
func (e *incompleteLogEvaluator) previewSwitch(
	out *ReplayResult, best *proxypath.Resolution, options proxypath.Options, q query.Query,
) error {
	// gowaypoint, too, denies what Envoy denies.
	if out.Decision == Denied || !best.Result.PassesEnvoy() {
		return nil
	}
	isUndecided := out.Decision == Unknown
	if isUndecided && !e.isStricterOnGowaypoint(best) {
		return nil
	}

	q.Prediction = query.GowaypointEverywhere
	onGowaypoint, _, _, err := e.decideRequest(options, q)
	switch {
	case err != nil:
		return err
	case onGowaypoint.differsFrom(out):
		out.OnGowaypoint = new(newChange(*out, onGowaypoint))
	case isUndecided:
		out.OnGowaypoint = &Change{Before: *out, After: onGowaypoint, Cause: "gowaypoint matches a rule more strictly"}
	}
	return nil
}

// isStricterOnGowaypoint reports whether a waypoint on the paths of r runs Envoy, and has
// a rule that would turn against the request on gowaypoint.
func (e *incompleteLogEvaluator) isStricterOnGowaypoint(r *proxypath.Resolution) bool {
	for _, results := range r.Result.Results {
		for i := range results {
			at := &results[i]
			runsEnvoy := at.Runtime() != nil && !at.MayRunGowaypoint()
			if !runsEnvoy || at.Request == nil || !at.Request.HTTP {
				continue
			}

			q := r.Query
			q.Prediction = query.GowaypointEverywhere
			q = at.ToRequestAsReceived(q)
			onGowaypoint, err := q.ToAuthzRequest(e.strict.Normalization)
			if err == nil && e.rulesToPreview(at.Proxy).turnAgainst(at.Request, onGowaypoint) {
				return true
			}
		}
	}
	return false
}

// previewedRules holds the rules of a waypoint, without their conditions on the attributes
// that the log lacks.
type previewedRules struct {
	// denying has the DENY and CUSTOM rules. The ALLOW rules are in granting if only an
	// ambiguous path can keep them from matching, and in excluding otherwise.
	denying, excluding, granting ruleTree
}

func (e *incompleteLogEvaluator) rulesToPreview(p *proxypath.Proxy) *previewedRules {
	if known := e.previewed[p]; known != nil {
		return known
	}
	empty := ruleTree{target: &p.Target.Target}
	rules := &previewedRules{empty, empty, empty}
	assumeMatch := func(policyAction) bool { return true }
	policies, _ := dropUnlogged(enforcedPolicies(e.strict.Manifests, p), knownAttributes(p, e.logged), assumeMatch)
	seen := map[string]bool{}
	for _, policy := range policies {
		action := securityv1beta1.AuthorizationPolicy_DENY
		if policy.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW {
			action = securityv1beta1.AuthorizationPolicy_ALLOW
		}
		for _, rule := range policy.Spec.GetRules() {
			spec := &securityv1beta1.AuthorizationPolicy{
				TargetRef:  policy.Spec.GetTargetRef(),
				TargetRefs: policy.Spec.GetTargetRefs(),
				Action:     action,
				Rules:      []*securityv1beta1.Rule{rule},
			}
			if key := policy.Namespace + manifest.DigestOf(spec); !seen[key] {
				seen[key] = true
				rules.add(istio.Policy{Namespace: policy.Namespace, Name: strconv.Itoa(len(seen)), Spec: spec})
			}
		}
	}

	if e.previewed == nil || len(e.previewed) >= maxCachedProxies {
		e.previewed = map[*proxypath.Proxy]*previewedRules{}
	}
	e.previewed[p] = rules
	return rules
}

// add adds a policy that has one rule.
func (r *previewedRules) add(p istio.Policy) {
	rule := p.Spec.GetRules()[0]
	excludes := func(to *securityv1beta1.Rule_To) bool {
		o := to.GetOperation()
		return len(o.GetNotPaths())+len(o.GetHosts())+len(o.GetNotHosts()) > 0
	}
	testsRemoteIP := func(from *securityv1beta1.Rule_From) bool {
		return len(from.GetSource().GetRemoteIpBlocks())+len(from.GetSource().GetNotRemoteIpBlocks()) > 0
	}

	tree := &r.granting
	if p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
		tree = &r.denying
	} else if len(rule.GetWhen()) > 0 || slices.ContainsFunc(rule.GetTo(), excludes) ||
		slices.ContainsFunc(rule.GetFrom(), testsRemoteIP) {
		tree = &r.excluding
	}
	tree.rules = append(tree.rules, p)
}

// turnAgainst reports whether a rule denies a request only on gowaypoint, or allows it only
// on Envoy. The arguments are that request as each proxy evaluates it.
func (r *previewedRules) turnAgainst(onEnvoy, onGowaypoint *authz.Request) bool {
	if r.denying.hasRuleOnlyFor(onGowaypoint, onEnvoy) || r.excluding.hasRuleOnlyFor(onEnvoy, onGowaypoint) {
		return true
	}
	// Most paths are unambiguous, so their grants need no search.
	readings, isWithinLimits := pathnorm.Readings(onGowaypoint.Path)
	isAmbiguous := len(readings) > 0 || !isWithinLimits
	return isAmbiguous && r.granting.hasRuleOnlyFor(onEnvoy, onGowaypoint)
}

// A ruleTree searches rules with the same action. A decision names only the first rule that
// matches, so the tree bisects them.
type ruleTree struct {
	rules  []istio.Policy // each has one rule
	target *istio.Target

	// These fields are set on demand.
	chain  authz.Chain
	halves []ruleTree
}

// hasRuleOnlyFor reports whether a rule of t matches request, but not other.
func (t *ruleTree) hasRuleOnlyFor(request, other *authz.Request) bool {
	switch {
	case len(t.rules) == 0 || !t.matches(request):
		return false
	case len(t.rules) == 1:
		return !t.matches(other)
	case t.halves == nil:
		middle := len(t.rules) / 2
		t.halves = []ruleTree{{rules: t.rules[:middle], target: t.target}, {rules: t.rules[middle:], target: t.target}}
	}
	return t.halves[0].hasRuleOnlyFor(request, other) || t.halves[1].hasRuleOnlyFor(request, other)
}

func (t *ruleTree) matches(r *authz.Request) bool {
	if t.chain == nil {
		// These rules have compiled before, in the request's best or worst case.
		if rules, err := istio.Compile(t.rules, *t.target); err == nil {
			t.chain, _ = rules.Chain()
		}
	}
	isAllow := t.rules[0].Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW
	return t.chain.Decide(r).Allowed == isAllow
}
