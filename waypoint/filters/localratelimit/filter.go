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
func HTTP(o deps.Parts) filter.Compiler[filter.HTTP] { return compiler(o, now, rand.Uint64N) }

// source is what all filters have in common.
type source struct {
	deps.Parts
	memory *memory
	now    func() time.Duration
	draw   func(n uint64) uint64
}

func compiler(o deps.Parts, now func() time.Duration, draw func(n uint64) uint64) filter.Compiler[filter.HTTP] {
	s := &source{Parts: o, memory: &memory{}, now: now, draw: draw}
	out := filter.Of(func(name filter.Named, config *localv3.LocalRateLimit) (filter.HTTP, error) {
		c, err := s.compile(string(name), config)
		return &httpFilter{Named: name, source: s, settings: c}, err
	})
	out.NewRouteAt = func(place string, config proto.Message) (any, error) {
		c, err := filter.As[*localv3.LocalRateLimit](config)
		if err != nil {
			return nil, err
		}
		here, err := s.compile("route "+place, c)
		if err != nil {
			return nil, err
		}
		if here.plan.all == nil { // as in Envoy
			return nil, errors.New("token_bucket: is required in per-route configuration")
		}
		return here, nil
	}
	return out
}

// settings are one configuration.
type settings struct {
	filter.Noted
	plan  *plan
	place *place

	enabled, enforced callout.Share // without one: none, as in Envoy
	perConnection     bool

	limits     []route.RateLimit // rate_limits of the filter; none: those of the route
	stage      uint32
	hostLimits route.HostLimits

	status                int
	grpc                  telemetry.GRPCStatus
	answer                route.HeaderOps // response_headers_to_add
	request               route.HeaderOps // request_headers_to_add_when_not_enforced
	tellLimit, retryAfter bool

	// counters
	on, ok, limited, stopped, shadowed *metrics.Counter
}

func (s *source) compile(at string, c *localv3.LocalRateLimit) (*settings, error) {
	if c.GetLocalClusterRateLimit() != nil {
		return nil, errors.New("local_cluster_rate_limit: not supported; each waypoint replica has its own token bucket")
	}
	counter := func(name string) *metrics.Counter {
		return s.Stats.EnvoyCounter(c.GetStatPrefix() + ".http_local_rate_limit." + name)
	}
	out := &settings{
		enabled: callout.NewShare(c.GetFilterEnabled(), callout.Share{}), enforced: callout.NewShare(c.GetFilterEnforced(), callout.Share{}),
		perConnection: c.GetLocalRateLimitPerDownstreamConnection(),
		stage:         c.GetStage(), status: http.StatusTooManyRequests,
		tellLimit:  c.GetEnableXRatelimitHeaders() == ratelimitv3.XRateLimitHeadersRFCVersion_DRAFT_VERSION_03,
		retryAfter: c.GetEnableRetryAfterHeader(),
		on:         counter("enabled"), ok: counter("ok"), limited: counter("rate_limited"), stopped: counter("enforced"),
		shadowed: counter("shadow_mode"),
	}
	if code := c.GetStatus().GetCode(); code >= http.StatusBadRequest {
		out.status = int(code)
	}
	if c.GetRateLimitedAsResourceExhausted() {
		out.grpc = telemetry.GRPC(8)
	}
	switch c.GetVhRateLimits() {
	case ratelimitv3.VhRateLimitsOptions_INCLUDE:
		out.hostLimits = route.HostLimitsToo
	case ratelimitv3.VhRateLimitsOptions_IGNORE:
		out.hostLimits = route.NoHostLimits
	}
	var err error
	if out.plan, err = newPlan(c); err != nil {
		return nil, err
	}
	if err = out.parts(c, s.Routes); err != nil {
		return nil, err
	}
	out.place, err = s.find(at, c)
	return out, err
}

// parts compiles what routes have, too.
func (s *settings) parts(c *localv3.LocalRateLimit, o route.Options) error {
	for i, l := range c.GetRateLimits() {
		if l.GetHitsAddend().GetIsNegativeHits() { // as in Envoy
			return fmt.Errorf("rate_limits[%d].hits_addend.is_negative_hits: only supported with a global rate limit service", i)
		}
	}
	var notes [3][]string
	var err error
	if s.limits, notes[0], err = route.CompileRateLimits(c.GetRateLimits(), o); err != nil {
		return err
	}
	if s.answer, notes[1], err = route.CompileHeaders("response_headers", c.GetResponseHeadersToAdd(), o); err != nil {
		return err
	}
	s.request, notes[2], err = route.CompileHeaders("request_headers", c.GetRequestHeadersToAddWhenNotEnforced(), o)
	for _, n := range notes {
		s.Noted = append(s.Noted, n...)
	}
	return err
}

func newPlan(c *localv3.LocalRateLimit) (*plan, error) {
	const defaultKinds = 20 // Envoy's max_dynamic_descriptors
	p := &plan{maxKinds: xdsvalue.Or(c.GetMaxDynamicDescriptors(), defaultKinds), allToo: xdsvalue.Or(c.GetAlwaysConsumeDefaultTokenBucket(), true)}
	if b := c.GetTokenBucket(); b != nil {
		all, err := newSize(b)
		if err != nil {
			return nil, err
		}
		p.all = &all
	}
	return p, p.addLimits(c.GetDescriptors())
}

// find returns the place of the configuration's buckets. What says nothing of them may change without a new one.
func (s *source) find(at string, c *localv3.LocalRateLimit) (*place, error) {
	about := &localv3.LocalRateLimit{
		TokenBucket: c.GetTokenBucket(), Descriptors: c.GetDescriptors(), MaxDynamicDescriptors: c.GetMaxDynamicDescriptors(),
		AlwaysConsumeDefaultTokenBucket: c.GetAlwaysConsumeDefaultTokenBucket(),
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(about)
	if err != nil {
		return nil, err
	}
	return s.memory.place(at + "\x00" + string(b)), nil
}

type httpFilter struct {
	*source
	filter.Named
	*settings
}

// Request takes a token, or answers.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := filter.At(x, f.Name(), f.settings)
	if !s.enabled.HitsBy(f.draw) {
		return filter.Continue
	}
	s.on.Inc()
	now := f.now()
	w := whose{chain: x.Record.FilterChain}
	if s.perConnection {
		w.conn = x.Conn.ID
	}
	v := s.place.limiter(w, s.plan, now).take(s.describe(x), now)
	if v.bucket != nil && (v.headers == route.SendLimitHeaders || v.headers == route.LimitHeadersAsFilter && s.tellLimit) {
		x.SetLocal(f, v.bucket)
	}
	if !v.limited && !v.shadow {
		s.ok.Inc()
		return filter.Continue
	}
	s.limited.Inc()
	if !v.limited {
		s.shadowed.Inc()
		return filter.Continue
	}
	if !s.enforced.HitsBy(f.draw) {
		s.request.Apply(x.Request, x.Record)
		return filter.Continue
	}
	s.stopped.Inc()
	return x.Reply(filter.Reply{
		Status: s.status, GRPC: s.grpc, Body: "local_rate_limited", Details: "local_rate_limited", Flag: telemetry.FlagRateLimited,
		Headers: s.headers(x, v.bucket, now), Cause: failures.RateLimited,
	})
}

// describe returns the request's descriptors. Without limits by descriptor nobody looks at them.
func (s *settings) describe(x *filter.Exchange) (list []route.Descriptor) {
	if len(s.plan.limits) == 0 {
		return nil
	}
	if len(s.limits) > 0 {
		for i := range s.limits {
			if !s.limits[i].OnStreamDone {
				list = s.limits[i].Describe(list, x)
			}
		}
		return list
	}
	r, _ := x.Route()
	of, _ := r.(*route.Route)
	own, host := of.RateLimits(s.hostLimits)
	for _, limits := range [2][]route.RateLimit{own, host} {
		for i := range limits {
			if l := &limits[i]; l.Stage == s.stage && l.DisableKey == "" {
				list = l.Describe(list, x)
			}
		}
	}
	return list
}

// headers are those of the answer to a request that is limited.
func (s *settings) headers(x *filter.Exchange, b *bucket, now time.Duration) []string {
	list := s.answer.List(x.Record)
	if !s.retryAfter || s.status != http.StatusTooManyRequests || b == nil {
		return list
	}
	_, seconds := b.look(now)
	return callout.RetryAfter(list, max(seconds, 1))
}

// Response tells the client of its limit.
func (f *httpFilter) Response(x *filter.Exchange) {
	b, ok := x.Local(f).(*bucket)
	if !ok {
		return
	}
	left, seconds := b.look(f.now())
	h := &x.Response.Fields
	h.Append("x-ratelimit-limit", strconv.FormatUint(uint64(b.max), 10))
	h.Append("x-ratelimit-remaining", strconv.FormatUint(left, 10))
	h.Append("x-ratelimit-reset", strconv.FormatInt(seconds, 10))
}
