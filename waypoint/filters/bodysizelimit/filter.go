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
	return filter.Of(func(name filter.Named, c *limitv3.BodySizeLimit) (filter.HTTP, error) {
		return &httpFilter{Named: name, most: c.GetMaxRequestBytes().GetValue()}, nil
	})
}

type httpFilter struct {
	filter.Named
	most uint64
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if !x.HasBody() || x.Request.Upgrade != "" || x.Request.Method == http.MethodConnect {
		return filter.Continue
	}
	switch n, err := strconv.ParseUint(x.Request.Fields.Value(header.ContentLength), 10, 64); {
	case err != nil:
		x.PassBody(&counted{f: f})
	case n > f.most: // the codecs hold a body to the length that it announces
		return x.Reply(f.tooLong("content length too large"))
	}
	return filter.Continue
}

func (f *httpFilter) tooLong(text string) filter.Reply {
	r := callout.TooLong(fmt.Sprintf("the request body exceeds the limit of %d bytes set by filter %s", f.most, f.Name()))
	r.Body = text
	return r
}

// counted is a body whose length nobody knows.
type counted struct {
	f    *httpFilter
	came uint64
}

// Data implements [filter.Body].
func (c *counted) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if c.came += uint64(len(p)); c.came > c.f.most {
		return nil, new(c.f.tooLong("request too long"))
	}
	return p, nil
}
