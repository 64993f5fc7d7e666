package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// A RuleList holds the methods or the paths of an ALLOW rule that starts to allow some
// requests. An example shows only one of them, so a new client that may DELETE would look
// like one that may only GET.
type RuleList struct {
	Rule  authz.Source
	Field string // "methods" or "paths"
	// Values are from all "to" entries that the change concerns, so the rule may not
	// allow each method for each path.
	Values []string
}

// listedValues returns the distinct values that entries list for an attribute of the given
// kind. It omits a list that matches everything, which a [BroadRule] describes.
func listedValues(entries []dnf.ExpandedRule, kind dnf.AttributeKind) (all []string) {
	isWildcard := func(value string) bool { return matchesAll(kind, value) }
	seenFields := map[string]bool{} // a "to" entry recurs for each "from" entry
	seenValues := map[string]bool{}
	for i := range entries {
		for _, field := range entries[i].Constraints {
			if field.Attribute.Kind != kind || seenFields[field.FieldPath] {
				continue
			}
			seenFields[field.FieldPath] = true
			if slices.ContainsFunc(field.Values, isWildcard) {
				continue
			}
			for _, value := range field.Values {
				if !seenValues[value] {
					seenValues[value] = true
					all = append(all, value)
				}
			}
		}
	}
	return all
}

// addRuleList adds values to c.RuleLists, unless the example or c.Values shows them all.
func (c *DecisionChange) addRuleList(rule authz.Source, field string, values []string) {
	isShown := map[string]bool{}
	for _, edited := range c.Values {
		if edited.Field == field && edited.ChangeType == Added {
			for _, value := range edited.Values {
				isShown[value] = true
			}
		}
	}
	if len(values) > 1 && slices.ContainsFunc(values, func(value string) bool { return !isShown[value] }) {
		c.RuleLists = append(c.RuleLists, RuleList{Rule: rule, Field: field, Values: values})
	}
}
