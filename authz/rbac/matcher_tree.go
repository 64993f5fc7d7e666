package rbac

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	corev3 "github.com/cncf/xds/go/xds/core/v3"
	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

// maxMatcherDepth limits the nesting depth of matchers. It equals the message
// depth that Envoy's protobuf parser accepts.
const maxMatcherDepth = 100

// A flattener converts an Envoy RBAC matcher tree to an ordered list of rules.
// Each action in the tree becomes one rule, which requires all conditions
// between the root and that action. The first matching rule decides, and a
// request that matches no rule is denied.
//
// The rules are listed in the depth-first order in which Envoy 1.40 searches
// the tree. If a branch yields no action, Envoy tries the following, in order:
//   - the next candidate of the same matcher (the next list entry, the next
//     shorter prefix, or the next wider IP range or domain);
//   - the matcher's on_no_match;
//   - the next candidate of the parent matcher.
//
// The rules fail closed for ambiguous attributes, such as a repeated header
// (see package authz). A rule that allows or logs must match every possible
// value. A rule that denies needs to match only one. A request is therefore
// allowed only if every reading of it would be allowed: under any one reading,
// the allowing rule still matches and no earlier denying rule does.
type flattener struct {
	filterKind     rbacFilterKind
	flattenedRules *translatedRules
}

func translateMatcherTree(m *matcherv3.Matcher, l rbacFilterKind) (*translatedRules, error) {
	f := &flattener{filterKind: l, flattenedRules: &translatedRules{isMatcherTree: true}}
	if err := f.addMatcher(m, nil, 0); err != nil {
		return nil, err
	}
	return f.flattenedRules, nil
}

// addMatcher flattens the xDS matcher m into ordered rules, one for each action
// in it, and appends them to f.flattenedRules. path lists the conditions that a
// request must meet to reach m from the root of the tree.
func (f *flattener) addMatcher(m *matcherv3.Matcher, path []authz.Clause, depth int) error {
	if depth > maxMatcherDepth {
		return fmt.Errorf("matchers are nested more than %d levels deep", maxMatcherDepth)
	}
	switch kind := m.GetMatcherType().(type) {
	case nil: // on_no_match always applies
	case *matcherv3.Matcher_MatcherList_:
		if err := f.addMatcherList(kind.MatcherList, path, depth); err != nil {
			return wrapFieldError("matcher_list", err)
		}
	case *matcherv3.Matcher_MatcherTree_:
		if err := f.addMatcherTree(kind.MatcherTree, path, depth); err != nil {
			return wrapFieldError("matcher_tree", err)
		}
	default:
		return errors.New("matcher_type: unsupported type")
	}
	if m.GetOnNoMatch() == nil {
		return nil
	}
	return wrapFieldError("on_no_match", f.appendBranch(m.GetOnNoMatch(), path, depth))
}

// addMatcherList appends the rules for a list of matchers that are evaluated in
// order.
func (f *flattener) addMatcherList(m *matcherv3.Matcher_MatcherList, path []authz.Clause, depth int) error {
	for i, fm := range m.GetMatchers() {
		p, err := f.translatePredicate(fm.GetPredicate())
		if err != nil {
			return wrapFieldError(fmt.Sprintf("matchers[%d].predicate", i), err)
		}
		f.denyMissing(path, p.missing)
		if err := f.appendBranch(fm.GetOnMatch(), concatClauses(path, p.matchClause), depth); err != nil {
			return wrapFieldError(fmt.Sprintf("matchers[%d].on_match", i), err)
		}
	}
	return nil
}

// addMatcherTree appends the rules for the matcher_tree field of an xDS
// matcher. Such a matcher reads one request attribute, such as a header, and
// looks up the value in a map to select a branch. path lists the conditions for
// reaching m from the root.
func (f *flattener) addMatcherTree(m *matcherv3.Matcher_MatcherTree, path []authz.Clause, depth int) error {
	in, err := f.translateInput(m.GetInput())
	if err != nil {
		return wrapFieldError("input", err)
	}
	// Envoy accepts a non-string input here, but then never finds an entry in
	// the map.
	if in.patternClause == nil {
		return wrapFieldError("input", fmt.Errorf("%w in a match map (the input is not a string)", errNotSupported))
	}
	f.denyMissing(path, in.missing)
	switch kind := m.GetTreeType().(type) {
	case *matcherv3.Matcher_MatcherTree_ExactMatchMap:
		// At most one entry matches, so the order is irrelevant. If a header
		// has several values, either a denial matches first or an allow does
		// not match certainly.
		for _, key := range slices.Sorted(maps.Keys(kind.ExactMatchMap.GetMap())) {
			err := f.appendBranch(kind.ExactMatchMap.GetMap()[key], concatClauses(path, in.exactClause(key)), depth)
			if err != nil {
				return wrapFieldError(fmt.Sprintf("exact_match_map.map[%q]", key), err)
			}
		}
		return nil
	case *matcherv3.Matcher_MatcherTree_PrefixMatchMap:
		// Use reverse order, so that longer prefixes precede the shorter
		// prefixes that they start with.
		for _, key := range slices.Backward(slices.Sorted(maps.Keys(kind.PrefixMatchMap.GetMap()))) {
			err := f.appendBranch(kind.PrefixMatchMap.GetMap()[key],
				concatClauses(path, in.patternClause(authz.Prefix(key))), depth)
			if err != nil {
				return wrapFieldError(fmt.Sprintf("prefix_match_map.map[%q]", key), err)
			}
		}
		return nil
	case *matcherv3.Matcher_MatcherTree_CustomMatch:
		return wrapFieldError("custom_match", f.addCustomMatcher(kind.CustomMatch.GetTypedConfig(), in, path, depth))
	}
	return errors.New("tree_type: missing or unsupported type")
}

// appendBranch converts m, one branch of a matcher tree, to ordered rules and
// appends them to f.flattenedRules. The branch is a nested matcher or an
// action. path lists the conditions for reaching it.
func (f *flattener) appendBranch(m *matcherv3.Matcher_OnMatch, path []authz.Clause, depth int) error {
	if m.GetKeepMatching() {
		return unsupportedFieldError("keep_matching", "Envoy's RBAC filter does not support it either")
	}
	switch on := m.GetOnMatch().(type) {
	case *matcherv3.Matcher_OnMatch_Matcher:
		return wrapFieldError("matcher", f.addMatcher(on.Matcher, path, depth+1))
	case *matcherv3.Matcher_OnMatch_Action:
		return wrapFieldError("action", f.appendRuleForAction(on.Action, path))
	}
	return errors.New("on_match: missing or unsupported type")
}

// appendRuleForAction appends a rule for one leaf of a matcher tree. The rule
// applies the RBAC action in ext to the requests that meet all conditions in
// path.
func (f *flattener) appendRuleForAction(ext *corev3.TypedExtensionConfig, path []authz.Clause) error {
	var config rbacv3.Action
	if !ext.GetTypedConfig().MessageIs(&config) {
		return unknownExtensionError(ext.GetTypedConfig())
	}
	if err := unpackExtension(ext.GetTypedConfig(), &config); err != nil {
		return err
	}
	action, err := translateAction(config.GetAction())
	if err != nil {
		return fmt.Errorf("policy %q: action: %w", config.GetName(), err)
	}
	f.flattenedRules.hasLogAction = f.flattenedRules.hasLogAction || action == authz.Log
	f.addRule(action, config.GetName(), path)
	return nil
}

// denyMissing appends a rule that denies requests without the attribute that a
// matcher tests, such as a client certificate. The rule imitates Envoy, which
// stops evaluating the matcher tree for such requests. It has no name.
//
// The clause unavailable matches the requests that lack the attribute; if it is
// nil, no rule is added. path lists the conditions for reaching the matcher
// from the root of the tree.
func (f *flattener) denyMissing(path []authz.Clause, unavailable authz.Clause) {
	if unavailable != nil {
		f.addRule(authz.Deny, "", concatClauses(path, unavailable))
	}
}

func (f *flattener) addRule(action authz.Action, name string, path []authz.Clause) {
	f.flattenedRules.matcherTreeRules = append(f.flattenedRules.matcherTreeRules,
		authz.Rule{
			Action: action,
			Policy: authz.Policy{
				Name:        name,
				Permissions: []authz.Clause{authz.And(path)},
				Principals:  []authz.Clause{authz.Always{}},
			},
		})
}

// concatClauses returns a new slice with the conditions in path followed by the
// additional conditions more. It copies path, because each branch of a matcher
// tree extends it differently.
func concatClauses(path []authz.Clause, more ...authz.Clause) []authz.Clause {
	return slices.Concat(path, more)
}
