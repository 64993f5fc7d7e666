package callout

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// ReadWholeBody reads the entire body of the request or response that a filter
// is processing. The returned bytes are owned by x. If the body exceeds
// x.BodyLimit, the client gets a [BodyTooLargeReply]. reader names the calling
// filter in log messages, for example "a Lua script".
//
// Any action other than Continue means that the request has failed. A filter's
// Request method must then return that action. A filter's Response method must
// just return.
func ReadWholeBody(x *filter.Exchange, reader string) ([]byte, filter.Action) {
	limit := x.BodyLimit()
	body, complete, err := x.ReadBody(limit + 1)
	switch {
	case err != nil:
		return nil, HandleReadError(x, err)
	case !complete || len(body) > limit:
		return nil, x.SendLocalReply(BodyTooLargeReply(x.Response != nil, limit, reader))
	}
	return body, filter.Continue
}

// HandleReadError ends a request after ReadBody has returned err. It returns
// the action that the filter must return.
func HandleReadError(x *filter.Exchange, err error) filter.Action {
	// For a request, the exchange replies.
	if errors.Is(err, filter.ErrNoMemory) && x.Response != nil {
		return x.SendLocalReply(NoMemoryReply(err.Error()))
	}
	return filter.Abandon
}

// BodyTooLargeReply returns Envoy's reply for a body that exceeds the buffer
// limit: 413 for a request body, and 500 for a response body.
func BodyTooLargeReply(response bool, limit int, reader string) filter.Reply {
	const format = "%s needs the whole %s body, which exceeds the buffer limit of %d bytes (per_connection_buffer_limit_bytes or the buffer filter)"
	if !response {
		r := TooLargeReply(fmt.Sprintf(format, reader, "request", limit))
		r.Cause = failures.FilterFailed // the request itself is valid
		return r
	}
	return filter.Reply{
		Status:  http.StatusInternalServerError,
		Body:    "Internal Server Error",
		Details: "response_payload_too_large",
		Cause:   failures.FilterFailed,
		Reason:  fmt.Sprintf(format, reader, "response", limit),
	}
}

// NoMemoryReply returns the 503 reply for a request that does not fit into the
// memory budget. reason is written to the failure log.
func NoMemoryReply(reason string) filter.Reply {
	return filter.Reply{
		Status:       http.StatusServiceUnavailable,
		Body:         "overload",
		Details:      "overload",
		ResponseFlag: telemetry.FlagOverloadManagerTerminated,
		Cause:        failures.Overload,
		Reason:       reason,
	}
}
