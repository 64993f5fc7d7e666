package policydiff

import (
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A rule that allows everything has the same example as one that allows only GET, and
// it has no values to list. This file finds the fields that such a rule does not limit.

// A BroadRule is an ALLOW rule that starts to allow some requests, and does not limit
// their method, path or client. Other policies may still deny some of its requests.
type BroadRule struct {
	Rule    authz.Source
	Matches []UnlimitedAttribute
	// InPart is true if Matches describes only some of the rule's from and to entries.
	InPart bool
}

// An UnlimitedAttribute is an attribute for which a rule does not list the allowed values.
type UnlimitedAttribute struct {
	Name string // "method", "path" or "client"
	// NeedsIdentity and NeedsToken are true if a client must match the wildcard "*".
	NeedsIdentity, NeedsToken bool
	Except                    string // the values that the rule excludes, if any
	// OfWaypoint is true for the client of a rule that sees only the waypoint.
	OfWaypoint bool
}

// String returns a phrase such as "any path" or "any method except DELETE".
func (a UnlimitedAttribute) String() string {
	if a.OfWaypoint {
		return "any client of the waypoint"
	}
	phrase := "any " + a.Name
	if a.NeedsIdentity {
		phrase += " in the mesh"
	}
	if a.NeedsToken {
		phrase += " with a token"
	}
	if a.Except != "" {
		phrase += " except " + a.Except
	}
	return phrase
}

// describeAllowingRules sets change.BroadRules and change.RuleLists.
func (c *comparison) describeAllowingRules(change *DecisionChange) {
	if change.Bypass || change.ChangeInPermissiveness() < 0 {
		return
	}
	tcp := change.ExampleRequest.IsTCPConnection
	// A DENY policy or another identity may have kept requests from the unedited entries.
	onlyEdited := change.Before.DecidingRule.IsZero()
	for _, rule := range c.newlyAllowingRules(change) {
		entries := c.after.allowEntries(rule)
		described := entries
		if edited := c.withoutOldEntries(entries); onlyEdited && len(edited) > 0 {
			described = edited
		}
		waypointClients := c.after.clientsThroughWaypoint(rule, entries, change.sampleRequests)
		describe := func(entry *dnf.ExpandedRule) []UnlimitedAttribute {
			return unlimitedAttributes(entry, tcp, waypointClients)
		}
		for _, matches := range broadestMatches(described, describe) {
			isNarrower := func(entry dnf.ExpandedRule) bool { return !slices.Equal(describe(&entry), matches) }
			broad := BroadRule{Rule: rule, Matches: matches, InPart: slices.ContainsFunc(entries, isNarrower)}
			change.BroadRules = append(change.BroadRules, broad)
		}
		if !tcp {
			change.addRuleList(rule, "methods", listedValues(described, dnf.Method))
			change.addRuleList(rule, "paths", listedValues(described, dnf.Path))
		}
	}
}

// newlyAllowingRules returns the rules that allow requests of change only after the edit.
// The outcome does not always name them: a request can pass several proxies, and a
// provider or a missing fact can have the last word.
func (c *comparison) newlyAllowingRules(change *DecisionChange) (all []authz.Source) {
	for i := range change.sampleRequests {
		q := &change.sampleRequests[i]
		old := c.before.allowingRules(q, true)
		for _, rule := range c.after.allowingRules(q, false) {
			if !slices.Contains(old, rule) && !slices.Contains(all, rule) {
				all = append(all, rule)
			}
		}
	}
	if all == nil && change.After.Decision == Allowed && !change.After.DecidingRule.IsZero() {
		return []authz.Source{change.After.DecidingRule}
	}
	return all
}

// allowingRules returns the rules with which proxies allow q. It skips the paths on which
// another proxy denies q, unless evenIfDenied is true.
func (ev *evaluator) allowingRules(q *query.Query, evenIfDenied bool) (all []authz.Source) {
	result, err := ev.Evaluate(ev.pathOptions, q)
	if err != nil {
		return nil // authorizeRequest has reported it
	}
	denies := func(r proxypath.ProxyResult) bool { return r.Decision() == proxypath.Deny }
	for _, path := range result.Results {
		if !evenIfDenied && slices.ContainsFunc(path, denies) {
			continue
		}
		for _, r := range path {
			if !denies(r) && !r.Verdict.Source.IsZero() {
				all = append(all, r.Verdict.Source)
			}
		}
	}
	return all
}

// allowEntries returns each combination of a from and a to entry of rule, or nil if it is
// not an ALLOW rule.
func (ev *evaluator) allowEntries(rule authz.Source) []dnf.ExpandedRule {
	p := ev.Manifests.Policy(rule.Namespace, rule.Name)
	if p == nil || p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
		return nil
	}
	only := p.Policy
	only.Spec = &securityv1beta1.AuthorizationPolicy{Rules: p.Spec.GetRules()[rule.Rule : rule.Rule+1]}
	return dnf.ExpandRules([]istio.Policy{only})
}

// withoutOldEntries returns those of one policy's entries that it did not enforce before.
func (c *comparison) withoutOldEntries(entries []dnf.ExpandedRule) []dnf.ExpandedRule {
	if c.oldEntries == nil {
		c.oldEntries = map[policyEntry]bool{}
		for _, entry := range dnf.ExpandRules(c.before.enforcedPolicies) {
			c.oldEntries[newPolicyEntry(&entry)] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(entries), func(entry dnf.ExpandedRule) bool {
		return c.oldEntries[newPolicyEntry(&entry)]
	})
}

// A policyEntry identifies a combination of a from and a to entry, wherever it is in its policy.
type policyEntry struct {
	policy      policyKey
	constraints string
}

func newPolicyEntry(entry *dnf.ExpandedRule) policyEntry {
	return policyEntry{keyOf(*entry.Policy()), entry.DeduplicationKey()}
}

// broadestMatches returns the unlimited attributes of each of entries, except those that
// another entry includes. It keeps them apart, because "any method" for one path and "any
// path" for one method do not add up to "any method, any path".
func broadestMatches(
	entries []dnf.ExpandedRule, describe func(*dnf.ExpandedRule) []UnlimitedAttribute,
) (all [][]UnlimitedAttribute) {
	includes := func(broad, narrow []UnlimitedAttribute) bool {
		return !slices.ContainsFunc(narrow, func(a UnlimitedAttribute) bool { return !slices.Contains(broad, a) })
	}
	for i := range entries {
		matches := describe(&entries[i])
		isBroader := func(other []UnlimitedAttribute) bool { return includes(other, matches) }
		if len(matches) > 0 && !slices.ContainsFunc(all, isBroader) {
			all = slices.DeleteFunc(all, func(other []UnlimitedAttribute) bool { return includes(matches, other) })
			all = append(all, matches)
		}
	}
	return all
}

// unlimitedAttributes returns [BroadRule.Matches] for entry. If waypointClients is not
// nil, it replaces the clients that entry names.
func unlimitedAttributes(
	entry *dnf.ExpandedRule, tcp bool, waypointClients *UnlimitedAttribute,
) (all []UnlimitedAttribute) {
	add := func(name string, kinds ...dnf.AttributeKind) {
		if attribute, ok := findUnlimited(entry, name, kinds); ok {
			all = append(all, attribute)
		}
	}
	if !tcp {
		add("method", dnf.Method)
		add("path", dnf.Path)
	}
	if waypointClients != nil {
		return append(all, *waypointClients)
	}
	add("client", clientKinds...)
	return all
}

// clientKinds are the attributes that identify a client.
var clientKinds = []dnf.AttributeKind{dnf.Source, dnf.SourceIP, dnf.RemoteIP, dnf.Token, dnf.Claim}

// findUnlimited returns false if entry lists the values that an attribute of one of kinds must have.
func findUnlimited(entry *dnf.ExpandedRule, name string, kinds []dnf.AttributeKind) (UnlimitedAttribute, bool) {
	a := UnlimitedAttribute{Name: name}
	var exceptions []string
	for _, field := range entry.Constraints {
		kind := field.Attribute.Kind
		if !slices.Contains(kinds, kind) {
			continue
		}
		if len(field.Values) > 0 {
			if !slices.ContainsFunc(field.Values, func(value string) bool { return matchesAll(kind, value) }) {
				return a, false
			}
			a.NeedsIdentity = a.NeedsIdentity || kind == dnf.Source
			a.NeedsToken = a.NeedsToken || kind == dnf.Token || kind == dnf.Claim
		}
		if len(field.NotValues) > 0 {
			exception := strings.Join(field.NotValues, " and ")
			if len(kinds) > 1 {
				exception = field.Name + " " + exception
			}
			exceptions = append(exceptions, exception)
		}
	}
	a.Except = strings.Join(exceptions, " and ")
	return a, true
}

// matchesAll reports whether value matches all that an attribute of the given kind can be.
func matchesAll(kind dnf.AttributeKind, value string) bool {
	switch kind {
	case dnf.Path:
		return value == "*" || value == "/*" || value == "/{**}"
	case dnf.SourceIP, dnf.RemoteIP:
		return strings.HasSuffix(value, "/0")
	}
	return value == "*"
}
