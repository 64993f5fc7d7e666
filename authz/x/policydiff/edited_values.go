package policydiff

import (
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/witness"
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
	changeType string // see [EditedValues]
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

// ruleEntries returns the entries of the sections from, to and when of rule i.
func ruleEntries(rules []*securityv1beta1.Rule, i int) (sections [3][][]dnf.Constraint) {
	if i < 0 {
		return sections
	}
	at := fmt.Sprintf("spec.rules[%d]", i)
	for j, from := range rules[i].GetFrom() {
		sections[0] = append(sections[0], dnf.ExtractSourceConstraints(fmt.Sprintf("%s.from[%d].source", at, j), from.GetSource()))
	}
	for j, to := range rules[i].GetTo() {
		sections[1] = append(sections[1], dnf.ExtractOperationConstraints(fmt.Sprintf("%s.to[%d].operation", at, j), to.GetOperation()))
	}
	sections[2] = append(sections[2], dnf.WhenConstraints(at, rules[i].GetWhen()))
	return sections
}

// fieldsOf returns the fields of all entries of rules.
func fieldsOf(rules ...*securityv1beta1.Rule) (all []dnf.Constraint) {
	for i := range rules {
		for _, entries := range ruleEntries(rules, i) {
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
		otherSections := ruleEntries(others, otherRule)
		for s, entries := range ruleEntries(own, rule) {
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

// A valueSearch adds the edited values to the changes of a report.
type valueSearch struct {
	*Report
	was, is  *evaluator
	index    map[[2]AuthzOutcome]int // see [Report.addChange]
	searcher *witness.Searcher
	ports    servicePorts
	// vary returns a request with its variations for routes, tokens and clients.
	vary func(...query.Query) []query.Query
	// budget is the number of requests that may still be tried in vain.
	budget int
	named  map[string]bool

	settings     [2]editedSettings // of was and is
	constants    []string          // of the policies
	onlyPolicies *evaluator        // was with the new policies
}

// otherVersions returns the rules that each of own's policies has in other, under
// the same name or another one. The key is the result of policyKey.
func otherVersions(own, other *evaluator) map[string][]*securityv1beta1.Rule {
	rules := map[string][]*securityv1beta1.Rule{}
	for _, p := range other.enforcedPolicies {
		rules[policyKey(p)] = p.Spec.GetRules()
	}
	byEffect := func(ev, opposite *evaluator) map[string][]istio.Policy {
		groups := map[string][]istio.Policy{}
		for _, p := range ev.enforcedPolicies {
			if opposite.Manifests.Policy(p.Namespace, p.Name) == nil {
				groups[policyEffect(p)] = append(groups[policyEffect(p)], p)
			}
		}
		return groups
	}
	fields := func(p istio.Policy) []dnf.Constraint { return fieldsOf(p.Spec.GetRules()...) }
	deleted := byEffect(other, own)
	for effect, added := range byEffect(own, other) {
		forEachEdited(added, deleted[effect], policyKey, fields, func(i, j int) {
			if j >= 0 {
				key := policyKey(added[i])
				rules[key] = append(rules[key], deleted[effect][j].Spec.GetRules()...)
			}
		})
	}
	return rules
}

func policyEffect(p istio.Policy) string {
	return fmt.Sprint(p.Spec.GetAction(), p.Spec.GetProvider(), manifest.IsDryRun(&p))
}

func policyKey(p istio.Policy) string { return p.Namespace + "/" + p.Name + "/" + policyEffect(p) }

// run names the values of own's policies that those of other lack. sign is 1 if own
// is the new version, and -1 otherwise.
func (s *valueSearch) run(own, other *evaluator, sign int) error {
	otherRules := otherVersions(own, other)
	for _, p := range own.enforcedPolicies {
		rules, paired := otherRules[policyKey(p)]
		changeTypes := map[int]string{1: "added", -1: "removed"}
		if !paired && other.Manifests.Policy(p.Namespace, p.Name) != nil {
			changeTypes = map[int]string{1: "activated", -1: "deactivated"}
		}
		edits := listValueEdits(p.Spec.GetRules(), rules)
		if edits == nil || manifest.IsDryRun(&p) || p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_AUDIT {
			continue
		}
		byField := map[string][]*dnf.ExpandedRule{}
		for _, rule := range dnf.ExpandRules(s.ports.translatePolicies([]istio.Policy{p})) {
			for _, c := range rule.Constraints {
				byField[c.FieldPath] = append(byField[c.FieldPath], &rule)
			}
		}
		for _, e := range edits {
			e.changeType = changeTypes[sign]
			for _, rule := range byField[e.in.FieldPath] {
				found, err := s.nameIfEffective(&e, rule, sign)
				if err != nil {
					return err
				}
				if found || s.budget < 0 {
					break
				}
			}
		}
	}
	return nil
}

// nameIfEffective looks for a request whose decision e changes in rule, and adds e
// to that request's change. It reports whether there is one.
func (s *valueSearch) nameIfEffective(e *valueEdit, rule *dnf.ExpandedRule, sign int) (found bool, err error) {
	c := *e.in
	c.Values = e.values
	c.NotValues = nil
	if c.Attribute.Kind == dnf.Port && len(manifest.TargetRefs(rule.Policy())) == 0 {
		c.Values = s.ports.translate(c.Values)
	}
	if e.wholeField {
		c.Values, c.NotValues = c.NotValues, c.Values
	}
	at := slices.IndexFunc(rule.Constraints, func(o dnf.Constraint) bool { return o.FieldPath == c.FieldPath })
	region, err := s.searcher.Region(rule, at, c)
	if err != nil {
		return false, err
	}
	// A change in the other direction is due to another edit.
	opens := sign
	if (rule.Action() == securityv1beta1.AuthorizationPolicy_ALLOW) == (e.negated || e.wholeField) {
		opens = -sign
	}
	routes := slices.Concat(s.was.rules, s.is.rules)
	region.Find(func(seed query.Query) bool {
		requests := s.vary(seed)
		for _, q := range requests {
			if !arrivesIn(region, q, routes, 2) {
				continue
			}
			pair := [2]AuthzOutcome{s.was.authorizeRequest(&q), s.is.authorizeRequest(&q)}
			found = !pair[0].equivalent(pair[1]) && opens*(pair[1].permissiveness()-pair[0].permissiveness()) >= 0
			if found {
				s.name(EditedValues{e.changeType, e.field(), e.values}, pair, &q)
				return true
			}
		}
		s.budget -= len(requests)
		return s.budget < 0
	})
	return found, nil
}

// arrivesIn reports whether q is in region after at most hops of the routes.
func arrivesIn(region *witness.Region, q query.Query, routes []*mesh.Rule, hops int) bool {
	if region.Contains(&q) {
		return true
	}
	return hops > 0 && !q.IsTCPConnection && slices.ContainsFunc(routes, func(r *mesh.Rule) bool {
		return r.Matches(&q) && arrivesIn(region, r.Apply(q), routes, hops-1)
	})
}

// name adds the values of e to the change that q belongs to.
func (s *valueSearch) name(e EditedValues, pair [2]AuthzOutcome, q *query.Query) {
	if _, known := s.index[pair]; !known {
		s.addChange(s.index, pair, false, q)
	}
	c := &s.Changes[s.index[pair]]
	list := EditedValues{ChangeType: e.ChangeType, Field: e.Field}
	i := slices.IndexFunc(c.Values, func(v EditedValues) bool {
		return v.ChangeType == list.ChangeType && v.Field == list.Field
	})
	if i < 0 {
		i = len(c.Values)
		c.Values = append(c.Values, list)
		c.sampleRequests = append(c.sampleRequests, *q)
	}
	for _, value := range e.Values {
		if key := fmt.Sprintln(s.index[pair], i, value); !s.named[key] {
			s.named[key] = true
			c.Values[i].Values = append(c.Values[i].Values, value)
		}
	}
}
