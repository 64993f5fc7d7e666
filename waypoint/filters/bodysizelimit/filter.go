// Package bodysizelimit implements Envoy's body size limit filter, which limits
// request bodies without buffering them.
//
// A request whose Content-Length exceeds the limit gets 413 with the details
// request_payload_too_large. A body of unknown length is counted as it streams,
// and the request is terminated when it exceeds the limit. Upgrade and CONNECT
// requests are exempt, because the data that follows them is not a body.
//
// The filter is configured by max_request_bytes in
// envoy.extensions.filters.http.body_size_limit.v3.BodySizeLimit. No setting
// makes the proxy fail closed.
package bodysizelimit

import (
	"fmt"
	"net/http"
	"strconv"

	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/body_size_limit/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// NewHTTPCompiler returns the filter's compiler.
func NewHTTPCompiler() filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *limitv3.BodySizeLimit) (filter.HTTPFilter, error) {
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
	n, err := strconv.ParseUint(x.Request.Fields.Value(header.ContentLength), 10, 64)
	switch {
	case err != nil:
		x.AddBodyFilter(&limitedBody{parentFilter: f})
	case n > f.maxBytes: // the codecs enforce Content-Length
		return x.SendLocalReply(f.tooLargeReply("content length too large"))
	}
	return filter.Continue
}

func (f *httpFilter) tooLargeReply(body string) filter.Reply {
	r := callout.TooLargeReply(fmt.Sprintf("the request body exceeds the limit of %d bytes set by filter %s",
		f.maxBytes, f.Name()))
	r.Body = body
	return r
}

// A limitedBody enforces the size limit on a request body of unknown length.
type limitedBody struct {
	parentFilter  *httpFilter
	receivedBytes uint64
}

// Data implements [filter.BodyFilter].
func (b *limitedBody) Data(p []byte, _ *header.Fields) ([]byte, error) {
	b.receivedBytes += uint64(len(p))
	if b.receivedBytes > b.parentFilter.maxBytes {
		return nil, new(b.parentFilter.tooLargeReply("request too long"))
	}
	return p, nil
}
