package callout

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Framing tells whether a field (lower-case) says where a message ends, or belongs to the connection. A service may not set it: with one
// that is wrong, two requests could be taken for one.
func IsFramingHeader(name string) bool {
	switch name {
	case "content-length", "transfer-encoding", "connection", "proxy-connection", "keep-alive", "upgrade",
		"te", "trailer":
		return true
	}
	return false
}

// Valid tells whether name and value can be sent as one line: the name is a token of HTTP and no pseudo-header nor host, the value has no
// line break.
func IsValidHeader(name, value string) bool {
	return header.ValidToken(name) && name != "host" && !strings.ContainsAny(value, "\r\n\x00")
}

// Sendable tells whether a header (lower-case) that a service adds may be sent.
func CanSendHeader(name, value string) bool {
	return IsValidHeader(name, value) && !IsFramingHeader(name)
}

// AppendLine adds a header, in whatever letter case its author has written it, to a list of name, value, name, value, if it may be sent. HTTP/2 has no capitals
// in names.
func AppendHeader(lines []string, name, value string) []string {
	if name = strings.ToLower(name); CanSendHeader(name, value) {
		return append(lines, name, value)
	}
	return lines
}

// RetryAfter adds the header retry-after to such a list, unless it has one. 0 seconds: nobody knows when.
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

// Text is the value of a header that a service adds.
func HeaderValue(h *corev3.HeaderValue) string {
	if h.GetValue() == "" {
		return string(h.GetRawValue())
	}
	return h.GetValue()
}

// SetPseudo sets a pseudo-header, such as ":path". false: this head has none of that name, or it cannot have that value.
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

// Clean makes s what protobuf takes as a string: bytes that are not UTF-8 become "!", as in Envoy.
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
