// Package top is what `waypoint top` shows: the difference between two looks at a waypoint's admin page /top, by route, by policy and by cause of failure.
package top

import (
	"cmp"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// Window is what happened between two looks. Its JSON is for scripts.
type Window struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
	// Seconds is how long the window is.
	Seconds  float64   `json:"seconds"`
	Routes   []Route   `json:"routes"`
	Policies []Policy  `json:"policies"`
	Failures []Failure `json:"failures"`
	// Replicas is set if the window merges the replicas of a waypoint.
	Replicas *admin.Coverage `json:"replicas,omitempty"`
}

// Route is one route in a window: those with the most requests come first.
type Route struct {
	metrics.RouteKey
	Requests uint64 `json:"requests"`
	Errors   uint64 `json:"errors"`
	Denied   uint64 `json:"denied"`
	// Rates are per second.
	Rate       float64 `json:"requests_per_second"`
	DeniedRate float64 `json:"denied_per_second"`
	ErrorShare float64 `json:"error_share"` // of those that were not denied
	// P50 and P99 are quantiles of the durations of what was not denied, in milliseconds, too high by an eighth at most; -1: there
	// was nothing.
	P50 float64 `json:"p50_ms"`
	P99 float64 `json:"p99_ms"`
}

// Policy is one policy in a window: those that denied most come first.
type Policy struct {
	admin.TopPolicy         // Decisions are those since the start
	InWindow        uint64  `json:"in_window"`
	Rate            float64 `json:"per_second"`
}

// Failure is one way in which requests fail: those that came most often in the window come first, then the latest.
type Failure struct {
	diagnosis.Count         // since the start
	InWindow        uint64  `json:"in_window"`
	Rate            float64 `json:"per_second"`
}

// Between makes the window from one look to a later one. What the later one has less of was counted anew in between.
func Between(from, to *admin.Top) Window {
	w := Window{Node: to.Node, At: to.At, Seconds: to.At.Sub(from.At).Seconds(), Routes: []Route{}, Policies: []Policy{}}
	w.Replicas = to.Replicas
	before := map[metrics.RouteKey]*metrics.RouteCounts{}
	if from.Since.Equal(to.Since) {
		for i := range from.Routes {
			before[from.Routes[i].RouteKey] = &from.Routes[i]
		}
	}
	for i := range to.Routes {
		now, then := &to.Routes[i], before[to.Routes[i].RouteKey]
		if then == nil {
			then = &metrics.RouteCounts{}
		}
		r := Route{RouteKey: now.RouteKey, Requests: now.Requests - then.Requests, Errors: now.Errors - then.Errors, Denied: now.Denied - then.Denied}
		if r.Requests == 0 {
			continue
		}
		r.Rate, r.DeniedRate = w.perSecond(r.Requests), w.perSecond(r.Denied)
		if passed := r.Requests - r.Denied; passed > 0 {
			r.ErrorShare = float64(r.Errors) / float64(passed)
		}
		took := less(now.Durations, then.Durations)
		r.P50, r.P99 = quantile(took, 0.5), quantile(took, 0.99)
		w.Routes = append(w.Routes, r)
	}
	slices.SortStableFunc(w.Routes, func(a, b Route) int { return cmp.Compare(b.Requests, a.Requests) })
	w.policies(from, to)
	w.failures(from, to)
	return w
}

func (w *Window) failures(from, to *admin.Top) {
	type kind struct{ cause, cluster, service, route, id string }
	of := func(f *diagnosis.Count) kind { return kind{f.Cause.String(), f.Cluster, f.Service, f.Route, f.ID} }
	before := map[kind]uint64{}
	for i := range from.Failures {
		before[of(&from.Failures[i])] += from.Failures[i].Count
	}
	w.Failures = []Failure{}
	for i := range to.Failures {
		f := Failure{Count: to.Failures[i], InWindow: to.Failures[i].Count}
		if then := before[of(&f.Count)]; then <= f.InWindow {
			f.InWindow -= then
		}
		f.Rate = w.perSecond(f.InWindow)
		w.Failures = append(w.Failures, f)
	}
	slices.SortStableFunc(w.Failures, func(a, b Failure) int { return cmp.Compare(b.InWindow, a.InWindow) })
}

func (w *Window) policies(from, to *admin.Top) {
	before := map[admin.TopPolicy]uint64{}
	for _, p := range from.Policies {
		n := p.Decisions
		p.Decisions = 0
		before[p] = n
	}
	for _, p := range to.Policies {
		k := p
		k.Decisions = 0
		x := Policy{TopPolicy: p, InWindow: p.Decisions}
		if then := before[k]; then <= p.Decisions {
			x.InWindow -= then
		}
		x.Rate = w.perSecond(x.InWindow)
		w.Policies = append(w.Policies, x)
	}
	denied := func(p *Policy) int {
		if p.Result == "denied" {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(w.Policies, func(a, b Policy) int {
		return cmp.Or(cmp.Compare(denied(&a), denied(&b)), cmp.Compare(b.InWindow, a.InWindow), cmp.Compare(b.Decisions, a.Decisions))
	})
}

func (w *Window) perSecond(n uint64) float64 { return float64(n) / max(w.Seconds, 0.001) }

// less takes the earlier counts off the later ones; both are in the order of their bounds.
func less(now, then []metrics.DurationCount) []metrics.DurationCount {
	out := slices.Clone(now)
	for _, t := range then {
		if i, ok := slices.BinarySearchFunc(out, t.Micros, func(d metrics.DurationCount, us uint64) int { return cmp.Compare(d.Micros, us) }); ok {
			out[i].Count -= t.Count
		}
	}
	return out
}

// quantile is the bound below which that share of the counts is, in milliseconds.
func quantile(counts []metrics.DurationCount, share float64) float64 {
	var all, so uint64
	for _, c := range counts {
		all += c.Count
	}
	if all == 0 {
		return -1
	}
	for _, c := range counts {
		if so += c.Count; float64(so) >= share*float64(all) {
			return float64(c.Micros) / 1000
		}
	}
	return -1
}
