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
func HTTP(parts deps.Parts) filter.Compiler[filter.HTTP] {
	o := parts.WithDefaults()
	out := filter.Of(func(name filter.Named, c *limitv3.RateLimit) (filter.HTTP, error) { return compile(name, c, o) })
	return filter.WithRoutes(out, func(c *limitv3.RateLimitPerRoute) (any, error) { return compileRoute(c, o) })
}

// defaultTimeout is Envoy's for a call to the service.
const defaultTimeout = 20 * time.Millisecond

func compile(name filter.Named, c *limitv3.RateLimit, o *deps.Parts) (filter.HTTP, error) {
	f := &httpFilter{
		Parts: o, Named: name, domain: c.GetDomain(), stage: c.GetStage(), requests: c.GetRequestType(), timeout: xdsvalue.Duration(c.GetTimeout(), defaultTimeout),
		enabled: callout.NewShare(c.GetFilterEnabled(), callout.All), enforced: callout.NewShare(c.GetFilterEnforced(), callout.All),
		status: http.StatusTooManyRequests, errorStatus: cmp.Or(int(c.GetStatusOnError().GetCode()), http.StatusInternalServerError),
		tellLimit: c.GetEnableXRatelimitHeaders() == limitv3.RateLimit_DRAFT_VERSION_03, retryAfter: c.GetEnableRetryAfterHeader(),
		mark: !c.GetDisableXEnvoyRatelimitedHeader(), namespace: cmp.Or(c.GetMetadataNamespace(), "envoy.filters.http.ratelimit"), prefix: c.GetStatPrefix(),
	}
	if c.GetFailureModeDeny() {
		f.deny = callout.All
	}
	f.deny = callout.NewShare(c.GetFailureModeDenyPercent(), f.deny)
	if code := c.GetRateLimitedStatus().GetCode(); code >= http.StatusBadRequest {
		f.status = int(code)
	}
	if c.GetRateLimitedAsResourceExhausted() {
		f.grpc = telemetry.GRPC(8)
	}
	if f.prefix != "" {
		f.prefix += "."
	}
	if v := c.GetRateLimitService().GetTransportApiVersion(); v != corev3.ApiVersion_V3 {
		return nil, fmt.Errorf("rate_limit_service.transport_api_version: must be V3, not %v", v)
	}
	var err error
	if f.service, err = rpc.NewService(c.GetRateLimitService().GetGrpcService()); err != nil {
		return nil, fmt.Errorf("rate_limit_service.grpc_service.%w", err)
	}
	if f.limits, f.Noted, err = route.CompileRateLimits(c.GetRateLimits(), o.Routes); err != nil {
		return nil, err
	}
	var notes []string
	f.answer, notes, err = route.CompileHeaders("response_headers", c.GetResponseHeadersToAdd(), o.Routes)
	f.Noted = append(f.Noted, notes...)
	return f, err
}

// perRoute is a RateLimitPerRoute.
type perRoute struct {
	filter.Noted
	domain     string // "": the filter's
	limits     []route.RateLimit
	hostLimits route.HostLimits
}

func compileRoute(c *limitv3.RateLimitPerRoute, o *deps.Parts) (any, error) {
	r := &perRoute{domain: c.GetDomain()}
	switch c.GetVhRateLimits() {
	case limitv3.RateLimitPerRoute_INCLUDE:
		r.hostLimits = route.HostLimitsToo
	case limitv3.RateLimitPerRoute_IGNORE:
		r.hostLimits = route.NoHostLimits
	}
	var err error
	r.limits, r.Noted, err = route.CompileRateLimits(c.GetRateLimits(), o.Routes)
	return r, err
}

type httpFilter struct {
	*deps.Parts
	filter.Named
	filter.Noted
	service *rpc.Service
	timeout time.Duration // 0: none

	domain   string
	stage    uint32
	requests string            // request_type
	limits   []route.RateLimit // rate_limits of the filter; none: those of the route

	enabled, enforced, deny callout.Share

	status, errorStatus         int
	grpc                        telemetry.GRPCStatus
	answer                      route.HeaderOps // response_headers_to_add
	mark, tellLimit, retryAfter bool
	namespace, prefix           string

	open atomic.Int64 // calls for requests that are over
}

// kept is what the filter remembers of a request until it is over.
type kept struct {
	headers []string // for the response: name, value, name, value
	later   bool     // there are limits that count the request when it is over
}

// Request asks the service.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if !f.enabled.Hits() || !f.concerns(x) {
		return filter.Continue
	}
	q := f.describe(x, false)
	if q.later {
		x.SetLocal(f, &kept{later: true})
	}
	if len(q.descriptors) == 0 {
		return filter.Continue
	}
	a, err := f.ask(x, q.message(x))
	if errors.Is(err, callout.ErrGone) {
		x.SetLocal(f, nil)
		return filter.Abandon
	}
	f.note(err)
	if err != nil {
		f.count("error", q.cluster)
		if f.deny.Hits() {
			return x.Reply(filter.Reply{Status: f.errorStatus, Details: "rate_limiter_error", Flag: telemetry.FlagRateLimitServiceError,
				Cause: failures.RateLimitService, Why: err.Error()})
		}
		f.count("failure_mode_allowed", q.cluster)
		return filter.Continue
	}
	x.Metadata.Merge(f.namespace, a.GetDynamicMetadata())
	over := a.GetOverallCode() == servicev3.RateLimitResponse_OVER_LIMIT
	headers := f.headers(a, q.descriptors, over)
	if !over {
		f.count("ok", q.cluster)
	} else {
		f.count("over_limit", q.cluster)
		if f.enforced.Hits() {
			return f.refuse(x, a, headers)
		}
	}
	for _, h := range a.GetRequestHeadersToAdd() {
		if name := strings.ToLower(h.GetKey()); callout.Sendable(name, callout.Text(h)) {
			x.Request.Fields.Append(name, callout.Text(h))
		}
	}
	if len(headers) > 0 {
		x.SetLocal(f, &kept{headers, q.later})
	}
	return filter.Continue
}

// concerns applies request_type. A request is internal by a header that no client of a waypoint can set.
func (f *httpFilter) concerns(x *filter.Exchange) bool {
	if f.requests == "" || f.requests == "both" {
		return true
	}
	v, _ := x.Request.Get("x-envoy-internal")
	return (v == "true") == (f.requests == "internal")
}

func (f *httpFilter) refuse(x *filter.Exchange, a *servicev3.RateLimitResponse, headers []string) filter.Action {
	headers = append(headers, f.answer.List(x.Record)...)
	if f.retryAfter && f.status == http.StatusTooManyRequests {
		headers = callout.RetryAfter(headers, untilReset(a))
	}
	return x.Reply(filter.Reply{
		Status: f.status, GRPC: f.grpc, Body: string(a.GetRawBody()), Details: "request_rate_limited",
		Flag: telemetry.FlagRateLimited, Headers: headers, Cause: failures.RateLimited,
	})
}

// Response adds the headers of the service's answer.
func (f *httpFilter) Response(x *filter.Exchange) {
	k, ok := x.Local(f).(*kept)
	if !ok {
		return
	}
	for i := 0; i+1 < len(k.headers); i += 2 {
		x.Response.Fields.Append(k.headers[i], k.headers[i+1])
	}
}

// Finish counts what is counted when a request is over.
func (f *httpFilter) Finish(x *filter.Exchange) {
	k, ok := x.Local(f).(*kept)
	x.SetLocal(f, nil)
	if ok && k.later {
		f.settle(x)
	}
}

// count counts under Envoy's names: by the cluster that the request would go to.
func (f *httpFilter) count(what, cluster string) {
	f.Stats.Counter("cluster.{cluster_name}.ratelimit."+f.prefix+what, cluster).Inc()
}
