// Package cors implements Envoy's CORS filter.
//
// The filter compares a request's Origin header with the route's policy. It
// responds to a preflight request (OPTIONS with Access-Control-Request-Method)
// itself. It forwards any other request and adds the response headers that let
// the browser expose the response to that origin. The filter never denies a
// request, because the browser enforces CORS.
//
// The filter is configured by the empty message
// envoy.extensions.filters.http.cors.v3.Cors, and per route by CorsPolicy, of
// which all fields are supported. Envoy takes each field from the most specific
// level that sets it (route, virtual host or route configuration). This filter
// uses the most specific policy as a whole. The result is the same with istiod,
// which sets policies only on routes.
//
// The proxy fails closed on an unknown string matcher. It reports and ignores
// the runtime keys of filter_enabled and shadow_enabled, because it has no
// Envoy runtime.
//
// The filter sets the access-control-* response headers. A preflight response
// has status 200 and the details cors_response. The counters are
// http.cors.origin_valid and http.cors.origin_invalid.
package cors

import (
	"fmt"
	"math/rand/v2"
	"net/http"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	corsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return newCompiler(stats, rand.Uint64N)
}

func newCompiler(stats *metrics.Stats, randN func(n uint64) uint64) filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompiler(func(name filter.Named, _ *corsv3.Cors) (filter.HTTPFilter, error) {
		return &httpFilter{
			Named:              name,
			randN:              randN,
			validOriginCount:   stats.Counter("http.cors.origin_valid"),
			invalidOriginCount: stats.Counter("http.cors.origin_invalid"),
		}, nil
	})
	return filter.WithPerRouteConfig(out, compile)
}

// A policy is a compiled CorsPolicy.
type policy struct {
	filter.ConfigWarningList
	allowedOrigins             route.NameMatcher
	allowMethods, allowHeaders string // "*" echoes the requested values
	exposeHeaders, maxAge      string
	allowCredentials           bool
	allowPrivateNetwork        bool
	// forwardUnmatchedPreflights makes the filter forward preflight requests
	// from disallowed origins upstream.
	forwardUnmatchedPreflights             bool
	enabledFraction, shadowEnabledFraction callout.RequestFraction
}

func compile(c *corsv3.CorsPolicy) (*policy, error) {
	p := &policy{
		allowMethods:        c.GetAllowMethods(),
		allowHeaders:        c.GetAllowHeaders(),
		exposeHeaders:       c.GetExposeHeaders(),
		maxAge:              c.GetMaxAge(),
		allowCredentials:    c.GetAllowCredentials().GetValue(),
		allowPrivateNetwork: c.GetAllowPrivateNetworkAccess().GetValue(),
		// Envoy's default.
		forwardUnmatchedPreflights: xdsvalue.ValueOr(c.GetForwardNotMatchingPreflights(), true),
	}
	p.enabledFraction, p.shadowEnabledFraction = p.compileFraction("filter_enabled", c.GetFilterEnabled(),
		callout.HundredPercent),
		p.compileFraction("shadow_enabled", c.GetShadowEnabled(), callout.RequestFraction{})
	var err error
	if p.allowedOrigins, err = route.CompileNameMatcher(&matcherv3.ListStringMatcher{
		Patterns: c.GetAllowOriginStringMatch(),
	}); err != nil {
		return nil, fmt.Errorf("allow_origin_string_match: %w", err)
	}
	return p, nil
}

func (p *policy) compileFraction(
	field string, f *corev3.RuntimeFractionalPercent, fallback callout.RequestFraction,
) callout.RequestFraction {
	if f.GetRuntimeKey() != "" {
		p.ConfigWarningList = append(p.ConfigWarningList, field+".runtime_key: Envoy runtime keys are not supported; using default_value")
	}
	return callout.RuntimeFraction(f, fallback)
}

// allowsOrigin reports whether the CORS policy allows the origin o. If one of
// the policy's origin matchers matches the literal string "*", every origin is
// allowed.
func (p *policy) allowsOrigin(o string) bool {
	return p.allowedOrigins.Match("*") || p.allowedOrigins.Match(o)
}

type httpFilter struct {
	filter.Named
	randN                                func(n uint64) uint64
	validOriginCount, invalidOriginCount *metrics.Counter
}

// An allowedOrigin holds a request's origin and the CORS policy that allowed
// it. The filter stores it while processing the request, and uses it to add the
// CORS headers to the response.
type allowedOrigin struct {
	policy *policy
	origin string
}

// Request checks the request's origin against the route's policy and responds
// to preflight requests.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	p, ok := x.PerRouteFilterConfig(f.Name()).(*policy)
	if !ok {
		return filter.Continue
	}
	enabled := p.enabledFraction.SampleWithRand(f.randN)
	if !enabled && !p.shadowEnabledFraction.SampleWithRand(f.randN) {
		return filter.Continue
	}
	o, _ := x.Request.Get("origin")
	if o == "" {
		return filter.Continue
	}
	ok = p.allowsOrigin(o)
	if ok {
		f.validOriginCount.Inc()
	} else {
		f.invalidOriginCount.Inc()
	}
	if !enabled {
		return filter.Continue
	}
	if ok {
		x.SetPrivateData(f, &allowedOrigin{p, o})
	}
	requestedMethod, _ := x.Request.Get("access-control-request-method")
	if x.Request.Method != http.MethodOptions || requestedMethod == "" || (!ok && p.forwardUnmatchedPreflights) {
		return filter.Continue
	}
	return x.SendLocalReply(filter.Reply{
		Status:  http.StatusOK,
		Details: "cors_response",
		Headers: p.preflightHeaders(x, o, ok, requestedMethod),
	})
}

// preflightHeaders returns the headers of a preflight response as alternating
// names and values. If ok is false, the origin is not allowed and
// access-control-allow-origin is omitted, which makes the browser block the
// request.
func (p *policy) preflightHeaders(x *filter.Exchange, origin string, ok bool, method string) (h []string) {
	if ok {
		h = append(h, "access-control-allow-origin", origin)
	}
	if p.allowCredentials {
		h = append(h, "access-control-allow-credentials", "true")
	}
	if m := p.allowMethods; m != "" {
		if m == "*" {
			m = method
		}
		h = append(h, "access-control-allow-methods", m)
	}
	if n := p.allowHeaders; n != "" {
		if n == "*" {
			n, _ = x.Request.Get("access-control-request-headers")
		}
		h = append(h, "access-control-allow-headers", n)
	}
	if p.maxAge != "" {
		h = append(h, "access-control-max-age", p.maxAge)
	}
	if v, _ := x.Request.Get("access-control-request-private-network"); p.allowPrivateNetwork && v == "true" {
		h = append(h, "access-control-allow-private-network", "true")
	}
	return h
}

// Response adds the CORS headers to the response for an allowed origin. As in
// Envoy, this includes preflight responses.
func (f *httpFilter) Response(x *filter.Exchange) {
	a, ok := x.PrivateData(f).(*allowedOrigin)
	if !ok {
		return
	}
	h := &x.Response.Fields
	h.SetByName("access-control-allow-origin", a.origin)
	if a.policy.allowCredentials {
		h.SetByName("access-control-allow-credentials", "true")
	}
	if a.policy.exposeHeaders != "" {
		h.SetByName("access-control-expose-headers", a.policy.exposeHeaders)
	}
}
