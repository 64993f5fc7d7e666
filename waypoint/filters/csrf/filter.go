// Package csrf refuses requests that a page of another site has had a browser make.
//
// What it does: of a POST, PUT, PATCH or DELETE it compares where it comes from, by Origin or else Referer, with the host that it is for.
//
// Configured by: envoy.extensions.filters.http.csrf.v3.CsrfPolicy, at the filter and at routes in its place: all fields, save that there is no runtime. Refuses: string
// matchers that are not known.
//
// Writes: a 403 with details csrf_origin_mismatch; counters http.<prefix>.csrf.missing_source_origin, request_invalid and request_valid.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package csrf

import (
	"fmt"
	"net/http"
	"net/url"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	csrfv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/csrf/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// HTTP returns the compiler.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] {
	out := filter.NewStatsCompiler(func(base string, name filter.Named, c *csrfv3.CsrfPolicy) (filter.HTTP, error) {
		p, err := compile(c)
		counter := func(suffix string) *metrics.Counter { return stats.EnvoyCounter(base + "csrf." + suffix) }
		return &httpFilter{
			name, p, counter("missing_source_origin"), counter("request_invalid"), counter("request_valid"),
		}, err
	})
	return filter.WithPerRoute(out, compile)
}

type policy struct {
	enabled, shadow   callout.Fraction
	additionalOrigins route.NameMatcher // hosts that may send requests, too
}

func compile(c *csrfv3.CsrfPolicy) (*policy, error) {
	p := &policy{
		enabled: callout.RuntimeFraction(c.GetFilterEnabled(), callout.AllRequests),
		shadow:  callout.RuntimeFraction(c.GetShadowEnabled(), callout.Fraction{}),
	}
	var err error
	if p.additionalOrigins, err = route.CompileNameMatcher(&matcherv3.ListStringMatcher{
		Patterns: c.GetAdditionalOrigins(),
	}); err != nil {
		err = fmt.Errorf("additional_origins: %w", err)
	}
	return p, err
}

type httpFilter struct {
	filter.Named
	policy                        *policy
	missingOrigin, invalid, valid *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	switch x.Request.Method {
	case http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete:
	default:
		return filter.Continue
	}
	p := filter.PerRouteOr(x, f.Name(), f.policy)
	enforced := p.enabled.Sample()
	if !enforced && !p.shadow.Sample() {
		return filter.Continue
	}
	source, present := x.Request.Get("origin")
	if !present {
		source, _ = x.Request.Get("referer")
	}
	switch from := hostFromURL(source); {
	case from == "":
		f.missingOrigin.Inc()
	case from == hostFromURL(x.Request.Scheme+"://"+x.Request.Authority), p.additionalOrigins.Match(from):
		f.valid.Inc()
		return filter.Continue
	default:
		f.invalid.Inc()
	}
	if !enforced {
		return filter.Continue
	}
	return x.Reply(filter.Reply{
		Status: http.StatusForbidden, Body: "Invalid origin", Details: "csrf_origin_mismatch",
		Cause: failures.BadRequest, Reason: fmt.Sprintf("cross-site request from origin %q is not allowed", source),
	})
}

// host is that of a page, with its port; "": there is none, as in the origin "null".
func hostFromURL(rawURL string) string {
	if u, err := url.Parse(rawURL); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		return u.Host
	}
	return ""
}
