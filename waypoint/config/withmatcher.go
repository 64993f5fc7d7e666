package config

import (
	"cmp"
	"errors"
	"fmt"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/withmatcher"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	xdsv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	matchingv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/matching/v3"
	actionv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/matcher/action/v3"
	compositev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/composite/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
)

const compositeFilterTypeName = "envoy.extensions.filters.http.composite.v3.Composite"

// A nestedFilterCompiler holds the state for compiling one ExtensionWithMatcher, or
// a route's matcher for it.
type nestedFilterCompiler struct {
	*chainCompiler
	name    string // of the filter
	manager *compiled.HTTPManager
	nested  extensionState // of the filters that were compiled so far
}

// compileWithMatcher compiles the ExtensionWithMatcher m into an HTTP filter.
func (c *nestedFilterCompiler) compileWithMatcher(m *matchingv3.ExtensionWithMatcher) (filter.HTTPFilter, error) {
	packed := m.GetExtensionConfig().GetTypedConfig()
	e, err := c.unpack(packed)
	if err != nil {
		return nil, fmt.Errorf("extension_config: %w", err)
	}
	f := &withmatcher.ExtensionWithMatcher{Named: filter.Named(c.name)}
	if e.TypeName != compositeFilterTypeName {
		if f.DefaultAction.Filters, err = c.appendNested(nil, packed); err != nil {
			return nil, fmt.Errorf("extension_config: %w", err)
		}
	}
	tree := m.GetXdsMatcher()
	if old := m.GetMatcher(); tree == nil && old != nil { //nolint:staticcheck // Deprecated, but still in use.
		tree = new(xdsv3.Matcher)
		if err := withmatcher.ConvertMatcher(old, tree); err != nil {
			return nil, fmt.Errorf("matcher: %w", err)
		}
	}
	if tree != nil {
		if f.Matcher, err = c.compileFilterMatcher(e.TypeName, tree); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// filterTypeOf returns the type of the HTTP filter configuration e.
func (c *chainCompiler) filterTypeOf(e decodedAny) filterType {
	m, ok := e.Message.(*matchingv3.ExtensionWithMatcher)
	if !ok {
		return filterType{name: e.TypeName}
	}
	inner, _ := c.unpack(m.GetExtensionConfig().GetTypedConfig()) //nolint:errcheck // compileWithMatcher reports the error
	return filterType{name: inner.TypeName, hasMatcher: true}
}

// compileRouteMatcher compiles the matcher with which a route overrides the
// matcher of the named filter.
func (c *chainCompiler) compileRouteMatcher(name string, m *matchingv3.ExtensionWithMatcherPerRoute) (any, error) {
	if !c.filterTypes[name].hasMatcher {
		return nil, errors.New("expected an ExtensionWithMatcher filter configuration")
	}
	if m.GetXdsMatcher() == nil {
		return filter.PerRouteEnabledFlag(true), nil
	}
	chain := c.chainBeingBuilt
	mc := &nestedFilterCompiler{chainCompiler: c, name: name, manager: chain.runtimeChain.HTTP}
	selector, err := mc.compileFilterMatcher(c.filterTypes[name].name, m.GetXdsMatcher())
	chain.pendingResources = append(chain.pendingResources, mc.nested.loading...)
	return selector, err
}

// compileFilterMatcher compiles the matcher tree of an ExtensionWithMatcher,
// which selects the filters to run for each request. innerType is the
// configuration type of the filter that the ExtensionWithMatcher wraps.
func (c *nestedFilterCompiler) compileFilterMatcher(
	innerType string, tree *xdsv3.Matcher,
) (*withmatcher.FilterSelector, error) {
	s, err := withmatcher.Compile(tree, func(config *anypb.Any) (*withmatcher.Action, error) {
		e, err := c.unpack(config)
		if err != nil {
			return nil, err
		}
		switch action := e.Message.(type) {
		case *actionv3.SkipFilter:
			return &withmatcher.Action{}, nil
		case *compositev3.ExecuteFilterAction:
			if innerType != compositeFilterTypeName {
				return nil, errors.New("ExecuteFilterAction requires the composite filter")
			}
			return c.compileExecuteAction(action)
		}
		return nil, unsupportedTypeError(e)
	})
	if err != nil {
		return nil, fmt.Errorf("xds_matcher: %w", err)
	}
	return s, nil
}

// compileExecuteAction compiles the filters that a composite filter delegates
// to.
func (c *nestedFilterCompiler) compileExecuteAction(m *compositev3.ExecuteFilterAction) (*withmatcher.Action, error) {
	// The field counter skips matchers.
	c.externalProtos = append(c.externalProtos, m)
	configs := m.GetFilterChain().GetTypedConfig()
	if len(configs) == 0 {
		configs = append(configs, m.GetTypedConfig())
	}
	action := new(withmatcher.Action)
	if p := m.GetSamplePercent(); p != nil {
		numerator, denominator := xdsvalue.Fraction(p.GetDefaultValue())
		action.SkipProbability = 1 - float64(numerator)/float64(denominator)
	}
	for _, config := range configs {
		var err error
		action.Filters, err = c.appendNested(action.Filters, config.GetTypedConfig())
		if err != nil {
			return nil, fmt.Errorf("filter %q: %w", config.GetName(), err)
		}
	}
	return action, nil
}

// appendNested compiles a filter inside an ExtensionWithMatcher and appends it
// to list, unless it has no effect.
func (c *nestedFilterCompiler) appendNested(list []filter.HTTPFilter, packed *anypb.Any) ([]filter.HTTPFilter, error) {
	f := c.compileHTTPFilter(c.name, packed, c.manager)
	c.nested.extensionErr = cmp.Or(c.nested.extensionErr, f.extensionErr)
	c.nested.loading = append(c.nested.loading, f.loading...)
	switch f.decoded.Message.(type) {
	case *routerv3.Router, *matchingv3.ExtensionWithMatcher:
		return nil, fmt.Errorf("%s is not supported inside ExtensionWithMatcher", f.decoded.TypeName)
	}
	if f.err != nil || f.filter == nil {
		return list, f.err
	}
	c.addNotes(fmt.Sprintf("http_filters %q", c.name), f.filter)
	return append(list, f.filter), nil
}
