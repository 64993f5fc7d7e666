package extauthz

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// headersToRemoveHeader is the response header in which an HTTP authorization
// service lists the headers to remove from the request.
const headersToRemoveHeader = "x-envoy-auth-headers-to-remove"

// httpService is a client of an HTTP authorization service. The service
// receives a copy of the request's headers, and responds with 200 to allow the
// request.
type httpService struct {
	cluster                  string
	timeout                  time.Duration // 0 means no timeout
	pathPrefix, pathOverride string
	headersToAdd             route.HeaderOps

	// These matchers select the headers of the service's response that are
	// copied to the request, to the client's response and to dynamic metadata.
	upstreamHeaders, upstreamAppendHeaders, clientHeaders, clientSuccessHeaders, metadataHeaders route.NameMatcher
}

func newHTTPService(c *authzv3.HttpService, o route.Options) (_ authzService, notes []string, err error) {
	uri := c.GetServerUri()
	if uri.GetCluster() == "" {
		return nil, nil, errors.New("http_service.server_uri.cluster is empty")
	}
	s := &httpService{
		cluster:      uri.GetCluster(),
		timeout:      xdsvalue.Timeout(uri.GetTimeout(), defaultTimeout),
		pathPrefix:   c.GetPathPrefix(),
		pathOverride: c.GetPathOverride(),
	}
	for _, p := range []string{s.pathPrefix, s.pathOverride} {
		if p != "" && (p[0] != '/' || !isQuerySafe(strings.ReplaceAll(p, "&", ""))) {
			return nil, nil, fmt.Errorf("http_service: path %q must start with / and be URL-encoded", p)
		}
	}
	if s.pathPrefix != "" && s.pathOverride != "" {
		return nil, nil, errors.New("http_service: path_prefix and path_override may not both be set")
	}
	var add []*corev3.HeaderValueOption
	for _, h := range c.GetAuthorizationRequest().GetHeadersToAdd() {
		add = append(add, &corev3.HeaderValueOption{
			Header:       h,
			AppendAction: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD,
		})
	}
	if s.headersToAdd, notes, err = route.CompileHeaders("headers", add, o); err != nil {
		return nil, nil, wrapFieldError("http_service.authorization_request", err)
	}
	r := c.GetAuthorizationResponse()
	for _, l := range []struct {
		name string
		from *matcherv3.ListStringMatcher
		to   *route.NameMatcher
	}{
		{"allowed_upstream_headers", r.GetAllowedUpstreamHeaders(), &s.upstreamHeaders},
		{"allowed_upstream_headers_to_append", r.GetAllowedUpstreamHeadersToAppend(), &s.upstreamAppendHeaders},
		{"allowed_client_headers", r.GetAllowedClientHeaders(), &s.clientHeaders},
		{"allowed_client_headers_on_success", r.GetAllowedClientHeadersOnSuccess(), &s.clientSuccessHeaders},
		{"dynamic_metadata_from_headers", r.GetDynamicMetadataFromHeaders(), &s.metadataHeaders},
	} {
		if *l.to, err = route.CompileNameMatcher(l.from); err != nil {
			return nil, nil, wrapFieldError("http_service.authorization_response."+l.name, err)
		}
	}
	return s, notes, nil
}

func (s *httpService) clusterName() string { return s.cluster }

// check sends the check request to the service. A 5xx response is treated as a
// failure of the service.
func (s *httpService) check(x *filter.Exchange, f *httpFilter, p *authzCallParams) (*checkResult, error) {
	var (
		head *message.Head
		body []byte
	)
	req := s.buildRequest(x, f, p)
	err := callout.CallExternalService(x, s.timeout, func(ctx context.Context) (err error) {
		head, body, err = rpc.DoHTTP(ctx, f.Clusters, s.cluster, req, p.body)
		return err
	})
	switch {
	case err != nil && (errors.Is(err, callout.ErrAborted) || !isDenialStatus(head.Status)):
		return nil, err
	case err != nil:
		// The body is too large or truncated, but the status has already denied
		// the request.
		body = nil
	case head.Status >= http.StatusInternalServerError:
		return nil, fmt.Errorf("cluster %q: HTTP status %d", s.cluster, head.Status)
	}
	return s.parseResponse(head, body), nil
}

// isDenialStatus reports whether a response with the given status denies the
// request.
func isDenialStatus(status int) bool {
	return status > http.StatusOK && status < http.StatusInternalServerError
}

// buildRequest returns the headers of the check request. They include the
// method, the path, the host and the authorization header of the client's
// request, and the allowed headers.
func (s *httpService) buildRequest(x *filter.Exchange, f *httpFilter, p *authzCallParams) *message.Head {
	h := &message.Head{
		Method:    x.Request.Method,
		Scheme:    "http",
		Authority: x.Request.Authority,
		Path:      s.pathPrefix + x.Request.Path,
	}
	if s.pathOverride != "" {
		h.Path = s.pathOverride
	}
	callout.NewHeaderView(x.Request).ForEachHeader(func(name, value string) {
		if name[0] == ':' || callout.IsFramingHeader(name) ||
			!f.authzRequestOptions.shouldSendHeader(name, name == "authorization") {
			return
		}
		if f.authzRequestOptions.encodeRawHeaders {
			h.Fields.Append(name, value)
			return
		}
		value = callout.SanitizeUTF8(value)
		if before, ok := h.Fields.Get(name); ok {
			value = before + "," + value
		}
		h.Fields.SetByName(name, value)
	})
	if p.hasBody {
		h.Fields.SetByName(partialBodyHeader, strconv.FormatBool(p.bodyIsPartial))
	}
	s.headersToAdd.Apply(h, x.Record)
	// This and the timeout header match Envoy.
	h.Fields.SetByName("x-envoy-internal", "true")
	if s.timeout > 0 {
		h.Fields.Set(header.XEnvoyExpectedRqTimeoutMs, strconv.FormatInt(s.timeout.Milliseconds(), 10))
	}
	x.InjectTrace(h)
	return h
}

// parseResponse converts the service's HTTP response to a checkResult.
func (s *httpService) parseResponse(h *message.Head, body []byte) *checkResult {
	r := &checkResult{outcome: outcomeDenied, status: h.Status, body: string(body)}
	if h.Status == http.StatusOK {
		r.outcome = outcomeAllowed
		r.body = ""
	}
	for _, f := range h.Fields.All() {
		set := headerMutation{name: f.Name, value: f.Value, action: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD}
		add := headerMutation{name: f.Name, value: f.Value}
		switch {
		case f.Name == headersToRemoveHeader:
			if r.outcome == outcomeAllowed {
				for name := range strings.SplitSeq(f.Value, ",") {
					r.removeHeaders = append(r.removeHeaders, strings.TrimSpace(name))
				}
			}
			continue
		case r.outcome == outcomeDenied:
			if s.isAllowedClientHeader(f.Name) {
				r.localReplyHeaders = append(r.localReplyHeaders, add)
			}
		default:
			if s.upstreamHeaders.Match(f.Name) {
				r.requestHeaders = append(r.requestHeaders, set)
			}
			if s.upstreamAppendHeaders.Match(f.Name) {
				r.requestHeaders = append(r.requestHeaders, add)
			}
			if s.clientSuccessHeaders.Match(f.Name) {
				r.responseHeaders = append(r.responseHeaders, add)
			}
		}
		if s.metadataHeaders.Match(f.Name) {
			if r.metadata == nil {
				r.metadata = &structpb.Struct{Fields: map[string]*structpb.Value{}}
			}
			r.metadata.Fields[f.Name] = structpb.NewStringValue(callout.SanitizeUTF8(f.Value))
		}
	}
	return r
}

// isAllowedClientHeader reports whether the named header of the authorization
// service's denial response is passed on to the client. If
// allowed_client_headers is not configured, all headers are passed on.
func (s *httpService) isAllowedClientHeader(name string) bool {
	return s.clientHeaders.IsEmpty() || name == "www-authenticate" || name == "location" || s.clientHeaders.Match(name)
}
