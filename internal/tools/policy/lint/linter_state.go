package lint

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// A linter holds the state of one call to [Check].
type linter struct {
	manifests         *manifest.Set
	policies          []*lintedPolicy
	severityByRule    map[string]Severity // enabled rules, by ID
	pathNormalization pathnorm.Options
	findings          []Finding
	// findingSources holds the object of each finding, so that line numbers can
	// be looked up at the end.
	findingSources  []fieldSourceLocator
	policyGroups    map[policyGroupingKey]*sameScopePolicyGroup
	reportedPairs   map[string]bool // keyed by rule ID and policy name, or by a message about a target
	currentProver   *prover         // see prover
	abandonedProofs int             // see maxAbandonedProofs
	proposedEdits   []unverifiedPolicyFix
	// findPolicyEnforcers returns the proxies that enforce a policy.
	findPolicyEnforcers func(*istio.Policy) istio.Enforcement
	enforcers           map[*lintedPolicy]istio.Enforcement // see enforcersOf
	evaluator           *proxypath.Evaluator
	hopsByDestination   map[istio.Object][]proxypath.Hop
	// Last argument of constraints.
	constraintCacheKey        *lintedPolicy
	cachedConstraints         []dnf.Constraint
	verifyingFix              bool // suppresses further proposed edits
	dirsAreDeployedSeparately bool // from Options.DirsAreDeployedSeparately
}

// A lintedPolicy is an AuthorizationPolicy together with the facts that the
// linter has derived about it.
type lintedPolicy struct {
	*manifest.Policy
	positionInInput   int
	targetRefs        []istio.Object
	expandedRules     []dnf.ExpandedRule
	disabledLintRules []string
	hasErrorFinding   bool
	dryRun            bool
	groupKey          string
	reach             reach
	// certainTargets lists the targets that the policy is certain to apply to,
	// regardless of the rest of the mesh.
	certainTargets []manifest.Target
	// canaryTargets lists those that a canary waypoint also serves, as it does.
	canaryTargets []manifest.Target
	// exceedsSearchLimit is true if a rule was not compared with all others together.
	exceedsSearchLimit bool
	// hopsByWaypoint holds the hops to the pods that the policy applies to.
	hopsByWaypoint map[istio.Object][]proxypath.Hop
	// lockout describes the first of those that the policy denies, or is nil.
	lockout *istio.Pitfall
}

func newLinter(set *manifest.Set, o Options) *linter {
	l := &linter{
		manifests:                 set,
		dirsAreDeployedSeparately: o.DirsAreDeployedSeparately,
		severityByRule:            map[string]Severity{},
		pathNormalization:         pathnorm.Base,
		reportedPairs:             map[string]bool{},
		evaluator:                 &proxypath.Evaluator{Manifests: set, SkipAuthentication: true},
		hopsByDestination:         map[istio.Object][]proxypath.Hop{},
		policyGroups:              map[policyGroupingKey]*sameScopePolicyGroup{},
	}
	for _, r := range AllRuleDefinitions() {
		if !slices.Contains(o.DisabledRules, r.ID) {
			l.severityByRule[r.ID] = r.Severity
		}
	}
	if mode, err := set.PathOptions(); err == nil {
		l.pathNormalization = mode
	}
	mesh := set.Mesh
	mesh.Policies = set.IstioPolicies()
	mesh.TrustDomain = set.TrustDomains()[0]
	mesh.TrustDomainAliases = set.TrustDomains()[1:]
	l.findPolicyEnforcers = mesh.Enforcements()
	l.enforcers = map[*lintedPolicy]istio.Enforcement{}
	byPolicy := map[int][]dnf.ExpandedRule{}
	for _, a := range dnf.ExpandRules(set.IstioPolicies()) {
		byPolicy[a.PolicyIndex] = append(byPolicy[a.PolicyIndex], a)
	}
	for i := range set.Policies {
		p := &lintedPolicy{
			Policy:          &set.Policies[i],
			positionInInput: i,
			targetRefs:      manifest.TargetRefs(&set.Policies[i].Policy),
			expandedRules:   byPolicy[i],
			hopsByWaypoint:  map[istio.Object][]proxypath.Hop{},
		}
		// checkIstiodAcceptsPolicies reports invalid values.
		p.dryRun = manifest.IsDryRun(&p.Policy.Policy)
		p.groupKey = actionKey(p)
		p.certainTargets = proxypath.CoveredTargets(set, p.Namespace, p.Spec)
		p.canaryTargets = atCanaryWaypoints(set, p.certainTargets)
		p.reach = l.reachOf(p)
		for name := range strings.SplitSeq(p.Annotations[DisableAnnotation], ",") {
			if name = strings.TrimSpace(name); name != "" {
				p.disabledLintRules = append(p.disabledLintRules, name)
			}
		}
		l.policies = append(l.policies, p)
	}
	return l
}

// dummyProxy returns a dummy istio.Target for compiling individual policy rules
// and values. The compiler requires a description of the proxy, but these
// checks are not about any particular proxy. Only the release and the trust
// domains in the Target affect the compiled rules.
func (l *linter) dummyProxy() istio.Target {
	return l.manifests.NewTarget(manifest.TargetOptions{}).Target
}

// enforcersOf returns the result of findPolicyEnforcers for p, which searches the whole
// mesh, and remembers it. The caller must not modify its slices.
func (l *linter) enforcersOf(p *lintedPolicy) istio.Enforcement {
	e, isKnown := l.enforcers[p]
	if !isKnown {
		e = l.findPolicyEnforcers(&p.Policy.Policy)
		l.enforcers[p] = e
	}
	return e
}

// isEnabledFor reports whether neither the options nor an annotation of p disable the
// lint rule.
func (l *linter) isEnabledFor(p *lintedPolicy, rule string) bool {
	_, on := l.severityByRule[rule]
	return on && !slices.Contains(p.disabledLintRules, rule)
}

// reportFinding adds a finding for the given field of policy p, with the lint
// rule's default severity. It returns false if the rule is disabled.
func (l *linter) reportFinding(p *lintedPolicy, rule, field, text, hint string) bool {
	severity, on := l.severityByRule[rule]
	return on && l.reportWithSeverity(severity, p, rule, field, text, hint)
}

// reportWithSeverity adds a finding for the given field of policy p, like
// reportFinding, but overrides the lint rule's default severity.
func (l *linter) reportWithSeverity(severity Severity, p *lintedPolicy, rule, field, text, hint string) bool {
	if !l.isEnabledFor(p, rule) {
		return false
	}
	p.hasErrorFinding = p.hasErrorFinding || severity == Error
	l.reportedPairs[rule+" "+p.name()] = true
	l.addFinding(p, Finding{
		RuleID:    rule,
		Severity:  severity,
		Object:    "AuthorizationPolicy " + p.name(),
		FieldPath: field,
		Message:   text,
		Hint:      hint,
	})
	return true
}

// A fieldSourceLocator is an input object that can return the file position of
// its fields.
type fieldSourceLocator interface {
	LocationToEdit(field string) manifest.SourceLocation
}

func (l *linter) addFinding(of fieldSourceLocator, f Finding) {
	l.findings = append(l.findings, f)
	l.findingSources = append(l.findingSources, of)
}

// reportAuthn adds a finding for the given field of the RequestAuthentication
// ra, as reportFinding does for a policy.
func (l *linter) reportAuthn(ra *manifest.RequestAuthentication, rule, field, text, hint string) {
	if severity, on := l.severityByRule[rule]; on {
		l.addFinding(ra, Finding{
			RuleID:    rule,
			Severity:  severity,
			Object:    "RequestAuthentication " + ra.Namespace + "/" + ra.Name,
			FieldPath: field,
			Message:   text,
			Hint:      hint,
		})
	}
}

// setFindingLocations sets the file position of every finding. It processes the
// findings grouped by object, because each object has to be parsed again to
// find its line numbers.
func (l *linter) setFindingLocations() {
	order := make([]int, len(l.findings))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int {
		return strings.Compare(l.findings[a].Object, l.findings[b].Object)
	})
	for _, i := range order {
		l.findings[i].Location = l.findingSources[i].LocationToEdit(l.findings[i].FieldPath)
	}
}

func (p *lintedPolicy) name() string { return p.Namespace + "/" + p.Name }

func (p *lintedPolicy) action() securityv1beta1.AuthorizationPolicy_Action { return p.Spec.GetAction() }

func (p *lintedPolicy) isAllow() bool { return p.action() == securityv1beta1.AuthorizationPolicy_ALLOW }

func (p *lintedPolicy) isDeny() bool { return p.action() == securityv1beta1.AuthorizationPolicy_DENY }

// unmatchableEffect returns the part of a lint message that states the
// consequence for requests if a rule of the policy p never matches.
func (p *lintedPolicy) unmatchableEffect() string {
	if p.isAllow() {
		return "so it allows nothing"
	}
	if p.isDeny() {
		return "so it denies nothing"
	}
	return "so it has no effect"
}

// constraints returns the restrictions on request attributes, such as lists of
// paths or principals, from all rules of p. Each is listed once. The last
// result is cached because consecutive calls are usually for the same policy.
func (l *linter) constraints(p *lintedPolicy) []dnf.Constraint {
	if l.constraintCacheKey == p {
		return l.cachedConstraints
	}
	var out []dnf.Constraint
	for i, r := range p.Spec.GetRules() {
		at := fmt.Sprintf("spec.rules[%d]", i)
		for j, from := range r.GetFrom() {
			out = append(out, dnf.ExtractSourceConstraints(fmt.Sprintf("%s.from[%d].source", at, j), from.GetSource())...)
		}
		for j, to := range r.GetTo() {
			out = append(out, dnf.ExtractOperationConstraints(fmt.Sprintf("%s.to[%d].operation", at, j), to.GetOperation())...)
		}
		out = append(out, dnf.WhenConstraints(at, r.GetWhen())...)
	}
	l.constraintCacheKey = p
	l.cachedConstraints = out
	return out
}

// forEachValue calls f for each value of the policy field t. It passes the
// value, its field path, and whether it is from the negative form of the field,
// such as notPaths.
func forEachValue(t dnf.Constraint, f func(value, field string, not bool)) {
	for i, v := range t.Values {
		f(v, fmt.Sprintf("%s[%d]", t.FieldPath, i), false)
	}
	for i, v := range t.NotValues {
		f(v, fmt.Sprintf("%s[%d]", t.NotValuesPath, i), true)
	}
}

// quoteList quotes values and joins them with commas for use in a message.
func quoteList(values []string) string {
	var out []string
	for _, v := range values {
		out = append(out, fmt.Sprintf("%q", v))
	}
	return strings.Join(out, ", ")
}
