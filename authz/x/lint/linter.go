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

// linter is one run of Check.
type linter struct {
	set             *manifest.Set
	policies        []*policy
	severity        map[string]Severity // of the rules that are on
	pathOptions     pathnorm.Options
	findings        []Finding
	findingObjects  []locatable // of the findings; their lines are looked up at the end
	policyGroups    map[policyGroupKey]*policyGroup
	gatewayAccounts map[string]bool // of gateways
	reportedRules   map[string]bool // rules by the object that they were reported of
	// companies are by the indexes of their policies; nil for one that cannot be searched.
	sampleCache       map[string]*requestSample
	searchCount       int // of companies, as far as maxHints
	proposedEdits     []proposedEdit
	enforcementOf     func(*istio.Policy) istio.Enforcement // asked by mesh
	cachedPolicy      *policy                               // the last one whose tests were asked for
	cachedConstraints []dnf.Constraint
	verifyingFix      bool // a fix, so that none is offered
	separateExamples  bool // Options.Several
}

// policy is a policy with what is known of it.
type policy struct {
	*manifest.Policy
	inputOrder    int // in the input
	targetRefs    []istio.Object
	alternatives  []dnf.Alternative
	disabledRules []string
	hasError      bool // an error was reported
	dryRun        bool
	actionKey     string
	targets       []manifest.Target // where it holds, whatever else the mesh has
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
		p.dryRun, _ = strconv.ParseBool(p.Annotations[istio.DryRun]) // anything else is reported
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

// target for compiling parts of policies: only the trust domains matter.
func (l *linter) target() istio.Target {
	return istio.Target{RootNamespace: l.set.RootNamespace(), TrustDomains: l.set.TrustDomains()}
}

// report adds a finding about a field of a policy.
func (l *linter) report(p *policy, rule, field, text, hint string) bool {
	severity, on := l.severity[rule]
	return on && l.reportWithSeverity(severity, p, rule, field, text, hint)
}

// reportAs is report with another severity than the rule's usual one.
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

// placed is an object of the input.
type locatable interface {
	PlaceToEdit(field string) manifest.Place
}

func (l *linter) addFinding(of locatable, f Finding) {
	l.findings, l.findingObjects = append(l.findings, f), append(l.findingObjects, of)
}

// reportOf is report for a RequestAuthentication.
func (l *linter) reportAuthentication(ra *manifest.RequestAuthentication, rule, field, text, hint string) {
	if severity, on := l.severity[rule]; on {
		l.addFinding(ra, Finding{
			Rule: rule, Severity: severity, Object: "RequestAuthentication " + ra.Namespace + "/" + ra.Name,
			Field: field, Text: text, Hint: hint,
		})
	}
}

// locate finds the lines of all findings, object by object, since each is read again for them.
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

// consequence says what comes of a rule that never matches.
func (p *policy) consequence() string {
	if p.isAllow() {
		return "so it allows nothing"
	}
	if p.isDeny() {
		return "so it denies nothing"
	}
	return "so it has no effect"
}

// tests are those of all rules of a policy, each once. They are kept for the next question, which is mostly about the same policy.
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

// each calls f for every value of a test with its field.
func forEachValue(t dnf.Constraint, f func(value, field string, not bool)) {
	for i, v := range t.Values {
		f(v, fmt.Sprintf("%s[%d]", t.Field, i), false)
	}
	for i, v := range t.NotValues {
		f(v, fmt.Sprintf("%s[%d]", t.NotField, i), true)
	}
}

// quoted joins values for a sentence.
func quoteList(values []string) string {
	var out []string
	for _, v := range values {
		out = append(out, fmt.Sprintf("%q", v))
	}
	return strings.Join(out, ", ")
}
