package extauthz

import (
	"cmp"
	"errors"
	"strconv"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// partialBody tells the service whether it sees all of the body. A client's own is not passed on.
const partialBody = "x-envoy-auth-partial-body"

// question is what the service is asked about one request.
type question struct {
	service    service
	ofRoute    *corev3.Metadata // nil: it has none, or there is no route so far
	extensions map[string]string

	hasBody bool // the service is to see the body
	body    []byte
	partial bool // there is more
	bytes   bool
}

// readBody waits for as much of the body as the service is to see. tooLong: it has more than the service would see all of.
func (q *question) readBody(x *filter.Exchange, s bodySettings) (tooLong bool, err error) {
	limit := s.limit
	if !s.partial {
		if n, ok := header.ParseLength(x.Request.Fields.Value(header.ContentLength)); ok && n > int64(limit) {
			return true, nil
		}
		limit++
	}
	body, complete, err := x.ReadBody(limit)
	if err != nil {
		return false, err
	}
	if !s.partial && len(body) > s.limit {
		return true, nil
	}
	q.hasBody, q.body, q.partial, q.bytes = len(body) > 0, body, !complete, s.bytes
	return false, nil
}

// attributes say what the service gets to know.
type attributes struct {
	all                 bool // every header, if there is no list
	allow, disallow     route.Names
	raw                 bool     // encode_raw_headers
	ofRoute, ofRouteAny []string // route_metadata_context_namespaces, route_typed_metadata_context_namespaces
}

func newAttributes(c *authzv3.ExtAuthz) (a attributes, err error) {
	a = attributes{raw: c.GetEncodeRawHeaders(), ofRoute: c.GetRouteMetadataContextNamespaces(), ofRouteAny: c.GetRouteTypedMetadataContextNamespaces()}
	list, older := c.GetAllowedHeaders(), c.GetHttpService().GetAuthorizationRequest().GetAllowedHeaders()
	if list != nil && older != nil {
		return a, errors.New("allowed_headers: must be set in only one place")
	}
	list = cmp.Or(list, older)
	a.all = list == nil && c.GetHttpService() == nil
	if a.allow, err = route.CompileNames(list); err != nil {
		return a, wrap("allowed_headers", err)
	}
	a.disallow, err = route.CompileNames(c.GetDisallowedHeaders())
	return a, wrap("disallowed_headers", err)
}

// tells tells whether the service gets to know a header; always is what it gets in any case, unless that is disallowed.
func (a *attributes) tells(name string, always bool) bool {
	return name != partialBody && !a.disallow.Match(name) && (a.all || always || a.allow.Match(name))
}

// check describes a request, for a service over gRPC.
func (f *httpFilter) check(x *filter.Exchange, q *question) *servicev3.CheckRequest {
	a, h, r := &f.about, x.Request, x.Record
	out := f.describe(x.Conn, x.FilterState, &x.Metadata)
	if s, ok := h.Get("x-envoy-downstream-service-cluster"); ok {
		out.Source.Service = callout.Clean(s)
	}
	http := &servicev3.AttributeContext_HttpRequest{
		Id: callout.Clean(r.RequestID), Method: callout.Clean(h.Method), Path: callout.Clean(h.Path), Host: callout.Clean(h.Authority), Scheme: callout.Clean(h.Scheme),
		Size: int64(r.BytesReceived), Protocol: string(r.Protocol), //nolint:gosec // nobody sends so much
	}
	if n, ok := header.ParseLength(h.Fields.Value(header.ContentLength)); q.partial && ok {
		http.Size = n
	}
	a.headers(http, h, q)
	if q.bytes {
		http.RawBody = q.body
	} else {
		http.Body = callout.Clean(string(q.body))
	}
	out.ContextExtensions, out.Request = q.extensions, &servicev3.AttributeContext_Request{Time: timestamppb.New(r.Start), Http: http}
	out.RouteMetadataContext = callout.Metadata(a.ofRoute, func(name string) *structpb.Struct { return q.ofRoute.GetFilterMetadata()[name] })
	for _, name := range a.ofRouteAny {
		if s := q.ofRoute.GetTypedFilterMetadata()[name]; s != nil {
			if out.RouteMetadataContext.TypedFilterMetadata == nil {
				out.RouteMetadataContext.TypedFilterMetadata = map[string]*anypb.Any{}
			}
			out.RouteMetadataContext.TypedFilterMetadata[name] = s
		}
	}
	return &servicev3.CheckRequest{Attributes: out}
}

// headers puts the headers into the question, lines of one name joined unless they are wanted as they are.
func (a *attributes) headers(http *servicev3.AttributeContext_HttpRequest, h *message.Head, q *question) {
	add := func(name, value string) {
		if a.raw {
			http.HeaderMap.Headers = append(http.HeaderMap.Headers, &corev3.HeaderValue{Key: name, RawValue: []byte(value)})
			return
		}
		value = callout.Clean(value)
		if before, ok := http.Headers[name]; ok {
			value = before + "," + value
		}
		http.Headers[name] = value
	}
	if a.raw {
		http.HeaderMap = &corev3.HeaderMap{}
	} else {
		http.Headers = map[string]string{}
	}
	callout.Of(h).Lines(func(name, value string) {
		if a.tells(name, false) {
			add(callout.Clean(name), value)
		}
	})
	if q.hasBody {
		add(partialBody, strconv.FormatBool(q.partial))
	}
}
