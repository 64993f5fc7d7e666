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
	out := filter.Counting(func(base string, name filter.Named, c *csrfv3.CsrfPolicy) (filter.HTTP, error) {
		p, err := compile(c)
		counter := func(what string) *metrics.Counter { return stats.EnvoyCounter(base + "csrf." + what) }
		return &httpFilter{name, p, counter("missing_source_origin"), counter("request_invalid"), counter("request_valid")}, err
	})
	return filter.WithRoutes(out, compile)
}

type policy struct {
	enabled, shadow callout.Share
	others          route.Names // hosts that may send requests, too
}

func compile(c *csrfv3.CsrfPolicy) (*policy, error) {
	p := &policy{enabled: callout.NewShare(c.GetFilterEnabled(), callout.All), shadow: callout.NewShare(c.GetShadowEnabled(), callout.Share{})}
	var err error
	if p.others, err = route.CompileNames(&matcherv3.ListStringMatcher{Patterns: c.GetAdditionalOrigins()}); err != nil {
		err = fmt.Errorf("additional_origins: %w", err)
	}
	return p, err
}

type httpFilter struct {
	filter.Named
	policy                  *policy
	missing, invalid, valid *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	switch x.Request.Method {
	case http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete:
	default:
		return filter.Continue
	}
	p := filter.At(x, f.Name(), f.policy)
	enforced := p.enabled.Hits()
	if !enforced && !p.shadow.Hits() {
		return filter.Continue
	}
	source, there := x.Request.Get("origin")
	if !there {
		source, _ = x.Request.Get("referer")
	}
	switch from := host(source); {
	case from == "":
		f.missing.Inc()
	case from == host(x.Request.Scheme+"://"+x.Request.Authority), p.others.Match(from):
		f.valid.Inc()
		return filter.Continue
	default:
		f.invalid.Inc()
	}
	if !enforced {
		return filter.Continue
	}
	return x.Reply(filter.Reply{
		Status: http.StatusForbidden, Body: "Invalid origin", Details: "csrf_origin_mismatch", Cause: failures.BadRequest, Why: fmt.Sprintf("cross-site request from origin %q is not allowed", source),
	})
}

// host is that of a page, with its port; "": there is none, as in the origin "null".
func host(page string) string {
	if u, err := url.Parse(page); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		return u.Host
	}
	return ""
}
