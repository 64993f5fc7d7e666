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
	t.RouteCounts = routeCounting.sum(t.RouteCounts, other.RouteCounts)
	t.CallerCounts = callerCounting.sum(t.CallerCounts, other.CallerCounts)
	t.Connections = connectionCounting.sum(t.Connections, other.Connections)
	t.Decisions = decisionCounting.sum(t.Decisions, other.Decisions)
	t.Denied = unmatchedCounting.sum(t.Denied, other.Denied)
	t.Unmatched = unmatchedCounting.sum(t.Unmatched, other.Unmatched)
	t.UnmatchedDryRun = unmatchedCounting.sum(t.UnmatchedDryRun, other.UnmatchedDryRun)
	t.LiftableDenials = liftableCounting.sum(t.LiftableDenials, other.LiftableDenials)
	for i, list := range t.failureLists() {
		*list = failureCounting.sum(*list, *other.failureLists()[i])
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
		t.RouteCounts = routeCounting.difference(t.RouteCounts, earlier.RouteCounts)
		t.CallerCounts = callerCounting.difference(t.CallerCounts, earlier.CallerCounts)
	}
	t.Connections = connectionCounting.difference(t.Connections, earlier.Connections)
	t.Denied = unmatchedCounting.difference(t.Denied, earlier.Denied)
	t.Unmatched = unmatchedCounting.difference(t.Unmatched, earlier.Unmatched)
	t.UnmatchedDryRun = unmatchedCounting.difference(t.UnmatchedDryRun, earlier.UnmatchedDryRun)
	t.LiftableDenials = liftableCounting.difference(t.LiftableDenials, earlier.LiftableDenials)
	t.Decisions = decisionCounting.difference(t.Decisions, earlier.Decisions)
	if len(t.UnmatchedDryRun) > 0 {
		// Their sum decreases when one Service starts over, which is no reset of the others.
		t.SetUnmatchedDryRun(t.UnmatchedDryRun)
	}
	for i, list := range t.failureLists() {
		*list = failureCounting.difference(*list, *earlier.failureLists()[i])
	}
	return &t
}

func (t *TopResponse) failureLists() []*[]diagnosis.FailureCount {
	return []*[]diagnosis.FailureCount{&t.FailureCounts, &t.AppClientErrors, &t.Retried, &t.FailedOpen}
}

// A counting describes the entries of one list in a [TopResponse].
type counting[T any, K comparable] struct {
	// key returns what an entry counts.
	key func(entry T) K
	// plus and minus combine two entries with the same key.
	plus, minus func(entry, earlier T) T
}

var routeCounting = counting[metrics.RouteCounts, metrics.RouteKey]{
	key: func(e metrics.RouteCounts) metrics.RouteKey { return e.RouteKey },
	plus: func(e, total metrics.RouteCounts) metrics.RouteCounts {
		total.Requests += e.Requests
		total.Errors += e.Errors
		total.ClientErrors += e.ClientErrors
		total.Denied += e.Denied
		total.Retries += e.Retries
		total.Durations = durationCounting.sum(total.Durations, e.Durations)
		slices.SortFunc(total.Durations, func(a, b metrics.DurationCount) int {
			return cmp.Compare(a.Micros, b.Micros)
		})
		return total
	},
	minus: func(e, earlier metrics.RouteCounts) metrics.RouteCounts {
		e.Requests = increase(e.Requests, earlier.Requests)
		e.Errors = increase(e.Errors, earlier.Errors)
		e.ClientErrors = increase(e.ClientErrors, earlier.ClientErrors)
		e.Denied = increase(e.Denied, earlier.Denied)
		e.Retries = increase(e.Retries, earlier.Retries)
		e.Durations = durationCounting.difference(e.Durations, earlier.Durations)
		return e
	},
}

var durationCounting = counting[metrics.DurationCount, uint64]{
	key: func(e metrics.DurationCount) uint64 { return e.Micros },
	plus: func(e, earlier metrics.DurationCount) metrics.DurationCount {
		e.Count += earlier.Count
		return e
	},
	minus: func(e, earlier metrics.DurationCount) metrics.DurationCount {
		e.Count = increase(e.Count, earlier.Count)
		return e
	},
}

var callerCounting = counting[metrics.CallerCounts, metrics.CallerKey]{
	key: func(e metrics.CallerCounts) metrics.CallerKey { return e.CallerKey },
	plus: func(e, earlier metrics.CallerCounts) metrics.CallerCounts {
		e.Requests += earlier.Requests
		e.Errors += earlier.Errors
		e.ClientErrors += earlier.ClientErrors
		e.Denied += earlier.Denied
		return e
	},
	minus: func(e, earlier metrics.CallerCounts) metrics.CallerCounts {
		e.Requests = increase(e.Requests, earlier.Requests)
		e.Errors = increase(e.Errors, earlier.Errors)
		e.ClientErrors = increase(e.ClientErrors, earlier.ClientErrors)
		e.Denied = increase(e.Denied, earlier.Denied)
		return e
	},
}

var connectionCounting = counting[metrics.ConnectionCounts, metrics.ConnectionKey]{
	key:  func(e metrics.ConnectionCounts) metrics.ConnectionKey { return e.ConnectionKey },
	plus: metrics.ConnectionCounts.Plus,
	// Open is no counter, so it stays.
	minus: func(e, earlier metrics.ConnectionCounts) metrics.ConnectionCounts {
		e.New = increase(e.New, earlier.New)
		e.Denied = increase(e.Denied, earlier.Denied)
		e.Errors = increase(e.Errors, earlier.Errors)
		e.Received = increase(e.Received, earlier.Received)
		e.Sent = increase(e.Sent, earlier.Sent)
		return e
	},
}

var decisionCounting = counting[DecisionCount, [4]string]{
	key: func(e DecisionCount) [4]string {
		return [4]string{e.Policy, e.Action, e.Result, e.EnforcementMode}
	},
	plus: func(e, earlier DecisionCount) DecisionCount {
		e.Decisions += earlier.Decisions
		return e
	},
	minus: func(e, earlier DecisionCount) DecisionCount {
		e.Decisions = increase(e.Decisions, earlier.Decisions)
		return e
	},
}

var unmatchedCounting = counting[diagnosis.DenialCount, string]{
	key: func(e diagnosis.DenialCount) string { return e.Service },
	plus: func(e, earlier diagnosis.DenialCount) diagnosis.DenialCount {
		e.Denials += earlier.Denials
		return e
	},
	minus: func(e, earlier diagnosis.DenialCount) diagnosis.DenialCount {
		e.Denials = increase(e.Denials, earlier.Denials)
		return e
	},
}

var liftableCounting = counting[diagnosis.LiftableCount, [3]string]{
	key: diagnosis.LiftableCount.Key,
	plus: func(e, earlier diagnosis.LiftableCount) diagnosis.LiftableCount {
		if earlier.Last.After(e.Last) { // keep the latest example
			e, earlier = earlier, e
		}
		e.Denials += earlier.Denials
		return e
	},
	minus: func(e, earlier diagnosis.LiftableCount) diagnosis.LiftableCount {
		e.Denials = increase(e.Denials, earlier.Denials)
		return e
	},
}

var failureCounting = counting[diagnosis.FailureCount, [5]string]{
	key: func(e diagnosis.FailureCount) [5]string {
		return [5]string{e.Cause.String(), e.Cluster, e.Service, e.Route, e.FailureGroupID}
	},
	plus: func(e, earlier diagnosis.FailureCount) diagnosis.FailureCount {
		if earlier.LastFailureAt.After(e.LastFailureAt) { // keep the latest example
			e, earlier = earlier, e
		}
		e.Count += earlier.Count
		e.IsMixed = e.IsMixed || earlier.IsMixed
		return e
	},
	minus: func(e, earlier diagnosis.FailureCount) diagnosis.FailureCount {
		e.Count = increase(e.Count, earlier.Count)
		return e
	},
}

// increase returns the growth of a counter, which may have been reset.
func increase(now, earlier uint64) uint64 {
	if now < earlier {
		return now
	}
	return now - earlier
}

// sum adds up the entries of lists that count the same thing.
func (c counting[T, K]) sum(lists ...[]T) []T {
	all := []T{}
	index := map[K]int{}
	for _, entry := range slices.Concat(lists...) {
		key := c.key(entry)
		if at, known := index[key]; known {
			all[at] = c.plus(entry, all[at])
			continue
		}
		index[key] = len(all)
		all = append(all, entry)
	}
	return all
}

// difference returns the entries of now, less the counts in earlier.
func (c counting[T, K]) difference(now, earlier []T) []T {
	before := map[K]T{}
	for _, entry := range c.sum(earlier) {
		before[c.key(entry)] = entry
	}
	now = c.sum(now)
	for i, entry := range now {
		if old, known := before[c.key(entry)]; known {
			now[i] = c.minus(entry, old)
		}
	}
	return now
}
