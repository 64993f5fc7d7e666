package tunnel

import (
	"log/slog"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
)

// ReportEvictedBuffer counts and logs that a transfer was reset because it held
// the given number of unread bytes.
func (s *Server) ReportEvictedBuffer(bytes int64) {
	s.reportEviction("", slog.Int64("unread_bytes", bytes))
}

func (s *Server) reportEvictedTunnel(client string) {
	s.reportEviction(client, slog.String("client", client))
}

// reportEviction does not wait for the request's own record, because a request
// whose client has stalled may not end for a long time.
func (s *Server) reportEviction(client string, detail slog.Attr) {
	s.Evictions.Add(1)
	if s.Events == nil {
		return
	}
	if counter := s.Events.CountEvent(eventlog.Key{Cause: "eviction", Subject: client}); counter != nil {
		counter.Enqueue(evictionEvent{slog.String("cause", failures.Overload.String()), detail})
	}
}

type evictionEvent []slog.Attr

func (e evictionEvent) LogLine() (slog.Level, string, []slog.Attr) {
	return slog.LevelWarn, "reset a transfer to stay within the memory limit", e
}
