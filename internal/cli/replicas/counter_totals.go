package replicas

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// totalsAcrossReplicas accumulates the increases of all replicas' counters. A
// sum of their current values would decrease whenever a replica exits.
type totalsAcrossReplicas struct {
	startTime time.Time
	// hasBaselineSample is set after the first sample of the initial replicas.
	// The route counts in that sample date from another client's session and
	// serve only as a baseline.
	hasBaselineSample         bool
	totalsByRoute             map[metrics.RouteKey]*routeTotals
	decisionCountByPolicy     map[admin.DecisionCount]uint64 // keys have Decisions set to 0
	failedRequestCounts       map[failureKey]diagnosis.FailureCount
	descriptionByFailureCause map[failures.Cause]string
	countsByCaller            map[metrics.CallerKey]metrics.CallerCounts
	applicationErrors         map[failureKey]diagnosis.FailureCount
	retried, failedOpen       map[failureKey]diagnosis.FailureCount
}

type routeTotals struct {
	requests, errors, denied, retries uint64
	durationHistogram                 map[uint64]uint64 // by bucket bound, which all replicas share
}

type failureKey struct {
	cause                                   failures.Cause
	cluster, service, route, failureGroupID string
}

func newFailureKey(f *diagnosis.FailureCount) failureKey {
	return failureKey{f.Cause, f.Cluster, f.Service, f.Route, f.FailureGroupID}
}

func newCounterTotals() *totalsAcrossReplicas {
	return &totalsAcrossReplicas{
		startTime:                 time.Now(),
		totalsByRoute:             map[metrics.RouteKey]*routeTotals{},
		decisionCountByPolicy:     map[admin.DecisionCount]uint64{},
		failedRequestCounts:       map[failureKey]diagnosis.FailureCount{},
		descriptionByFailureCause: map[failures.Cause]string{},
		countsByCaller:            map[metrics.CallerKey]metrics.CallerCounts{},
		applicationErrors:         map[failureKey]diagnosis.FailureCount{},
		retried:                   map[failureKey]diagnosis.FailureCount{},
		failedOpen:                map[failureKey]diagnosis.FailureCount{},
	}
}

// counterIncrease returns the difference between two readings of a counter. If
// the counter was reset between them, it returns the later reading.
func counterIncrease(before, now uint64) uint64 {
	if now < before {
		return now
	}
	return now - before
}

// addIncreaseBetweenSamples adds to the totals the amount by which one
// replica's counters grew between an earlier and a later /top response.
func (t *totalsAcrossReplicas) addIncreaseBetweenSamples(before, now *admin.TopResponse) {
	if t.hasBaselineSample {
		t.addRoutes(before, now)
		t.addCallers(before, now)
	}
	decisions := map[admin.DecisionCount]uint64{}
	for _, p := range before.Decisions {
		n := p.Decisions
		p.Decisions = 0
		decisions[p] = n
	}
	for _, p := range now.Decisions {
		n := p.Decisions
		p.Decisions = 0
		t.decisionCountByPolicy[p] += counterIncrease(decisions[p], n)
	}
	addFailures(t.failedRequestCounts, before.FailureCounts, now.FailureCounts)
	addFailures(t.applicationErrors, before.AppClientErrors, now.AppClientErrors)
	addFailures(t.retried, before.Retried, now.Retried)
	addFailures(t.failedOpen, before.FailedOpen, now.FailedOpen)
	maps.Copy(t.descriptionByFailureCause, now.FailureCauseDescriptions)
}

// addFailures adds one replica's new request failures to totals. before and now
// are two successive readings of the replica's cumulative failure counters, and
// their difference is added. For each kind of failure, totals also keeps the
// details of the most recent occurrence.
func addFailures(totals map[failureKey]diagnosis.FailureCount, before, now []diagnosis.FailureCount) {
	previous := map[failureKey]uint64{}
	for i := range before {
		previous[newFailureKey(&before[i])] = before[i].Count
	}
	for _, f := range now {
		key := newFailureKey(&f)
		total, known := totals[key]
		count := total.Count + counterIncrease(previous[key], f.Count)
		if !known || f.LastFailureAt.After(total.LastFailureAt) {
			total = f
		}
		total.Count = count
		totals[key] = total
	}
}

func (t *totalsAcrossReplicas) addCallers(before, now *admin.TopResponse) {
	previous := map[metrics.CallerKey]metrics.CallerCounts{}
	// Otherwise the proxy has restarted the count.
	if before.CountingSince.Equal(now.CountingSince) {
		for _, c := range before.CallerCounts {
			previous[c.CallerKey] = c
		}
	}
	for _, c := range now.CallerCounts {
		old, total := previous[c.CallerKey], t.countsByCaller[c.CallerKey]
		c.Requests = total.Requests + counterIncrease(old.Requests, c.Requests)
		c.Errors = total.Errors + counterIncrease(old.Errors, c.Errors)
		c.Denied = total.Denied + counterIncrease(old.Denied, c.Denied)
		t.countsByCaller[c.CallerKey] = c
	}
}

func (t *totalsAcrossReplicas) addRoutes(before, now *admin.TopResponse) {
	previous := map[metrics.RouteKey]metrics.RouteCounts{}
	// Otherwise the proxy has restarted the count.
	if before.CountingSince.Equal(now.CountingSince) {
		for _, r := range before.RouteCounts {
			previous[r.RouteKey] = r
		}
	}
	for _, r := range now.RouteCounts {
		old, total := previous[r.RouteKey], t.totalsByRoute[r.RouteKey]
		if total == nil {
			total = &routeTotals{durationHistogram: map[uint64]uint64{}}
			t.totalsByRoute[r.RouteKey] = total
		}
		total.requests += counterIncrease(old.Requests, r.Requests)
		total.errors += counterIncrease(old.Errors, r.Errors)
		total.denied += counterIncrease(old.Denied, r.Denied)
		total.retries += counterIncrease(old.Retries, r.Retries)
		buckets := map[uint64]uint64{}
		for _, d := range old.Durations {
			buckets[d.Micros] = d.Count
		}
		for _, d := range r.Durations {
			total.durationHistogram[d.Micros] += counterIncrease(buckets[d.Micros], d.Count)
		}
	}
}

// snapshot returns a copy of the totals in a stable order.
func (t *totalsAcrossReplicas) snapshot() *admin.TopResponse {
	out := &admin.TopResponse{
		CountingSince:            t.startTime,
		RouteCounts:              []metrics.RouteCounts{},
		Decisions:                []admin.DecisionCount{},
		FailureCounts:            slices.AppendSeq([]diagnosis.FailureCount{}, maps.Values(t.failedRequestCounts)),
		FailureCauseDescriptions: maps.Clone(t.descriptionByFailureCause),
	}
	for key, total := range t.totalsByRoute {
		r := metrics.RouteCounts{RouteKey: key, Requests: total.requests, Errors: total.errors, Denied: total.denied}
		r.Retries = total.retries
		for _, bound := range slices.Sorted(maps.Keys(total.durationHistogram)) {
			r.Durations = append(r.Durations,
				metrics.DurationCount{Micros: bound, Count: total.durationHistogram[bound]})
		}
		out.RouteCounts = append(out.RouteCounts, r)
	}
	for p, n := range t.decisionCountByPolicy {
		p.Decisions = n
		out.Decisions = append(out.Decisions, p)
	}
	slices.SortFunc(out.RouteCounts, func(a, b metrics.RouteCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Route, b.Route),
			cmp.Compare(a.Backend, b.Backend))
	})
	slices.SortFunc(out.Decisions, func(a, b admin.DecisionCount) int {
		return cmp.Or(cmp.Compare(a.Policy, b.Policy), cmp.Compare(a.Action, b.Action),
			cmp.Compare(a.Result, b.Result), cmp.Compare(a.EnforcementMode, b.EnforcementMode))
	})
	latestFirst := func(a, b diagnosis.FailureCount) int { return b.LastFailureAt.Compare(a.LastFailureAt) }
	slices.SortFunc(out.FailureCounts, latestFirst)
	out.AppClientErrors = slices.SortedFunc(maps.Values(t.applicationErrors), latestFirst)
	out.Retried = slices.SortedFunc(maps.Values(t.retried), latestFirst)
	out.FailedOpen = slices.SortedFunc(maps.Values(t.failedOpen), latestFirst)
	out.CallerCounts = slices.SortedFunc(maps.Values(t.countsByCaller), func(a, b metrics.CallerCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Caller, b.Caller))
	})
	return out
}
