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
	set      *manifest.Set
	policies []*policy
	severity map[string]Severity // of the rules that are on
	paths    pathnorm.Options
	findings []Finding
	places   []placed // of the findings; their lines are looked up at the end
	peers    map[scope]*peers
	accounts map[string]bool // of gateways
	has      map[string]bool // rules by the object that they were reported of
	// companies are by the indexes of their policies; nil for one that cannot be searched.
	companies map[string]*company
	searches  int // of companies, as far as maxHints
	offers    []offered
	enforced  func(*istio.Policy) istio.Enforcement // asked by mesh
	asked     *policy                               // the last one whose tests were asked for
	asks      []dnf.Test
	trying    bool // a fix, so that none is offered
	several   bool // Options.Several
}

// policy is a policy with what is known of it.
type policy struct {
	*manifest.Policy
	place        int // in the input
	refs         []istio.Object
	alternatives []dnf.Alternative
	disabled     []string
	failed       bool // an error was reported
	dryRun       bool
	kind         string
	at           []manifest.Target // where it holds, whatever else the mesh has
}

func newLinter(set *manifest.Set, o Options) *linter {
	l := &linter{set: set, several: o.Several, severity: map[string]Severity{}, paths: pathnorm.Base, has: map[string]bool{}, companies: map[string]*company{}, peers: map[scope]*peers{}}
	for _, r := range Rules() {
		if !slices.Contains(o.Disabled, r.ID) {
			l.severity[r.ID] = r.Severity
		}
	}
	if mode, err := manifest.Normalization(set.PathNormalization()); err == nil {
		l.paths = mode
	}
	byPolicy := map[int][]dnf.Alternative{}
	for _, a := range dnf.Of(set.IstioPolicies()) {
		byPolicy[a.Policy] = append(byPolicy[a.Policy], a)
	}
	for i := range set.Policies {
		p := &policy{Policy: &set.Policies[i], place: i, refs: manifest.Refs(&set.Policies[i].Policy), alternatives: byPolicy[i]}
		p.dryRun, _ = strconv.ParseBool(p.Annotations[istio.DryRun]) // anything else is reported
		p.kind, p.at = kindOf(p), proxypath.Holds(set, p.Namespace, p.Spec)
		for name := range strings.SplitSeq(p.Annotations[DisableAnnotation], ",") {
			if name = strings.TrimSpace(name); name != "" {
				p.disabled = append(p.disabled, name)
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
	return on && l.reportAs(severity, p, rule, field, text, hint)
}

// reportAs is report with another severity than the rule's usual one.
func (l *linter) reportAs(severity Severity, p *policy, rule, field, text, hint string) bool {
	if _, on := l.severity[rule]; !on || slices.Contains(p.disabled, rule) {
		return false
	}
	p.failed = p.failed || severity == Error
	l.has[rule+" "+p.name()] = true
	l.add(p, Finding{Rule: rule, Severity: severity, Object: "AuthorizationPolicy " + p.name(), Field: field, Text: text, Hint: hint})
	return true
}

// placed is an object of the input.
type placed interface {
	ToChange(field string) manifest.Place
}

func (l *linter) add(of placed, f Finding) {
	l.findings, l.places = append(l.findings, f), append(l.places, of)
}

// reportOf is report for a RequestAuthentication.
func (l *linter) reportOf(ra *manifest.RequestAuthentication, rule, field, text, hint string) {
	if severity, on := l.severity[rule]; on {
		l.add(ra, Finding{Rule: rule, Severity: severity, Object: "RequestAuthentication " + ra.Namespace + "/" + ra.Name, Field: field, Text: text, Hint: hint})
	}
}

// locate finds the lines of all findings, object by object, since each is read again for them.
func (l *linter) locate() {
	order := make([]int, len(l.findings))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return strings.Compare(l.findings[a].Object, l.findings[b].Object) })
	for _, i := range order {
		l.findings[i].Place = l.places[i].ToChange(l.findings[i].Field)
	}
}

func (p *policy) name() string { return p.Namespace + "/" + p.Name }

func (p *policy) action() securityv1beta1.AuthorizationPolicy_Action { return p.Spec.GetAction() }

func (p *policy) allows() bool { return p.action() == securityv1beta1.AuthorizationPolicy_ALLOW }

func (p *policy) denies() bool { return p.action() == securityv1beta1.AuthorizationPolicy_DENY }

// consequence says what comes of a rule that never matches.
func (p *policy) consequence() string {
	if p.allows() {
		return "so it allows nothing"
	}
	if p.denies() {
		return "so it denies nothing"
	}
	return "so it has no effect"
}

// tests are those of all rules of a policy, each once. They are kept for the next question, which is mostly about the same policy.
func (l *linter) tests(p *policy) []dnf.Test {
	if l.asked == p {
		return l.asks
	}
	var out []dnf.Test
	for i, r := range p.Spec.GetRules() {
		at := fmt.Sprintf("spec.rules[%d]", i)
		for j, from := range r.GetFrom() {
			out = append(out, dnf.SourceTests(fmt.Sprintf("%s.from[%d].source", at, j), from.GetSource())...)
		}
		for j, to := range r.GetTo() {
			out = append(out, dnf.OperationTests(fmt.Sprintf("%s.to[%d].operation", at, j), to.GetOperation())...)
		}
		out = append(out, dnf.ConditionTests(at, r.GetWhen())...)
	}
	l.asked, l.asks = p, out
	return out
}

// each calls f for every value of a test with its field.
func each(t dnf.Test, f func(value, field string, not bool)) {
	for i, v := range t.Values {
		f(v, fmt.Sprintf("%s[%d]", t.Field, i), false)
	}
	for i, v := range t.Not {
		f(v, fmt.Sprintf("%s[%d]", t.NotField, i), true)
	}
}

// quoted joins values for a sentence.
func quoted(values []string) string {
	var out []string
	for _, v := range values {
		out = append(out, fmt.Sprintf("%q", v))
	}
	return strings.Join(out, ", ")
}
