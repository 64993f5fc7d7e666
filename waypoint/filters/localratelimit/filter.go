// Package localratelimit limits requests by token buckets of this proxy's own.
//
// What it does: each request takes a token; when there is none, the answer is 429. There is a bucket for all requests, and there may be
// others for those that a descriptor fits: rate_limits of the filter, or else of the route and its virtual host, describe a request, and
// descriptors name the limits. Each filter chain has buckets of its own, and so each port of a service; so has each place in the routes
// that configures the filter. They outlive a push that leaves their configuration as it was. (An EnvoyFilter that names no listener puts
// the filter into the chain of the HBONE port, too, where it counts tunnels.)
//
// Configured by: envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit, and the same message at a route in its place (all
// fields, save that runtime keys have their default value: there is no runtime). Nothing is limited without filter_enabled and
// filter_enforced, which are 0 % unless they are set. A filter without token_bucket limits what descriptors say.
//
// Refuses: local_cluster_rate_limit, since the number of waypoints is not known here; actions that are extensions.
//
// Writes: response flag RL, details and body local_rate_limited, for gRPC status 14, or 8 with rate_limited_as_resource_exhausted;
// response_headers_to_add, x-ratelimit-limit, -remaining and -reset, retry-after; counters <stat_prefix>.http_local_rate_limit.enabled, ok,
// rate_limited, enforced and shadow_mode.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package localratelimit

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	ratelimitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	localv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
)

// HTTP returns the compiler. What it compiles shares the buckets of what it has compiled before.
func HTTP(o deps.Deps) filter.Compiler[filter.HTTP] {
	return newCompiler(o, monotonicNow, rand.Uint64N)
}

// source is what all filters have in common.
type sharedState struct {
	deps.Deps
	cache *limiterCache
	now   func() time.Duration
	randN func(n uint64) uint64
}

func newCompiler(o deps.Deps, now func() time.Duration, randN func(n uint64) uint64) filter.Compiler[filter.HTTP] {
	s := &sharedState{Deps: o, cache: &limiterCache{}, now: now, randN: randN}
	out := filter.NewCompiler(func(name filter.Named, config *localv3.LocalRateLimit) (filter.HTTP, error) {
		c, err := s.compile(string(name), config)
		return &httpFilter{Named: name, sharedState: s, settings: c}, err
	})
	out.NewRouteAt = func(location string, config proto.Message) (any, error) {
		c, err := filter.ConfigAs[*localv3.LocalRateLimit](config)
		if err != nil {
			return nil, err
		}
		routeSettings, err := s.compile("route "+location, c)
		if err != nil {
			return nil, err
		}
		if routeSettings.limitConfig.defaultConfig == nil { // as in Envoy
			return nil, errors.New("token_bucket: is required in per-route configuration")
		}
		return routeSettings, nil
	}
	return out
}

// settings are one configuration.
type settings struct {
	filter.NoteList
	limitConfig *limitConfig
	limiters    *limiterSet

	enabled, enforced callout.Fraction // without one: none, as in Envoy
	perConnection     bool

	rateLimits []route.RateLimit // rate_limits of the filter; none: those of the route
	stage      uint32
	hostLimits route.HostLimitMode

	status                           int
	grpcStatus                       telemetry.GRPCStatus
	responseHeaders                  route.HeaderOps // response_headers_to_add
	unenforcedHeaders                route.HeaderOps // request_headers_to_add_when_not_enforced
	sendLimitHeaders, sendRetryAfter bool

	// counters
	enabledCount, okCount, limitedCount, enforcedCount, shadowCount *metrics.Counter
}

func (s *sharedState) compile(location string, c *localv3.LocalRateLimit) (*settings, error) {
	if c.GetLocalClusterRateLimit() != nil {
		return nil, errors.New(
			"local_cluster_rate_limit: not supported; each waypoint replica has its own token bucket")
	}
	counter := func(name string) *metrics.Counter {
		return s.Stats.EnvoyCounter(c.GetStatPrefix() + ".http_local_rate_limit." + name)
	}
	out := &settings{
		enabled:       callout.RuntimeFraction(c.GetFilterEnabled(), callout.Fraction{}),
		enforced:      callout.RuntimeFraction(c.GetFilterEnforced(), callout.Fraction{}),
		perConnection: c.GetLocalRateLimitPerDownstreamConnection(),
		stage:         c.GetStage(), status: http.StatusTooManyRequests,
		sendLimitHeaders: c.GetEnableXRatelimitHeaders() == ratelimitv3.XRateLimitHeadersRFCVersion_DRAFT_VERSION_03,
		sendRetryAfter:   c.GetEnableRetryAfterHeader(),
		enabledCount:     counter("enabled"), okCount: counter("ok"), limitedCount: counter("rate_limited"),
		enforcedCount: counter("enforced"),
		shadowCount:   counter("shadow_mode"),
	}
	if code := c.GetStatus().GetCode(); code >= http.StatusBadRequest {
		out.status = int(code)
	}
	if c.GetRateLimitedAsResourceExhausted() {
		out.grpcStatus = telemetry.GRPC(8)
	}
	switch c.GetVhRateLimits() {
	case ratelimitv3.VhRateLimitsOptions_INCLUDE:
		out.hostLimits = route.HostLimitsInclude
	case ratelimitv3.VhRateLimitsOptions_IGNORE:
		out.hostLimits = route.HostLimitsIgnore
	}
	var err error
	if out.limitConfig, err = newLimitConfig(c); err != nil {
		return nil, err
	}
	if err = out.compileLimitsAndHeaders(c, s.Routes); err != nil {
		return nil, err
	}
	out.limiters, err = s.limitersFor(location, c)
	return out, err
}

// parts compiles what routes have, too.
func (s *settings) compileLimitsAndHeaders(c *localv3.LocalRateLimit, o route.Options) error {
	for i, l := range c.GetRateLimits() {
		if l.GetHitsAddend().GetIsNegativeHits() { // as in Envoy
			return fmt.Errorf(
				"rate_limits[%d].hits_addend.is_negative_hits: only supported with a global rate limit service", i)
		}
	}
	var notes [3][]string
	var err error
	if s.rateLimits, notes[0], err = route.CompileRateLimits(c.GetRateLimits(), o); err != nil {
		return err
	}
	if s.responseHeaders, notes[1], err = route.CompileHeaders("response_headers", c.GetResponseHeadersToAdd(),
		o); err != nil {
		return err
	}
	s.unenforcedHeaders, notes[2], err = route.CompileHeaders("request_headers",
		c.GetRequestHeadersToAddWhenNotEnforced(), o)
	for _, n := range notes {
		s.NoteList = append(s.NoteList, n...)
	}
	return err
}

func newLimitConfig(c *localv3.LocalRateLimit) (*limitConfig, error) {
	const defaultMaxDynamic = 20 // Envoy's max_dynamic_descriptors
	p := &limitConfig{
		maxDynamicBuckets:    xdsvalue.Or(c.GetMaxDynamicDescriptors(), defaultMaxDynamic),
		alwaysConsumeDefault: xdsvalue.Or(c.GetAlwaysConsumeDefaultTokenBucket(), true),
	}
	if b := c.GetTokenBucket(); b != nil {
		all, err := newBucketConfig(b)
		if err != nil {
			return nil, err
		}
		p.defaultConfig = &all
	}
	return p, p.addLimits(c.GetDescriptors())
}

// find returns the place of the configuration's buckets. What says nothing of them may change without a new one.
func (s *sharedState) limitersFor(location string, c *localv3.LocalRateLimit) (*limiterSet, error) {
	bucketFields := &localv3.LocalRateLimit{
		TokenBucket: c.GetTokenBucket(), Descriptors: c.GetDescriptors(),
		MaxDynamicDescriptors:           c.GetMaxDynamicDescriptors(),
		AlwaysConsumeDefaultTokenBucket: c.GetAlwaysConsumeDefaultTokenBucket(),
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(bucketFields)
	if err != nil {
		return nil, err
	}
	return s.cache.getOrCreateSet(location + "\x00" + string(b)), nil
}

type httpFilter struct {
	*sharedState
	filter.Named
	*settings
}

// Request takes a token, or answers.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := filter.PerRouteOr(x, f.Name(), f.settings)
	if !s.enabled.SampleWith(f.randN) {
		return filter.Continue
	}
	s.enabledCount.Inc()
	now := f.now()
	w := limiterKey{chain: x.Record.FilterChain}
	if s.perConnection {
		w.connID = x.Conn.ID
	}
	v := s.limiters.limiterFor(w, s.limitConfig, now).take(s.descriptors(x), now)
	if v.bucket != nil &&
		(v.headers == route.LimitHeadersOn || v.headers == route.LimitHeadersDefault && s.sendLimitHeaders) {
		x.SetLocal(f, v.bucket)
	}
	if !v.limited && !v.shadow {
		s.okCount.Inc()
		return filter.Continue
	}
	s.limitedCount.Inc()
	if !v.limited {
		s.shadowCount.Inc()
		return filter.Continue
	}
	if !s.enforced.SampleWith(f.randN) {
		s.unenforcedHeaders.Apply(x.Request, x.Record)
		return filter.Continue
	}
	s.enforcedCount.Inc()
	return x.Reply(filter.Reply{
		Status: s.status, GRPCStatus: s.grpcStatus, Body: "local_rate_limited", Details: "local_rate_limited",
		Flag:    telemetry.FlagRateLimited,
		Headers: s.replyHeaders(x, v.bucket, now), Cause: failures.RateLimited,
	})
}

// describe returns the request's descriptors. Without limits by descriptor nobody looks at them.
func (s *settings) descriptors(x *filter.Exchange) (list []route.Descriptor) {
	if len(s.limitConfig.limits) == 0 {
		return nil
	}
	if len(s.rateLimits) > 0 {
		for i := range s.rateLimits {
			if !s.rateLimits[i].OnStreamDone {
				list = s.rateLimits[i].AppendDescriptor(list, x)
			}
		}
		return list
	}
	r, _ := x.Route()
	matched, _ := r.(*route.Route)
	routeLimits, host := matched.RateLimits(s.hostLimits)
	for _, limits := range [2][]route.RateLimit{routeLimits, host} {
		for i := range limits {
			if l := &limits[i]; l.Stage == s.stage && l.DisableKey == "" {
				list = l.AppendDescriptor(list, x)
			}
		}
	}
	return list
}

// headers are those of the answer to a request that is limited.
func (s *settings) replyHeaders(x *filter.Exchange, b *bucket, now time.Duration) []string {
	list := s.responseHeaders.HeaderPairs(x.Record)
	if !s.sendRetryAfter || s.status != http.StatusTooManyRequests || b == nil {
		return list
	}
	_, seconds := b.peek(now)
	return callout.AppendRetryAfter(list, max(seconds, 1))
}

// Response tells the client of its limit.
func (f *httpFilter) Response(x *filter.Exchange) {
	b, ok := x.Local(f).(*bucket)
	if !ok {
		return
	}
	remaining, seconds := b.peek(f.now())
	h := &x.Response.Fields
	h.Append("x-ratelimit-limit", strconv.FormatUint(uint64(b.maxTokens), 10))
	h.Append("x-ratelimit-remaining", strconv.FormatUint(remaining, 10))
	h.Append("x-ratelimit-reset", strconv.FormatInt(seconds, 10))
}
