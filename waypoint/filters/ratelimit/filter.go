// Package ratelimit implements Envoy's global rate limit filter, which calls a
// rate limit service to decide whether a request may pass.
//
// The filter generates descriptors from its rate_limits, or else from those of
// the route and its virtual host, and sends them to the service. It makes no
// call for a request without descriptors. If the service reports that a limit
// is exceeded, the request gets 429. If the call fails or times out, the
// request passes, unless failure_mode_deny is set. The filter state
// envoy.ratelimit.hits_addend sets the cost of the request.
//
// The filter is configured by
// envoy.extensions.filters.http.ratelimit.v3.RateLimit, and per route by
// RateLimitPerRoute. Runtime keys are ignored and their default values apply.
// The proxy fails closed on google_grpc with credentials, and on actions that
// are extensions. All other fields are supported.
//
// The service is either an address (google_grpc) or a cluster (envoy_grpc),
// whose TLS and HBONE settings then apply. istiod sends that cluster if the
// EnvoyFilter's annotation envoyfilter.istio.io/referenced-services names the
// service.
//
// A limited request has the response flag RL, the details request_rate_limited,
// the header x-envoy-ratelimited and the body from the service. A request
// rejected after a failed call has the flag RLSE, the details
// rate_limiter_error and status 500. The filter also adds the headers and
// dynamic metadata from the service and, if configured, x-ratelimit-limit,
// x-ratelimit-remaining, x-ratelimit-reset and retry-after. The counters are
// cluster.<upstream cluster>.ratelimit.ok, over_limit, error and
// failure_mode_allowed.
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
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	limitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
)

// NewHTTPCompiler returns the compiler that builds the global rate limit HTTP
// filter from its xDS configuration.
func NewHTTPCompiler(deps deps.Deps) filter.ConfigCompiler[filter.HTTPFilter] {
	o := deps.WithDefaults()
	out := filter.NewCompiler(func(name filter.Named, c *limitv3.RateLimit) (filter.HTTPFilter, error) {
		return compileFilter(name, c, o)
	})
	return filter.WithPerRouteConfig(out, func(c *limitv3.RateLimitPerRoute) (any, error) { return compileRoute(c, o) })
}

// defaultTimeout is Envoy's default timeout for a call to the rate limit
// service.
const defaultTimeout = 20 * time.Millisecond

func compileFilter(name filter.Named, c *limitv3.RateLimit, o *deps.Deps) (filter.HTTPFilter, error) {
	f := &httpFilter{
		Deps:            o,
		Named:           name,
		domain:          c.GetDomain(),
		rateLimitStage:  c.GetStage(),
		requestType:     c.GetRequestType(),
		timeout:         xdsvalue.DurationOr(c.GetTimeout(), defaultTimeout),
		enabledFraction: callout.RuntimeFraction(c.GetFilterEnabled(), callout.HundredPercent),
		enforcedFraction: callout.RuntimeFraction(c.GetFilterEnforced(),
			callout.HundredPercent),
		overLimitStatus:            http.StatusTooManyRequests,
		errorStatus:                cmp.Or(int(c.GetStatusOnError().GetCode()), http.StatusInternalServerError),
		sendXRateLimitHeaders:      c.GetEnableXRatelimitHeaders() == limitv3.RateLimit_DRAFT_VERSION_03,
		sendRetryAfter:             c.GetEnableRetryAfterHeader(),
		sendEnvoyRateLimitedHeader: !c.GetDisableXEnvoyRatelimitedHeader(),
		metadataNamespace:          cmp.Or(c.GetMetadataNamespace(), "envoy.filters.http.ratelimit"),
		statPrefix:                 c.GetStatPrefix(),
	}
	if c.GetFailureModeDeny() {
		f.failureModeDeny = callout.HundredPercent
	}
	f.failureModeDeny = callout.RuntimeFraction(c.GetFailureModeDenyPercent(), f.failureModeDeny)
	if code := c.GetRateLimitedStatus().GetCode(); code >= http.StatusBadRequest {
		f.overLimitStatus = int(code)
	}
	if c.GetRateLimitedAsResourceExhausted() {
		f.grpcStatus = telemetry.GRPC(8)
	}
	if f.statPrefix != "" {
		f.statPrefix += "."
	}
	if v := c.GetRateLimitService().GetTransportApiVersion(); v == corev3.ApiVersion_V2 { //nolint:staticcheck // rejected
		return nil, fmt.Errorf("rate_limit_service.transport_api_version: must be V3, not %v", v)
	}
	var err error
	if f.service, err = rpc.NewService(c.GetRateLimitService().GetGrpcService()); err != nil {
		return nil, fmt.Errorf("rate_limit_service.grpc_service.%w", err)
	}
	if f.rateLimits, f.ConfigWarningList, err = route.CompileRateLimits(c.GetRateLimits(), o.RouteOptions); err != nil {
		return nil, err
	}
	var notes []string
	f.responseHeaders, notes, err = route.CompileHeaders("response_headers",
		c.GetResponseHeadersToAdd(), o.RouteOptions)
	f.ConfigWarningList = append(f.ConfigWarningList, notes...)
	return f, err
}

// A routeConfig is a compiled RateLimitPerRoute.
type routeConfig struct {
	filter.ConfigWarningList
	domain     string // if empty, the filter's domain applies
	rateLimits []route.RateLimit
	vhostMode  route.HostLimitMode
}

func compileRoute(c *limitv3.RateLimitPerRoute, o *deps.Deps) (any, error) {
	r := &routeConfig{domain: c.GetDomain()}
	switch c.GetVhRateLimits() {
	case limitv3.RateLimitPerRoute_INCLUDE:
		r.vhostMode = route.HostLimitsInclude
	case limitv3.RateLimitPerRoute_IGNORE:
		r.vhostMode = route.HostLimitsIgnore
	}
	var err error
	r.rateLimits, r.ConfigWarningList, err = route.CompileRateLimits(c.GetRateLimits(), o.RouteOptions)
	return r, err
}

type httpFilter struct {
	*deps.Deps
	filter.Named
	filter.ConfigWarningList
	service *rpc.GRPCService
	timeout time.Duration // 0 for no timeout

	domain         string
	rateLimitStage uint32
	requestType    string
	rateLimits     []route.RateLimit // if empty, the route's rate_limits apply

	enabledFraction, enforcedFraction, failureModeDeny callout.RequestFraction

	overLimitStatus, errorStatus int
	grpcStatus                   telemetry.GRPCStatus
	// response_headers_to_add.
	responseHeaders                                                   route.HeaderOps
	sendEnvoyRateLimitedHeader, sendXRateLimitHeaders, sendRetryAfter bool
	metadataNamespace, statPrefix                                     string

	pendingReports atomic.Int64 // in-flight calls for finished requests
}

// A requestState holds the data that the filter keeps for a request until it
// finishes.
type requestState struct {
	responseHeaders []string // alternating response header names and values
	applyOnEnd      bool     // some limits have apply_on_stream_done
}

// Request calls the rate limit service and applies its decision to the request.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if !f.enabledFraction.ShouldSampleRequest() || !f.matchesRequestType(x) {
		return filter.Continue
	}
	r := f.buildQuery(x, false)
	if r.hasSkippedLimits {
		x.SetPrivateData(f, &requestState{applyOnEnd: true})
	}
	if len(r.descriptors) == 0 {
		return filter.Continue
	}
	a, err := f.callService(x, r.toProto(x))
	if errors.Is(err, callout.ErrAborted) {
		x.SetPrivateData(f, nil)
		return filter.Abandon
	}
	f.recordCallResult(err)
	if err != nil {
		f.incCounter("error", r.upstreamCluster)
		if f.failureModeDeny.ShouldSampleRequest() {
			return x.SendLocalReply(filter.Reply{
				Status:       f.errorStatus,
				Details:      "rate_limiter_error",
				ResponseFlag: telemetry.FlagRateLimitServiceError,
				Cause:        failures.RateLimitService,
				Reason:       err.Error(),
			})
		}
		f.incCounter("failure_mode_allowed", r.upstreamCluster)
		x.RecordFailOpen(failures.RateLimitService, "the rate limit service failed: "+err.Error())
		return filter.Continue
	}
	x.Metadata.Merge(f.metadataNamespace, a.GetDynamicMetadata())
	overLimit := a.GetOverallCode() == servicev3.RateLimitResponse_OVER_LIMIT
	headers := f.headersToAdd(a, r.descriptors, overLimit)
	if !overLimit {
		f.incCounter("ok", r.upstreamCluster)
	} else {
		f.incCounter("over_limit", r.upstreamCluster)
		if f.enforcedFraction.ShouldSampleRequest() {
			return f.replyOverLimit(x, a, headers)
		}
	}
	for _, h := range a.GetRequestHeadersToAdd() {
		if name := strings.ToLower(h.GetKey()); callout.CanSendHeader(name, callout.HeaderValue(h)) {
			x.Request.Fields.Append(name, callout.HeaderValue(h))
		}
	}
	if len(headers) > 0 {
		x.SetPrivateData(f, &requestState{headers, r.hasSkippedLimits})
	}
	return filter.Continue
}

// matchesRequestType reports whether the request matches the filter's
// request_type. A request is internal if it has the x-envoy-internal header,
// which a waypoint's clients cannot set.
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
	if f.sendRetryAfter && f.overLimitStatus == http.StatusTooManyRequests {
		headers = callout.AppendRetryAfter(headers, secondsUntilReset(a))
	}
	return x.SendLocalReply(filter.Reply{
		Status:       f.overLimitStatus,
		GRPCStatus:   f.grpcStatus,
		Body:         string(a.GetRawBody()),
		Details:      "request_rate_limited",
		ResponseFlag: telemetry.FlagRateLimited,
		Headers:      headers,
		Cause:        failures.RateLimited,
	})
}

// Response adds the response headers that resulted from the call to the rate
// limit service.
func (f *httpFilter) Response(x *filter.Exchange) {
	k, ok := x.PrivateData(f).(*requestState)
	if !ok {
		return
	}
	for i := 0; i+1 < len(k.responseHeaders); i += 2 {
		x.Response.Fields.Append(k.responseHeaders[i], k.responseHeaders[i+1])
	}
}

// Finish reports the finished request to the service if any of its limits has
// apply_on_stream_done.
func (f *httpFilter) Finish(x *filter.Exchange) {
	k, ok := x.PrivateData(f).(*requestState)
	x.SetPrivateData(f, nil)
	if ok && k.applyOnEnd {
		f.reportStreamDone(x)
	}
}

// incCounter increments the named rate limit counter. As in Envoy, the counter
// belongs to the cluster that the request is routed to.
func (f *httpFilter) incCounter(name, cluster string) {
	f.Stats.Counter("cluster.{cluster_name}.ratelimit."+f.statPrefix+name, cluster).Inc()
}
