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

// An Action specifies the filters that run for a request that a [Matcher] has
// matched.
type Action struct {
	// Filters run in place of the default ones. The list is empty for
	// SkipFilter.
	Filters []filter.HTTP
	// UnsampledFraction is the fraction of matching requests, from 0 to 1, for
	// which no filter runs.
	UnsampledFraction float64
}

// A Filter implements Envoy's ExtensionWithMatcher. For each request, it
// evaluates a matcher and runs the HTTP filters that the matcher selects.
type Filter struct {
	filter.Named
	// Matcher may be nil. A route can replace it with a *Matcher as its
	// per-route configuration.
	Matcher *Matcher
	// DefaultAction runs if nothing matches. It has the wrapped filter, or no
	// filter if that is a composite.
	DefaultAction Action
}

// A filterSelection holds the filters that the matcher selected for a request,
// and the number of them that have run.
type filterSelection struct {
	filters             []filter.HTTP
	executedFilterCount int
}

func (f *Filter) selectFilters(x *filter.Exchange) *filterSelection {
	action := filter.PerRouteConfigOr(x, f.Name(), f.Matcher).match(x)
	if action == nil {
		action = &f.DefaultAction
	}
	// Sampling needs no secrecy.
	if action.UnsampledFraction > 0 && rand.Float64() < action.UnsampledFraction {
		return &filterSelection{}
	}
	return &filterSelection{filters: action.Filters}
}

// Request implements [filter.HTTP].
func (f *Filter) Request(x *filter.Exchange) filter.Action {
	s := f.selectFilters(x)
	x.SetPerFilterValue(f, s)
	for _, inner := range s.filters {
		s.executedFilterCount++
		if action := inner.Request(x); action != filter.Continue {
			return action
		}
	}
	return filter.Continue
}

// Response implements [filter.Responder].
func (f *Filter) Response(x *filter.Exchange) {
	if s, ok := x.PerFilterValue(f).(*filterSelection); ok {
		s.runResponseFilters(x)
	}
}

// OnLocalReply implements [filter.LocalReplyObserver].
func (f *Filter) OnLocalReply(x *filter.Exchange) { f.selectFilters(x).runResponseFilters(x) }

// runResponseFilters passes the response through the filters in reverse order.
func (s *filterSelection) runResponseFilters(x *filter.Exchange) {
	for i, inner := range slices.Backward(s.filters) {
		if r, ok := inner.(filter.Responder); ok && i < s.executedFilterCount {
			r.Response(x)
		} else if b, ok := inner.(filter.LocalReplyObserver); ok && i >= s.executedFilterCount {
			b.OnLocalReply(x)
		}
		if x.HasReply() {
			return
		}
	}
}

// Finish implements [filter.Finisher].
func (f *Filter) Finish(x *filter.Exchange) {
	// The request may not have reached the matcher.
	filters := f.DefaultAction.Filters
	if s, ok := x.PerFilterValue(f).(*filterSelection); ok {
		filters = s.filters
	}
	for _, inner := range filters {
		if finisher, ok := inner.(filter.Finisher); ok {
			finisher.Finish(x)
		}
	}
}

// Filters returns all HTTP filters that f can run with its own configuration.
// It omits those that only a per-route override of the matcher can select.
func (f *Filter) Filters() []filter.HTTP {
	if f.Matcher == nil {
		return f.DefaultAction.Filters
	}
	return slices.Concat(f.DefaultAction.Filters, f.Matcher.allActionFilters)
}

// Policies implements [filter.PolicyEnforcer].
func (f *Filter) Policies() (names []string) {
	for _, inner := range f.Filters() {
		if e, ok := inner.(filter.PolicyEnforcer); ok {
			names = append(names, e.Policies()...)
		}
	}
	return names
}
