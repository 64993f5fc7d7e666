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

// EditedValues are values that were added to or removed from a field of a policy.
type EditedValues struct {
	ChangeType string `json:"what"` // "added" or "removed"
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

// onlyIn returns the indexes of the items of own that others lack.
func onlyIn[T any](own, others []T, key func(T) string) (indexes []int) {
	count := map[string]int{}
	for _, item := range others {
		count[key(item)]++
	}
	for i, item := range own {
		k := key(item)
		count[k]--
		if count[k] < 0 {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// forEachEdited calls f with the index of each item of own that others lack, and
// with that of its other version, which is -1 if it is not evident. An item may have
// moved, so a subject that both versions have once counts more than the position.
func forEachEdited[T any](own, others []T, key, subject func(T) string, f func(i, j int)) {
	edited, versions := onlyIn(own, others, key), onlyIn(others, own, key)
	group := func(items []T, indexes []int) map[string][]int {
		bySubject := map[string][]int{}
		for _, i := range indexes {
			s := subject(items[i])
			bySubject[s] = append(bySubject[s], i)
		}
		return bySubject
	}
	here, there := group(own, edited), group(others, versions)
	isUnique := func(s string) bool { return s != "" && len(here[s]) == 1 && len(there[s]) == 1 }
	rest := slices.DeleteFunc(slices.Clone(versions), func(j int) bool { return isUnique(subject(others[j])) })
	for _, i := range edited {
		switch s := subject(own[i]); {
		case len(edited) != len(versions):
			f(i, -1)
		case isUnique(s):
			f(i, there[s][0])
		default:
			f(i, rest[0])
			rest = rest[1:]
		}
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

// listValueEdits returns the values of the rules own that the rules others lack.
// It takes rules and their entries to have moved, unless that implies more edits.
func listValueEdits(own, others []*securityv1beta1.Rule) []valueEdit {
	inPlace, moved := editsOfRules(own, others, 0), editsOfRules(own, others, 1)
	if len(inPlace) < len(moved) {
		return inPlace
	}
	return moved
}

// editsOfRules is like listValueEdits. It recognizes a rule or an entry that has
// moved by its first n fields.
func editsOfRules(own, others []*securityv1beta1.Rule, n int) (edits []valueEdit) {
	entryKey := func(entry []dnf.Constraint) (key string) {
		for _, c := range entry {
			key += fmt.Sprintf("%s%q%q", c.Name, c.Values, c.NotValues)
		}
		return key
	}
	entrySubject := func(entry []dnf.Constraint) string { return entryKey(entry[:min(len(entry), n)]) }
	ruleSubject := func(r *securityv1beta1.Rule) string {
		sections := ruleEntries([]*securityv1beta1.Rule{r}, 0)
		return entrySubject(slices.Concat(sections[:]...)[0]) // "when" always has an entry
	}
	otherIsEdited := onlyIn(others, own, (*securityv1beta1.Rule).String) != nil
	forEachEdited(own, others, (*securityv1beta1.Rule).String, ruleSubject, func(rule, otherRule int) {
		otherSections := ruleEntries(others, otherRule)
		for s, entries := range ruleEntries(own, rule) {
			forEachEdited(entries, otherSections[s], entryKey, entrySubject, func(i, j int) {
				var other []dnf.Constraint
				if j >= 0 {
					other = otherSections[s][j]
				}
				edits = append(edits, editsOfEntry(entries[i], other, otherIsEdited)...)
			})
		}
	})
	return edits
}

func editsOfEntry(entry, other []dnf.Constraint, mayHaveOther bool) (edits []valueEdit) {
	byName := map[string][]dnf.Constraint{} // conditions can repeat a key
	for _, o := range other {
		byName[o.Name] = append(byName[o.Name], o)
	}
	for i := range entry {
		c := &entry[i]
		var was dnf.Constraint
		if same := byName[c.Name]; len(same) > 0 {
			was = same[0]
			byName[c.Name] = same[1:]
		}
		for _, k := range onlyIn(c.Values, was.Values, strings.Clone) {
			edits = append(edits, valueEdit{in: c, values: c.Values[k : k+1]})
		}
		for _, k := range onlyIn(c.NotValues, was.NotValues, strings.Clone) {
			edits = append(edits, valueEdit{in: c, values: c.NotValues[k : k+1], negated: true})
		}
		if mayHaveOther && len(c.Values) > 0 && len(was.Values) == 0 {
			edits = append(edits, valueEdit{in: c, values: c.Values, wholeField: true})
		}
	}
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
}

// run names the values of own's policies that those of other lack. sign is 1 if own
// is the new version, and -1 otherwise.
func (s *valueSearch) run(own, other *evaluator, sign int) error {
	key := func(p *istio.Policy) string {
		return fmt.Sprint(p.Namespace, "/", p.Name, "/", p.Spec.GetAction(), p.Spec.GetProvider(), manifest.IsDryRun(p))
	}
	otherRules := map[string][]*securityv1beta1.Rule{}
	for _, p := range other.enforcedPolicies {
		otherRules[key(&p)] = p.Spec.GetRules()
	}
	for _, p := range own.enforcedPolicies {
		edits := listValueEdits(p.Spec.GetRules(), otherRules[key(&p)])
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
				s.name(e, sign, pair, &q)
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
func (s *valueSearch) name(e *valueEdit, sign int, pair [2]AuthzOutcome, q *query.Query) {
	if _, known := s.index[pair]; !known {
		s.addChange(s.index, pair, false, q)
	}
	c := &s.Changes[s.index[pair]]
	list := EditedValues{ChangeType: "added", Field: e.field()}
	if sign < 0 {
		list.ChangeType = "removed"
	}
	i := slices.IndexFunc(c.Values, func(v EditedValues) bool {
		return v.ChangeType == list.ChangeType && v.Field == list.Field
	})
	if i < 0 {
		i = len(c.Values)
		c.Values = append(c.Values, list)
		c.sampleRequests = append(c.sampleRequests, *q)
	}
	for _, value := range e.values {
		if key := fmt.Sprintln(s.index[pair], i, value); !s.named[key] {
			s.named[key] = true
			c.Values[i].Values = append(c.Values[i].Values, value)
		}
	}
}
