package tunnel

import (
	"errors"
	"log/slog"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// logFlood logs, at a limited rate, that the proxy closed the HTTP/2 connection
// c with ENHANCE_YOUR_CALM. It ignores any other err.
func (s *Server) logFlood(c *filter.Conn, err error) {
	ce, ok := errors.AsType[*h2.ConnError](err)
	if !ok || ce.SentByPeer || ce.Code != message.EnhanceYourCalm || s.Events == nil {
		return
	}
	client := c.PeerURISAN
	if !c.TLS {
		client, _ = c.FilterState.Get(filter.PeerPrincipalKey)
	}
	if counter := s.Events.CountEvent(eventlog.Key{Cause: ce.Reason, Subject: client}); counter != nil {
		counter.Enqueue(floodEvent{
			slog.String("reason", ce.Reason),
			slog.String("client", client),
			slog.String("remote", c.RemoteAddr.String()),
			slog.String("local", c.LocalAddr.String()),
		})
	}
}

type floodEvent []slog.Attr

func (e floodEvent) LogLine() (slog.Level, string, []slog.Attr) {
	return slog.LevelWarn, "closed an HTTP/2 connection that exceeded a flood protection limit", e
}
