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

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// headersToRemove is how a service over HTTP names the headers that the request is to lose.
const headersToRemove = "x-envoy-auth-headers-to-remove"

// httpService gets a copy of the request's head, and answers 200 if the request may pass.
type httpService struct {
	cluster          string
	timeout          time.Duration // 0: none
	prefix, override string        // of the path
	add              route.HeaderOps

	upstream, upstreamAppend, client, clientOnSuccess, metadata route.Names // which headers of its answer go where
}

func newHTTPService(c *authzv3.HttpService, o route.Options) (_ service, notes []string, err error) {
	uri := c.GetServerUri()
	if uri.GetCluster() == "" {
		return nil, nil, errors.New("http_service.server_uri.cluster is empty")
	}
	s := &httpService{cluster: uri.GetCluster(), timeout: xdsvalue.Duration(uri.GetTimeout(), defaultTimeout), prefix: c.GetPathPrefix(), override: c.GetPathOverride()}
	for _, p := range []string{s.prefix, s.override} {
		if p != "" && (p[0] != '/' || !inQuery(strings.ReplaceAll(p, "&", ""))) {
			return nil, nil, fmt.Errorf("http_service: path %q must start with / and be URL-encoded", p)
		}
	}
	if s.prefix != "" && s.override != "" {
		return nil, nil, errors.New("http_service: path_prefix and path_override may not both be set")
	}
	var add []*corev3.HeaderValueOption
	for _, h := range c.GetAuthorizationRequest().GetHeadersToAdd() {
		add = append(add, &corev3.HeaderValueOption{Header: h, AppendAction: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD})
	}
	if s.add, notes, err = route.CompileHeaders("headers", add, o); err != nil {
		return nil, nil, wrap("http_service.authorization_request", err)
	}
	r := c.GetAuthorizationResponse()
	for _, l := range []struct {
		name string
		from *matcherv3.ListStringMatcher
		to   *route.Names
	}{
		{"allowed_upstream_headers", r.GetAllowedUpstreamHeaders(), &s.upstream},
		{"allowed_upstream_headers_to_append", r.GetAllowedUpstreamHeadersToAppend(), &s.upstreamAppend},
		{"allowed_client_headers", r.GetAllowedClientHeaders(), &s.client},
		{"allowed_client_headers_on_success", r.GetAllowedClientHeadersOnSuccess(), &s.clientOnSuccess},
		{"dynamic_metadata_from_headers", r.GetDynamicMetadataFromHeaders(), &s.metadata},
	} {
		if *l.to, err = route.CompileNames(l.from); err != nil {
			return nil, nil, wrap("http_service.authorization_response."+l.name, err)
		}
	}
	return s, notes, nil
}

func (s *httpService) name() string { return s.cluster }

// check sends the request's head. An answer of 5xx is no answer.
func (s *httpService) check(x *filter.Exchange, f *httpFilter, q *question) (*answer, error) {
	var (
		head *message.Head
		body []byte
	)
	ask := s.request(x, f, q)
	err := callout.Wait(x, s.timeout, func(ctx context.Context) (err error) {
		head, body, err = rpc.Do(ctx, f.Clusters, s.cluster, ask, q.body)
		return err
	})
	switch {
	case err != nil && (errors.Is(err, callout.ErrGone) || !denies(head.Status)):
		return nil, err
	case err != nil:
		body = nil // it is too long, or was cut off; the verdict had come before it
	case head.Status >= http.StatusInternalServerError:
		return nil, fmt.Errorf("cluster %q: HTTP status %d", s.cluster, head.Status)
	}
	return s.read(head, body), nil
}

// denies tells whether an answer with that status is a no.
func denies(status int) bool {
	return status > http.StatusOK && status < http.StatusInternalServerError
}

// request makes the service's request: method, path, host and authorization of the client's, and the headers that are allowed.
func (s *httpService) request(x *filter.Exchange, f *httpFilter, q *question) *message.Head {
	h := &message.Head{Method: x.Request.Method, Scheme: "http", Authority: x.Request.Authority, Path: s.prefix + x.Request.Path}
	if s.override != "" {
		h.Path = s.override
	}
	callout.Of(x.Request).Lines(func(name, value string) {
		if name[0] == ':' || callout.Framing(name) || !f.about.tells(name, name == "authorization") {
			return
		}
		if f.about.raw {
			h.Fields.Append(name, value)
			return
		}
		value = callout.Clean(value)
		if before, ok := h.Fields.Get(name); ok {
			value = before + "," + value
		}
		h.Fields.SetName(name, value)
	})
	if q.hasBody {
		h.Fields.SetName(partialBody, strconv.FormatBool(q.partial))
	}
	s.add.Apply(h, x.Record)
	h.Fields.SetName("x-envoy-internal", "true") // who it is that asks, and for how long, as Envoy has it
	if s.timeout > 0 {
		h.Fields.Set(header.XEnvoyExpectedRqTimeoutMs, strconv.FormatInt(s.timeout.Milliseconds(), 10))
	}
	x.Trace(h)
	return h
}

// read takes the answer apart.
func (s *httpService) read(h *message.Head, body []byte) *answer {
	a := &answer{outcome: denied, status: h.Status, body: string(body)}
	if h.Status == http.StatusOK {
		a.outcome, a.body = allowed, ""
	}
	for _, f := range h.Fields.All() {
		set := mutation{name: f.Name, value: f.Value, action: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD}
		add := mutation{name: f.Name, value: f.Value}
		switch {
		case f.Name == headersToRemove:
			if a.outcome == allowed {
				for name := range strings.SplitSeq(f.Value, ",") {
					a.remove = append(a.remove, strings.TrimSpace(name))
				}
			}
			continue
		case a.outcome == denied:
			if s.tellsClient(f.Name) {
				a.reply = append(a.reply, add)
			}
		default:
			if s.upstream.Match(f.Name) {
				a.request = append(a.request, set)
			}
			if s.upstreamAppend.Match(f.Name) {
				a.request = append(a.request, add)
			}
			if s.clientOnSuccess.Match(f.Name) {
				a.response = append(a.response, add)
			}
		}
		if s.metadata.Match(f.Name) {
			if a.metadata == nil {
				a.metadata = &structpb.Struct{Fields: map[string]*structpb.Value{}}
			}
			a.metadata.Fields[f.Name] = structpb.NewStringValue(callout.Clean(f.Value))
		}
	}
	return a
}

// tellsClient tells whether a client whose request is denied gets a header of the service's answer: without a list, all of them.
func (s *httpService) tellsClient(name string) bool {
	return s.client.Empty() || name == "www-authenticate" || name == "location" || s.client.Match(name)
}
