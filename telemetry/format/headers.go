package format

import (
	"errors"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A headerLookupFunc returns the first value of one particular header. It
// accepts any Headers, including nil.
type headerLookupFunc = func(telemetry.Headers) (value string, ok bool)

func (o *Options) newHeaderLookup(name string) headerLookupFunc {
	if o.Find != nil {
		if f := o.Find(name); f != nil {
			return f
		}
	}
	return func(h telemetry.Headers) (string, bool) { return telemetry.First(h, name) }
}

// headerGetterBuilders maps each access log operator that prints a header, such
// as REQ, to a function that creates the getter for a given header name.
var headerGetterBuilders = map[string]func(name string, f headerLookupFunc) stringGetter{
	"REQ":              requestHeaderGetter,
	"STREAM_INFO_REQ":  requestHeaderGetter,
	"REQUEST_HEADER":   requestHeaderGetter,
	"RESP":             responseHeaderGetter,
	"RESPONSE_HEADER":  responseHeaderGetter,
	"TRAILER":          responseTrailerGetter,
	"RESPONSE_TRAILER": responseTrailerGetter,
	"REQ_WITHOUT_QUERY": func(name string, f headerLookupFunc) stringGetter {
		whole := requestHeaderGetter(name, f)
		return func(r *record) (string, bool) {
			v, ok := whole(r)
			v, _, _ = strings.Cut(v, "?")
			return v, ok
		}
	},
}

// compileHeaderGetter parses a header command's argument, "NAME" or
// "NAME?ALTERNATIVE", and returns a getter for that header. As in Envoy, an
// empty header yields an empty string instead of an absent value, and a
// repeated header yields its first value.
func compileHeaderGetter(p formatToken, newGetter func(name string) stringGetter) (stringGetter, error) {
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
	first := newGetter(name)
	if !alternative || alt == "" {
		return first, nil
	}
	second := newGetter(alt)
	if name == "x-envoy-original-path" && alt == ":path" {
		original := first
		first = func(r *record) (string, bool) {
			if r.IgnoresOriginalPath {
				return "", false
			}
			return original(r)
		}
	}
	return func(r *record) (string, bool) {
		if v, ok := first(r); ok {
			return v, true
		}
		return second(r)
	}, nil
}

// requestHeaderGetter returns a getter for the named request header. Like
// [telemetry.Record.RequestHeader], the getter prefers the record's own fields
// for pseudo-headers, host and x-request-id.
func requestHeaderGetter(name string, f headerLookupFunc) stringGetter {
	switch name {
	case ":method":
		return func(r *record) (string, bool) { return headerFallback(r.Method, r, f) }
	case ":path":
		return func(r *record) (string, bool) { return headerFallback(r.Path, r, f) }
	case ":authority", "host":
		return func(r *record) (string, bool) { return headerFallback(r.Authority, r, f) }
	case ":scheme":
		return func(r *record) (string, bool) { return headerFallback(r.Scheme, r, f) }
	case "x-request-id":
		return func(r *record) (string, bool) { return headerFallback(r.RequestID, r, f) }
	}
	return func(r *record) (string, bool) { return f(r.RequestHeaders) }
}

func headerFallback(v string, r *record, f headerLookupFunc) (string, bool) {
	if v != "" {
		return v, true
	}
	return f(r.RequestHeaders)
}

func responseHeaderGetter(name string, f headerLookupFunc) stringGetter {
	return func(r *record) (string, bool) {
		if v, ok := f(r.ResponseHeaders); ok && name != ":status" {
			return v, true
		}
		return r.ResponseHeader(name)
	}
}

func responseTrailerGetter(_ string, f headerLookupFunc) stringGetter {
	return func(r *record) (string, bool) { return f(r.ResponseTrailers) }
}
