package traffic

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// This file separates the conditions of a rule that a log can decide from the others. The
// others become texts, which are only compared. An empty text always holds.

// A ruleGroup holds the rules at a proxy that have the same effect and namespace.
type ruleGroup struct {
	known  AttributeSet
	finder *ruleFinder // has the conditions on known attributes
	rules  []splitRule
}

// A splitRule is a rule in a [ruleGroup].
type splitRule struct {
	knownPart int // an index in the group's finder
	from, to  []splitEntry
	when      []string // all must hold
}

// A splitEntry is one entry in the "from" or "to" list of a [splitRule].
type splitEntry struct {
	knownPart    int
	alternatives []string // one must hold
}

// openConditions returns the conditions under which a rule of g matches a request, of which
// one must hold. matches is the result of g.finder for the request.
//
// Each client of a rule gets a condition of its own, so it does not matter how the clients
// are divided among rules.
func (g *ruleGroup) openConditions(matches []int) (conditions []string) {
	alternativesOf := func(entries []splitEntry) (all []string) {
		for _, entry := range entries {
			if _, ok := slices.BinarySearch(matches, entry.knownPart); ok {
				all = append(all, entry.alternatives...)
			}
		}
		return simplifyAlternatives(all)
	}
	for _, rule := range g.rules {
		if _, ok := slices.BinarySearch(matches, rule.knownPart); !ok {
			continue
		}
		operations := digest(alternativesOf(rule.to)...)
		rest := digest(append([]string{operations}, rule.when...)...)
		for _, client := range alternativesOf(rule.from) {
			conditions = append(conditions, digest(client, rest))
		}
	}
	return conditions
}

// simplifyAlternatives returns the distinct conditions in order. If they always hold, or if
// there are none, it returns only the empty condition.
func simplifyAlternatives(conditions []string) []string {
	if len(conditions) == 0 || slices.Contains(conditions, "") {
		return []string{""}
	}
	return sortedSet(conditions)
}

func sortedSet(values []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(values)))
}

// digest returns a short text that stands for parts. It is empty if they all are.
func digest(parts ...string) string {
	if !slices.ContainsFunc(parts, func(part string) bool { return part != "" }) {
		return ""
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return string(sum[:])
}

func (g *ruleGroup) add(rule *securityv1beta1.Rule) {
	split := splitRule{knownPart: g.addKnownPart(rule)}
	for _, from := range rule.GetFrom() {
		split.from = append(split.from, splitEntry{
			knownPart:    g.addKnownPart(&securityv1beta1.Rule{From: []*securityv1beta1.Rule_From{from}}),
			alternatives: g.describeEntry(listFieldsOfRuleSource(from.GetSource())),
		})
	}
	for _, to := range rule.GetTo() {
		split.to = append(split.to, splitEntry{
			knownPart:    g.addKnownPart(&securityv1beta1.Rule{To: []*securityv1beta1.Rule_To{to}}),
			alternatives: g.describeEntry(fieldsOfRuleOperation(to.GetOperation())),
		})
	}
	for _, condition := range rule.GetWhen() {
		if g.known&attributeForConditionKey(condition.GetKey()) == 0 {
			split.when = append(split.when, g.describeCondition(condition))
		}
	}
	split.when = sortedSet(split.when)
	g.rules = append(g.rules, split)
}

func (g *ruleGroup) addKnownPart(rule *securityv1beta1.Rule) int {
	rule = proto.CloneOf(rule)
	remover := unloggedConditionRemover{loggedAttributes: g.known, assumeMatch: true}
	remover.removeFromRule(rule)
	return g.finder.add(rule)
}

// describeEntry returns the alternatives of an entry with the given fields: one for each
// value of the first that is neither known nor negated.
func (g *ruleGroup) describeEntry(fields []ruleFieldPointer) (alternatives []string) {
	var others []string
	for _, field := range fields {
		if len(*field.values) == 0 || g.known&field.attributeToMatch != 0 {
			continue
		}
		values := g.describeValues(field.name, *field.values)
		if alternatives == nil && !strings.HasPrefix(field.name, "not") {
			alternatives = values
		} else {
			others = append(others, digest(values...))
		}
	}
	rest := digest(others...)
	if alternatives == nil {
		return []string{rest}
	}
	for i, value := range alternatives {
		alternatives[i] = digest(value, rest)
	}
	return alternatives
}

func (g *ruleGroup) describeCondition(c *securityv1beta1.Condition) string {
	key := c.GetKey()
	if strings.HasPrefix(key, "request.headers[") {
		key = strings.ToLower(key)
	}
	return digest(
		digest(g.describeValues(key, c.GetValues())...),
		digest(g.describeValues(key, c.GetNotValues())...))
}

// describeValues returns, in order, a text for each value of the field or condition with the
// given name. The text includes what else the value's meaning depends on.
func (g *ruleGroup) describeValues(name string, values []string) (texts []string) {
	for _, value := range values {
		switch name {
		case "principals", "notPrincipals", "source.principal", "trustDomains", "notTrustDomains", "source.trustDomain":
			value += fmt.Sprint(" in ", sortedSet(g.finder.target.TrustDomains))
		case "serviceAccounts", "notServiceAccounts", "source.serviceAccount":
			if !strings.Contains(value, "/") {
				value = g.finder.policy.Namespace + "/" + value
			}
		}
		texts = append(texts, name+": "+value)
	}
	return sortedSet(texts)
}
