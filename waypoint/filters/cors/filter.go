// Package cors answers browsers' preflight requests and marks answers that another origin may read.
//
// What it does: a request with an Origin is compared with the route's policy. A preflight (OPTIONS with
// Access-Control-Request-Method) is answered here; any other request goes on, and its answer gets the headers that let the
// browser hand it to a page of that origin. Nothing is denied: it is the browser that enforces CORS.
//
// Configured by: envoy.extensions.filters.http.cors.v3.Cors (empty), and at routes envoy.extensions.filters.http.cors.v3.CorsPolicy,
// all fields. Envoy takes each field from the most specific of route, virtual host and route configuration that has it; here
// the most specific policy counts as a whole, which is the same for what istiod sends (policies at routes only).
// Refuses: string matchers that are not known. Notes: the runtime keys of filter_enabled and shadow_enabled, since there is no
// runtime.
//
// Writes: access-control-* response headers; preflights are answered with 200 and details cors_response; counters
// http.cors.origin_valid and origin_invalid.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package cors

import (
	"fmt"
	"math/rand/v2"
	"net/http"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	corsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// HTTP returns the compiler. Counters go to stats.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] { return newCompiler(stats, rand.Uint64N) }

func newCompiler(stats *metrics.Stats, randN func(n uint64) uint64) filter.Compiler[filter.HTTP] {
	out := filter.NewCompiler(func(name filter.Named, _ *corsv3.Cors) (filter.HTTP, error) {
		return &httpFilter{Named: name, randN: randN,
			originValid:   stats.Counter("http.cors.origin_valid"),
			originInvalid: stats.Counter("http.cors.origin_invalid")}, nil
	})
	return filter.WithPerRoute(out, compile)
}

// policy is a compiled CorsPolicy.
type policy struct {
	filter.NoteList
	origins                    route.NameMatcher
	allowMethods, allowHeaders string // "*" echoes what is asked for
	exposeHeaders, maxAge      string
	allowCredentials           bool
	allowPrivateNetwork        bool
	// forward sends preflights of origins that are not allowed on to the backend.
	forwardUnmatched bool
	enabled, shadow  callout.Fraction
}

func compile(c *corsv3.CorsPolicy) (*policy, error) {
	p := &policy{
		allowMethods: c.GetAllowMethods(), allowHeaders: c.GetAllowHeaders(), exposeHeaders: c.GetExposeHeaders(),
		maxAge:              c.GetMaxAge(),
		allowCredentials:    c.GetAllowCredentials().GetValue(),
		allowPrivateNetwork: c.GetAllowPrivateNetworkAccess().GetValue(),
		forwardUnmatched:    xdsvalue.Or(c.GetForwardNotMatchingPreflights(), true), // Envoy's default
	}
	p.enabled, p.shadow = p.compileFraction("filter_enabled", c.GetFilterEnabled(), callout.AllRequests),
		p.compileFraction("shadow_enabled", c.GetShadowEnabled(), callout.Fraction{})
	var err error
	if p.origins, err = route.CompileNameMatcher(&matcherv3.ListStringMatcher{
		Patterns: c.GetAllowOriginStringMatch(),
	}); err != nil {
		return nil, fmt.Errorf("allow_origin_string_match: %w", err)
	}
	return p, nil
}

func (p *policy) compileFraction(
	field string, f *corev3.RuntimeFractionalPercent, fallback callout.Fraction,
) callout.Fraction {
	if f.GetRuntimeKey() != "" {
		p.NoteList = append(p.NoteList, field+".runtime_key: Envoy runtime keys are not supported; using default_value")
	}
	return callout.RuntimeFraction(f, fallback)
}

// allows tells whether an origin may see the answers. A matcher that matches "*" matches everybody.
func (p *policy) allowsOrigin(o string) bool { return p.origins.Match("*") || p.origins.Match(o) }

type httpFilter struct {
	filter.Named
	randN                      func(n uint64) uint64
	originValid, originInvalid *metrics.Counter
}

// allowed is kept for the response of a request from an origin that is allowed.
type allowedOrigin struct {
	policy *policy
	origin string
}

// Request answers preflights.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	p, ok := x.PerRoute(f.Name()).(*policy)
	if !ok {
		return filter.Continue
	}
	enabled := p.enabled.SampleWith(f.randN)
	if !enabled && !p.shadow.SampleWith(f.randN) {
		return filter.Continue
	}
	o, _ := x.Request.Get("origin")
	if o == "" {
		return filter.Continue
	}
	ok = p.allowsOrigin(o)
	if ok {
		f.originValid.Inc()
	} else {
		f.originInvalid.Inc()
	}
	if !enabled {
		return filter.Continue
	}
	if ok {
		x.SetLocal(f, &allowedOrigin{p, o})
	}
	requestedMethod, _ := x.Request.Get("access-control-request-method")
	if x.Request.Method != http.MethodOptions || requestedMethod == "" || !ok && p.forwardUnmatched {
		return filter.Continue
	}
	return x.Reply(filter.Reply{
		Status: http.StatusOK, Details: "cors_response", Headers: p.preflightHeaders(x, o, ok, requestedMethod),
	})
}

// preflight are the headers of the answer. An origin that is not allowed gets them too, without its name: the browser then
// refuses.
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

// Response marks the answer, the preflight's included, as Envoy does.
func (f *httpFilter) Response(x *filter.Exchange) {
	a, ok := x.Local(f).(*allowedOrigin)
	if !ok {
		return
	}
	h := &x.Response.Fields
	h.SetName("access-control-allow-origin", a.origin)
	if a.policy.allowCredentials {
		h.SetName("access-control-allow-credentials", "true")
	}
	if a.policy.exposeHeaders != "" {
		h.SetName("access-control-expose-headers", a.policy.exposeHeaders)
	}
}
