// Package csrf implements Envoy's CSRF filter, which denies requests that a
// page on another site made a browser send.
//
// For POST, PUT, PATCH and DELETE requests, the filter compares the source
// origin with the request's host. The source origin is taken from the Origin
// header, or from Referer if Origin is absent.
//
// The filter is configured by envoy.extensions.filters.http.csrf.v3.CsrfPolicy,
// and a route can replace that policy. All fields except runtime keys are
// supported. The proxy fails closed on an unknown string matcher.
//
// A denied request gets 403 with the details csrf_origin_mismatch. The counters
// are http.<prefix>.csrf.missing_source_origin, request_invalid and
// request_valid.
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

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *csrfv3.CsrfPolicy) (filter.HTTPFilter, error) {
			p, err := compile(c)
			counter := func(suffix string) *metrics.Counter { return stats.EnvoyCounter(base + "csrf." + suffix) }
			return &httpFilter{
				name, p, counter("missing_source_origin"), counter("request_invalid"), counter("request_valid"),
			}, err
		})
	return filter.WithPerRouteConfig(out, compile)
}

type policy struct {
	enabledFraction, shadowEnabledFraction callout.RequestFraction
	additionalOrigins                      route.NameMatcher // other hosts that may send requests
}

func compile(c *csrfv3.CsrfPolicy) (*policy, error) {
	p := &policy{
		enabledFraction:       callout.RuntimeFraction(c.GetFilterEnabled(), callout.HundredPercent),
		shadowEnabledFraction: callout.RuntimeFraction(c.GetShadowEnabled(), callout.RequestFraction{}),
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
	policy                                             *policy
	missingOriginCount, invalidRequests, validRequests *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	switch x.Request.Method {
	case http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete:
	default:
		return filter.Continue
	}
	p := filter.PerRouteOr(x, f.Name(), f.policy)
	enforced := p.enabledFraction.ShouldSampleRequest()
	if !enforced && !p.shadowEnabledFraction.ShouldSampleRequest() {
		return filter.Continue
	}
	name := "origin"
	source, present := x.Request.Get(name)
	if !present {
		name = "referer"
		source, present = x.Request.Get(name)
	}
	from := hostFromURL(source)
	switch {
	case from == "":
		f.missingOriginCount.Inc()
	case from == hostFromURL(x.Request.Scheme+"://"+x.Request.Authority), p.additionalOrigins.Match(from):
		f.validRequests.Inc()
		return filter.Continue
	default:
		f.invalidRequests.Inc()
	}
	if !enforced {
		return filter.Continue
	}
	reason := "cross-site request: header " + name + " is different from the allowed origins"
	if !present {
		reason = "possible cross-site request: headers origin and referer are missing"
	}
	return x.SendLocalReply(filter.Reply{
		Status:  http.StatusForbidden,
		Body:    "Invalid origin",
		Details: "csrf_origin_mismatch",
		Cause:   failures.BadRequest,
		Reason:  reason,
	})
}

// hostFromURL returns the host and port of an HTTP or HTTPS URL. It returns ""
// for any other value, such as the origin "null".
func hostFromURL(rawURL string) string {
	if u, err := url.Parse(rawURL); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		return u.Host
	}
	return ""
}
