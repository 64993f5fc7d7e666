package lint

import (
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// A fix is offered only after it has been verified by applying it to a copy of
// the policy and linting the copy. The finding must disappear, no new finding
// may appear, and decisions may change only for requests that involve the
// corrected value. A suggestion that cannot be verified is reported as a hint.

// A PolicyEdit is a machine-readable change to a policy that fixes a finding.
type PolicyEdit struct {
	// FieldPath is the path of the value or rule to change, such as
	// spec.rules[0].to[0].operation.paths[1].
	FieldPath string `json:"field"`
	// ReplacementValues replace the value at FieldPath. If ReplacementValues is empty, the
	// value or rule is removed. If FieldPath names a list without an index, ReplacementValues
	// are appended to the list.
	ReplacementValues []string `json:"values"`
}

// String describes the edit as an instruction to the user.
func (e *PolicyEdit) String() string {
	switch {
	case e.removesRule():
		return "remove the rule"
	case len(e.ReplacementValues) == 0:
		return "remove it"
	}
	if !strings.HasSuffix(e.FieldPath, "]") {
		return "add " + quoteList(e.ReplacementValues)
	}
	return "replace with " + strings.Join(e.ReplacementValues, " and ")
}

func (e *PolicyEdit) removesRule() bool {
	return len(e.ReplacementValues) == 0 && strings.Count(e.FieldPath, ".") == 1
}

// An unverifiedPolicyFix is an edit that becomes the fix of a finding if it
// passes verification.
type unverifiedPolicyFix struct {
	findingIndex int // index into linter.findings
	policy       *lintedPolicy
	PolicyEdit
}

// maxSuggestedFixesToVerify limits the number of edits that are verified. Each
// takes about a millisecond, and users do not read more than this. The
// remaining findings have only hints.
const maxSuggestedFixesToVerify = 2000

// proposeEdit records a candidate fix for the lint finding that was just added.
// The fix replaces the value at the path field in the policy p, such as
// spec.rules[0].to[0].operation.paths[1], with values.
//
// reported specifies whether the caller actually added a finding. If it is
// false, proposeEdit does nothing.
func (l *linter) proposeEdit(reported bool, p *lintedPolicy, field string, values ...string) {
	if reported && !l.verifyingFix {
		l.proposedEdits = append(l.proposedEdits,
			unverifiedPolicyFix{len(l.findings) - 1, p, PolicyEdit{field, values}})
	}
}

// attachFixes checks each candidate fix that proposeEdit recorded, up to
// maxSuggestedFixesToVerify. If a fix resolves its lint finding and has no side
// effects, the fix is stored in that finding to be shown to the user.
func (l *linter) attachFixes() {
	type place struct {
		p    *lintedPolicy
		rule int
	}
	was := map[place]map[string]int{}
	for i := range l.proposedEdits[:min(len(l.proposedEdits), maxSuggestedFixesToVerify)] {
		o := &l.proposedEdits[i]
		rule, ok := parseRuleIndex(o.FieldPath)
		if !ok {
			continue
		}
		f := &l.findings[o.findingIndex]
		// The removal of a rule is proposed only with a proof that it is redundant.
		if !o.removesRule() {
			at := place{o.policy, rule}
			before := copyPolicyWithSingleRule(o.policy.Spec, rule)
			if was[at] == nil {
				was[at] = l.countFindingsForPolicySpec(o.policy, before)
			}
			lone := PolicyEdit{strings.Replace(o.FieldPath, strconv.Itoa(rule), "0", 1), o.ReplacementValues}
			after := lone.apply(before)
			ok = after != nil &&
				editStrictlyReducesFindings(f.RuleID, was[at], l.countFindingsForPolicySpec(o.policy, after)) &&
				l.isSafeFix(o, before, after)
		}
		if ok {
			f.Fix = o.String()
			f.Hint = ""
			f.Edit = &o.PolicyEdit
		}
	}
}

// editStrictlyReducesFindings reports whether an edit reduced the number of
// findings for the given lint rule without adding findings for any rule. Both
// maps hold the number of findings per lint rule, one from before the edit and
// one from after it.
func editStrictlyReducesFindings(rule string, before, after map[string]int) bool {
	for other, n := range after {
		if n > before[other] {
			return false
		}
	}
	return after[rule] < before[rule]
}

// countFindingsForPolicySpec lints a copy of the policy p whose spec is
// replaced with spec, ignoring all other policies. It returns the number of
// findings for each lint rule ID. Findings of severity Info are not counted,
// except for the rule duplicate-value.
func (l *linter) countFindingsForPolicySpec(
	p *lintedPolicy, spec *securityv1beta1.AuthorizationPolicy,
) map[string]int {
	object, as := *p.Policy, *p
	object.Spec = spec
	as.Policy = &object
	as.hasErrorFinding = false
	as.expandedRules = dnf.ExpandRules([]istio.Policy{object.Policy})
	one := *l
	one.verifyingFix = true
	one.findingSources = nil
	one.policies = []*lintedPolicy{&as}
	one.findings = nil
	one.reportedPairs = map[string]bool{}
	one.checkValues()
	one.checkLayout()
	one.checkTargetedServicePorts(&as)
	enforcement := l.findPolicyEnforcers(&object.Policy)
	one.checkZtunnelTrustDomain(&as, &enforcement)
	one.checkIstiodAcceptsPolicies()
	out := map[string]int{}
	for _, f := range one.findings {
		if f.Severity != Info || f.RuleID == findingid.DuplicateValue {
			out[f.RuleID]++
		}
	}
	return out
}

// isSafeFix reports whether the suggested fix o changes only the decisions that
// it is meant to change. The solver compares the policy specs from before and
// after the edit. Every request whose decision changes must involve the corrected
// value. If the edit removes a value, no decision may change.
func (l *linter) isSafeFix(o *unverifiedPolicyFix, before, after *securityv1beta1.AuthorizationPolicy) bool {
	// Ignore errors in the values next to the edited one.
	if len(o.ReplacementValues) > 0 && strings.HasSuffix(o.FieldPath, "]") {
		lone := PolicyEdit{o.FieldPath, o.ReplacementValues}
		before, lone.FieldPath = prunePolicyToSingleValue(o.policy.Spec, o.FieldPath)
		after = lone.apply(before)
	}
	target := l.dummyProxy()
	object := istio.Object{Kind: "Service", Namespace: o.policy.Namespace, Name: "any"}
	target.Objects = []istio.Object{object}
	var chains [2]authz.Chain
	for i, s := range []*securityv1beta1.AuthorizationPolicy{before, after} {
		p := o.policy.Policy.Policy
		p.Spec = retargetToService(s, object.Name)
		chain, err := compileChain(p, target)
		// istiod rejects the original policy, so no proxy was enforcing it.
		if err != nil && i == 0 {
			p.Spec = retargetToService(&securityv1beta1.AuthorizationPolicy{
				Action:       s.GetAction(),
				ActionDetail: s.GetActionDetail(),
				Rules:        []*securityv1beta1.Rule{neverMatchingRule},
			}, object.Name)
			chain, err = compileChain(p, target)
		}
		if err != nil {
			return false
		}
		chains[i] = chain
	}
	old, corrected, ok := l.compileFix(o)
	if !ok {
		return false
	}
	s := solver.New(solver.Options{Paths: l.pathNormalization, Steps: proofSteps})
	var view solver.View
	differ := func(a, b solver.Formula) solver.Formula { return s.Or(s.And(a, -b), s.And(-a, b)) }
	changesDecision := differ(s.Gate(chains[0], view).Passes(), s.Gate(chains[1], view).Passes())
	involvesValue := differ(old.Formula(s, view), corrected.Formula(s, view))
	_, found := s.Solve(changesDecision, -involvesValue)
	return !found && s.Err() == nil
}

func compileChain(p istio.Policy, t istio.Target) (authz.Chain, error) {
	rules, err := istio.Compile([]istio.Policy{p}, t)
	if err != nil {
		return nil, err
	}
	return rules.Chain()
}

// neverMatchingRule is a rule that matches no request.
var neverMatchingRule = &securityv1beta1.Rule{
	From: []*securityv1beta1.Rule_From{
		{Source: &securityv1beta1.Source{Principals: []string{"nobody.invalid/ns/nobody/sa/nobody"}}},
	},
}

// compileFix compiles the policy value before and after the suggested fix o.
// Each returned matcher reports whether a request matches that version of the
// value. The result ok is false if the value cannot be found or compiled.
func (l *linter) compileFix(o *unverifiedPolicyFix) (old, corrected dnf.Matcher, ok bool) {
	list, at := cutTrailingIndex(o.FieldPath)
	for _, t := range l.constraints(o.policy) {
		values := t.Values
		if t.NotValuesPath == list {
			values = t.NotValues
		} else if t.FieldPath != list {
			continue
		}
		if at >= len(values) {
			return old, corrected, false
		}
		var err error
		with := o.ReplacementValues
		t.Values = values[at : at+1]
		t.NotValues = nil
		if o.FieldPath == list {
			t.Values = values
			with = slices.Concat(values, with)
		}
		old, err = dnf.CompileConstraints([]dnf.Constraint{t}, o.policy.Namespace, l.dummyProxy())
		if err != nil {
			old = dnf.Matcher{} // istiod rejects the old value
		}
		if len(with) == 0 {
			return old, old, true // no decision may change
		}
		t.Values = with
		corrected, err = dnf.CompileConstraints([]dnf.Constraint{t}, o.policy.Namespace, l.dummyProxy())
		return old, corrected, err == nil
	}
	return old, corrected, false
}

// retargetToService returns a copy of the policy spec s whose only target is
// the named Service. A policy on a Service is enforced by a waypoint, which
// supports all policy fields.
func retargetToService(s *securityv1beta1.AuthorizationPolicy, name string) *securityv1beta1.AuthorizationPolicy {
	return &securityv1beta1.AuthorizationPolicy{
		Action:       s.GetAction(),
		ActionDetail: s.GetActionDetail(),
		Rules:        s.GetRules(),
		TargetRefs:   serviceRefs(name),
	}
}

func serviceRefs(name string) []*typev1beta1.PolicyTargetReference {
	return []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: name}}
}

// parseRuleIndex returns the index of the rule that contains field.
func parseRuleIndex(field string) (int, bool) {
	rest, ok := strings.CutPrefix(field, "spec.rules[")
	text, _, closed := strings.Cut(rest, "]")
	i, err := strconv.Atoi(text)
	return i, ok && closed && err == nil
}

// copyPolicyWithSingleRule returns a shallow copy of s that contains only rule
// i.
func copyPolicyWithSingleRule(s *securityv1beta1.AuthorizationPolicy, i int) *securityv1beta1.AuthorizationPolicy {
	return &securityv1beta1.AuthorizationPolicy{
		Selector:     s.GetSelector(),
		TargetRefs:   s.GetTargetRefs(),
		TargetRef:    s.GetTargetRef(),
		Action:       s.GetAction(),
		ActionDetail: s.GetActionDetail(),
		Rules:        s.GetRules()[i : i+1],
	}
}

// prunePolicyToSingleValue returns a copy of the policy spec s in which each
// list along the path field has only the indexed element. For example,
// spec.rules[1].to[0].operation.paths[2] keeps only that rule, that "to"
// element and that path. All "when" conditions of the rule are kept, because
// all of them must match.
//
// The second result is the path of the remaining value in the copy.
func prunePolicyToSingleValue(
	s *securityv1beta1.AuthorizationPolicy, field string,
) (*securityv1beta1.AuthorizationPolicy, string) {
	out := proto.CloneOf(s)
	m := out.ProtoReflect()
	steps := strings.Split(strings.TrimPrefix(field, "spec."), ".")
	for i, step := range steps {
		name, at := cutTrailingIndex(step)
		f := m.Descriptor().Fields().ByJSONName(name)
		if !f.IsList() {
			m = m.Mutable(f).Message()
			continue
		}
		list := m.Mutable(f).List()
		if name != "when" { // keep conditions, since all must match
			list.Set(0, list.Get(at))
			list.Truncate(1)
			steps[i] = name + "[0]"
			at = 0
		}
		if i < len(steps)-1 {
			m = list.Get(at).Message()
		}
	}
	return out, "spec." + strings.Join(steps, ".")
}

// cutTrailingIndex splits a field path into the list and its final index. If
// the path does not end in an index, it returns field and 0.
func cutTrailingIndex(field string) (list string, at int) {
	i := strings.LastIndexByte(field, '[')
	at, err := strconv.Atoi(strings.TrimSuffix(field[i+1:], "]"))
	if err != nil {
		return field, 0
	}
	return field[:i], at
}

// apply returns a copy of spec with the edit applied. It returns nil if the
// field does not exist.
func (e *PolicyEdit) apply(spec *securityv1beta1.AuthorizationPolicy) *securityv1beta1.AuthorizationPolicy {
	out := proto.CloneOf(spec)
	// Keep the original selector, because a copy may select different pods. See
	// istio.SelectsNobody.
	out.Selector = spec.GetSelector()
	m := out.ProtoReflect()
	steps := strings.Split(strings.TrimPrefix(e.FieldPath, "spec."), ".")
	for i, step := range steps {
		name, at := cutTrailingIndex(step)
		field := m.Descriptor().Fields().ByJSONName(name)
		switch {
		case field == nil:
			return nil
		case !field.IsList():
			m = m.Mutable(field).Message()
			continue
		}
		list := m.Mutable(field).List()
		if name == step { // append to the list
			for _, v := range e.ReplacementValues {
				list.Append(protoreflect.ValueOfString(v))
			}
			return out
		}
		if at >= list.Len() {
			return nil
		}
		if i < len(steps)-1 {
			m = list.Get(at).Message()
			continue
		}
		var rest []protoreflect.Value
		for k := at + 1; k < list.Len(); k++ {
			rest = append(rest, list.Get(k))
		}
		list.Truncate(at)
		for _, v := range e.ReplacementValues {
			if !slices.ContainsFunc(rest, func(o protoreflect.Value) bool { return o.String() == v }) {
				list.Append(protoreflect.ValueOfString(v))
			}
		}
		for _, v := range rest {
			list.Append(v)
		}
	}
	return out
}
