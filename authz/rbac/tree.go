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

// maxDepth bounds how deep matchers may be nested: the depth of messages that Envoy's protobuf parser takes.
const maxMatcherDepth = 100

// tree flattens a matcher tree into rules that are tried in order, one for each action: the conditions on the way to the
// action, all of which have to hold.
//
// That says the same as the tree because of how Envoy (1.40) walks it: where a branch ends without an action the search goes
// on with the next candidate (of a list the next matcher, of a prefix map the next shorter prefix, of ranges and domains
// the next wider one), then with on_no_match, then after the matcher that this one is nested in. So an action is reached
// exactly if the conditions above it hold and no action before it, in depth-first order, is reached. A request that reaches
// none is denied.
//
// And it keeps the two readings of an uncertain attribute (see package authz), because a rule that allows or logs has to match
// certainly and one that denies only possibly, wherever they stand: if a request is let pass, then it is by every way of reading
// it. Take one such way. The rule that let it pass also matches so, and no denial before it does, since none did even possibly.
type treeFlattener struct {
	layer filterLayer
	out   *translation
}

func translateTree(m *matcherv3.Matcher, l filterLayer) (*translation, error) {
	t := &treeFlattener{layer: l, out: &translation{isTree: true}}
	if err := t.addMatcher(m, nil, 0); err != nil {
		return nil, err
	}
	return t.out, nil
}

// matcher appends the rules of a matcher. path is what holds when the search comes to it.
func (t *treeFlattener) addMatcher(m *matcherv3.Matcher, path []authz.Clause, depth int) error {
	if depth > maxMatcherDepth {
		return fmt.Errorf("matchers are nested more than %d levels deep", maxMatcherDepth)
	}
	switch kind := m.GetMatcherType().(type) {
	case nil: // on_no_match always
	case *matcherv3.Matcher_MatcherList_:
		if err := t.addMatcherList(kind.MatcherList, path, depth); err != nil {
			return wrapField("matcher_list", err)
		}
	case *matcherv3.Matcher_MatcherTree_:
		if err := t.addMatcherTree(kind.MatcherTree, path, depth); err != nil {
			return wrapField("matcher_tree", err)
		}
	default:
		return errors.New("matcher_type: unsupported type")
	}
	if m.GetOnNoMatch() == nil {
		return nil
	}
	return wrapField("on_no_match", t.addOnMatch(m.GetOnNoMatch(), path, depth))
}

// list appends the rules of matchers that are tried in order.
func (t *treeFlattener) addMatcherList(m *matcherv3.Matcher_MatcherList, path []authz.Clause, depth int) error {
	for i, fm := range m.GetMatchers() {
		p, err := t.translatePredicate(fm.GetPredicate())
		if err != nil {
			return wrapField(fmt.Sprintf("matchers[%d].predicate", i), err)
		}
		t.addUnavailableDenial(path, p.unavailable)
		if err := t.addOnMatch(fm.GetOnMatch(), extendPath(path, p.matches), depth); err != nil {
			return wrapField(fmt.Sprintf("matchers[%d].on_match", i), err)
		}
	}
	return nil
}

// lookup appends the rules of a map from values of an input.
func (t *treeFlattener) addMatcherTree(m *matcherv3.Matcher_MatcherTree, path []authz.Clause, depth int) error {
	in, err := t.translateInput(m.GetInput())
	if err != nil {
		return wrapField("input", err)
	}
	if in.matchPattern == nil { // Envoy takes it, and then finds nothing in the map, ever
		return wrapField("input", fmt.Errorf("%w in a match map (the input is not a string)", errNotSupported))
	}
	t.addUnavailableDenial(path, in.unavailable)
	switch kind := m.GetTreeType().(type) {
	case *matcherv3.Matcher_MatcherTree_ExactMatchMap:
		// At most one of them matches, in whatever order; unless a header has several values, and then a denial comes first
		// or an allow is not certain.
		for _, key := range slices.Sorted(maps.Keys(kind.ExactMatchMap.GetMap())) {
			if err := t.addOnMatch(kind.ExactMatchMap.GetMap()[key], extendPath(path, in.matchExact(key)),
				depth); err != nil {
				return wrapField(fmt.Sprintf("exact_match_map.map[%q]", key), err)
			}
		}
		return nil
	case *matcherv3.Matcher_MatcherTree_PrefixMatchMap:
		// A prefix comes after those that begin with it.
		for _, key := range slices.Backward(slices.Sorted(maps.Keys(kind.PrefixMatchMap.GetMap()))) {
			if err := t.addOnMatch(kind.PrefixMatchMap.GetMap()[key],
				extendPath(path, in.matchPattern(authz.Prefix(key))), depth); err != nil {
				return wrapField(fmt.Sprintf("prefix_match_map.map[%q]", key), err)
			}
		}
		return nil
	case *matcherv3.Matcher_MatcherTree_CustomMatch:
		return wrapField("custom_match", t.addCustomMatcher(kind.CustomMatch.GetTypedConfig(), in, path, depth))
	}
	return errors.New("tree_type: missing or unsupported type")
}

// onMatch appends the rules of a branch.
func (t *treeFlattener) addOnMatch(m *matcherv3.Matcher_OnMatch, path []authz.Clause, depth int) error {
	if m.GetKeepMatching() {
		return unsupportedFieldError("keep_matching", "Envoy's RBAC filter does not support it either")
	}
	switch on := m.GetOnMatch().(type) {
	case *matcherv3.Matcher_OnMatch_Matcher:
		return wrapField("matcher", t.addMatcher(on.Matcher, path, depth+1))
	case *matcherv3.Matcher_OnMatch_Action:
		return wrapField("action", t.addAction(on.Action, path))
	}
	return errors.New("on_match: missing or unsupported type")
}

// action appends the rule of an action.
func (t *treeFlattener) addAction(ext *corev3.TypedExtensionConfig, path []authz.Clause) error {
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
	t.out.hasLogAction = t.out.hasLogAction || action == authz.Log
	t.addRule(action, config.GetName(), path)
	return nil
}

// giveUp appends a denial in no policy's name for where Envoy can't evaluate a condition and ends the search.
func (t *treeFlattener) addUnavailableDenial(path []authz.Clause, unavailable authz.Clause) {
	if unavailable != nil {
		t.addRule(authz.Deny, "", extendPath(path, unavailable))
	}
}

func (t *treeFlattener) addRule(action authz.Action, name string, path []authz.Clause) {
	t.out.rules = append(t.out.rules, authz.Rule{Action: action, Policy: authz.Policy{
		Name: name, Permissions: []authz.Clause{authz.And(path)}, Principals: []authz.Clause{authz.Always{}},
	}})
}

// with is a path with more conditions. Paths share nothing, since each branch goes on from its own.
func extendPath(path []authz.Clause, more ...authz.Clause) []authz.Clause {
	return slices.Concat(path, more)
}
