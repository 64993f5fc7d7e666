// Package jwtauthn implements Envoy's JWT authentication filter, which Istio
// uses for RequestAuthentication.
//
// The request's route, or else the first rule that matches the request,
// determines which providers' tokens are required. A token must be in one of
// its provider's locations and be signed by one of the provider's keys. It must
// also have the provider's issuer and audience, and be valid at the time of the
// request. A request that does not meet the requirement gets status 401, or 403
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
// Verified tokens are kept in a size-limited, process-wide cache (see
// cache.go), regardless of jwt_cache_config. The time claims of a cached token
// are checked on every use, and the token is verified again when its provider's
// keys change.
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
//
// # Parsing
//
// The package parses tokens and keys itself, because go-jose rejects those of
// real issuers: padded base64 from AWS load balancers, EC coordinates without
// leading zeros from older Keycloak, and short HMAC secrets.
package jwtauthn

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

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
	m := &sharedJWTCaches{clusterManager: o.Clusters, outages: o.Outages, log: o.WithDefaults().Log}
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
	caches   *sharedJWTCaches
	counters *filterCounters

	providers           map[string]*provider
	soleJWTProvider     *provider // nil unless there is exactly one provider
	tokenLocations      tokenLocations
	tokenDerivedHeaders []string

	rules              []requirementRule
	requirementsByName map[string]*jwtRequirement
	// Sorted and comma-separated, for errors.
	requirementNamesForErrors string
	filterStateRules          map[string]*jwtRequirement
	// Selects an entry of filterStateRules.
	filterStateKey       string
	bypassCORSPreflight  bool
	stripFailureResponse bool
}

// A requirementRule is a compiled RequirementRule.
type requirementRule struct {
	match       *route.Match
	requirement *jwtRequirement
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
		caches:                    m,
		counters:                  newFilterCounters(stats, base+"jwt_authn."+c.GetStatPrefix()),
		providers:                 map[string]*provider{},
		requirementsByName:        map[string]*jwtRequirement{},
		filterStateRules:          map[string]*jwtRequirement{},
		filterStateKey:            c.GetFilterStateRules().GetName(),
		requirementNamesForErrors: strings.Join(slices.Sorted(maps.Keys(c.GetRequirementMap())), ","),
		bypassCORSPreflight:       c.GetBypassCorsPreflight(),
		stripFailureResponse:      c.GetStripFailureResponse(),
	}
	if err := f.compileProviders(c.GetProviders()); err != nil {
		return nil, err
	}
	for to, from := range map[string]struct {
		into map[string]*jwtRequirement
		all  map[string]*jwtv3.JwtRequirement
	}{
		"requirement_map":             {f.requirementsByName, c.GetRequirementMap()},
		"filter_state_rules.requires": {f.filterStateRules, c.GetFilterStateRules().GetRequires()},
	} {
		for name, r := range from.all {
			compiled, err := f.compileRequirement(r)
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

func (f *httpFilter) compileProviders(all map[string]*jwtv3.JwtProvider) error {
	var configs []*jwtv3.JwtProvider
	for _, name := range slices.Sorted(maps.Keys(all)) {
		p, notes, err := newProvider(all[name], f.caches)
		if err != nil {
			return fmt.Errorf("providers[%q].%w", name, err)
		}
		for _, n := range notes {
			f.ConfigWarningList = append(f.ConfigWarningList, fmt.Sprintf("providers[%q].%s", name, n))
		}
		f.providers[name] = p
		f.tokenDerivedHeaders = append(f.tokenDerivedHeaders, p.claimForwarding.headerNames...)
		configs = append(configs, all[name])
		if len(all) == 1 {
			f.soleJWTProvider = p
		}
	}
	f.tokenLocations = newTokenLocations(configs...)
	slices.Sort(f.tokenDerivedHeaders)
	f.tokenDerivedHeaders = slices.Compact(f.tokenDerivedHeaders)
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
		r, err := f.compileRequirement(c.GetRequires())
		if err != nil {
			return fmt.Errorf("%s.requires: %w", field, err)
		}
		requires = &r
	}
	f.rules = append(f.rules, requirementRule{m, requires})
	return nil
}

// A verification holds the state of the JWT verification of one request.
type verification struct {
	exchange            *filter.Exchange
	filter              *httpFilter
	now                 time.Time
	didClientDisconnect bool
	// lastTokenClaims holds the unverified claims of the most recently checked
	// token. It is nil if no token could be parsed.
	lastTokenClaims *registeredClaims
	// jwksFailureReason describes why the keys for a token could not be
	// fetched. It is empty if keys were available.
	jwksFailureReason string
	// invalidClaimHeader is the name of a header that cannot be set because a
	// claim of a valid token is not a legal header value. It is empty if there
	// is no such header.
	invalidClaimHeader string
}

// Request verifies the tokens that the request is required to have, and sends a
// local reply if the requirement is not met.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	f.removeTokenDerivedHeaders(x)
	if f.bypassCORSPreflight && isPreflight(x.Request) { // browsers send no token in a preflight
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
	// Use the request's start time, so that checking the request again later
	// gives the same result.
	v := &verification{exchange: x, filter: f, now: x.Record.Start}
	// Saved before tokens are removed from it.
	path := x.Request.Path
	s := r.evaluate(v)
	switch {
	case v.didClientDisconnect:
		return filter.Abandon
	case s != statusValid:
		f.counters.denied.Inc()
		reply := f.rejectionReply(x.Request, path, s)
		reply.Cause, reply.Reason = v.failureReason(s)
		return x.SendLocalReply(reply)
	}
	f.counters.allowed.Inc()
	if v.invalidClaimHeader != "" {
		return x.SendLocalReply(invalidClaimHeaderReply(v.invalidClaimHeader))
	}
	return filter.Continue
}

// findRequirement returns the requirement for the request, or nil if there is
// none. It checks the route's configuration, then the rules in order, and then
// the filter state. It returns an error if the route names an unknown
// requirement.
func (f *httpFilter) findRequirement(x *filter.Exchange) (*jwtRequirement, error) {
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
	for _, name := range f.tokenDerivedHeaders {
		fields.DelByName(name)
	}
	if fields.Len() < before {
		x.ClearRoute()
	}
}

func isPreflight(h *message.Head) bool {
	if h.Method != http.MethodOptions {
		return false
	}
	origin, _ := h.Get("origin")
	method, _ := h.Get("access-control-request-method")
	return origin != "" && method != ""
}

// rejectionReply returns Envoy's local reply for a request that failed
// authentication with status s. path is the request's path before any tokens
// were removed from it.
func (f *httpFilter) rejectionReply(h *message.Head, path string, s verifyStatus) filter.Reply {
	r := filter.Reply{Status: http.StatusUnauthorized, Details: responseCodeDetails(s.String())}
	if s == statusWrongAudience {
		r.Status = http.StatusForbidden
	}
	if f.stripFailureResponse {
		return r
	}
	r.Body = s.String()
	challenge := `Bearer realm="` + wwwAuthenticateRealm(h, path) + `"`
	if s != statusTokenMissing {
		challenge += `, error="invalid_token"`
	}
	r.Headers = []string{"www-authenticate", challenge}
	return r
}

// invalidClaimHeaderReply returns Envoy's local reply for a claim that cannot
// be copied to header, for example because it contains a line break.
func invalidClaimHeaderReply(header string) filter.Reply {
	return filter.Reply{
		Status:       http.StatusServiceUnavailable,
		Body:         "invalid header value for: " + header,
		ResponseFlag: telemetry.FlagDownstreamProtocolError,
		Details:      "filter_removed_required_request_headers{invalid_header_value_for:_" + header + "}",
		Cause:        failures.TokenRefused,
		Reason:       "a JWT claim is not a valid value for header " + header,
	}
}

// maxRealmPathLen is the maximum number of bytes of the request path that
// appear in the www-authenticate realm.
const maxRealmPathLen = 256

// wwwAuthenticateRealm returns the URL that the client originally requested,
// for use as the www-authenticate realm. Quotes and backslashes are escaped, so
// that the value cannot terminate the quoted string.
func wwwAuthenticateRealm(h *message.Head, path string) string {
	if original, ok := h.Get("x-envoy-original-path"); ok {
		path = original
	}
	proto, _ := h.Get("x-forwarded-proto")
	return strings.NewReplacer(`"`, "%22", `\`, "%5C").Replace(proto + "://" + h.Authority +
		path[:min(len(path), maxRealmPathLen)])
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

// recordJWKSFetch counts a JWKS fetch as successful if err is nil, and as
// failed otherwise. It does nothing if the receiver is nil, which is the case
// for background fetches.
func (c *filterCounters) recordJWKSFetch(err error) {
	if c == nil {
		return
	}
	if err == nil {
		c.fetchSuccesses.Inc()
	} else {
		c.fetchFailures.Inc()
	}
}

func (c *filterCounters) recordCacheLookup(hit bool) {
	if hit {
		c.cacheHits.Inc()
	} else {
		c.cacheMisses.Inc()
	}
}
