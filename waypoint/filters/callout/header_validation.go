package callout

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// IsFramingHeader reports whether the header with the given lower-case name
// delimits the message or applies only to the connection. A service must not
// set such a header, because a wrong value could make two requests look like
// one.
func IsFramingHeader(name string) bool { return httpsyntax.IsFramingHeader(name) }

// IsValidHeader reports whether name and value can be sent as one header line.
// The name must be an HTTP token other than "host", which excludes
// pseudo-headers. The value must not contain CR, LF or NUL.
func IsValidHeader(name, value string) bool {
	return header.ValidToken(name) && name != "host" && !strings.ContainsAny(value, "\r\n\x00")
}

// CanSendHeader reports whether a header that a service adds is valid and does
// not affect framing. name must be lower-case.
func CanSendHeader(name, value string) bool {
	return IsValidHeader(name, value) && !IsFramingHeader(name)
}

// AppendHeader appends a header to lines, a list of alternating names and
// values, unless [CanSendHeader] rejects it. It converts name to lower case, as
// HTTP/2 requires.
func AppendHeader(lines []string, name, value string) []string {
	if name = strings.ToLower(name); CanSendHeader(name, value) {
		return append(lines, name, value)
	}
	return lines
}

// AppendRetryAfter appends a retry-after header to lines, a list of alternating
// names and values. It does nothing if lines already has that header, or if
// seconds is 0, which means that the delay is unknown.
func AppendRetryAfter(lines []string, seconds int64) []string {
	for i := 0; i < len(lines); i += 2 {
		if lines[i] == "retry-after" {
			return lines
		}
	}
	if seconds > 0 {
		lines = append(lines, "retry-after", strconv.FormatInt(seconds, 10))
	}
	return lines
}

// HeaderValue returns the value field of h, or its raw_value field if value is
// empty.
func HeaderValue(h *corev3.HeaderValue) string {
	if h.GetValue() == "" {
		return string(h.GetRawValue())
	}
	return h.GetValue()
}

// SetPseudoHeader sets a pseudo-header of h, such as ":path". It returns false
// if the pseudo-header does not apply to this kind of message or if value is
// invalid.
func SetPseudoHeader(h *message.Head, name, value string) bool {
	request := h.Method != ""
	switch {
	case strings.ContainsAny(value, "\r\n\x00"):
		return false
	case name == ":status" && !request:
		status, err := strconv.Atoi(value)
		if err != nil || status < 200 || status > 599 {
			return false
		}
		h.Status = status
	case name == ":path" && request && (strings.HasPrefix(value, "/") || value == "*") &&
		!strings.ContainsAny(value, " #"):
		h.Path = value
	case name == ":method" && request && IsValidHeader(value, ""):
		h.Method = value
	case name == ":authority" && request:
		h.Authority = value
	case name == ":scheme" && (value == "http" || value == "https"):
		h.Scheme = value
	default:
		return false
	}
	return true
}

// SanitizeUTF8 makes s valid for a protobuf string field. As in Envoy, it
// replaces each byte that is not valid UTF-8 with "!".
func SanitizeUTF8(s string) string {
	if utf8.ValidString(s) {
		return s
	}
	var b strings.Builder
	for i, r := range s {
		if r == utf8.RuneError && !strings.HasPrefix(s[i:], "\uFFFD") {
			r = '!'
		}
		b.WriteRune(r)
	}
	return b.String()
}
