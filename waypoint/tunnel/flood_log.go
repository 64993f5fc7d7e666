package tunnel

import (
	"errors"
	"log/slog"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// logConnError logs, at a limited rate, that the proxy closed the HTTP/2
// connection c because of a flood or a protocol violation. The latter counts as
// a malformed request. logConnError ignores any other err.
func (s *Server) logConnError(c *filter.Conn, err error) {
	ce, ok := errors.AsType[*h2.ConnError](err)
	if !ok || ce.SentByPeer || s.Events == nil {
		return
	}
	client := c.PeerURISAN
	if !c.TLS {
		client, _ = c.FilterState.Get(filter.PeerPrincipalKey)
	}
	key := eventlog.Key{Subject: client}
	var text string
	switch ce.Code {
	case message.EnhanceYourCalm:
		key.Cause = ce.Reason
		text = "closed an HTTP/2 connection that exceeded a flood protection limit"
	case message.ProtocolError, message.CompressionError, message.FrameSizeError, message.FlowControlError,
		message.StreamClosed:
		s.HTTPProxy.Stats.Malformed.Add(1)
		key.Cause = "protocol violation"
		key.ReasonHash = failures.HashReason(ce.Reason)
		text = "closed an HTTP/2 connection that violated the protocol"
	default:
		return
	}
	if counter := s.Events.CountEvent(key); counter != nil {
		counter.Enqueue(connErrorEvent{text, []slog.Attr{
			slog.String("reason", ce.Reason),
			slog.String("client", client),
			slog.String("remote", c.RemoteAddr.String()),
			slog.String("local", c.LocalAddr.String()),
		}})
	}
}

type connErrorEvent struct {
	text  string
	attrs []slog.Attr
}

func (e connErrorEvent) LogLine() (slog.Level, string, []slog.Attr) {
	return slog.LevelWarn, e.text, e.attrs
}
