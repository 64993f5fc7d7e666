package admin

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// Plus returns a copy of t with the counters of other added. Its lists have one
// entry for each thing that is counted.
func (t TopResponse) Plus(other *TopResponse) *TopResponse {
	t.RouteCounts = sum(t.RouteCounts, other.RouteCounts)
	t.CallerCounts = sum(t.CallerCounts, other.CallerCounts)
	t.Decisions = sum(t.Decisions, other.Decisions)
	for i, list := range t.failureLists() {
		*list = sum(*list, *other.failureLists()[i])
		slices.SortStableFunc(*list, func(a, b diagnosis.FailureCount) int {
			return b.LastFailureAt.Compare(a.LastFailureAt)
		})
	}
	return &t
}

// Minus returns a copy of t whose counters hold their increase since the earlier
// response. A counter that was reset in between counts from zero. If t is a
// result of [TopResponse.Plus], the lists have the same order as those of t.
func (t TopResponse) Minus(earlier *TopResponse) *TopResponse {
	if t.CountingSince.Equal(earlier.CountingSince) {
		t.RouteCounts = difference(t.RouteCounts, earlier.RouteCounts)
		t.CallerCounts = difference(t.CallerCounts, earlier.CallerCounts)
	}
	t.Decisions = difference(t.Decisions, earlier.Decisions)
	for i, list := range t.failureLists() {
		*list = difference(*list, *earlier.failureLists()[i])
	}
	return &t
}

func (t *TopResponse) failureLists() []*[]diagnosis.FailureCount {
	return []*[]diagnosis.FailureCount{&t.FailureCounts, &t.AppClientErrors, &t.Retried, &t.FailedOpen}
}

// countersOf returns what an entry of a list in a [TopResponse] counts, and its
// counters.
func countersOf(entry any) (key any, counters []*uint64) {
	switch e := entry.(type) {
	case *metrics.RouteCounts:
		return e.RouteKey, []*uint64{&e.Requests, &e.Errors, &e.Denied, &e.Retries}
	case *metrics.DurationCount:
		return e.Micros, []*uint64{&e.Count}
	case *metrics.CallerCounts:
		return e.CallerKey, []*uint64{&e.Requests, &e.Errors, &e.Denied}
	case *DecisionCount:
		return [...]string{e.Policy, e.Action, e.Result, e.EnforcementMode}, []*uint64{&e.Decisions}
	case *diagnosis.FailureCount:
		return [...]string{e.Cause.String(), e.Cluster, e.Service, e.Route, e.FailureGroupID}, []*uint64{&e.Count}
	}
	panic("admin: the entry has no counters")
}

// sum adds up the entries of lists that count the same thing. The details of the
// result, such as the example of a failure, are those of the latest entry.
func sum[T any](lists ...[]T) []T {
	all := []T{}
	index := map[any]int{}
	for _, entry := range slices.Concat(lists...) {
		key, counters := countersOf(&entry)
		at, known := index[key]
		if !known {
			index[key] = len(all)
			all = append(all, entry)
			continue
		}
		_, totals := countersOf(&all[at])
		for i := range counters {
			*counters[i] += *totals[i]
			*totals[i] = *counters[i]
		}
		switch old := any(&all[at]).(type) {
		case *metrics.RouteCounts:
			old.Durations = sum(old.Durations, any(&entry).(*metrics.RouteCounts).Durations)
			slices.SortFunc(old.Durations, func(a, b metrics.DurationCount) int {
				return cmp.Compare(a.Micros, b.Micros)
			})
			continue
		case *diagnosis.FailureCount:
			if old.LastFailureAt.After(any(&entry).(*diagnosis.FailureCount).LastFailureAt) {
				continue
			}
		}
		all[at] = entry
	}
	return all
}

// difference returns the entries of now, less the counts in earlier.
func difference[T any](now, earlier []T) []T {
	before := map[any]*T{}
	for _, entry := range sum(earlier) {
		key, _ := countersOf(&entry)
		before[key] = &entry
	}
	now = sum(now)
	for i := range now {
		key, counters := countersOf(&now[i])
		if before[key] == nil {
			continue
		}
		_, old := countersOf(before[key])
		for j := range counters {
			if *old[j] <= *counters[j] {
				*counters[j] -= *old[j]
			}
		}
		if route, ok := any(&now[i]).(*metrics.RouteCounts); ok {
			route.Durations = difference(route.Durations, any(before[key]).(*metrics.RouteCounts).Durations)
		}
	}
	return now
}
