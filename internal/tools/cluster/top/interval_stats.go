// Package top computes and formats the output of "waypoint top". It takes the
// difference between two samples of a waypoint's /top admin endpoint, by route,
// by policy and by failure cause.
package top

import (
	"cmp"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// IntervalStats holds a waypoint's traffic statistics for the interval between
// two readings of its /top admin endpoint. Scripts rely on its JSON form.
type IntervalStats struct {
	NodeID  string    `json:"node"`
	EndTime time.Time `json:"at"`
	// DurationSeconds is the length of the interval.
	DurationSeconds float64        `json:"seconds"`
	Routes          []RouteStats   `json:"routes"`
	Policies        []PolicyStats  `json:"policies"`
	Failures        []FailureStats `json:"failures"`
	// Connections counts the TCP connections and bytes of the interval, and those
	// that are open at its end.
	Connections []metrics.ConnectionCounts `json:"connections,omitempty"`
	// Retried counts the requests that succeeded after a failed attempt,
	// FailedOpen those that continued after a filter had failed, and
	// ApplicationResponses the 401, 403, 404 and 429 responses of applications.
	Retried              []FailureStats `json:"retried,omitempty"`
	FailedOpen           []FailureStats `json:"failed_open,omitempty"`
	ApplicationResponses []FailureStats `json:"application_responses,omitempty"`
	// Denials has a recent example for each Service and reason.
	Denials []*tap.Request `json:"denials,omitempty"`
	// Problems lists the ongoing problems of the waypoint itself. NotReadyReason
	// is empty if the waypoint is ready.
	Problems       []problems.Problem `json:"problems,omitempty"`
	NotReadyReason string             `json:"waiting,omitempty"`
	// Replicas is set if the window merges the replicas of a waypoint.
	Replicas *admin.ReplicaSummary `json:"replicas,omitempty"`
}

// RouteStats holds the traffic statistics of one route for one sampling
// interval. [IntervalStats] lists the routes with the most requests first.
type RouteStats struct {
	metrics.RouteKey
	Requests       uint64 `json:"requests"`
	Errors         uint64 `json:"errors"`
	DeniedRequests uint64 `json:"denied"`
	// RequestsPerSecond and DeniedPerSecond are in requests per second.
	RequestsPerSecond float64 `json:"requests_per_second"`
	DeniedPerSecond   float64 `json:"denied_per_second"`
	ErrorRatio        float64 `json:"error_share"` // errors per request that was not denied
	// Retries is the number of additional upstream attempts. AttemptErrorRatio
	// is like ErrorRatio, but also counts each retried attempt as an error.
	Retries           uint64  `json:"retries"`
	AttemptErrorRatio float64 `json:"error_share_before_retries"`
	// P50LatencyMillis and P99LatencyMillis are latency quantiles, in
	// milliseconds, of the requests that were not denied. They overestimate by
	// at most one eighth, and are -1 if there were no such requests.
	P50LatencyMillis float64 `json:"p50_ms"`
	P99LatencyMillis float64 `json:"p99_ms"`
}

// PolicyStats counts the decisions that one authorization policy made during
// one sampling interval. [IntervalStats] lists denials first, starting with the
// most frequent.
type PolicyStats struct {
	admin.DecisionCount         // Decisions is the total since startup
	DecisionsInWindow   uint64  `json:"in_window"`
	DecisionsPerSecond  float64 `json:"per_second"`
}

// FailureStats counts one kind of request failure during one sampling interval.
// [IntervalStats] lists the most frequent failures first, and orders ties by
// recency.
type FailureStats struct {
	diagnosis.FailureCount         // the total since startup
	FailuresInWindow       uint64  `json:"in_window"`
	FailuresPerSecond      float64 `json:"per_second"`
}

// NewIntervalStats returns the traffic statistics for the interval between an
// earlier and a later /top sample. A counter that was reset in between is
// counted from zero.
func NewIntervalStats(from, to *admin.TopResponse) IntervalStats {
	s := IntervalStats{
		NodeID:          to.NodeID,
		EndTime:         to.TakenAt,
		DurationSeconds: to.TakenAt.Sub(from.TakenAt).Seconds(),
		Routes:          []RouteStats{},
		Policies:        []PolicyStats{},
	}
	s.Replicas = to.QueriedReplicas
	s.Denials = to.Denials
	s.Problems = to.Problems
	s.NotReadyReason = to.NotReadyReason
	total := to.Plus(&admin.TopResponse{})
	window := total.Minus(from)
	for _, c := range window.RouteCounts {
		r := RouteStats{
			RouteKey:       c.RouteKey,
			Requests:       c.Requests,
			Errors:         c.Errors,
			DeniedRequests: c.Denied,
			Retries:        c.Retries,
		}
		if r.Requests == 0 {
			continue
		}
		r.RequestsPerSecond = s.perSecond(r.Requests)
		r.DeniedPerSecond = s.perSecond(r.DeniedRequests)
		if passed := r.Requests - r.DeniedRequests; passed > 0 {
			r.ErrorRatio = float64(r.Errors) / float64(passed)
			r.AttemptErrorRatio = float64(r.Errors+r.Retries) / float64(passed+r.Retries)
		}
		r.P50LatencyMillis = latencyQuantileMillis(c.Durations, 0.5)
		r.P99LatencyMillis = latencyQuantileMillis(c.Durations, 0.99)
		s.Routes = append(s.Routes, r)
	}
	slices.SortStableFunc(s.Routes, func(a, b RouteStats) int { return cmp.Compare(b.Requests, a.Requests) })
	s.Connections = connectionStats(window.Connections)
	s.computePolicyStats(total.Decisions, window.Decisions)
	s.Failures = s.failureStats(total.FailureCounts, window.FailureCounts)
	s.Retried = s.failureStats(total.Retried, window.Retried)
	s.FailedOpen = s.failureStats(total.FailedOpen, window.FailedOpen)
	s.ApplicationResponses = s.failureStats(total.AppClientErrors, window.AppClientErrors)
	return s
}

func (s *IntervalStats) failureStats(total, window []diagnosis.FailureCount) []FailureStats {
	all := []FailureStats{}
	for i, f := range window {
		all = append(all, FailureStats{total[i], f.Count, s.perSecond(f.Count)})
	}
	slices.SortStableFunc(all, func(a, b FailureStats) int {
		return cmp.Compare(b.FailuresInWindow, a.FailuresInWindow)
	})
	return all
}

func (s *IntervalStats) computePolicyStats(total, window []admin.DecisionCount) {
	for i, p := range window {
		s.Policies = append(s.Policies, PolicyStats{total[i], p.Decisions, s.perSecond(p.Decisions)})
	}
	denied := func(p *PolicyStats) int {
		if p.Result == "denied" {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(s.Policies, func(a, b PolicyStats) int {
		return cmp.Or(cmp.Compare(denied(&a), denied(&b)), cmp.Compare(b.DecisionsInWindow, a.DecisionsInWindow),
			cmp.Compare(b.Decisions, a.Decisions))
	})
}

func (s *IntervalStats) perSecond(n uint64) float64 {
	return float64(n) / max(s.DurationSeconds, 0.001)
}

// latencyQuantileMillis returns a latency quantile of the histogram counts, in
// milliseconds. For example, a fraction of 0.99 gives the P99. The result is
// the upper bound of the bucket that contains the quantile, or -1 if the
// histogram is empty.
func latencyQuantileMillis(counts []metrics.DurationCount, fraction float64) float64 {
	var all, cumulative uint64
	for _, c := range counts {
		all += c.Count
	}
	if all == 0 {
		return -1
	}
	for _, c := range counts {
		cumulative += c.Count
		if float64(cumulative) >= fraction*float64(all) {
			return float64(c.Micros) / 1000
		}
	}
	return -1
}
