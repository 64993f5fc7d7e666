package lint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// A broaderRuleFinder finds the policy rules that may evidently cover a given
// rule; see ruleLooksCovered. It need not offer other rules that the solver could
// prove to be broader. With the index, each of thousands of rules is compared with
// only a few others.
//
// A rule is indexed by the values of its most distinctive field, such as its
// paths. A rule with the path "/api/*" is then found by a search for "/api/v1";
// see patternIndex. A rule with several "from" or "to" entries is indexed once
// for each combination of them.
type broaderRuleFinder struct {
	patternIndex
	rulesByPolicyValue map[valueKey][]shadowCandidate
	unindexedRules     []shadowCandidate // candidates for every lookup
}

type shadowCandidate struct {
	*dnf.ExpandedRule
	containingPolicy *lintedPolicy
	inputOrder       int
}

func newBroaderRuleIndex(policies []*lintedPolicy) *broaderRuleFinder {
	f := &broaderRuleFinder{rulesByPolicyValue: map[valueKey][]shadowCandidate{}}
	count := map[valueKey]int{}
	for _, p := range policies {
		for i := range p.expandedRules {
			for _, anchors := range f.fieldKeys(&p.expandedRules[i]) {
				for _, anchor := range anchors {
					count[anchor]++
				}
			}
		}
	}
	place := 0
	for _, p := range policies {
		for i := range p.expandedRules {
			one := shadowCandidate{&p.expandedRules[i], p, place}
			place++
			var best []valueKey
			least := 0
			for _, anchors := range f.fieldKeys(one.ExpandedRule) {
				n := 0
				for _, anchor := range anchors {
					n += count[anchor]
				}
				if best == nil || n < least {
					best = anchors
					least = n
				}
			}
			if best == nil {
				f.unindexedRules = append(f.unindexedRules, one)
			}
			for _, anchor := range best {
				// Two values can have the same key.
				at := f.rulesByPolicyValue[anchor]
				if len(at) == 0 || at[len(at)-1].inputOrder != one.inputOrder {
					f.rulesByPolicyValue[anchor] = append(at, one)
				}
			}
		}
	}
	return f
}

// fieldKeys returns the possible lookup keys for a policy rule. The result has
// one list for each field of the rule, such as paths or principals, with one
// key per value. A field is omitted if lookupKeyForPolicyValue cannot compute a
// key for one of its values.
func (f *broaderRuleFinder) fieldKeys(r *dnf.ExpandedRule) [][]valueKey {
	var out [][]valueKey
	for i := range r.Constraints {
		t := &r.Constraints[i]
		var anchors []valueKey
		for _, v := range t.Values {
			anchor, ok := f.lookupKeyForPolicyValue(r, t, v)
			if !ok {
				anchors = nil
				break
			}
			anchors = append(anchors, anchor)
		}
		if anchors != nil {
			out = append(out, anchors)
		}
	}
	return out
}

// rulesThatMayShadow returns the indexed rules that might make the given rule
// redundant, by matching every request that it matches. The results are only
// candidates, and are in input order. Here, a "rule" is one combination of the
// "from" and "to" entries of an AuthorizationPolicy rule.
func (f *broaderRuleFinder) rulesThatMayShadow(r *dnf.ExpandedRule) []shadowCandidate {
	out := slices.Clone(f.unindexedRules)
	for i := range r.Constraints {
		t := &r.Constraints[i]
		if len(t.Values) == 0 {
			continue
		}
		add := func(k valueKey) { out = append(out, f.rulesByPolicyValue[k]...) }
		switch t.Attribute.Kind {
		case dnf.Source:
			if own, ok := f.lookupKeyForPolicyValue(r, t, t.Values[0]); ok {
				add(own)
				if namespace, _, whole := strings.Cut(own.literal, "/"); whole {
					add(valueKey{t.Attribute, '=', 0, namespace})
				}
			}
		case dnf.Token, dnf.Metadata, dnf.Unknown:
		default:
			f.eachCandidate(t.Attribute, t.Values[0], add)
		}
	}
	slices.SortFunc(out, func(a, b shadowCandidate) int {
		return cmp.Compare(a.inputOrder, b.inputOrder)
	})
	return slices.CompactFunc(out, func(a, b shadowCandidate) bool {
		return a.inputOrder == b.inputOrder
	})
}

// lookupKeyForPolicyValue returns the lookup key under which a rule is indexed
// if its field t contains the value v. For a client identity, the key is
// "namespace/serviceaccount", or "namespace" if the service account is not
// fixed.
//
// lookupKeyForPolicyValue returns false for values that can be written in
// several ways and so have no unique key, such as JWT claims and metadata.
func (f *broaderRuleFinder) lookupKeyForPolicyValue(
	r *dnf.ExpandedRule, t *dnf.Constraint, v string,
) (valueKey, bool) {
	switch t.Attribute.Kind {
	case dnf.Token, dnf.Metadata, dnf.Unknown:
		return valueKey{}, false
	case dnf.Source:
		namespace, account, ok := parseClientIdentityValue(r, t, v)
		if !ok || strings.ContainsAny(namespace, "*{") {
			return valueKey{}, false
		}
		if account != "" && !strings.Contains(account, "*") {
			namespace += "/" + account
		}
		return valueKey{t.Attribute, '=', 0, namespace}, true
	}
	return f.addPolicyValue(t.Attribute, v)
}

// parseClientIdentityValue parses v, a value of the policy field t that
// identifies clients, such as a principal. It returns the namespace of the
// matching clients, and their service account if v names one.
func parseClientIdentityValue(
	r *dnf.ExpandedRule, t *dnf.Constraint, v string,
) (namespace, account string, ok bool) {
	switch canonicalFieldName(t) {
	case "principals":
		_, rest, found := strings.Cut(v, "/ns/")
		namespace, rest, whole := strings.Cut(rest, "/")
		account, _ = strings.CutPrefix(rest, "sa/")
		return namespace, account, found && whole
	case "namespaces":
		return v, "", true
	case "serviceAccounts":
		_, account, found := strings.Cut(v, "/")
		if !found {
			account = v
		}
		return serviceAccountNamespace(v, r.Policy().Namespace), account, true
	}
	return "", "", false
}
