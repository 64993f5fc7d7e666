package traffic

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// This file separates the conditions of a rule that a log can decide from the others.

// A ruleGroup holds the rules at a proxy that have the same effect and namespace.
type ruleGroup struct {
	known AttributeSet
	// seesWaypoint is true if the proxy's connections come from a waypoint.
	seesWaypoint bool
	finder       *ruleFinder // has the conditions on known attributes
	rules        []splitRule
}

// A splitRule is a rule in a [ruleGroup].
type splitRule struct {
	knownPart int // an index in the group's finder
	from, to  []splitEntry
	when      alternatives
}

// A splitEntry is one entry in the "from" or "to" list of a [splitRule].
type splitEntry struct {
	knownPart int
	openPart  alternatives
}

// openConditions returns the conditions under which a rule of g matches a request. matches
// is the result of g.finder for the request.
func (g *ruleGroup) openConditions(matches []int) (open alternatives) {
	isMatch := func(knownPart int) bool {
		_, found := slices.BinarySearch(matches, knownPart)
		return found
	}
	anyOf := func(entries []splitEntry) (all alternatives) {
		if len(entries) == 0 {
			return alternatives{always}
		}
		for _, entry := range entries {
			if isMatch(entry.knownPart) {
				all = append(all, entry.openPart...)
			}
		}
		return all.simplify()
	}
	for _, rule := range g.rules {
		if isMatch(rule.knownPart) {
			open = append(open, anyOf(rule.from).and(anyOf(rule.to)).and(rule.when)...)
		}
	}
	return open
}

func (g *ruleGroup) add(rule *securityv1beta1.Rule) {
	split := splitRule{knownPart: g.addKnownPart(rule), when: g.openPartOfWhen(rule.GetWhen())}
	// The only entry of a list matches whenever its rule does, which saves a search.
	for _, from := range rule.GetFrom() {
		entry := splitEntry{split.knownPart, g.openPartOfEntry(listFieldsOfRuleSource(from.GetSource()))}
		if len(rule.GetFrom()) > 1 {
			entry.knownPart = g.addKnownPart(&securityv1beta1.Rule{From: []*securityv1beta1.Rule_From{from}})
		}
		split.from = append(split.from, entry)
	}
	for _, to := range rule.GetTo() {
		entry := splitEntry{split.knownPart, g.openPartOfEntry(fieldsOfRuleOperation(to.GetOperation()))}
		if len(rule.GetTo()) > 1 {
			entry.knownPart = g.addKnownPart(&securityv1beta1.Rule{To: []*securityv1beta1.Rule_To{to}})
		}
		split.to = append(split.to, entry)
	}
	g.rules = append(g.rules, split)
}

func (g *ruleGroup) addKnownPart(rule *securityv1beta1.Rule) int {
	rule = proto.CloneOf(rule)
	remover := unloggedConditionRemover{loggedAttributes: g.known, assumeMatch: true}
	remover.removeFromRule(rule)
	return g.finder.add(rule)
}

func (g *ruleGroup) openPartOfEntry(fields []ruleFieldPointer) alternatives {
	open := alternatives{always}
	for _, field := range fields {
		if g.known&field.attributeToMatch == 0 {
			open = open.and(g.testOfValues(field.name, *field.values, strings.HasPrefix(field.name, "not")))
		}
	}
	return open
}

func (g *ruleGroup) openPartOfWhen(when []*securityv1beta1.Condition) alternatives {
	keyOf := func(c *securityv1beta1.Condition) string {
		if strings.HasPrefix(c.GetKey(), "request.headers[") {
			return strings.ToLower(c.GetKey())
		}
		return c.GetKey()
	}
	byKey := func(a, b *securityv1beta1.Condition) int { return cmp.Compare(keyOf(a), keyOf(b)) }

	open := alternatives{always}
	for _, c := range slices.SortedStableFunc(slices.Values(when), byKey) {
		if g.known&attributeForConditionKey(c.GetKey()) == 0 {
			open = open.and(g.testOfValues(keyOf(c), c.GetValues(), false))
			open = open.and(g.testOfValues(keyOf(c), c.GetNotValues(), true))
		}
	}
	return open
}

// testOfValues returns the test that the field or key with the given name makes.
func (g *ruleGroup) testOfValues(name string, values []string, isNegated bool) alternatives {
	if len(values) == 0 {
		return alternatives{always}
	}
	var listed alternatives
	for _, value := range sortedSet(values) {
		listed = append(listed, digest(name, g.qualify(name, value)))
	}
	if isNegated {
		return alternatives{digest("not", listed.collapse())}
	}
	return listed
}

// qualify adds to a value of the named field or key what else its meaning depends on.
func (g *ruleGroup) qualify(name, value string) string {
	switch name {
	case "principals", "notPrincipals", "source.principal", "trustDomains", "notTrustDomains", "source.trustDomain":
		return fmt.Sprint(value, " in ", sortedSet(g.finder.target.TrustDomains))
	case "serviceAccounts", "notServiceAccounts", "source.serviceAccount":
		if !strings.Contains(value, "/") {
			return g.finder.policy.Namespace + "/" + value
		}
	case "ipBlocks", "notIpBlocks", "source.ip":
		if g.seesWaypoint {
			return value + " of the waypoint"
		}
	}
	return value
}
