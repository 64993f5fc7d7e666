package lint

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// A linter holds the state of one call to [Check].
type linter struct {
	set         *manifest.Set
	policies    []*policy
	severity    map[string]Severity // enabled rules, by ID
	pathOptions pathnorm.Options
	findings    []Finding
	// findingObjects holds the object of each finding, so that line numbers can
	// be looked up at the end.
	findingObjects  []locatable
	policyGroups    map[policyGroupKey]*policyGroup
	gatewayAccounts map[string]bool // keyed by /ns/NAMESPACE/sa/ACCOUNT
	reportedRules   map[string]bool // keyed by rule ID and policy name
	// sampleCache caches request samples by their size limit and the indexes of
	// their policies. An entry is nil if no sample can be generated for the
	// policies.
	sampleCache       map[string]*requestSample
	searchCount       int // samples requested; see maxSearches
	proposedEdits     []proposedEdit
	enforcementOf     func(*istio.Policy) istio.Enforcement // set by checkMesh
	cachedPolicy      *policy                               // last argument of constraints
	cachedConstraints []dnf.Constraint
	verifyingFix      bool // suppresses further proposed edits
	separateExamples  bool // from Options.SeparateExamples
}

// A policy is an AuthorizationPolicy together with the facts that the linter
// has derived about it.
type policy struct {
	*manifest.Policy
	inputOrder    int // index in the input
	targetRefs    []istio.Object
	alternatives  []dnf.Alternative
	disabledRules []string
	hasError      bool // an Error finding was reported
	dryRun        bool
	actionKey     string
	// targets lists the targets that the policy is certain to apply to,
	// regardless of the rest of the mesh.
	targets []manifest.Target
}

func newLinter(set *manifest.Set, o Options) *linter {
	l := &linter{
		set: set, separateExamples: o.SeparateExamples, severity: map[string]Severity{}, pathOptions: pathnorm.Base,
		reportedRules: map[string]bool{}, sampleCache: map[string]*requestSample{},
		policyGroups: map[policyGroupKey]*policyGroup{},
	}
	for _, r := range Rules() {
		if !slices.Contains(o.Disabled, r.ID) {
			l.severity[r.ID] = r.Severity
		}
	}
	if mode, err := manifest.ParseNormalization(set.PathNormalization()); err == nil {
		l.pathOptions = mode
	}
	byPolicy := map[int][]dnf.Alternative{}
	for _, a := range dnf.Expand(set.IstioPolicies()) {
		byPolicy[a.PolicyIndex] = append(byPolicy[a.PolicyIndex], a)
	}
	for i := range set.Policies {
		p := &policy{
			Policy: &set.Policies[i], inputOrder: i, targetRefs: manifest.TargetRefs(&set.Policies[i].Policy),
			alternatives: byPolicy[i],
		}
		// checkValidity reports invalid values.
		p.dryRun, _ = strconv.ParseBool(p.Annotations[istio.DryRun])
		p.actionKey, p.targets = actionKeyOf(p), proxypath.MinimalTargets(set, p.Namespace, p.Spec)
		for name := range strings.SplitSeq(p.Annotations[DisableAnnotation], ",") {
			if name = strings.TrimSpace(name); name != "" {
				p.disabledRules = append(p.disabledRules, name)
			}
		}
		l.policies = append(l.policies, p)
	}
	return l
}

// target returns the target for which parts of policies are compiled. Only its
// trust domains matter.
func (l *linter) target() istio.Target {
	return istio.Target{RootNamespace: l.set.RootNamespace(), TrustDomains: l.set.TrustDomains()}
}

// report adds a finding for field of p, with the lint rule's default severity.
// It returns false if the rule is disabled.
func (l *linter) report(p *policy, rule, field, text, hint string) bool {
	severity, on := l.severity[rule]
	return on && l.reportWithSeverity(severity, p, rule, field, text, hint)
}

// reportWithSeverity is like report but overrides the lint rule's default
// severity.
func (l *linter) reportWithSeverity(severity Severity, p *policy, rule, field, text, hint string) bool {
	if _, on := l.severity[rule]; !on || slices.Contains(p.disabledRules, rule) {
		return false
	}
	p.hasError = p.hasError || severity == Error
	l.reportedRules[rule+" "+p.name()] = true
	l.addFinding(p, Finding{
		Rule: rule, Severity: severity, Object: "AuthorizationPolicy " + p.name(), Field: field, Text: text, Hint: hint,
	})
	return true
}

// A locatable is an input object that can return the file position of its
// fields.
type locatable interface {
	PlaceToEdit(field string) manifest.Place
}

func (l *linter) addFinding(of locatable, f Finding) {
	l.findings, l.findingObjects = append(l.findings, f), append(l.findingObjects, of)
}

// reportAuthentication is like report but adds a finding for a
// RequestAuthentication.
func (l *linter) reportAuthentication(ra *manifest.RequestAuthentication, rule, field, text, hint string) {
	if severity, on := l.severity[rule]; on {
		l.addFinding(ra, Finding{
			Rule: rule, Severity: severity, Object: "RequestAuthentication " + ra.Namespace + "/" + ra.Name,
			Field: field, Text: text, Hint: hint,
		})
	}
}

// locateFindings sets the file position of every finding. It processes the
// findings grouped by object, because each object has to be parsed again to
// find its line numbers.
func (l *linter) locateFindings() {
	order := make([]int, len(l.findings))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int {
		return strings.Compare(l.findings[a].Object, l.findings[b].Object)
	})
	for _, i := range order {
		l.findings[i].Place = l.findingObjects[i].PlaceToEdit(l.findings[i].Field)
	}
}

func (p *policy) name() string { return p.Namespace + "/" + p.Name }

func (p *policy) action() securityv1beta1.AuthorizationPolicy_Action { return p.Spec.GetAction() }

func (p *policy) isAllow() bool { return p.action() == securityv1beta1.AuthorizationPolicy_ALLOW }

func (p *policy) isDeny() bool { return p.action() == securityv1beta1.AuthorizationPolicy_DENY }

// consequence returns a message fragment that describes the effect of a rule of
// p that never matches.
func (p *policy) consequence() string {
	if p.isAllow() {
		return "so it allows nothing"
	}
	if p.isDeny() {
		return "so it denies nothing"
	}
	return "so it has no effect"
}

// constraints returns the constraints of all rules of p, each listed once. The
// last result is cached because consecutive calls are usually for the same
// policy.
func (l *linter) constraints(p *policy) []dnf.Constraint {
	if l.cachedPolicy == p {
		return l.cachedConstraints
	}
	var out []dnf.Constraint
	for i, r := range p.Spec.GetRules() {
		at := fmt.Sprintf("spec.rules[%d]", i)
		for j, from := range r.GetFrom() {
			out = append(out, dnf.SourceConstraints(fmt.Sprintf("%s.from[%d].source", at, j), from.GetSource())...)
		}
		for j, to := range r.GetTo() {
			out = append(out, dnf.OperationConstraints(fmt.Sprintf("%s.to[%d].operation", at, j), to.GetOperation())...)
		}
		out = append(out, dnf.ConditionConstraints(at, r.GetWhen())...)
	}
	l.cachedPolicy, l.cachedConstraints = p, out
	return out
}

// forEachValue calls f with each value of t, the value's field path, and
// whether the value is negated.
func forEachValue(t dnf.Constraint, f func(value, field string, not bool)) {
	for i, v := range t.Values {
		f(v, fmt.Sprintf("%s[%d]", t.Field, i), false)
	}
	for i, v := range t.NotValues {
		f(v, fmt.Sprintf("%s[%d]", t.NotField, i), true)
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
