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
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// partialBodyHeader is the header that indicates to the service whether it
// receives only a part of the body. A client's header with this name is not
// passed on.
const partialBodyHeader = "x-envoy-auth-partial-body"

// An authzCallParams holds the per-request inputs of a call to the
// authorization service.
type authzCallParams struct {
	service           authzService
	routeMetadata     *corev3.Metadata // nil without a route or route metadata
	contextExtensions map[string]string

	hasBody         bool // the body is sent to the service
	body            []byte
	bodyIsPartial   bool // body is only a prefix
	packBodyAsBytes bool
}

// readBody reads the part of the request body that is sent to the authorization
// service, and stores it in p. It waits until that part has arrived. tooLong is
// true if the body exceeds the limit and partial bodies are not allowed.
func (p *authzCallParams) readBody(x *filter.Exchange, s bodySettings) (tooLong bool, err error) {
	limit := s.maxBytes
	if !s.allowPartial {
		if n, ok := header.ParseContentLength(x.Request.Fields.Value(header.ContentLength)); ok && n > int64(limit) {
			return true, nil
		}
		limit++
	}
	body, complete, err := x.ReadBody(limit)
	if err != nil {
		return false, err
	}
	if !s.allowPartial && len(body) > s.maxBytes {
		return true, nil
	}
	p.hasBody = len(body) > 0
	p.body = body
	p.bodyIsPartial = !complete
	p.packBodyAsBytes = s.packAsBytes
	return false, nil
}

// checkRequestConfig selects the request headers and the route metadata that
// are sent to the authorization service.
type checkRequestConfig struct {
	allowAllHeaders                   bool // a gRPC service without allowed_headers
	allowedHeaders, disallowedHeaders route.NameMatcher
	encodeRawHeaders                  bool
	// route_metadata_context_namespaces,
	// route_typed_metadata_context_namespaces.
	routeMetadataNamespaces, typedRouteMetadataNamespaces []string
}

func newCheckRequestConfig(c *authzv3.ExtAuthz) (a checkRequestConfig, err error) {
	a = checkRequestConfig{
		encodeRawHeaders:             c.GetEncodeRawHeaders(),
		routeMetadataNamespaces:      c.GetRouteMetadataContextNamespaces(),
		typedRouteMetadataNamespaces: c.GetRouteTypedMetadataContextNamespaces(),
	}
	list, older := c.GetAllowedHeaders(), c.GetHttpService().GetAuthorizationRequest().GetAllowedHeaders()
	if list != nil && older != nil {
		return a, errors.New("allowed_headers: must be set in only one place")
	}
	list = cmp.Or(list, older)
	a.allowAllHeaders = list == nil && c.GetHttpService() == nil
	if a.allowedHeaders, err = route.CompileNameMatcher(list); err != nil {
		return a, wrapFieldError("allowed_headers", err)
	}
	a.disallowedHeaders, err = route.CompileNameMatcher(c.GetDisallowedHeaders())
	return a, wrapFieldError("disallowed_headers", err)
}

// shouldSendHeader reports whether the named request header is sent to the
// authorization service. A header in disallowed_headers is never sent. If
// ignoreAllowList is true, the header does not have to be in allowed_headers.
func (c *checkRequestConfig) shouldSendHeader(name string, ignoreAllowList bool) bool {
	return name != partialBodyHeader && !c.disallowedHeaders.Match(name) &&
		(c.allowAllHeaders || ignoreAllowList || c.allowedHeaders.Match(name))
}

// buildCheckRequest returns the CheckRequest that describes the request x to a
// gRPC service.
func (f *httpFilter) buildCheckRequest(x *filter.Exchange, p *authzCallParams) *servicev3.CheckRequest {
	c := &f.authzRequestOptions
	h := x.Request
	r := x.Record
	out := f.buildCheckRequestAttributes(x.Conn, x.FilterState, &x.Metadata)
	if s, ok := h.Get("x-envoy-downstream-service-cluster"); ok {
		out.Source.Service = callout.SanitizeUTF8(s)
	}
	http := &servicev3.AttributeContext_HttpRequest{
		Id:       callout.SanitizeUTF8(r.RequestID),
		Method:   callout.SanitizeUTF8(h.Method),
		Path:     callout.SanitizeUTF8(h.Path),
		Host:     callout.SanitizeUTF8(h.Authority),
		Scheme:   callout.SanitizeUTF8(h.Scheme),
		Size:     int64(r.BytesReceived),
		Protocol: string(r.Protocol), // the count cannot overflow
	}
	if n, ok := header.ParseContentLength(h.Fields.Value(header.ContentLength)); p.bodyIsPartial && ok {
		http.Size = n
	}
	c.addHeaders(http, h, p)
	if p.packBodyAsBytes {
		http.RawBody = p.body
	} else {
		http.Body = callout.SanitizeUTF8(string(p.body))
	}
	out.ContextExtensions = p.contextExtensions
	out.Request = &servicev3.AttributeContext_Request{Time: timestamppb.New(r.Start), Http: http}
	out.RouteMetadataContext = callout.SelectMetadata(c.routeMetadataNamespaces, func(name string) *structpb.Struct {
		return p.routeMetadata.GetFilterMetadata()[name]
	})
	for _, name := range c.typedRouteMetadataNamespaces {
		if s := p.routeMetadata.GetTypedFilterMetadata()[name]; s != nil {
			if out.RouteMetadataContext.TypedFilterMetadata == nil {
				out.RouteMetadataContext.TypedFilterMetadata = map[string]*anypb.Any{}
			}
			out.RouteMetadataContext.TypedFilterMetadata[name] = s
		}
	}
	return &servicev3.CheckRequest{Attributes: out}
}

// addHeaders copies the allowed headers of h to the HTTP attributes of a check
// request. Repeated headers are joined with commas unless encode_raw_headers is
// set.
func (c *checkRequestConfig) addHeaders(
	http *servicev3.AttributeContext_HttpRequest, h *message.Head, p *authzCallParams,
) {
	add := func(name, value string) {
		if c.encodeRawHeaders {
			http.HeaderMap.Headers = append(http.HeaderMap.Headers,
				&corev3.HeaderValue{Key: name, RawValue: []byte(value)})
			return
		}
		value = callout.SanitizeUTF8(value)
		if before, ok := http.Headers[name]; ok {
			value = before + "," + value
		}
		http.Headers[name] = value
	}
	if c.encodeRawHeaders {
		http.HeaderMap = &corev3.HeaderMap{}
	} else {
		http.Headers = map[string]string{}
	}
	callout.NewHeaderView(h).ForEachHeader(func(name, value string) {
		if c.shouldSendHeader(name, false) {
			add(callout.SanitizeUTF8(name), value)
		}
	})
	if p.hasBody {
		add(partialBodyHeader, strconv.FormatBool(p.bodyIsPartial))
	}
}
