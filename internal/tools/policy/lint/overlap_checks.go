package lint

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file reports values and fields of one policy that overlap.

// checkCancelingExceptions reports alternatives of p that differ only in what one
// field excludes. A request only has to match one, so each undoes the other's exception.
func (l *linter) checkCancelingExceptions(p *lintedPolicy) {
	first := map[string]valueList{}
	reported := map[string]Severity{} // by the path of the first field
	for _, r := range p.expandedRules {
		for i := range r.Constraints {
			t := &r.Constraints[i]
			if len(t.NotValues) == 0 {
				continue
			}
			rest := r
			rest.Constraints = slices.Clone(r.Constraints)
			rest.Constraints[i].NotValues = nil
			key := t.Name + rest.DeduplicationKey()
			own := exclusionsOf(&r, t)
			other, found := first[key]
			if !found {
				first[key] = own
				continue
			}
			earlier := reported[other.field.FieldPath]
			if earlier == Warning {
				continue
			}
			theirs, theirsIsEvident := l.prover().findUndoneException(other, own)
			ours, oursIsEvident := l.prover().findUndoneException(own, other)
			severity := Info
			if theirsIsEvident && oursIsEvident {
				severity = Warning
			}
			if theirs == "" || ours == "" || severity == earlier {
				continue
			}
			reported[other.field.FieldPath] = severity
			l.reportWithSeverity(severity, p, findingid.ExceptionsCancelOut, t.NotValuesPath,
				fmt.Sprintf("this field and %s are in separate alternatives, and a request only has to match one, so neither %q nor %q is excluded",
					strings.TrimPrefix(other.field.NotValuesPath, "spec."), theirs, ours),
				"to exclude both, put all of the exceptions in one list"+p.narrowingCaveat())
		}
	}
}

// findUndoneException returns a value in exceptions that no request can have
// together with one in others, or "" if there is none. It prefers an evident one.
func (c *prover) findUndoneException(exceptions, others valueList) (value string, isEvident bool) {
	for _, v := range exceptions.values {
		one := exceptions.only(v)
		if !c.valuesAreDisjoint(one, others) {
			continue
		}
		if c.looksDisjoint(one, others) {
			return v, true
		}
		if value == "" && c.canMatchValues(one) {
			value = v
		}
	}
	return value, false
}

// checkUnmatchableRules adds a finding for each combination of "from" and "to"
// entries in the rules of p that no request can match.
func (l *linter) checkUnmatchableRules(p *lintedPolicy) {
	for i := range p.expandedRules {
		r := &p.expandedRules[i]
		rule := policyRule{p, r.RuleIndex}
		c := l.prover()
		severity := Error
		found := c.findEvidentContradiction(r)
		if found == nil {
			severity = Info
			found = c.findOtherContradiction(r, rule)
		}
		if found == nil {
			continue
		}
		// The rule's other alternatives may match, and a DENY rule matches TCP
		// connections without its HTTP conditions.
		hint := "correct the conflicting conditions; do not remove the whole rule, because it may still match other requests or TCP connections"
		if c.rulesCover(nil, rule, p.reach) {
			hint = "correct the conflicting conditions, or " + p.removeRuleHint()
		}
		effect := p.unmatchableEffect()
		mayWidenAtZtunnel := p.isDeny() && len(p.reach.ztunnelReleases) > 0 && found.involves("trustDomains")
		if mayWidenAtZtunnel {
			effect += ", except at ztunnel, for which istiod may drop trustDomains"
		}
		l.reportWithSeverity(severity, p, findingid.MatchesNothing, found.fieldPath(),
			fmt.Sprintf("%s: %s, %s", r.LocationInPolicy(), found, effect), hint)
	}
}

// A conflict is a pair of value lists in one rule that no request may satisfy
// together.
type conflict struct {
	required, other valueList
	otherIsExcluded bool // other is a negative field, such as notPaths
}

// possibleConflicts returns the pairs of value lists in r that restrict the same
// value of a request.
func possibleConflicts(r *dnf.ExpandedRule) []conflict {
	var all []conflict
	for i := range r.Constraints {
		t := &r.Constraints[i]
		if len(t.Values) == 0 {
			continue
		}
		for j := range r.Constraints {
			o := &r.Constraints[j]
			isSameValue := i == j || (o.Attribute == t.Attribute && isSingleValuedAttribute(t.Attribute))
			if isSameValue && len(o.NotValues) > 0 {
				all = append(all, conflict{valuesOf(r, t), exclusionsOf(r, o), true})
			}
			if isSameValue && j > i && len(o.Values) > 0 {
				all = append(all, conflict{valuesOf(r, t), valuesOf(r, o), false})
			}
		}
	}
	return all
}

// findEvidentContradiction returns an evident reason why no request matches r, or
// nil if it finds none.
func (c *prover) findEvidentContradiction(r *dnf.ExpandedRule) *conflict {
	for _, k := range possibleConflicts(r) {
		if c.conflictLooksReal(k) && c.conflictIsReal(k) {
			return &k
		}
	}
	return nil
}

// findOtherContradiction is like findEvidentContradiction, but needs only a proof.
// r is an alternative of rule. If istiod rejects rule, its error explains more.
func (c *prover) findOtherContradiction(r *dnf.ExpandedRule, rule policyRule) *conflict {
	for _, k := range possibleConflicts(r) {
		if !c.conflictIsReal(k) || c.matchesRule(rule, c.overHTTP()) == unprovable {
			continue
		}
		if c.canMatchValues(k.required) && c.canMatchValues(k.other) {
			return &k
		}
	}
	return nil
}

func (c *prover) conflictLooksReal(k conflict) bool {
	if k.otherIsExcluded {
		return c.looksCovered(k.required, k.other)
	}
	return c.looksDisjoint(k.required, k.other) || c.looksDisjoint(k.other, k.required)
}

func (c *prover) conflictIsReal(k conflict) bool {
	if k.otherIsExcluded {
		return c.valuesCover(k.other, k.required)
	}
	return c.valuesAreDisjoint(k.required, k.other)
}

// involves reports whether one of the two lists belongs to the named field.
func (k *conflict) involves(name string) bool {
	return k.required.field.Name == name || k.other.field.Name == name
}

func (k *conflict) fieldPath() string {
	if k.otherIsExcluded {
		return k.other.field.NotValuesPath
	}
	return k.other.field.FieldPath
}

func (k *conflict) String() string {
	required := fmt.Sprintf("%s (%s)", k.required.field.Name, quoteList(k.required.values))
	if k.otherIsExcluded {
		path := k.fieldPath()
		return fmt.Sprintf("every value of %s is excluded by %s", required, path[strings.LastIndexByte(path, '.')+1:])
	}
	return fmt.Sprintf("no client matches both %s and %s (%s)", required, k.other.field.Name, quoteList(k.other.values))
}

// checkDuplicateValues reports each value of list that is redundant, because
// another one already matches everything that it matches. field is the path of list.
func (l *linter) checkDuplicateValues(p *lintedPolicy, list valueList, field string) {
	values := list.values
	if len(values) < 2 {
		return
	}
	attribute := list.field.Attribute
	mayLackAliases := canonicalFieldName(list.field) == "principals" &&
		!allMatch(p.reach.ztunnelReleases, istio.Version.ExpandsAliasesAtZtunnel)
	covers := func(wide, narrow string) bool {
		if wide == narrow {
			return true
		}
		if p.reach.ztunnelReleases != nil && differsAtZtunnel(list.field.With([]string{wide}, nil)) {
			return false
		}
		if mayLackAliases && isInOtherDomain(wide, narrow) {
			return false
		}
		c := l.prover()
		return c.valuesCover(list.only(wide), list.only(narrow)) && c.canMatchValues(list.only(narrow))
	}
	var index patternIndex
	places := map[valueKey][]int{}
	for i, v := range values {
		if own, ok := index.addPolicyValue(attribute, v); ok {
			places[own] = append(places[own], i)
		}
	}
	// isReportedInstead reports whether the value at j is a later equivalent of
	// the one at i, and the index finds that too.
	isReportedInstead := func(j, i int) bool {
		if j < i {
			return false
		}
		isOffered := false
		index.eachCandidate(attribute, values[j], func(k valueKey) {
			isOffered = isOffered || slices.Contains(places[k], i)
		})
		return isOffered && covers(values[i], values[j])
	}
	for i, v := range values {
		by := len(values) // index of the first value that covers v
		index.eachCandidate(attribute, v, func(k valueKey) {
			for _, j := range places[k] {
				if j >= by {
					break
				}
				if i != j && covers(values[j], v) && !isReportedInstead(j, i) {
					by = j
				}
			}
		})
		if by == len(values) {
			continue
		}
		text := fmt.Sprintf("%q is already covered by %q", v, values[by])
		if v == values[by] {
			text = fmt.Sprintf("%q is listed twice", v)
		}
		at := fmt.Sprintf("%s[%d]", field, i)
		reported := l.reportFinding(p, findingid.DuplicateValue, at, text, "check whether the value is needed")
		l.proposeEdit(reported, p, at)
	}
}
