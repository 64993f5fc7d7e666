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

// totals accumulates the increases of all replicas' counters. Summing their
// current values instead would drop whenever a replica exits.
type totals struct {
	since time.Time
	// started is set after the first sample of the initial replicas. Their route
	// counts date from another client's session and are only a baseline.
	started              bool
	routes               map[metrics.RouteKey]*routeTotals
	policies             map[admin.TopPolicy]uint64 // keys have Decisions set to 0
	failures             map[failureKey]diagnosis.Count
	causes               map[failures.Cause]string
	callers              map[metrics.CallerKey]metrics.CallerCounts
	applicationResponses map[failureKey]diagnosis.Count
}

type routeTotals struct {
	requests, errors, denied uint64
	durations                map[uint64]uint64 // by bucket bound, which all replicas share
}

type failureKey struct {
	cause                       failures.Cause
	cluster, service, route, id string
}

func keyOf(f *diagnosis.Count) failureKey {
	return failureKey{f.Cause, f.Cluster, f.Service, f.Route, f.ID}
}

func newTotals() *totals {
	return &totals{
		since: time.Now(), routes: map[metrics.RouteKey]*routeTotals{}, policies: map[admin.TopPolicy]uint64{},
		failures: map[failureKey]diagnosis.Count{}, causes: map[failures.Cause]string{},
		callers: map[metrics.CallerKey]metrics.CallerCounts{}, applicationResponses: map[failureKey]diagnosis.Count{},
	}
}

// increase returns how much a counter has grown, allowing for a reset.
func increase(before, now uint64) uint64 {
	if now < before {
		return now
	}
	return now - before
}

// add adds the increase between two samples of one replica.
func (t *totals) add(before, now *admin.Top) {
	if t.started {
		t.addRoutes(before, now)
		t.addCallers(before, now)
	}
	decisions := map[admin.TopPolicy]uint64{}
	for _, p := range before.Policies {
		n := p.Decisions
		p.Decisions = 0
		decisions[p] = n
	}
	for _, p := range now.Policies {
		n := p.Decisions
		p.Decisions = 0
		t.policies[p] += increase(decisions[p], n)
	}
	addFailures(t.failures, before.Failures, now.Failures)
	addFailures(t.applicationResponses, before.ApplicationResponses, now.ApplicationResponses)
	maps.Copy(t.causes, now.Causes)
}

// addFailures adds the increase from before to now to totals, which keeps the
// latest example of each failure.
func addFailures(totals map[failureKey]diagnosis.Count, before, now []diagnosis.Count) {
	previous := map[failureKey]uint64{}
	for i := range before {
		previous[keyOf(&before[i])] = before[i].Count
	}
	for _, f := range now {
		key := keyOf(&f)
		total, known := totals[key]
		count := total.Count + increase(previous[key], f.Count)
		if !known || f.Last.After(total.Last) {
			total = f
		}
		total.Count = count
		totals[key] = total
	}
}

func (t *totals) addCallers(before, now *admin.Top) {
	previous := map[metrics.CallerKey]metrics.CallerCounts{}
	if before.Since.Equal(now.Since) { // Otherwise the proxy has restarted the count.
		for _, c := range before.Callers {
			previous[c.CallerKey] = c
		}
	}
	for _, c := range now.Callers {
		old, total := previous[c.CallerKey], t.callers[c.CallerKey]
		c.Requests = total.Requests + increase(old.Requests, c.Requests)
		c.Errors = total.Errors + increase(old.Errors, c.Errors)
		c.Denied = total.Denied + increase(old.Denied, c.Denied)
		t.callers[c.CallerKey] = c
	}
}

func (t *totals) addRoutes(before, now *admin.Top) {
	previous := map[metrics.RouteKey]metrics.RouteCounts{}
	if before.Since.Equal(now.Since) { // Otherwise the proxy has restarted the count.
		for _, r := range before.Routes {
			previous[r.RouteKey] = r
		}
	}
	for _, r := range now.Routes {
		old, total := previous[r.RouteKey], t.routes[r.RouteKey]
		if total == nil {
			total = &routeTotals{durations: map[uint64]uint64{}}
			t.routes[r.RouteKey] = total
		}
		total.requests += increase(old.Requests, r.Requests)
		total.errors += increase(old.Errors, r.Errors)
		total.denied += increase(old.Denied, r.Denied)
		buckets := map[uint64]uint64{}
		for _, d := range old.Durations {
			buckets[d.Micros] = d.Count
		}
		for _, d := range r.Durations {
			total.durations[d.Micros] += increase(buckets[d.Micros], d.Count)
		}
	}
}

// snapshot returns a copy of the totals in a stable order.
func (t *totals) snapshot() *admin.Top {
	out := &admin.Top{
		Since: t.since, Routes: []metrics.RouteCounts{}, Policies: []admin.TopPolicy{},
		Failures: slices.AppendSeq([]diagnosis.Count{}, maps.Values(t.failures)), Causes: maps.Clone(t.causes),
	}
	for key, total := range t.routes {
		r := metrics.RouteCounts{RouteKey: key, Requests: total.requests, Errors: total.errors, Denied: total.denied}
		for _, bound := range slices.Sorted(maps.Keys(total.durations)) {
			r.Durations = append(r.Durations, metrics.DurationCount{Micros: bound, Count: total.durations[bound]})
		}
		out.Routes = append(out.Routes, r)
	}
	for p, n := range t.policies {
		p.Decisions = n
		out.Policies = append(out.Policies, p)
	}
	slices.SortFunc(out.Routes, func(a, b metrics.RouteCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Route, b.Route), cmp.Compare(a.Backend, b.Backend))
	})
	slices.SortFunc(out.Policies, func(a, b admin.TopPolicy) int {
		return cmp.Or(cmp.Compare(a.Policy, b.Policy), cmp.Compare(a.Action, b.Action),
			cmp.Compare(a.Result, b.Result), cmp.Compare(a.Enforcement, b.Enforcement))
	})
	latestFirst := func(a, b diagnosis.Count) int { return b.Last.Compare(a.Last) }
	slices.SortFunc(out.Failures, latestFirst)
	out.ApplicationResponses = slices.SortedFunc(maps.Values(t.applicationResponses), latestFirst)
	out.Callers = slices.SortedFunc(maps.Values(t.callers), func(a, b metrics.CallerCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Caller, b.Caller))
	})
	return out
}
