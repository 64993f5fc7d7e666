package withmatcher

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	xdsv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// A FilterSelector is a compiled xds.type.matcher.v3.Matcher. It is safe for
// concurrent use.
type FilterSelector struct {
	root              matcherNode
	selectableFilters []filter.HTTPFilter // of all actions
}

// A matcherNode is one compiled branch of an xDS matcher. It returns the action
// to take for the request x, or nil if the branch does not match. After a nil
// result, the parent tries its next branch, as in Envoy.
type matcherNode func(x *filter.Exchange) *Action

type requestPredicate func(x *filter.Exchange) bool

// match returns the action for a request, or nil. s may be nil.
func (s *FilterSelector) match(x *filter.Exchange) *Action {
	if s == nil {
		return nil
	}
	return s.root(x)
}

// Compile compiles the xDS matcher m. It calls the function action to compile
// the configuration of each action in m.
func Compile(m *xdsv3.Matcher, action func(config *anypb.Any) (*Action, error)) (*FilterSelector, error) {
	if err := m.Validate(); err != nil {
		return nil, err
	}
	c := &matcherCompiler{compileAction: action}
	root, err := c.compileMatcher(m)
	if err != nil {
		return nil, err
	}
	return &FilterSelector{root: root, selectableFilters: c.selectableFilters}, nil
}

type matcherCompiler struct {
	compileAction     func(config *anypb.Any) (*Action, error)
	selectableFilters []filter.HTTPFilter
}

// firstMatch returns a matcher that tries each of the given matchers in order.
// It returns the first non-nil action, or nil if none matches.
func firstMatch(nodes []matcherNode) matcherNode {
	return func(x *filter.Exchange) *Action {
		for _, n := range nodes {
			if a := n(x); a != nil {
				return a
			}
		}
		return nil
	}
}

func (c *matcherCompiler) compileMatcher(m *xdsv3.Matcher) (matcherNode, error) {
	var nodes []matcherNode
	for i, entry := range m.GetMatcherList().GetMatchers() {
		matches, err := compilePredicate(entry.GetPredicate())
		if err != nil {
			return nil, fmt.Errorf("matcher_list.matchers[%d].predicate: %w", i, err)
		}
		next, err := c.compileOnMatch(entry.GetOnMatch())
		if err != nil {
			return nil, fmt.Errorf("matcher_list.matchers[%d].on_match: %w", i, err)
		}
		nodes = append(nodes, func(x *filter.Exchange) *Action {
			if !matches(x) {
				return nil
			}
			return next(x)
		})
	}
	if t := m.GetMatcherTree(); t != nil {
		n, err := c.compileTree(t)
		if err != nil {
			return nil, fmt.Errorf("matcher_tree: %w", err)
		}
		nodes = append(nodes, n)
	}
	if m.GetOnNoMatch() != nil {
		n, err := c.compileOnMatch(m.GetOnNoMatch())
		if err != nil {
			return nil, fmt.Errorf("on_no_match: %w", err)
		}
		nodes = append(nodes, n)
	}
	return firstMatch(nodes), nil
}

func (c *matcherCompiler) compileTree(t *xdsv3.Matcher_MatcherTree) (matcherNode, error) {
	read, err := compileInput(t.GetInput().GetTypedConfig())
	if err != nil {
		return nil, err
	}
	entries, byPrefix := t.GetExactMatchMap().GetMap(), t.GetPrefixMatchMap() != nil
	if byPrefix {
		entries = t.GetPrefixMatchMap().GetMap()
	} else if entries == nil {
		return nil, errors.New("only exact_match_map and prefix_match_map are supported")
	}
	// In descending order, a key comes before its own prefixes.
	keys := slices.Sorted(maps.Keys(entries))
	slices.Reverse(keys)
	nodes := make(map[string]matcherNode, len(keys))
	for _, key := range keys {
		if nodes[key], err = c.compileOnMatch(entries[key]); err != nil {
			return nil, fmt.Errorf("map[%q]: %w", key, err)
		}
	}
	return func(x *filter.Exchange) *Action {
		value, ok := read(x)
		if !ok {
			return nil
		}
		if !byPrefix {
			if next := nodes[value]; next != nil {
				return next(x)
			}
			return nil
		}
		for _, key := range keys {
			if strings.HasPrefix(value, key) {
				if a := nodes[key](x); a != nil {
					return a
				}
			}
		}
		return nil
	}, nil
}

func (c *matcherCompiler) compileOnMatch(m *xdsv3.Matcher_OnMatch) (matcherNode, error) {
	switch {
	case m.GetKeepMatching():
		return nil, errors.New("keep_matching is not supported")
	case m.GetMatcher() != nil:
		return c.compileMatcher(m.GetMatcher())
	}
	action, err := c.compileAction(m.GetAction().GetTypedConfig())
	if err != nil {
		return nil, fmt.Errorf("action: %w", err)
	}
	c.selectableFilters = append(c.selectableFilters, action.Filters...)
	return func(*filter.Exchange) *Action { return action }, nil
}

func compilePredicate(p *xdsv3.Matcher_MatcherList_Predicate) (requestPredicate, error) {
	if single := p.GetSinglePredicate(); single != nil {
		return compileSinglePredicate(single)
	}
	if p.GetNotMatcher() != nil {
		inner, err := compilePredicate(p.GetNotMatcher())
		return func(x *filter.Exchange) bool { return !inner(x) }, err
	}
	// One true part decides an "or", and one false part decides an "and".
	list, deciding := p.GetAndMatcher(), false
	if list == nil {
		list = p.GetOrMatcher()
		deciding = true
	}
	var parts []requestPredicate
	for _, one := range list.GetPredicate() {
		part, err := compilePredicate(one)
		if err != nil {
			return nil, err
		}
		parts = append(parts, part)
	}
	return func(x *filter.Exchange) bool {
		for _, part := range parts {
			if part(x) == deciding {
				return deciding
			}
		}
		return !deciding
	}, nil
}

func compileSinglePredicate(p *xdsv3.Matcher_MatcherList_Predicate_SinglePredicate) (requestPredicate, error) {
	read, err := compileInput(p.GetInput().GetTypedConfig())
	if err != nil {
		return nil, err
	}
	if p.GetValueMatch() == nil {
		return nil, errors.New("custom_match is not supported; use value_match")
	}
	var pattern matcherv3.StringMatcher
	if err := ConvertMatcher(p.GetValueMatch(), &pattern); err != nil {
		return nil, err
	}
	values, err := route.CompileNameMatcher(&matcherv3.ListStringMatcher{
		Patterns: []*matcherv3.StringMatcher{&pattern},
	})
	return func(x *filter.Exchange) bool {
		value, ok := read(x)
		return ok && values.Match(value)
	}, err
}

// ConvertMatcher copies the first matcher message into the second, where one
// has Envoy's matcher type and the other the equivalent xds.type.matcher type.
// The two types have the same wire format.
func ConvertMatcher(from, to proto.Message) error {
	b, err := proto.Marshal(from)
	if err != nil {
		return err
	}
	return proto.Unmarshal(b, to)
}
