// Package jwtauthn implements Envoy's JWT authentication filter, which Istio
// uses for RequestAuthentication.
//
// The request's route, or else the first rule that matches the request,
// determines which providers' tokens are required. Package jwtverify verifies
// them. A request that does not meet the requirement gets status 401, or 403
// if the token has the wrong audience. The claims of a valid token are copied
// to headers, and to metadata that policies, routes and logs can read.
//
// # Configuration
//
// The filter is configured by
// envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication, and by
// PerRouteConfig on routes. Keys are inline or are fetched through a configured
// cluster (see jwks_fetcher.go).
//
// Verified tokens are kept in a size-limited, process-wide cache, regardless of
// jwt_cache_config.
//
// The filter fails closed if the configuration uses
// extract_only_without_validation, keys in files, or path_match_policy in
// rules.
//
// # Output
//
// The filter produces:
//   - Dynamic metadata in envoy.filters.http.jwt_authn, under the keys that the
//     providers specify.
//   - Request headers with the payload or with individual claims. Clients
//     cannot set these headers.
//   - Local replies with a www-authenticate header and the response code
//     details jwt_authn_access_denied{...}.
//   - The counters http.<prefix>.jwt_authn.*.
package jwtauthn

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify/jwtxds"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// metadataNamespace is the namespace of the filter's dynamic metadata,
// regardless of the filter's configured name.
const metadataNamespace = "envoy.filters.http.jwt_authn"

// NewHTTPCompiler returns the compiler for the JWT authentication filter. All
// filters that it creates share fetched keys and the cache of verified tokens.
func NewHTTPCompiler(o deps.Deps) filter.ConfigCompiler[filter.HTTPFilter] {
	m := &sharedJWTCaches{clusters: o.Clusters, outages: o.Outages, tokens: jwtverify.NewCache(o.WithDefaults().Log)}
	out := filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *jwtv3.JwtAuthentication) (filter.HTTPFilter, error) {
			return compileFilter(base, name, c, o.Stats, m)
		})
	return filter.WithPerRouteConfig(out, func(c *jwtv3.PerRouteConfig) (any, error) {
		if c.GetDisabled() {
			return requirementName(""), nil
		}
		return requirementName(c.GetRequirementName()), nil
	})
}

type httpFilter struct {
	filter.Named
	filter.ConfigWarningList
	counters *filterCounters

	providers jwtxds.Providers
	verifier  *jwtverify.Filter

	rules              []requirementRule
	requirementsByName map[string]*jwtverify.Requirement
	// Sorted and comma-separated, for errors.
	requirementNamesForErrors string
	filterStateRules          map[string]*jwtverify.Requirement
	// Selects an entry of filterStateRules.
	filterStateKey       string
	bypassCORSPreflight  bool
	stripFailureResponse bool
}

// A requirementRule is a compiled RequirementRule.
type requirementRule struct {
	match       *route.Match
	requirement *jwtverify.Requirement
}

// A requirementName is a compiled PerRouteConfig. It is the name of a
// requirement, or empty if the route requires no token.
type requirementName string

func compileFilter(
	base string, name filter.Named, c *jwtv3.JwtAuthentication, stats *metrics.Stats,
	m *sharedJWTCaches,
) (filter.HTTPFilter, error) {
	f := &httpFilter{
		Named:                     name,
		counters:                  newFilterCounters(stats, base+"jwt_authn."+c.GetStatPrefix()),
		providers:                 jwtxds.Providers{},
		requirementsByName:        map[string]*jwtverify.Requirement{},
		filterStateRules:          map[string]*jwtverify.Requirement{},
		filterStateKey:            c.GetFilterStateRules().GetName(),
		requirementNamesForErrors: strings.Join(slices.Sorted(maps.Keys(c.GetRequirementMap())), ","),
		bypassCORSPreflight:       c.GetBypassCorsPreflight(),
		stripFailureResponse:      c.GetStripFailureResponse(),
	}
	if err := f.compileProviders(c.GetProviders(), m); err != nil {
		return nil, err
	}
	for to, from := range map[string]struct {
		into map[string]*jwtverify.Requirement
		all  map[string]*jwtv3.JwtRequirement
	}{
		"requirement_map":             {f.requirementsByName, c.GetRequirementMap()},
		"filter_state_rules.requires": {f.filterStateRules, c.GetFilterStateRules().GetRequires()},
	} {
		for name, r := range from.all {
			compiled, err := f.providers.Requirement(r)
			if err != nil {
				return nil, fmt.Errorf("%s[%q]: %w", to, name, err)
			}
			from.into[name] = &compiled
		}
	}
	for i, r := range c.GetRules() {
		if err := f.compileRule(fmt.Sprintf("rules[%d]", i), r); err != nil {
			return nil, err
		}
	}
	return f, nil
}

func (f *httpFilter) compileProviders(all map[string]*jwtv3.JwtProvider, m *sharedJWTCaches) error {
	var sorted []*jwtverify.Provider
	for _, name := range slices.Sorted(maps.Keys(all)) {
		p, notes, err := newProvider(all[name], m)
		if err != nil {
			return fmt.Errorf("providers[%q].%w", name, err)
		}
		for _, n := range notes {
			f.ConfigWarningList = append(f.ConfigWarningList, fmt.Sprintf("providers[%q].%s", name, n))
		}
		f.providers[name] = p
		sorted = append(sorted, p)
	}
	f.verifier = jwtverify.NewFilter(sorted, m.tokens, f.counters)
	return nil
}

func (f *httpFilter) compileRule(field string, c *jwtv3.RequirementRule) error {
	m, notes, err := route.CompileFilterMatch(c.GetMatch())
	if err != nil {
		return fmt.Errorf("%s.match.%w", field, err)
	}
	for _, n := range notes {
		f.ConfigWarningList = append(f.ConfigWarningList, field+".match."+n)
	}
	requires := f.requirementsByName[c.GetRequirementName()]
	if requires == nil {
		if name := c.GetRequirementName(); name != "" {
			return fmt.Errorf("%s.requirement_name: %q is not in requirement_map", field, name)
		}
		r, err := f.providers.Requirement(c.GetRequires())
		if err != nil {
			return fmt.Errorf("%s.requires: %w", field, err)
		}
		requires = &r
	}
	f.rules = append(f.rules, requirementRule{m, requires})
	return nil
}

// Request verifies the tokens that the request is required to have, and sends a
// local reply if the requirement is not met.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	f.removeTokenDerivedHeaders(x)
	if f.bypassCORSPreflight && jwtrule.IsPreflight(request{x}) {
		f.counters.preflightBypassed.Inc()
		f.counters.allowed.Inc()
		return filter.Continue
	}
	r, err := f.findRequirement(x)
	if err != nil {
		f.counters.denied.Inc()
		reply := filter.Reply{
			Status:  http.StatusForbidden,
			Body:    "Failed JWT authentication: " + err.Error(),
			Details: responseCodeDetails(err.Error()),
			Cause:   failures.RefusedConfig,
			Reason:  err.Error(),
		}
		if f.stripFailureResponse {
			reply.Body = ""
		}
		return x.SendLocalReply(reply)
	}
	if r == nil {
		f.counters.allowed.Inc()
		return filter.Continue
	}
	// Saved before tokens are removed from it.
	path := x.Request.Path
	// Use the request's start time, so that checking the request again later
	// gives the same result.
	result := f.verifier.Verify(request{x}, r, x.Record.Start)
	switch {
	case result.Aborted:
		return filter.Abandon
	case result.Status != jwtverify.StatusValid:
		f.counters.denied.Inc()
		return x.SendLocalReply(f.rejectionReply(x.Request, path, &result))
	}
	f.counters.allowed.Inc()
	if result.InvalidHeader != "" {
		return x.SendLocalReply(invalidClaimHeaderReply(&result))
	}
	return filter.Continue
}

// TokenParams is called by [filter.TokenParams].
func (f *httpFilter) TokenParams() []string { return f.verifier.TokenParams() }

// findRequirement returns the requirement for the request, or nil if there is
// none. It checks the route's configuration, then the rules in order, and then
// the filter state. It returns an error if the route names an unknown
// requirement.
func (f *httpFilter) findRequirement(x *filter.Exchange) (*jwtverify.Requirement, error) {
	if name, ok := x.PerRouteFilterConfig(f.Name()).(requirementName); ok {
		if name == "" {
			return nil, nil
		}
		r := f.requirementsByName[string(name)]
		if r == nil {
			//nolint:staticcheck // same message as Envoy
			return nil, fmt.Errorf("Wrong requirement_name: %s. It should be one of [%s]", name,
				f.requirementNamesForErrors)
		}
		return r, nil
	}
	for _, r := range f.rules {
		if r.match.Matches(x.Request) {
			return r.requirement, nil
		}
	}
	if f.filterStateKey != "" {
		if v, ok := x.FilterState(f.filterStateKey); ok {
			return f.filterStateRules[v], nil
		}
	}
	return nil, nil
}

// removeTokenDerivedHeaders removes the request headers that only tokens may
// set, even if the route requires no token. If any were present, it clears the
// route, which may have been selected by a forged claim header.
func (f *httpFilter) removeTokenDerivedHeaders(x *filter.Exchange) {
	fields := &x.Request.Fields
	before := fields.Len()
	f.verifier.RemoveOutputHeaders(request{x})
	if fields.Len() < before {
		x.ClearRoute()
	}
}

// rejectionReply returns Envoy's local reply for a request that failed
// authentication. path is the request's path before any tokens were removed from
// it.
func (f *httpFilter) rejectionReply(h *message.Head, path string, result *jwtverify.Result) filter.Reply {
	status, body := result.Reply()
	r := filter.Reply{
		Status:  status,
		Details: responseCodeDetails(body),
		Cause:   failures.TokenRefused,
		Reason:  result.Reason(),
	}
	if result.LacksKeys() {
		r.Cause = failures.TokenKeysMissing
	}
	if f.stripFailureResponse {
		return r
	}
	r.Body = body
	if original, ok := h.Get("x-envoy-original-path"); ok {
		path = original
	}
	proto, _ := h.Get("x-forwarded-proto")
	r.Headers = []string{"www-authenticate", result.Challenge(proto, h.Authority, path)}
	return r
}

// invalidClaimHeaderReply returns Envoy's local reply for a claim that cannot
// be copied to a header, for example because it contains a line break.
func invalidClaimHeaderReply(result *jwtverify.Result) filter.Reply {
	status, body := result.Reply()
	return filter.Reply{
		Status:       status,
		Body:         body,
		ResponseFlag: telemetry.FlagDownstreamProtocolError,
		Details:      "filter_removed_required_request_headers{invalid_header_value_for:_" + result.InvalidHeader + "}",
		Cause:        failures.TokenRefused,
		Reason:       result.Reason(),
	}
}

func responseCodeDetails(text string) string {
	return "jwt_authn_access_denied{" + strings.ReplaceAll(text, " ", "_") + "}"
}

// filterCounters holds the filter's Envoy-compatible counters.
type filterCounters struct {
	allowed, denied, preflightBypassed, fetchSuccesses, fetchFailures, cacheHits,
	cacheMisses *metrics.Counter
}

func newFilterCounters(stats *metrics.Stats, base string) *filterCounters {
	counter := func(name string) *metrics.Counter { return stats.EnvoyCounter(base + name) }
	return &filterCounters{
		allowed:           counter("allowed"),
		denied:            counter("denied"),
		preflightBypassed: counter("cors_preflight_bypassed"),
		fetchSuccesses:    counter("jwks_fetch_success"),
		fetchFailures:     counter("jwks_fetch_failed"),
		cacheHits:         counter("jwt_cache_hit"),
		cacheMisses:       counter("jwt_cache_miss"),
	}
}

// CountFetch implements [jwtverify.Counters].
func (c *filterCounters) CountFetch(succeeded bool) {
	if succeeded {
		c.fetchSuccesses.Inc()
	} else {
		c.fetchFailures.Inc()
	}
}

// CountCacheLookup implements [jwtverify.Counters].
func (c *filterCounters) CountCacheLookup(hit bool) {
	if hit {
		c.cacheHits.Inc()
	} else {
		c.cacheMisses.Inc()
	}
}
