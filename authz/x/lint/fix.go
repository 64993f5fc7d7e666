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
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/witness"
)

// A fix is offered only after it was tried: made to a copy of the policy, of which the same questions are then asked. The finding has to be gone, no other may
// have come, and no request may be decided otherwise but for the value that was corrected. What cannot be tried is a hint.

// Edit is a fix as a change of the policy.
type Edit struct {
	// Field is the value or the rule that is changed, such as spec.rules[0].to[0].operation.paths[1].
	Field string `json:"field"`
	// Values stand in its place; none takes it away. To a list, of which no value is named, they are added.
	Values []string `json:"values"`
}

// String is what to write.
func (e *Edit) String() string {
	switch {
	case e.removesRule():
		return "remove the rule"
	case len(e.Values) == 0:
		return "remove it"
	}
	if !strings.HasSuffix(e.Field, "]") {
		return "add " + quoteList(e.Values)
	}
	return "replace with " + strings.Join(e.Values, " and ")
}

func (e *Edit) removesRule() bool { return len(e.Values) == 0 && strings.Count(e.Field, ".") == 1 }

// offered is an edit that may become the fix of a finding.
type proposedEdit struct {
	findingIndex int // index
	policy       *policy
	Edit
}

// maxTried bounds the fixes that are tried, at a millisecond each: nobody reads more. The findings after them have hints.
const maxVerifiedFixes = 2000

// offer proposes an edit for the finding that was reported last, if it was.
func (l *linter) proposeEdit(reported bool, p *policy, field string, values ...string) {
	if reported && !l.verifyingFix {
		l.proposedEdits = append(l.proposedEdits, proposedEdit{len(l.findings) - 1, p, Edit{field, values}})
	}
}

// fixes tries what was proposed.
func (l *linter) verifyFixes() {
	type place struct {
		p    *policy
		rule int
	}
	was := map[place]map[string]int{}
	for i := range l.proposedEdits[:min(len(l.proposedEdits), maxVerifiedFixes)] {
		o := &l.proposedEdits[i]
		rule, ok := parseRuleIndex(o.Field)
		if !ok {
			continue
		}
		f := &l.findings[o.findingIndex]
		if o.removesRule() {
			ok = (len(o.policy.Spec.GetRules()) > 1 || o.policy.isAllow()) && l.isRuleRedundant(o, rule)
		} else {
			at := place{o.policy, rule}
			before := isolateRule(o.policy.Spec, rule)
			if was[at] == nil {
				was[at] = l.countFindingsInIsolation(o.policy, before)
			}
			lone := Edit{strings.Replace(o.Field, strconv.Itoa(rule), "0", 1), o.Values}
			after := lone.apply(before)
			ok = after != nil && resolvesFinding(f.Rule, was[at], l.countFindingsInIsolation(o.policy, after)) &&
				l.changesOnlyEditedValue(o, before, after)
		}
		if ok {
			f.Fix, f.Hint, f.Edit = o.String(), "", &o.Edit
		}
	}
}

// cures compares the findings of a policy by rule before and after an edit.
func resolvesFinding(rule string, before, after map[string]int) bool {
	for other, n := range after {
		if n > before[other] {
			return false
		}
	}
	return after[rule] < before[rule]
}

// alone counts what is found of a policy by itself, by rule. Notes do not count, but for the rules whose findings are notes.
func (l *linter) countFindingsInIsolation(p *policy, spec *securityv1beta1.AuthorizationPolicy) map[string]int {
	object, as := *p.Policy, *p
	object.Spec = spec
	as.Policy, as.hasError = &object, false
	as.alternatives = dnf.Expand([]istio.Policy{object.Policy})
	one := *l
	one.verifyingFix, one.findingObjects = true, nil
	one.policies, one.findings, one.reportedRules = []*policy{&as}, nil, map[string]bool{}
	one.checkValues()
	one.checkStructure()
	one.checkServices(&as)
	if e := l.enforcementOf(&object.Policy); l.enforcementOf != nil {
		one.checkZtunnelTrustDomain(&as, &e)
	}
	one.checkValidity()
	out := map[string]int{}
	for _, f := range one.findings {
		if f.Severity != Info || f.Rule == "duplicate-value" {
			out[f.Rule]++
		}
	}
	return out
}

// onlyThat asks the evaluator about the rule before and after: what is decided otherwise has to have the value that was corrected, and if a value or a rule was
// taken away, nothing may be.
func (l *linter) changesOnlyEditedValue(o *proposedEdit, before, after *securityv1beta1.AuthorizationPolicy) bool {
	if len(o.Values) > 0 && strings.HasSuffix(o.Field, "]") { // what else is wrong beside the value does not count
		lone := Edit{o.Field, o.Values}
		before, lone.Field = isolateValue(o.policy.Spec, o.Field)
		after = lone.apply(before)
	}
	target := l.target()
	object := istio.Object{Kind: "Service", Namespace: o.policy.Namespace, Name: "any"}
	target.Objects = []istio.Object{object}
	var chains [2]authz.Chain
	var both []istio.Policy
	for i, s := range []*securityv1beta1.AuthorizationPolicy{before, after} {
		p := o.policy.Policy.Policy
		p.Spec = retargetToService(s, object.Name)
		chain, err := compileChain(p, target)
		if err != nil && i == 0 { // istiod refuses it, so that nobody was enforcing it
			p.Spec = retargetToService(&securityv1beta1.AuthorizationPolicy{
				Action: s.GetAction(), ActionDetail: s.GetActionDetail(),
				Rules: []*securityv1beta1.Rule{neverMatchingRule},
			}, object.Name)
			chain, err = compileChain(p, target)
		}
		if err != nil {
			return false
		}
		both, chains[i] = append(both, p), chain
	}
	old, corrected, ok := l.valueMatchers(o)
	if !ok {
		return false
	}
	found, err := witness.Generate(both, witness.Options{
		Target: target, PathOptions: l.pathOptions, Limit: quickSampleSize * 5,
	})
	if err != nil {
		return false
	}
	for i := range found.Queries {
		r, err := found.Queries[i].Request(l.pathOptions)
		if err != nil {
			continue
		}
		if chains[0].Decide(r).Allowed != chains[1].Decide(r).Allowed && old.Match(r) == corrected.Match(r) {
			return false
		}
	}
	return true
}

func compileChain(p istio.Policy, t istio.Target) (authz.Chain, error) {
	rules, err := istio.Compile([]istio.Policy{p}, t)
	if err != nil {
		return nil, err
	}
	return rules.Chain()
}

// nobody is a rule that matches no request.
var neverMatchingRule = &securityv1beta1.Rule{
	From: []*securityv1beta1.Rule_From{
		{Source: &securityv1beta1.Source{Principals: []string{"nobody.invalid/ns/nobody/sa/nobody"}}},
	},
}

// changesNothing asks whether a rule makes any difference beside the policies that count with its own.
func (l *linter) isRuleRedundant(o *proposedEdit, rule int) bool {
	members := l.peerPolicies(o.policy)
	if members == nil {
		return false
	}
	c := l.sampleRequests(members, quickSampleSize*5)
	if c == nil {
		return false
	}
	matters, _ := c.findExclusiveMatch(o.policy, rule, func(*policy, int) bool { return false })
	return !matters
}

// valueMatchers ask for the value that is corrected, and for what stands in its place.
func (l *linter) valueMatchers(o *proposedEdit) (old, corrected dnf.Matcher, ok bool) {
	list, at := cutIndex(o.Field)
	for _, t := range l.constraints(o.policy) {
		values := t.Values
		if t.NotField == list {
			values = t.NotValues
		} else if t.Field != list {
			continue
		}
		if at >= len(values) {
			return old, corrected, false
		}
		var err error
		with := o.Values
		if t.Values, t.NotValues = values[at:at+1], nil; o.Field == list {
			t.Values, with = values, slices.Concat(values, with)
		}
		if old, err = dnf.Compile([]dnf.Constraint{t}, o.policy.Namespace, l.target()); err != nil {
			old = dnf.Matcher{} // istiod refuses it
		}
		if len(with) == 0 {
			return old, old, true // nothing may change
		}
		t.Values = with
		corrected, err = dnf.Compile([]dnf.Constraint{t}, o.policy.Namespace, l.target())
		return old, corrected, err == nil
	}
	return old, corrected, false
}

// forService makes a policy one for a Service, where everything that it says is enforced.
func retargetToService(s *securityv1beta1.AuthorizationPolicy, name string) *securityv1beta1.AuthorizationPolicy {
	return &securityv1beta1.AuthorizationPolicy{
		Action: s.GetAction(), ActionDetail: s.GetActionDetail(), Rules: s.GetRules(), TargetRefs: serviceRefs(name),
	}
}

func serviceRefs(name string) []*typev1beta1.PolicyTargetReference {
	return []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: name}}
}

// ruleOf reads the index of the rule in which a field is.
func parseRuleIndex(field string) (int, bool) {
	rest, ok := strings.CutPrefix(field, "spec.rules[")
	text, _, closed := strings.Cut(rest, "]")
	i, err := strconv.Atoi(text)
	return i, ok && closed && err == nil
}

// onlyRule leaves one rule of a policy.
func isolateRule(s *securityv1beta1.AuthorizationPolicy, i int) *securityv1beta1.AuthorizationPolicy {
	return &securityv1beta1.AuthorizationPolicy{
		Selector: s.GetSelector(), TargetRefs: s.GetTargetRefs(), TargetRef: s.GetTargetRef(), Action: s.GetAction(),
		ActionDetail: s.GetActionDetail(), Rules: s.GetRules()[i : i+1],
	}
}

// onlyValue leaves of each list on the way to a value the one entry, and returns where the value then is.
func isolateValue(s *securityv1beta1.AuthorizationPolicy, field string) (*securityv1beta1.AuthorizationPolicy, string) {
	out := proto.CloneOf(s)
	m := out.ProtoReflect()
	steps := strings.Split(strings.TrimPrefix(field, "spec."), ".")
	for i, step := range steps {
		name, at := cutIndex(step)
		f := m.Descriptor().Fields().ByJSONName(name)
		if !f.IsList() {
			m = m.Mutable(f).Message()
			continue
		}
		list := m.Mutable(f).List()
		if name != "when" { // all conditions have to hold
			list.Set(0, list.Get(at))
			list.Truncate(1)
			steps[i], at = name+"[0]", 0
		}
		if i < len(steps)-1 {
			m = list.Get(at).Message()
		}
	}
	return out, "spec." + strings.Join(steps, ".")
}

// cutIndex takes the last index off a field.
func cutIndex(field string) (list string, at int) {
	i := strings.LastIndexByte(field, '[')
	at, err := strconv.Atoi(strings.TrimSuffix(field[i+1:], "]"))
	if err != nil {
		return field, 0
	}
	return field[:i], at
}

// apply makes the edit to a copy; nil if there is no such field.
func (e *Edit) apply(spec *securityv1beta1.AuthorizationPolicy) *securityv1beta1.AuthorizationPolicy {
	out := proto.CloneOf(spec)
	out.Selector = spec.GetSelector() // not a copy, which may select others: istio.SelectsNobody
	m := out.ProtoReflect()
	steps := strings.Split(strings.TrimPrefix(e.Field, "spec."), ".")
	for i, step := range steps {
		name, at := cutIndex(step)
		field := m.Descriptor().Fields().ByJSONName(name)
		switch {
		case field == nil:
			return nil
		case !field.IsList():
			m = m.Mutable(field).Message()
			continue
		}
		list := m.Mutable(field).List()
		if name == step { // the whole list
			for _, v := range e.Values {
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
		for _, v := range e.Values {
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
