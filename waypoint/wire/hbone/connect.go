package hbone

import (
	"context"
	"errors"
	"fmt"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A StatusError is a non-2xx response to CONNECT. ztunnel responds with 401 if
// its L4 policy denies the connection, 400 if the destination is not its
// workload, and 503 if the port is not open.
type StatusError struct{ Status int }

func (e *StatusError) Error() string { return fmt.Sprintf("CONNECT failed with status %d", e.Status) }

// Connect sends a CONNECT request on s and waits for the response. Like Envoy's
// tcp_proxy, it sends only :method, :authority and the given headers. If
// usePost is true, it sends a POST to "/" instead. No data is sent into the
// tunnel before the 2xx response (CVE-2025-64763).
//
// If ctx is done first, the stream is reset, because the peer has no timeout.
// The error [h2.ErrGoAway] means that nothing was sent because the connection
// had received a GOAWAY or had closed. The caller may then try another
// connection.
func Connect(
	ctx context.Context, s *h2.Stream, authority string, headers []header.Field, usePost bool,
) (message.TransportConn, error) {
	return sendConnect(ctx, s, &message.Head{}, authority, headers, usePost)
}

// sendConnect sends a CONNECT request and waits for the response, as described
// at [Connect]. It also stores the response headers in the given
// [message.Head].
func sendConnect(
	ctx context.Context, s *h2.Stream, head *message.Head, authority string, headers []header.Field, usePost bool,
) (message.TransportConn, error) {
	head.Method = "CONNECT"
	head.Authority = authority
	if usePost {
		head.Method = "POST"
		head.Path = "/"
		head.Scheme = "http"
	}
	for _, f := range headers {
		head.Fields.Append(f.Name, f.Value)
	}
	stop := context.AfterFunc(ctx, func() { s.Reset(message.Cancel) })
	// Ignore other write errors. The peer may have sent a response followed by
	// a reset before the request was fully written (RFC 9113, 8.1).
	if err := s.WriteHead(head, false); errors.Is(err, h2.ErrGoAway) {
		stop()
		return nil, err
	}
	end, err := s.ReadHead(head)
	for err == nil && head.IsInformational() {
		end, err = s.ReadHead(head)
	}
	if !stop() {
		// The stream is being reset, even if the response arrived in time.
		return nil, fmt.Errorf("no response to CONNECT: %w", context.Cause(ctx))
	}
	switch {
	case err != nil:
		return nil, err
	case head.Status/100 != 2:
		s.Reset(message.Cancel)
		return nil, &StatusError{head.Status}
	case end:
		s.Reset(message.Cancel)
		return nil, errors.New("peer accepted CONNECT but closed the tunnel immediately")
	}
	return s.AsTunnelConn(), nil
}
