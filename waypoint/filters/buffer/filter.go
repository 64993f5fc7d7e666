// Package buffer implements Envoy's buffer filter, which reads a request's
// whole body before the request is forwarded.
//
// A request whose body exceeds the limit gets 413 with the details
// request_payload_too_large. A body of unknown length is forwarded with a
// Content-Length header. Requests without a body pass immediately. So do
// Upgrade and CONNECT requests, because the data that follows them is not a
// body.
//
// The filter is configured by max_request_bytes in
// envoy.extensions.filters.http.buffer.v3.Buffer. BufferPerRoute disables the
// filter for a route or sets another limit. No setting makes the proxy fail
// closed.
package buffer

import (
	"fmt"
	"net/http"
	"strconv"

	bufferv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// A bodyLimit is the maximum size of a request body, in bytes.
type bodyLimit int

// bufferingDisabled is the per-route limit of a route on which the filter is
// disabled.
const bufferingDisabled bodyLimit = -1

// NewHTTPCompiler returns the filter's compiler.
func NewHTTPCompiler() filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompiler(func(name filter.Named, c *bufferv3.Buffer) (filter.HTTPFilter, error) {
		return &httpFilter{Named: name, maxBytes: configuredLimit(c)}, nil
	})
	return filter.WithPerRouteConfig(out, func(c *bufferv3.BufferPerRoute) (any, error) {
		if c.GetDisabled() {
			return bufferingDisabled, nil
		}
		return configuredLimit(c.GetBuffer()), nil
	})
}

func configuredLimit(c *bufferv3.Buffer) bodyLimit {
	return bodyLimit(c.GetMaxRequestBytes().GetValue())
}

type httpFilter struct {
	filter.Named
	maxBytes bodyLimit
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if !x.HasBody() || x.Request.Upgrade != "" || x.Request.Method == http.MethodConnect {
		return filter.Continue
	}
	maxBytes := filter.PerRouteOr(x, f.Name(), f.maxBytes)
	if maxBytes == bufferingDisabled {
		return filter.Continue
	}
	x.SetBodyBufferLimit(int(maxBytes))
	body, complete, err := x.ReadBody(int(maxBytes) + 1) // the extra byte detects an oversized body
	switch {
	case err != nil:
		return filter.Abandon
	case !complete || len(body) > int(maxBytes):
		return x.SendLocalReply(callout.TooLargeReply(
			fmt.Sprintf("the request body exceeds the buffer filter's limit of %d bytes", maxBytes)))
	}
	if !x.Request.Fields.Has(header.ContentLength) {
		x.Request.Fields.Set(header.ContentLength, strconv.Itoa(len(body)))
	}
	return filter.Continue
}
