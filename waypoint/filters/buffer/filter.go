// Package buffer bounds the bodies of requests.
//
// What it does: waits for a request's whole body before the request goes on, and answers 413 to one that is longer than allowed. A body that came in chunks leaves
// with its content-length. Requests without a body, and those that become a tunnel (Upgrade, CONNECT), pass at once: what follows them is no body.
//
// Configured by: envoy.extensions.filters.http.buffer.v3.Buffer, max_request_bytes; at routes envoy.extensions.filters.http.buffer.v3.BufferPerRoute,
// disabled or another limit. Refuses: nothing.
//
// Writes: content-length; a 413 with details request_payload_too_large.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package buffer

import (
	"fmt"
	"net/http"
	"strconv"

	bufferv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// limit is the longest body, in bytes.
type bodyLimit int

// off is the limit of routes that the filter leaves alone.
const bufferingDisabled bodyLimit = -1

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	out := filter.NewCompiler(func(name filter.Named, c *bufferv3.Buffer) (filter.HTTP, error) {
		return &httpFilter{Named: name, maxBytes: configuredLimit(c)}, nil
	})
	return filter.WithPerRoute(out, func(c *bufferv3.BufferPerRoute) (any, error) {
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
	x.SetBodyLimit(int(maxBytes))
	body, complete, err := x.ReadBody(int(maxBytes) + 1) // one byte more tells a body that is too long
	switch {
	case err != nil:
		return filter.Abandon
	case !complete || len(body) > int(maxBytes):
		return x.Reply(callout.PayloadTooLargeReply(
			fmt.Sprintf("the request body exceeds the buffer filter's limit of %d bytes", maxBytes)))
	}
	if !x.Request.Fields.Has(header.ContentLength) {
		x.Request.Fields.Set(header.ContentLength, strconv.Itoa(len(body)))
	}
	return filter.Continue
}
