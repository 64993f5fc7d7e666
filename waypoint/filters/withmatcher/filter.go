// Package withmatcher implements Envoy's ExtensionWithMatcher. It chooses for
// each request whether a filter is skipped, or which filters a composite filter
// runs.
//
// The choice is made once, when the request reaches the filter, and also
// applies to the response. A matcher that reads anything but the request and
// its connection is a compile error, so the chain fails closed.
package withmatcher

import (
	"math/rand/v2"
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// An Action specifies the filters that run for a request that an
// [ExtensionWithMatcher] has matched.
type Action struct {
	// Filters run in place of the default ones. The list is empty for
	// SkipFilter.
	Filters []filter.HTTPFilter
	// SkipProbability is the fraction of matching requests, from 0 to 1, for
	// which no filter runs.
	SkipProbability float64
}

// An ExtensionWithMatcher implements Envoy's ExtensionWithMatcher. For each
// request, it evaluates a matcher and runs the HTTP filters that the matcher
// selects.
type ExtensionWithMatcher struct {
	filter.Named
	// Matcher may be nil. A route can replace it with a *Matcher as its
	// per-route configuration.
	Matcher *FilterSelector
	// DefaultAction runs if nothing matches. It has the wrapped filter, or no
	// filter if that is a composite.
	DefaultAction Action
}

// A matchedFilters is the per-request state of an ExtensionWithMatcher filter.
// It holds the HTTP filters that the matcher chose for the request, and counts
// how many of them have run so far.
type matchedFilters struct {
	filters             []filter.HTTPFilter
	executedFilterCount int
}

func (m *ExtensionWithMatcher) selectFilters(x *filter.Exchange) *matchedFilters {
	action := filter.PerRouteOr(x, m.Name(), m.Matcher).match(x)
	if action == nil {
		action = &m.DefaultAction
	}
	// Sampling needs no secrecy.
	if action.SkipProbability > 0 && rand.Float64() < action.SkipProbability {
		return &matchedFilters{}
	}
	return &matchedFilters{filters: action.Filters}
}

// Request implements [filter.HTTPFilter].
func (m *ExtensionWithMatcher) Request(x *filter.Exchange) filter.Action {
	s := m.selectFilters(x)
	x.SetPrivateData(m, s)
	for _, inner := range s.filters {
		s.executedFilterCount++
		if action := inner.Request(x); action != filter.Continue {
			return action
		}
	}
	return filter.Continue
}

// Response implements [filter.ResponseFilter].
func (m *ExtensionWithMatcher) Response(x *filter.Exchange) {
	if s, ok := x.PrivateData(m).(*matchedFilters); ok {
		s.runResponseFilters(x)
	}
}

// OnLocalReply implements [filter.LocalReplyObserver].
func (m *ExtensionWithMatcher) OnLocalReply(x *filter.Exchange) {
	m.selectFilters(x).runResponseFilters(x)
}

// runResponseFilters passes the response through the filters in reverse order.
func (f *matchedFilters) runResponseFilters(x *filter.Exchange) {
	for i, inner := range slices.Backward(f.filters) {
		if r, ok := inner.(filter.ResponseFilter); ok && i < f.executedFilterCount {
			r.Response(x)
		} else if b, ok := inner.(filter.LocalReplyObserver); ok && i >= f.executedFilterCount {
			b.OnLocalReply(x)
		}
		if x.HasReply() {
			return
		}
	}
}

// Finish implements [filter.RequestEndObserver].
func (m *ExtensionWithMatcher) Finish(x *filter.Exchange) {
	// The request may not have reached the matcher.
	filters := m.DefaultAction.Filters
	if s, ok := x.PrivateData(m).(*matchedFilters); ok {
		filters = s.filters
	}
	for _, inner := range filters {
		if finisher, ok := inner.(filter.RequestEndObserver); ok {
			finisher.Finish(x)
		}
	}
}

// SelectableFilters returns every HTTP filter that m can delegate to: those of
// its default action and those of its matcher's actions. Filters that appear
// only in a per-route matcher are not included.
func (m *ExtensionWithMatcher) SelectableFilters() []filter.HTTPFilter {
	if m.Matcher == nil {
		return m.DefaultAction.Filters
	}
	return slices.Concat(m.DefaultAction.Filters, m.Matcher.selectableFilters)
}

// AuthzPolicyNames implements [filter.PolicyHolder].
func (m *ExtensionWithMatcher) AuthzPolicyNames() (names []string) {
	for _, inner := range m.SelectableFilters() {
		if e, ok := inner.(filter.PolicyHolder); ok {
			names = append(names, e.AuthzPolicyNames()...)
		}
	}
	return names
}
