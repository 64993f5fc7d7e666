package format

import (
	"errors"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// find gives the first line of one header, out of any headers; also out of none, which are nil.
type find = func(telemetry.Headers) (value string, ok bool)

func (o *Options) finder(name string) find {
	if o.Find != nil {
		if f := o.Find(name); f != nil {
			return f
		}
	}
	return func(h telemetry.Headers) (string, bool) { return telemetry.First(h, name) }
}

// headerCommands are those that print a header.
var headerCommands = map[string]func(name string, f find) value{
	"REQ":              requestHeader,
	"STREAM_INFO_REQ":  requestHeader,
	"REQUEST_HEADER":   requestHeader,
	"RESP":             responseHeader,
	"RESPONSE_HEADER":  responseHeader,
	"TRAILER":          responseTrailer,
	"RESPONSE_TRAILER": responseTrailer,
	"REQ_WITHOUT_QUERY": func(name string, f find) value {
		whole := requestHeader(name, f)
		return func(r *record) (string, bool) {
			v, ok := whole(r)
			v, _, _ = strings.Cut(v, "?")
			return v, ok
		}
	},
}

// header reads the argument "NAME" or "NAME?ALTERNATIVE". A header that is there but empty prints as empty text, not as
// absent, and of several lines the first one prints: that is what Envoy does.
func header(p part, of func(name string) value) (value, error) {
	name, alt, alternative := strings.Cut(strings.ToLower(p.arg), "?")
	if !p.hasArg {
		return nil, errors.New("the operator requires a header name in parentheses")
	}
	if strings.Contains(alt, "?") {
		return nil, fmt.Errorf("invalid argument %q: at most one alternative header is allowed", p.arg)
	}
	if strings.ContainsAny(p.arg, "\r\n\x00") {
		return nil, errors.New("a header name must not contain line breaks")
	}
	first := of(name)
	if !alternative || alt == "" {
		return first, nil
	}
	second := of(alt)
	return func(r *record) (string, bool) {
		if v, ok := first(r); ok {
			return v, true
		}
		return second(r)
	}, nil
}

// requestHeader takes what the record has from there, as its RequestHeader does.
func requestHeader(name string, f find) value {
	switch name {
	case ":method":
		return func(r *record) (string, bool) { return orLine(r.Method, r, f) }
	case ":path":
		return func(r *record) (string, bool) { return orLine(r.Path, r, f) }
	case ":authority", "host":
		return func(r *record) (string, bool) { return orLine(r.Authority, r, f) }
	case ":scheme":
		return func(r *record) (string, bool) { return orLine(r.Scheme, r, f) }
	case "x-request-id":
		return func(r *record) (string, bool) { return orLine(r.RequestID, r, f) }
	}
	return func(r *record) (string, bool) { return f(r.RequestHeaders) }
}

func orLine(v string, r *record, f find) (string, bool) {
	if v != "" {
		return v, true
	}
	return f(r.RequestHeaders)
}

func responseHeader(name string, f find) value {
	return func(r *record) (string, bool) {
		if v, ok := f(r.ResponseHeaders); ok && name != ":status" {
			return v, true
		}
		return r.ResponseHeader(name)
	}
}

func responseTrailer(_ string, f find) value {
	return func(r *record) (string, bool) { return f(r.ResponseTrailers) }
}
