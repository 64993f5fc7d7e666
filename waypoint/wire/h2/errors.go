package h2

import (
	"errors"
	"fmt"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// Errors returned by [Conn.Open]. The connection itself may still be healthy,
// and a pool should try another one.
var (
	// ErrGoAway means that the peer sent GOAWAY or the local side is shutting
	// down. The connection will not provide any more streams.
	ErrGoAway = errors.New("h2: connection does not accept new streams (GOAWAY)")
	// ErrTooManyStreams means that the peer's SETTINGS_MAX_CONCURRENT_STREAMS
	// limit has been reached.
	ErrTooManyStreams = errors.New("h2: peer's concurrent stream limit reached")
	// ErrOutputBlocked means that the output buffer is full because the peer is
	// not reading.
	ErrOutputBlocked = errors.New("h2: the connection's output is blocked")
	// ErrClosed means that the connection has ended. [Conn.Err] returns the
	// cause.
	ErrClosed = errors.New("h2: the connection is closed")
	// ErrStreamIDsExhausted means that all 2^30 stream IDs have been used.
	ErrStreamIDsExhausted = errors.New("h2: connection has run out of stream IDs")
)

// ErrNotHTTP2 means that the peer's first frame was not SETTINGS. The peer
// usually speaks another protocol, such as HTTP/1.1.
var ErrNotHTTP2 = newConnError(message.ProtocolError, "the first frame is not SETTINGS")

// errClosedBeforeSend means that the connection closed after Open returned a
// stream, but before the stream sent anything. It wraps ErrGoAway, so a caller
// that retries on another connection after ErrGoAway needs no separate check.
var errClosedBeforeSend = fmt.Errorf("%w: %w", ErrGoAway, ErrClosed)

// A ConnError describes why a connection ended prematurely.
type ConnError struct {
	// Code is the error code of the GOAWAY frame.
	Code message.ResetCode
	// SentByPeer is true if the peer sent the GOAWAY, and false if the local
	// side did.
	SentByPeer bool
	// Reason is a human-readable explanation. If SentByPeer is true, it is the
	// peer's GOAWAY debug data.
	Reason string
}

func (e *ConnError) Error() string {
	action := "closed"
	if e.SentByPeer {
		action = "closed by the peer"
	}
	return fmt.Sprintf("h2: connection %s (%s): %s", action, errorCodeName(e.Code), e.Reason)
}

func newConnError(code message.ResetCode, reason string) *ConnError {
	return &ConnError{Code: code, Reason: reason}
}

var errorCodeNames = [...]string{
	message.NoError:            "NO_ERROR",
	message.ProtocolError:      "PROTOCOL_ERROR",
	message.InternalError:      "INTERNAL_ERROR",
	message.FlowControlError:   "FLOW_CONTROL_ERROR",
	message.SettingsTimeout:    "SETTINGS_TIMEOUT",
	message.StreamClosed:       "STREAM_CLOSED",
	message.FrameSizeError:     "FRAME_SIZE_ERROR",
	message.RefusedStream:      "REFUSED_STREAM",
	message.Cancel:             "CANCEL",
	message.CompressionError:   "COMPRESSION_ERROR",
	message.ConnectError:       "CONNECT_ERROR",
	message.EnhanceYourCalm:    "ENHANCE_YOUR_CALM",
	message.InadequateSecurity: "INADEQUATE_SECURITY",
	message.HTTP11Required:     "HTTP_1_1_REQUIRED",
}

// errorCodeName returns the name of an error code, as defined in RFC 9113, 7.
func errorCodeName(c message.ResetCode) string {
	if int(c) < len(errorCodeNames) {
		return errorCodeNames[c]
	}
	return fmt.Sprintf("code %d", uint32(c))
}

// newPeerError returns the error of a stream that is reset with code because the
// peer violated the protocol on it.
func newPeerError(code message.ResetCode, reason string) *message.ResetError {
	return &message.ResetError{
		Code: code,
		Cause: &message.MalformedError{
			Status:  502,
			Details: "http2.violation.of.messaging.rule",
			Reason:  reason,
		},
	}
}
