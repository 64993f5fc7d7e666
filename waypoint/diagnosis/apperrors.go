package diagnosis

import (
	"cmp"
	"log/slog"
	"net/http"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
)

// IsApplicationError reports whether the application responded to r with a
// status that the proxy commonly sends too. A client that receives such a
// status cannot tell which of the two sent it.
func IsApplicationError(r *telemetry.Record) bool {
	switch r.ResponseCode {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusTooManyRequests:
		return r.FromApplication()
	}
	return false
}

// A backendResponseLogEvent is the log event for a response that came from the
// application. It is not a failure, so it is not counted in
// waypoint_failures_total.
type backendResponseLogEvent struct{ entry *LogEntry }

// LogLine implements [eventlog.LoggableEvent].
func (e backendResponseLogEvent) LogLine() (slog.Level, string, []slog.Attr) {
	_, _, attrs := e.entry.LogLine()
	attrs = slices.DeleteFunc(attrs, func(a slog.Attr) bool { return a.Key == "cause" })
	return slog.LevelInfo, "application responded with an error", attrs
}

// LogApplicationResponse logs that the HTTP status of the request in facts
// came from the application and not from the proxy. It does nothing on a nil
// Log.
func (l *Log) LogApplicationResponse(facts *Facts) {
	if l == nil {
		return
	}
	r := facts.Record
	l.Recent.Add(r)
	kind := eventlog.Key{
		Cause:           "application " + strconv.Itoa(r.ResponseCode),
		Subject:         cmp.Or(r.UpstreamCluster, r.FilterChain),
		FilterChainName: r.FilterChain,
		Route:           r.RouteName,
	}
	if example := l.eventLog.CountEvent(kind); example != nil {
		facts.Cause = failures.EndpointError
		example.Enqueue(backendResponseLogEvent{newLogEntry(r, facts.DiagnoseFailure())})
	}
}

// BackendResponseCountsByStatus returns how many responses
// [Log.LogApplicationResponse] has attributed to applications, grouped by
// status and route, with the most recent group first.
func (l *Log) BackendResponseCountsByStatus() []FailureCount {
	all := groupsOf(l, func(e backendResponseLogEvent) *LogEntry { return e.entry })
	for i := range all {
		all[i].FailureGroupID = strconv.Itoa(all[i].Status)
	}
	return all
}
