package h1

import (
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// Envoy's response code details, from its HTTP/1 codec and connection manager.
const (
	detailCodecError                 = "http1.codec_error"
	detailInvalidCharacters          = "http1.invalid_characters"
	detailConnectionHeaderRejected   = "http1.connection_header_rejected"
	detailInvalidURL                 = "http1.invalid_url"
	detailInvalidScheme              = "http1.invalid_scheme"
	detailInvalidTransferEncoding    = "http1.invalid_transfer_encoding"
	detailTransferEncodingNotAllowed = "http1.transfer_encoding_not_allowed"
	detailLengthAndChunked           = "http1.content_length_and_chunked_not_allowed"
	detailContentLengthNotAllowed    = "http1.content_length_not_allowed"
	detailBodyDisallowed             = "http1.body_disallowed"
	detailInvalidAuthority           = "http.invalid_authority"
	detailMissingHost                = "missing_host_header"
	detailHTTPVersionTooLow          = "low_version"
	detailOverload                   = "overload"
)

func newMalformedError(status int, details, reason string) *message.MalformedError {
	return &message.MalformedError{Status: status, Details: details, Reason: reason}
}

// badRequest returns the 400 error for a message that violates the HTTP
// grammar.
func badRequest(reason string) *message.MalformedError {
	return newMalformedError(http.StatusBadRequest, detailCodecError, reason)
}

// asBadGateway changes the status of a malformed-message error to 502, because
// a malformed upstream response is not the client's fault. Other errors are
// returned unchanged.
func asBadGateway(err error) error {
	m := message.AsMalformed(err)
	if m == nil {
		return err
	}
	return &message.MalformedError{Status: http.StatusBadGateway, Details: m.Details, Reason: m.Reason}
}

// connLostError converts a transport error to a [*message.ResetError].
func connLostError(err error) error {
	if r, ok := errors.AsType[*message.ResetError](err); ok {
		return r
	}
	return &message.ResetError{Code: message.ConnectError, ConnLost: true, Cause: err}
}

// truncatedError converts a transport error in the middle of a message to a
// [*message.ResetError] that wraps io.ErrUnexpectedEOF. A malformed-message
// error is returned unchanged.
func truncatedError(err error) error {
	switch {
	case err == io.EOF:
		return connLostError(io.ErrUnexpectedEOF)
	case message.AsMalformed(err) != nil:
		return err
	}
	if r, ok := errors.AsType[*message.ResetError](err); ok { // of the enclosing tunnel
		return r.Truncated()
	}
	return connLostError(fmt.Errorf("%w: %w", io.ErrUnexpectedEOF, err))
}

// These errors report that the proxy itself has misused a stream's write
// methods, in a way that would produce an incorrectly framed HTTP message.
var (
	errNoHeaders          = errors.New("h1: body written before headers")
	errHeadersAlreadySent = errors.New("h1: headers written after the final headers")
	errWriteAfterEnd      = errors.New("h1: write after the end of the message")
	errBodyTooLong        = errors.New("h1: body longer than its content-length")
	errBodyTooShort       = errors.New("h1: body shorter than its content-length")
)

// ErrInvalidHeaders means that a message's headers cannot be written as
// HTTP/1.1. Nothing has been sent, so the peer is not at fault.
var ErrInvalidHeaders = errors.New("h1: headers contain an invalid character or an invalid content-length")
