// Package ratelimit asks a rate limit service whether a request may pass.
//
// What it does: describes the request as rate_limits say, of the filter or else of the route and its virtual host, and asks the service,
// which counts. A request without a description is not asked about. The answer 429 is given when the service says that there are too many.
// A service that cannot be reached in time lets the request pass, unless failure_mode_deny is set.
//
// Configured by: envoy.extensions.filters.http.ratelimit.v3.RateLimit, and RateLimitPerRoute at routes (all fields, save that runtime keys
// have their default value: there is no runtime). The service is an address (google_grpc), or a cluster of the configuration (envoy_grpc), whose TLS and HBONE hold;
// istiod sends one if the EnvoyFilter's annotation envoyfilter.istio.io/referenced-services names the service. The filter state
// envoy.ratelimit.hits_addend is how much the request counts.
//
// Refuses: google_grpc with credentials; actions that are extensions.
//
// Writes: response flags RL, with details request_rate_limited, x-envoy-ratelimited and the service's body, and RLSE, with details
// rate_limiter_error and status 500; headers that the service adds, x-ratelimit-limit, -remaining and -reset, retry-after; dynamic metadata
// of the service; counters cluster.<the route's>.ratelimit.ok, over_limit, error and failure_mode_allowed.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package ratelimit

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
)

// HTTP returns the compiler.
func HTTP(deps deps.Deps) filter.Compiler[filter.HTTP] {
	o := deps.WithDefaults()
	out := filter.NewCompiler(func(name filter.Named, c *limitv3.RateLimit) (filter.HTTP, error) {
		return compile(name, c, o)
	})
	return filter.WithPerRoute(out, func(c *limitv3.RateLimitPerRoute) (any, error) { return compileRoute(c, o) })
}

// defaultTimeout is Envoy's for a call to the service.
const defaultTimeout = 20 * time.Millisecond

func compile(name filter.Named, c *limitv3.RateLimit, o *deps.Deps) (filter.HTTP, error) {
	f := &httpFilter{
		Deps: o, Named: name, domain: c.GetDomain(), stage: c.GetStage(), requestType: c.GetRequestType(),
		timeout:           xdsvalue.Duration(c.GetTimeout(), defaultTimeout),
		enabled:           callout.RuntimeFraction(c.GetFilterEnabled(), callout.AllRequests),
		enforced:          callout.RuntimeFraction(c.GetFilterEnforced(), callout.AllRequests),
		status:            http.StatusTooManyRequests,
		errorStatus:       cmp.Or(int(c.GetStatusOnError().GetCode()), http.StatusInternalServerError),
		sendLimitHeaders:  c.GetEnableXRatelimitHeaders() == limitv3.RateLimit_DRAFT_VERSION_03,
		sendRetryAfter:    c.GetEnableRetryAfterHeader(),
		sendLimitedHeader: !c.GetDisableXEnvoyRatelimitedHeader(),
		metadataNamespace: cmp.Or(c.GetMetadataNamespace(), "envoy.filters.http.ratelimit"),
		statPrefix:        c.GetStatPrefix(),
	}
	if c.GetFailureModeDeny() {
		f.failureModeDeny = callout.AllRequests
	}
	f.failureModeDeny = callout.RuntimeFraction(c.GetFailureModeDenyPercent(), f.failureModeDeny)
	if code := c.GetRateLimitedStatus().GetCode(); code >= http.StatusBadRequest {
		f.status = int(code)
	}
	if c.GetRateLimitedAsResourceExhausted() {
		f.grpcStatus = telemetry.GRPC(8)
	}
	if f.statPrefix != "" {
		f.statPrefix += "."
	}
	if v := c.GetRateLimitService().GetTransportApiVersion(); v != corev3.ApiVersion_V3 {
		return nil, fmt.Errorf("rate_limit_service.transport_api_version: must be V3, not %v", v)
	}
	var err error
	if f.service, err = rpc.NewService(c.GetRateLimitService().GetGrpcService()); err != nil {
		return nil, fmt.Errorf("rate_limit_service.grpc_service.%w", err)
	}
	if f.rateLimits, f.NoteList, err = route.CompileRateLimits(c.GetRateLimits(), o.Routes); err != nil {
		return nil, err
	}
	var notes []string
	f.responseHeaders, notes, err = route.CompileHeaders("response_headers", c.GetResponseHeadersToAdd(), o.Routes)
	f.NoteList = append(f.NoteList, notes...)
	return f, err
}

// perRoute is a RateLimitPerRoute.
type perRoute struct {
	filter.NoteList
	domain     string // "": the filter's
	rateLimits []route.RateLimit
	hostLimits route.HostLimitMode
}

func compileRoute(c *limitv3.RateLimitPerRoute, o *deps.Deps) (any, error) {
	r := &perRoute{domain: c.GetDomain()}
	switch c.GetVhRateLimits() {
	case limitv3.RateLimitPerRoute_INCLUDE:
		r.hostLimits = route.HostLimitsInclude
	case limitv3.RateLimitPerRoute_IGNORE:
		r.hostLimits = route.HostLimitsIgnore
	}
	var err error
	r.rateLimits, r.NoteList, err = route.CompileRateLimits(c.GetRateLimits(), o.Routes)
	return r, err
}

type httpFilter struct {
	*deps.Deps
	filter.Named
	filter.NoteList
	service *rpc.Service
	timeout time.Duration // 0: none

	domain      string
	stage       uint32
	requestType string            // request_type
	rateLimits  []route.RateLimit // rate_limits of the filter; none: those of the route

	enabled, enforced, failureModeDeny callout.Fraction

	status, errorStatus                                 int
	grpcStatus                                          telemetry.GRPCStatus
	responseHeaders                                     route.HeaderOps // response_headers_to_add
	sendLimitedHeader, sendLimitHeaders, sendRetryAfter bool
	metadataNamespace, statPrefix                       string

	streamDoneCalls atomic.Int64 // calls for requests that are over
}

// kept is what the filter remembers of a request until it is over.
type requestState struct {
	headers             []string // for the response: name, value, name, value
	hasStreamDoneLimits bool     // there are limits that count the request when it is over
}

// Request asks the service.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if !f.enabled.Sample() || !f.matchesRequestType(x) {
		return filter.Continue
	}
	q := f.buildQuery(x, false)
	if q.hasOtherPhase {
		x.SetLocal(f, &requestState{hasStreamDoneLimits: true})
	}
	if len(q.descriptors) == 0 {
		return filter.Continue
	}
	a, err := f.callService(x, q.toProto(x))
	if errors.Is(err, callout.ErrAborted) {
		x.SetLocal(f, nil)
		return filter.Abandon
	}
	f.recordCallResult(err)
	if err != nil {
		f.incCounter("error", q.cluster)
		if f.failureModeDeny.Sample() {
			return x.Reply(filter.Reply{Status: f.errorStatus, Details: "rate_limiter_error",
				Flag:  telemetry.FlagRateLimitServiceError,
				Cause: failures.RateLimitService, Reason: err.Error()})
		}
		f.incCounter("failure_mode_allowed", q.cluster)
		return filter.Continue
	}
	x.Metadata.Merge(f.metadataNamespace, a.GetDynamicMetadata())
	overLimit := a.GetOverallCode() == servicev3.RateLimitResponse_OVER_LIMIT
	headers := f.headersToAdd(a, q.descriptors, overLimit)
	if !overLimit {
		f.incCounter("ok", q.cluster)
	} else {
		f.incCounter("over_limit", q.cluster)
		if f.enforced.Sample() {
			return f.replyOverLimit(x, a, headers)
		}
	}
	for _, h := range a.GetRequestHeadersToAdd() {
		if name := strings.ToLower(h.GetKey()); callout.CanSendHeader(name, callout.HeaderValue(h)) {
			x.Request.Fields.Append(name, callout.HeaderValue(h))
		}
	}
	if len(headers) > 0 {
		x.SetLocal(f, &requestState{headers, q.hasOtherPhase})
	}
	return filter.Continue
}

// concerns applies request_type. A request is internal by a header that no client of a waypoint can set.
func (f *httpFilter) matchesRequestType(x *filter.Exchange) bool {
	if f.requestType == "" || f.requestType == "both" {
		return true
	}
	v, _ := x.Request.Get("x-envoy-internal")
	return (v == "true") == (f.requestType == "internal")
}

func (f *httpFilter) replyOverLimit(
	x *filter.Exchange, a *servicev3.RateLimitResponse, headers []string,
) filter.Action {
	headers = append(headers, f.responseHeaders.HeaderPairs(x.Record)...)
	if f.sendRetryAfter && f.status == http.StatusTooManyRequests {
		headers = callout.AppendRetryAfter(headers, secondsUntilReset(a))
	}
	return x.Reply(filter.Reply{
		Status: f.status, GRPCStatus: f.grpcStatus, Body: string(a.GetRawBody()), Details: "request_rate_limited",
		Flag: telemetry.FlagRateLimited, Headers: headers, Cause: failures.RateLimited,
	})
}

// Response adds the headers of the service's answer.
func (f *httpFilter) Response(x *filter.Exchange) {
	k, ok := x.Local(f).(*requestState)
	if !ok {
		return
	}
	for i := 0; i+1 < len(k.headers); i += 2 {
		x.Response.Fields.Append(k.headers[i], k.headers[i+1])
	}
}

// Finish counts what is counted when a request is over.
func (f *httpFilter) Finish(x *filter.Exchange) {
	k, ok := x.Local(f).(*requestState)
	x.SetLocal(f, nil)
	if ok && k.hasStreamDoneLimits {
		f.reportStreamDone(x)
	}
}

// count counts under Envoy's names: by the cluster that the request would go to.
func (f *httpFilter) incCounter(name, cluster string) {
	f.Stats.Counter("cluster.{cluster_name}.ratelimit."+f.statPrefix+name, cluster).Inc()
}
