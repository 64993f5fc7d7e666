// Package bodysizelimit bounds the bodies of requests without keeping them.
//
// What it does: answers 413 to a request that announces a body above the limit, and ends one whose body passes the limit on its way. Requests that become a
// tunnel (Upgrade, CONNECT) pass: what follows them is no body.
//
// Configured by: envoy.extensions.filters.http.body_size_limit.v3.BodySizeLimit, max_request_bytes. Refuses: nothing.
//
// Writes: a 413 with details request_payload_too_large.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package bodysizelimit

import (
	"fmt"
	"net/http"
	"strconv"

	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/body_size_limit/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	return filter.NewCompiler(func(name filter.Named, c *limitv3.BodySizeLimit) (filter.HTTP, error) {
		return &httpFilter{Named: name, maxBytes: c.GetMaxRequestBytes().GetValue()}, nil
	})
}

type httpFilter struct {
	filter.Named
	maxBytes uint64
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if !x.HasBody() || x.Request.Upgrade != "" || x.Request.Method == http.MethodConnect {
		return filter.Continue
	}
	switch n, err := strconv.ParseUint(x.Request.Fields.Value(header.ContentLength), 10, 64); {
	case err != nil:
		x.AddBodyFilter(&limitedBody{f: f})
	case n > f.maxBytes: // the codecs hold a body to the length that it announces
		return x.Reply(f.tooLargeReply("content length too large"))
	}
	return filter.Continue
}

func (f *httpFilter) tooLargeReply(body string) filter.Reply {
	r := callout.PayloadTooLargeReply(fmt.Sprintf("the request body exceeds the limit of %d bytes set by filter %s",
		f.maxBytes, f.Name()))
	r.Body = body
	return r
}

// counted is a body whose length nobody knows.
type limitedBody struct {
	f        *httpFilter
	received uint64
}

// Data implements [filter.Body].
func (c *limitedBody) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if c.received += uint64(len(p)); c.received > c.f.maxBytes {
		return nil, new(c.f.tooLargeReply("request too long"))
	}
	return p, nil
}
