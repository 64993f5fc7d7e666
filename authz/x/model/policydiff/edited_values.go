package policydiff

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// One example cannot show everything that an edit changes. This file looks for a
// changed decision for each value that only one version of a policy has.

// EditedValues are values that were added to or removed from a field of a policy,
// a route or a RequestAuthentication.
type EditedValues struct {
	// ChangeType is "added" or "removed". It is "activated" or "deactivated" if the
	// policy exists on both sides, but its targets, its action or its dry run changed.
	ChangeType string `json:"what"`
	// Field is a field such as notPaths, or the key of a condition.
	Field  string   `json:"field"`
	Values []string `json:"values"`
}

func (v EditedValues) String() string {
	return v.ChangeType + " " + v.Field + ": " + strings.Join(v.Values, ", ")
}

// A valueEdit is a value that the other version of its policy lacks.
type valueEdit struct {
	in      *dnf.Constraint
	values  []string
	negated bool // the value is one of in.NotValues
	// wholeField is true if the other version does not restrict the field. The edit
	// then has all of its values, and concerns the requests that match none.
	wholeField bool
}

func (e *valueEdit) field() string {
	switch name := e.in.NotValuesPath[strings.LastIndexByte(e.in.NotValuesPath, '.')+1:]; {
	case !e.negated:
		return e.in.Name
	case name == "notValues":
		return "notValues of " + e.in.Name
	default:
		return name
	}
}

// A ruleSection holds the entries of from, to or when. The conditions form one entry.
type ruleSection = [][]dnf.Constraint

// ruleSections returns the sections of rule i, which are empty if i is negative.
func ruleSections(rules []*securityv1beta1.Rule, i int) []ruleSection {
	var from, to, when ruleSection
	if i >= 0 {
		at := fmt.Sprintf("spec.rules[%d]", i)
		for j, entry := range rules[i].GetFrom() {
			from = append(from, dnf.ExtractSourceConstraints(fmt.Sprintf("%s.from[%d].source", at, j), entry.GetSource()))
		}
		for j, entry := range rules[i].GetTo() {
			to = append(to, dnf.ExtractOperationConstraints(fmt.Sprintf("%s.to[%d].operation", at, j), entry.GetOperation()))
		}
		when = ruleSection{dnf.WhenConstraints(at, rules[i].GetWhen())}
	}
	return []ruleSection{from, to, when}
}

// fieldsOf returns the fields of all entries of rules.
func fieldsOf(rules ...*securityv1beta1.Rule) (all []dnf.Constraint) {
	for i := range rules {
		for _, entries := range ruleSections(rules, i) {
			all = append(all, slices.Concat(entries...)...)
		}
	}
	return all
}

func entryKey(entry []dnf.Constraint) (key string) {
	for _, c := range entry {
		key += fmt.Sprintf("%s%q%q", c.Name, c.Values, c.NotValues)
	}
	return key
}

// listValueEdits returns the values of the rules own that the rules others lack.
func listValueEdits(own, others []*securityv1beta1.Rule) (edits []valueEdit) {
	ruleFields := func(r *securityv1beta1.Rule) []dnf.Constraint { return fieldsOf(r) }
	versions := onlyIn(others, own, (*securityv1beta1.Rule).String)
	withField := map[fieldValue]int{} // how many of versions have it
	for _, j := range versions {
		for v := range weigh(fieldsOf(others[j])) {
			withField[v]++
		}
	}
	forEachEdited(own, others, (*securityv1beta1.Rule).String, ruleFields, func(rule, otherRule int) {
		// A new rule may be a part of one that was split.
		mayNarrow := func(field string) bool {
			return otherRule >= 0 || withField[fieldValue{field: field}] < len(versions)
		}
		otherSections := ruleSections(others, otherRule)
		for s, entries := range ruleSections(own, rule) {
			forEachEdited(entries, otherSections[s], entryKey, slices.Clone, func(i, j int) {
				var other []dnf.Constraint
				if j >= 0 {
					other = otherSections[s][j]
				}
				edits = append(edits, editsOfEntry(entries[i], other, mayNarrow)...)
			})
		}
	})
	return edits
}

func editsOfEntry(entry, other []dnf.Constraint, mayNarrow func(field string) bool) (edits []valueEdit) {
	// Conditions can repeat a key, so the name does not identify a field.
	own, others := slices.Collect(slices.Chunk(entry, 1)), slices.Collect(slices.Chunk(other, 1))
	forEachEdited(own, others, entryKey, slices.Clone, func(i, j int) {
		c := &entry[i]
		var was dnf.Constraint
		if j >= 0 && other[j].Name == c.Name {
			was = other[j]
		}
		for _, k := range onlyIn(c.Values, was.Values, strings.Clone) {
			edits = append(edits, valueEdit{in: c, values: c.Values[k : k+1]})
		}
		for _, k := range onlyIn(c.NotValues, was.NotValues, strings.Clone) {
			edits = append(edits, valueEdit{in: c, values: c.NotValues[k : k+1], negated: true})
		}
		if mayNarrow(c.Name) && len(c.Values) > 0 && len(was.Values) == 0 {
			edits = append(edits, valueEdit{in: c, values: c.Values, wholeField: true})
		}
	})
	return edits
}

// otherVersions returns the rules that each of own's policies has in other, under
// the same name or another one.
func otherVersions(own, other *evaluator) map[policyKey][]*securityv1beta1.Rule {
	rules := map[policyKey][]*securityv1beta1.Rule{}
	for _, p := range other.enforcedPolicies {
		rules[keyOf(p)] = p.Spec.GetRules()
	}
	byEffect := func(ev, opposite *evaluator) map[policyEffect][]istio.Policy {
		groups := map[policyEffect][]istio.Policy{}
		for _, p := range ev.enforcedPolicies {
			if opposite.Manifests.Policy(p.Namespace, p.Name) == nil {
				groups[effectOf(p)] = append(groups[effectOf(p)], p)
			}
		}
		return groups
	}
	fields := func(p istio.Policy) []dnf.Constraint { return fieldsOf(p.Spec.GetRules()...) }
	deleted := byEffect(other, own)
	for effect, added := range byEffect(own, other) {
		forEachEdited(added, deleted[effect], keyOf, fields, func(i, j int) {
			if j >= 0 {
				key := keyOf(added[i])
				rules[key] = append(rules[key], deleted[effect][j].Spec.GetRules()...)
			}
		})
	}
	return rules
}

// A policyEffect describes what a policy does with the requests that it matches.
type policyEffect struct {
	action   securityv1beta1.AuthorizationPolicy_Action
	provider string
	isDryRun bool
}

func effectOf(p istio.Policy) policyEffect {
	return policyEffect{p.Spec.GetAction(), p.Spec.GetProvider().GetName(), manifest.IsDryRun(&p)}
}

// A policyKey is equal for versions of a policy that differ only in their rules and targets.
type policyKey struct {
	policyName
	policyEffect
}

func keyOf(p istio.Policy) policyKey { return policyKey{nameOf(&p), effectOf(p)} }

// nameValues adds the edited values to the changes that they cause. Where the
// evaluator does not confirm an example, samples varies it.
func (pr *prover) nameValues(samples *sampler) {
	s := pr.solver
	for _, one := range pr.differing {
		for side, differences := range one.allowsMore.all() {
			// Rules of one kind share their other goals. Most edits without an
			// effect fail on the first of those, before any rule is tried.
			var kinds, rules []solver.Formula
			for i, d := range differences {
				rules = append(rules, d.Goals[0])
				isLastOfKind := i+1 == len(differences) || !isSameKind(d, differences[i+1])
				if isLastOfKind {
					kinds = append(kinds, s.And(d.Goals[1], s.Or(rules...), s.And(d.Goals[2:]...)))
					rules = nil
				}
			}
			one.changed.set(side, s.Or(kinds...))
		}
		pr.tryResourceValues(one, sideAfter)
		pr.tryResourceValues(one, sideBefore)
	}
	pr.nameValuesOf(sideAfter, Added, "activated", samples)
	pr.nameValuesOf(sideBefore, Removed, "deactivated", samples)
}

// nameValuesOf names the values in the policies of one side that the other lacks. They get
// the change type edited, or switched if their policy only starts or stops having this effect.
func (pr *prover) nameValuesOf(side side, edited, switched string, samples *sampler) {
	own, other := pr.evaluators().at(side), pr.evaluators().at(side.other())
	otherRules := otherVersions(own, other)
	for _, p := range own.enforcedPolicies {
		rules, paired := otherRules[keyOf(p)]
		changeType := edited
		if !paired && other.Manifests.Policy(p.Namespace, p.Name) != nil {
			changeType = switched
		}
		edits := listValueEdits(p.Spec.GetRules(), rules)
		decidesNothing := manifest.IsDryRun(&p) || p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT
		if edits == nil || decidesNothing {
			continue
		}
		byField := map[string][]*dnf.ExpandedRule{}
		for _, rule := range dnf.ExpandRules([]istio.Policy{p}) {
			for _, field := range rule.Constraints {
				byField[field.FieldPath] = append(byField[field.FieldPath], &rule)
			}
		}
		for _, e := range edits {
			for _, rule := range byField[e.in.FieldPath] {
				if q, ok := pr.findEffect(&e, rule, side, samples); ok {
					values := EditedValues{ChangeType: changeType, Field: e.field(), Values: e.values}
					pr.found.name(values, pr.outcomes(&q), &q)
					break
				}
			}
		}
	}
}

// region returns the constraints of rule, narrowed to the requests that e concerns.
func (e *valueEdit) region(rule *dnf.ExpandedRule, tcp bool) ([]dnf.Constraint, bool) {
	all, ok := rule.Enforced(tcp)
	all = slices.DeleteFunc(all, func(o dnf.Constraint) bool { return o.FieldPath == e.in.FieldPath })
	own := e.in.With(e.values, nil)
	if e.wholeField {
		own = e.in.With(nil, e.values)
	}
	return slices.Insert(all, 0, own), ok && (!tcp || !own.HTTPOnly)
}

// findEffect returns a request whose decision e changes in rule, or false if it finds none.
func (pr *prover) findEffect(e *valueEdit, rule *dnf.ExpandedRule, side side, samples *sampler) (query.Query, bool) {
	region, ok := e.region(rule, pr.settings.TCP)
	if !ok {
		return query.Query{}, false
	}
	// A change in the other direction is due to another edit.
	permissive := side
	allows := rule.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
	narrowsRule := e.negated || e.wholeField
	if allows == narrowsRule {
		permissive = side.other()
	}
	allowsMore := func(q query.Query) bool {
		pair := pr.outcomes(&q)
		isChanged := !pair.Before.equivalent(pair.After)
		return isChanged && pair.at(permissive).permissiveness() >= pair.at(permissive.other()).permissiveness()
	}
	for _, one := range pr.differing {
		for i, view := range one.cases.at(side).Views {
			proxy := &one.cases.at(side).Proxies[i]
			enforcesRule := proxy.Target.IsSelectedBy(rule.Policy().Namespace, rule.Policy().Spec)
			if !enforcesRule || one.allowsMore.at(permissive) == nil {
				continue
			}
			inRegion := pr.translator.formula(withAllAttributes(view), rule, region...)
			goals := []solver.Formula{inRegion, one.changed.at(permissive), one.when}
			q, ok := pr.solver.Solve(goals...)
			if !ok {
				continue
			}
			if allows && side == permissive {
				if better, ok := pr.avoidOtherRules(rule, side, view, q, goals); ok && allowsMore(better) {
					return better, true
				}
			}
			if allowsMore(q) {
				return q, true
			}
			variations := samples.vary(q)
			if j := slices.IndexFunc(variations, allowsMore); j >= 0 {
				return variations[j], true
			}
		}
	}
	return query.Query{}, false
}

// maxOverlappingRules limits the searches of avoidOtherRules. Few rules overlap in practice.
const maxOverlappingRules = 3

// avoidOtherRules returns a replacement for q if another ALLOW rule than rule decides it on
// the given side. The replacement also satisfies goals, and rule decides it. Without that, a
// client with full access could be listed below an earlier rule for GET.
func (pr *prover) avoidOtherRules(
	rule *dnf.ExpandedRule, side side, view solver.View, q query.Query, goals []solver.Formula,
) (_ query.Query, isReplaced bool) {
	ev := pr.evaluators().at(side)
	for avoided := 0; ; avoided++ {
		deciding := ev.authorizeRequest(&q).DecidingRule
		isSamePolicy := policyName{deciding.Namespace, deciding.Name} == nameOf(rule.Policy())
		if isSamePolicy && deciding.Rule == rule.RuleIndex {
			return q, avoided > 0
		}
		entries := ev.allowEntries(deciding)
		if entries == nil || avoided == maxOverlappingRules {
			return query.Query{}, false
		}
		for _, entry := range entries {
			goals = append(goals, -pr.translator.formula(view, &entry, entry.Constraints...))
		}
		var ok bool
		if q, ok = pr.solver.Solve(goals...); !ok {
			return query.Query{}, false
		}
	}
}

// withAllAttributes adds to v what its proxy cannot see. A value that a proxy cannot
// evaluate still changes decisions, because the proxy fails closed.
func withAllAttributes(v solver.View) solver.View {
	v.TCP = false
	v.Fixed = maps.Clone(v.Fixed)
	maps.DeleteFunc(v.Fixed, func(a solver.Attribute, value string) bool {
		return value == "" && (a == solver.Port || a == solver.SourceIP)
	})
	return v
}
