package diagnosis

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A retriedEvent is the log event for a request that succeeded after a failed
// attempt. A failOpenEvent is the one for a request that continued after a
// filter had failed. Neither is counted in waypoint_failures_total.
type (
	retriedEvent  struct{ *LogEntry }
	failOpenEvent struct{ *LogEntry }
)

// LogLine implements [eventlog.LoggableEvent].
func (e retriedEvent) LogLine() (slog.Level, string, []slog.Attr) {
	_, _, attrs := e.LogEntry.LogLine()
	return slog.LevelInfo, "request needed a retry", attrs
}

// LogLine implements [eventlog.LoggableEvent].
func (e failOpenEvent) LogLine() (slog.Level, string, []slog.Attr) {
	_, _, attrs := e.LogEntry.LogLine()
	return slog.LevelWarn, "request skipped a broken filter", attrs
}

// Finish keeps the completed request or TCP session r among the recent requests
// if it was denied or had a tolerated failure, and counts that failure or
// denial. Other unsuccessful requests are kept when they are diagnosed. It also
// keeps a request that a dry run would deny. Finish does nothing on a nil Log.
func (l *Log) Finish(r *telemetry.Record) {
	if l == nil {
		return
	}
	if f := r.Tolerated; f != nil {
		l.countTolerated(r, f)
	}
	if r.WouldBeDenied() {
		l.DryRunDenials.Add(r)
	}
	l.countDenial(r)
	l.liftable.observe(r)
	if r.Failure == nil && (r.Denied() || (r.Tolerated != nil && !IsApplicationError(r))) {
		l.Recent.Add(r)
	}
}

func (l *Log) countTolerated(r *telemetry.Record, f *failures.Failure) {
	if r.Failure != nil && !f.FailedOpen {
		return // the retries did not hide the failure
	}
	key := eventlog.Key{
		Cause:           "tolerated " + f.Cause.String(),
		Subject:         r.UpstreamCluster,
		FilterChainName: r.FilterChain,
		Route:           r.RouteName,
		ReasonHash:      failures.HashReason(f.Said) + uint64(max(f.Status, 0)),
	}
	example := l.eventLog.CountEvent(key)
	if example == nil {
		return
	}
	entry := newLogEntry(r, f)
	entry.Service = cmp.Or(entry.Service, r.CalledService())
	if !f.FailedOpen {
		// The record names the endpoint of the last attempt.
		entry.Endpoint = ""
		if f.Endpoint.Address.IsValid() {
			entry.Endpoint = f.Endpoint.Address.String()
		}
		example.Enqueue(retriedEvent{entry})
		return
	}
	example.Enqueue(failOpenEvent{entry})
	l.Notifier.Notify()
}

// Retried returns the requests that succeeded after a retry, grouped by the
// failure of the previous attempt, most recent first.
func (l *Log) Retried() []FailureCount {
	return groupsOf(l, func(e retriedEvent) *LogEntry { return e.LogEntry })
}

// FailedOpen returns the requests that continued after a filter had failed,
// grouped by reason and route, most recent first.
func (l *Log) FailedOpen() []FailureCount {
	return groupsOf(l, func(e failOpenEvent) *LogEntry { return e.LogEntry })
}

// failOpenExpiry is how long a filter counts as a problem after its last
// failure. It spans several scrapes, so that one failure fires the alert.
const failOpenExpiry = 5 * time.Minute

// Problems implements [problems.CheckFunc]. It returns one problem for each
// Service whose requests have recently continued after a filter failed.
func (l *Log) Problems() (list []problems.Problem) {
	seen := map[string]bool{}
	for _, g := range l.FailedOpen() {
		if seen[g.Service] || time.Since(g.LastFailureAt) > failOpenExpiry {
			continue
		}
		seen[g.Service] = true
		list = append(list, problems.Problem{
			Kind:          problems.FailingOpen,
			Reason:        "a filter fails, and requests continue without its checks",
			Hint:          g.TroubleshootingHint,
			Error:         g.Reason,
			AffectedScope: g.Service,
			TrafficImpact: problems.ServesAll,
			Expires:       g.LastFailureAt.Add(failOpenExpiry),
		})
	}
	return list
}
