// Package jwtauthn verifies JSON Web Tokens: Istio's RequestAuthentication.
//
// What it does: the first rule that matches a request, or its route, says which providers' tokens it must have. A token must come from
// where its provider looks, be signed by one of the provider's keys, be of its issuer and for its audience, and be good now. A request
// that doesn't have what is required is answered with 401, or 403 if the token is for others. What a good token says becomes headers, and
// metadata that policies, routes and logs read.
//
// Configured by: envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication, and PerRouteConfig at routes. Keys are inline, or fetched
// over a cluster of the configuration (remote.go). Verified tokens are remembered within a bound of the process (memory.go), whatever
// jwt_cache_config says: their times are looked at each time, and they are forgotten with the key that signed them.
//
// Refuses: extract_only_without_validation; keys in files; path_match_policy in rules.
//
// Writes: metadata envoy.filters.http.jwt_authn, under the names that providers choose; headers with the payload or with claims, which
// clients can't set; answers with www-authenticate and details jwt_authn_access_denied{…}; counters http.<prefix>.jwt_authn.*.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// namespace is the metadata's, whatever the filter is called.
const metadataNamespace = "envoy.filters.http.jwt_authn"

// HTTP returns the compiler. All filters that it makes share fetched keys and the memory for verified tokens.
func HTTP(o deps.Deps) filter.Compiler[filter.HTTP] {
	m := &sharedState{clusters: o.Clusters, services: o.Services}
	out := filter.NewStatsCompiler(
		func(base string, name filter.Named, c *jwtv3.JwtAuthentication) (filter.HTTP, error) {
			return compileFilter(base, name, c, o.Stats, m)
		})
	return filter.WithPerRoute(out, func(c *jwtv3.PerRouteConfig) (any, error) {
		if c.GetDisabled() {
			return routeRequirement(""), nil
		}
		return routeRequirement(c.GetRequirementName()), nil
	})
}

type httpFilter struct {
	filter.Named
	filter.NoteList
	shared   *sharedState
	counters *filterCounters

	providers     map[string]*provider
	soleProvider  *provider      // the only one; nil: there are several
	locations     tokenLocations // of all providers
	outputHeaders []string       // the headers that their tokens fill

	rules                []requirementRule
	requirementsByName   map[string]*requirement // requirement_map
	requirementNames     string                  // of these
	requirementsByState  map[string]*requirement // filter_state_rules
	filterStateKey       string                  // the filter state that chooses one of them
	bypassPreflight      bool
	stripFailureResponse bool // strip_failure_response
}

// rule is a compiled RequirementRule.
type requirementRule struct {
	match    *route.Match
	requires *requirement
}

// perRoute is a PerRouteConfig: the name of a requirement, "" for none.
type routeRequirement string

func compileFilter(
	base string, name filter.Named, c *jwtv3.JwtAuthentication, stats *metrics.Stats, m *sharedState,
) (filter.HTTP, error) {
	f := &httpFilter{
		Named: name, shared: m, counters: newFilterCounters(stats, base+"jwt_authn."+c.GetStatPrefix()),
		providers:          map[string]*provider{},
		requirementsByName: map[string]*requirement{}, requirementsByState: map[string]*requirement{},
		filterStateKey:   c.GetFilterStateRules().GetName(),
		requirementNames: strings.Join(slices.Sorted(maps.Keys(c.GetRequirementMap())), ","),
		bypassPreflight:  c.GetBypassCorsPreflight(), stripFailureResponse: c.GetStripFailureResponse(),
	}
	if err := f.compileProviders(c.GetProviders()); err != nil {
		return nil, err
	}
	for to, from := range map[string]struct {
		into map[string]*requirement
		all  map[string]*jwtv3.JwtRequirement
	}{
		"requirement_map":             {f.requirementsByName, c.GetRequirementMap()},
		"filter_state_rules.requires": {f.requirementsByState, c.GetFilterStateRules().GetRequires()},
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
		p, notes, err := newProvider(all[name], f.shared)
		if err != nil {
			return fmt.Errorf("providers[%q].%w", name, err)
		}
		for _, n := range notes {
			f.NoteList = append(f.NoteList, fmt.Sprintf("providers[%q].%s", name, n))
		}
		f.providers[name] = p
		f.outputHeaders = append(f.outputHeaders, p.output.headerNames...)
		configs = append(configs, all[name])
		if len(all) == 1 {
			f.soleProvider = p
		}
	}
	f.locations = newTokenLocations(configs...)
	slices.Sort(f.outputHeaders)
	f.outputHeaders = slices.Compact(f.outputHeaders)
	return nil
}

func (f *httpFilter) compileRule(field string, c *jwtv3.RequirementRule) error {
	m, notes, err := route.CompileFilterMatch(c.GetMatch())
	if err != nil {
		return fmt.Errorf("%s.match.%w", field, err)
	}
	for _, n := range notes {
		f.NoteList = append(f.NoteList, field+".match."+n)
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

// check is the look at one request.
type requestCheck struct {
	exchange      *filter.Exchange
	filter        *httpFilter
	now           time.Time
	clientAborted bool              // the client gave up while keys were fetched
	lastClaims    *registeredClaims // of the token that was looked at last; nil: none could be read
	// unfetched is why there are no keys for it; "": there are.
	jwksFailure string
	// invalid is the header that a good token fills with what can't be sent; "": there is none.
	invalidHeader string
}

// Request looks for the tokens that the request must have.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	f.removeOutputHeaders(x)
	if f.bypassPreflight && isPreflight(x.Request) { // browsers send no tokens with it
		f.counters.preflightBypassed.Inc()
		f.counters.allowed.Inc()
		return filter.Continue
	}
	r, err := f.findRequirement(x)
	if err != nil {
		f.counters.denied.Inc()
		reply := filter.Reply{Status: http.StatusForbidden, Body: "Failed JWT authentication: " + err.Error(),
			Details: responseCodeDetails(err.Error()),
			Cause:   failures.RefusedConfig, Reason: err.Error()}
		if f.stripFailureResponse {
			reply.Body = ""
		}
		return x.Reply(reply)
	}
	if r == nil {
		f.counters.allowed.Inc()
		return filter.Continue
	}
	c := &requestCheck{exchange: x, filter: f, now: x.Record.Start} // a request that is looked at again later has the token that it had
	path := x.Request.Path                                          // tokens may be taken out of it
	switch s := r.evaluate(c); {
	case c.clientAborted:
		return filter.Abandon
	case s != statusValid:
		f.counters.denied.Inc()
		reply := f.rejectionReply(x.Request, path, s)
		reply.Cause, reply.Reason = c.failureReason(s)
		return x.Reply(reply)
	}
	f.counters.allowed.Inc()
	if c.invalidHeader != "" {
		return x.Reply(invalidHeaderReply(c.invalidHeader))
	}
	return filter.Continue
}

// required finds the requirement for a request: that of its route, of the first rule that matches, or of its filter state. nil: none.
func (f *httpFilter) findRequirement(x *filter.Exchange) (*requirement, error) {
	if name, ok := x.PerRoute(f.Name()).(routeRequirement); ok {
		if name == "" {
			return nil, nil
		}
		r := f.requirementsByName[string(name)]
		if r == nil {
			return nil, fmt.Errorf("Wrong requirement_name: %s. It should be one of [%s]", name,
				f.requirementNames) //nolint:staticcheck // Envoy's text
		}
		return r, nil
	}
	for _, r := range f.rules {
		if r.match.Matches(x.Request) {
			return r.requires, nil
		}
	}
	if f.filterStateKey != "" {
		if v, ok := x.FilterState(f.filterStateKey); ok {
			return f.requirementsByState[v], nil
		}
	}
	return nil, nil
}

// removeOutputs removes the headers that only tokens fill, even where the route wants no token. The route is chosen anew without them: it may
// be for those whose token has a claim.
func (f *httpFilter) removeOutputHeaders(x *filter.Exchange) {
	fields := &x.Request.Fields
	before := fields.Len()
	for _, name := range f.outputHeaders {
		fields.DelName(name)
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

// refusal is Envoy's answer.
func (f *httpFilter) rejectionReply(h *message.Head, path string, s verifyStatus) filter.Reply {
	r := filter.Reply{Status: http.StatusUnauthorized, Details: responseCodeDetails(s.String())}
	if s == statusWrongAudience {
		r.Status = http.StatusForbidden
	}
	if f.stripFailureResponse {
		return r
	}
	r.Body = s.String()
	challenge := `Bearer realm="` + challengeRealm(h, path) + `"`
	if s != statusMissing {
		challenge += `, error="invalid_token"`
	}
	r.Headers = []string{"www-authenticate", challenge}
	return r
}

// unsendable is Envoy's answer where a claim has a line break or the like, and a header should have it.
func invalidHeaderReply(header string) filter.Reply {
	return filter.Reply{
		Status: http.StatusServiceUnavailable, Body: "invalid header value for: " + header,
		Flag:    telemetry.FlagDownstreamProtocolError,
		Details: "filter_removed_required_request_headers{invalid_header_value_for:_" + header + "}",
		Cause:   failures.TokenRefused, Reason: "a JWT claim is not a valid value for header " + header,
	}
}

// longestPath is how much of the path a client is told.
const maxRealmPathLen = 256

// realm is what the client asked for. It can't end the quoted text that it stands in.
func challengeRealm(h *message.Head, path string) string {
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

// counts are Envoy's counters of the filter.
type filterCounters struct {
	allowed, denied, preflightBypassed, fetchSuccesses, fetchFailures, cacheHits,
	cacheMisses *metrics.Counter
}

func newFilterCounters(stats *metrics.Stats, base string) *filterCounters {
	counter := func(name string) *metrics.Counter { return stats.EnvoyCounter(base + name) }
	return &filterCounters{
		allowed: counter("allowed"), denied: counter("denied"), preflightBypassed: counter("cors_preflight_bypassed"),
		fetchSuccesses: counter("jwks_fetch_success"), fetchFailures: counter("jwks_fetch_failed"),
		cacheHits: counter("jwt_cache_hit"), cacheMisses: counter("jwt_cache_miss"),
	}
}

// fetched counts a fetch of keys; one that no request asked for has no counter.
func (c *filterCounters) recordFetch(err error) {
	switch {
	case c == nil:
	case err == nil:
		c.fetchSuccesses.Inc()
	default:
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
