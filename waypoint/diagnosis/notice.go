package diagnosis

import (
	"cmp"
	"log/slog"
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/eventlog"
)

// IsAmbiguousStatus reports whether both the proxy and applications commonly
// send status, so that a client cannot tell where it came from.
func IsAmbiguousStatus(status int) bool {
	return status == http.StatusNotFound || status == http.StatusTooManyRequests
}

// A notice is the log event for a response that came from the application. It
// is not a failure, so it is not counted in waypoint_failures_total.
type notice struct{ line *LogEntry }

// LogLine implements [eventlog.Event].
func (n notice) LogLine() (slog.Level, string, []slog.Attr) {
	_, _, attrs := n.line.LogLine()
	out := attrs[:0]
	for _, a := range attrs {
		if a.Key != "cause" {
			out = append(out, a)
		}
	}
	return slog.LevelInfo, "application responded with an error", out
}

// NoteApplicationResponse logs that the status of c.Record came from the
// application. It does nothing on a nil Log.
func (l *Log) NoteApplicationResponse(c *Case) {
	if l == nil {
		return
	}
	r := c.Record
	kind := eventlog.Kind{
		Cause: "application " + strconv.Itoa(r.ResponseCode), Location: cmp.Or(r.UpstreamCluster, r.FilterChain),
		Chain: r.FilterChain, Route: r.RouteName,
	}
	if example := l.events.Count(kind); example != nil {
		c.Cause = failures.EndpointError
		example.SetExample(notice{newLogEntry(r, c.Failure())})
	}
}

// ApplicationResponses returns the counts of [Log.NoteApplicationResponse] by
// status and route, the latest first.
func (l *Log) ApplicationResponses() []FailureCount {
	all := []FailureCount{}
	for _, seen := range l.events.All() {
		if n, ok := seen.Event.(notice); ok {
			all = append(all, FailureCount{
				LogEntry: *n.line, ID: strconv.Itoa(n.line.Status), Count: seen.Count, Last: seen.Last,
			})
		}
	}
	return all
}
