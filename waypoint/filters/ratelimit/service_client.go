package ratelimit

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	ratelimitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
)

// hitsAddendKey is the filter state key that holds the number of hits that a
// request counts as.
const hitsAddendKey = "envoy.ratelimit.hits_addend"

// A rateLimitServiceRequest holds the data that is sent to the rate limit
// service for one request.
type rateLimitServiceRequest struct {
	domain          string
	descriptors     []route.Descriptor
	upstreamCluster string
	// hasSkippedLimits is true if some limits were skipped because they apply
	// in the other phase. The two phases are the start of the request and, with
	// apply_on_stream_done, its end.
	hasSkippedLimits bool
}

// buildQuery generates the descriptors to send to the rate limit service for
// the request x. done selects the limits: those with apply_on_stream_done if it
// is true, and all others if it is false. The query is empty if the request is
// not forwarded or its cluster does not exist.
func (f *httpFilter) buildQuery(x *filter.Exchange, done bool) (q rateLimitServiceRequest) {
	r, clusterName := x.Route()
	matched, _ := r.(*route.Route)
	if matched == nil || matched.Forward == nil || f.Clusters.Get(clusterName) == nil {
		return q
	}
	q.domain = f.domain
	q.upstreamCluster = clusterName
	rateLimits, hosts := f.rateLimits, route.HostLimitsFallback
	if routeConfig, ok := x.PerRouteFilterConfig(f.Name()).(*routeConfig); ok {
		hosts = routeConfig.vhostMode
		q.domain = cmp.Or(routeConfig.domain, q.domain)
		if len(routeConfig.rateLimits) > 0 {
			rateLimits = routeConfig.rateLimits
		}
	}
	if len(rateLimits) > 0 {
		q.addDescriptors(rateLimits, 0, x, done)
		return q
	}
	routeLimits, vhostLimits := matched.RateLimits(hosts)
	q.addDescriptors(routeLimits, f.rateLimitStage, x, done)
	q.addDescriptors(vhostLimits, f.rateLimitStage, x, done)
	return q
}

func (r *rateLimitServiceRequest) addDescriptors(
	limits []route.RateLimit, stage uint32, x *filter.Exchange, done bool,
) {
	for i := range limits {
		l := &limits[i]
		if l.Stage != stage {
			continue
		}
		if l.OnStreamDone != done {
			r.hasSkippedLimits = true
			continue
		}
		r.descriptors = l.AppendDescriptor(r.descriptors, x)
	}
}

// toProto returns r as a request message for the rate limit service.
func (r *rateLimitServiceRequest) toProto(x *filter.Exchange) *servicev3.RateLimitRequest {
	m := &servicev3.RateLimitRequest{Domain: r.domain}
	if v, ok := x.FilterState(hitsAddendKey); ok {
		if n, err := strconv.ParseUint(v, 10, 32); err == nil {
			m.HitsAddend = uint32(n)
		}
	}
	for i := range r.descriptors {
		d := &r.descriptors[i]
		out := &ratelimitv3.RateLimitDescriptor{IsNegativeHits: d.NegativeHits}
		for _, e := range d.Entries {
			out.Entries = append(out.Entries,
				&ratelimitv3.RateLimitDescriptor_Entry{Key: toValidUTF8(e.Key), Value: toValidUTF8(e.Value)})
		}
		if d.Limit != nil {
			out.Limit = &ratelimitv3.RateLimitDescriptor_RateLimitOverride{
				RequestsPerUnit: d.Limit.Requests,
				Unit:            d.Limit.Unit,
			}
		}
		if d.HasHits {
			out.HitsAddend = wrapperspb.UInt64(d.Hits)
		}
		m.Descriptors = append(m.Descriptors, out)
	}
	return m
}

// toValidUTF8 replaces invalid UTF-8 in s, which protobuf does not accept in
// string fields.
func toValidUTF8(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

const shouldRateLimitMethod = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"

// callService sends q to the rate limit service and waits for the response. It
// stops waiting when the filter's timeout expires or the client disconnects.
func (f *httpFilter) callService(
	x *filter.Exchange, q *servicev3.RateLimitRequest,
) (*servicev3.RateLimitResponse, error) {
	a := &servicev3.RateLimitResponse{}
	return a, callout.CallExternalService(x, f.timeout, func(ctx context.Context) error {
		return f.service.Call(ctx, f.Clusters, shouldRateLimitMethod, q, a, x.InjectTrace)
	})
}

const (
	// maxStreamDoneCalls limits a filter's concurrent calls for finished
	// requests. No client waits for these calls, so a slow service would cause
	// no backpressure.
	maxStreamDoneCalls = 1000
	// streamDoneTimeout is the timeout of a call for a finished request if the
	// filter has no timeout.
	streamDoneTimeout = 5 * time.Second
)

// reportStreamDone asynchronously reports a finished request to the service,
// for the limits with apply_on_stream_done. It drops the report if too many
// such calls are in flight.
func (f *httpFilter) reportStreamDone(x *filter.Exchange) {
	query := f.buildQuery(x, true)
	if len(query.descriptors) == 0 {
		return
	}
	if f.pendingReports.Add(1) > maxStreamDoneCalls {
		f.pendingReports.Add(-1)
		return
	}
	q, timeout := query.toProto(x), cmp.Or(f.timeout, streamDoneTimeout)
	go func() {
		defer f.pendingReports.Add(-1)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		f.recordCallResult(f.service.Call(ctx, f.Clusters, shouldRateLimitMethod, q,
			&servicev3.RateLimitResponse{}, nil))
	}()
}

func (f *httpFilter) recordCallResult(err error) {
	f.Outages.RecordCall("the rate limit service", f.service.Cluster, f.failureModeDeny.Numerator > 0, err)
}

// headersToAdd returns the headers that the rate limit service's response adds
// to the downstream response, as alternating names and values. They apply
// whether or not the request is limited.
func (f *httpFilter) headersToAdd(
	a *servicev3.RateLimitResponse, descriptors []route.Descriptor, overLimit bool,
) (list []string) {
	for _, h := range a.GetResponseHeadersToAdd() {
		list = callout.AppendHeader(list, h.GetKey(), callout.HeaderValue(h))
	}
	if overLimit && f.sendEnvoyRateLimitedHeader {
		list = append(list, "x-envoy-ratelimited", "true")
	}
	return append(list, f.rateLimitHeaders(a.GetStatuses(), descriptors)...)
}

// rateLimitHeaders builds the x-ratelimit-* response headers
// (draft-polli-ratelimit-headers-03) from the rate limit service's response.
//
// The header values describe the limit that has the fewest requests remaining.
// If the headers are disabled for that limit, the result is nil. The headers
// also list the quota of every limit for which they are enabled.
func (f *httpFilter) rateLimitHeaders(
	statuses []*servicev3.RateLimitResponse_DescriptorStatus, descriptors []route.Descriptor,
) []string {
	var nearest *servicev3.RateLimitResponse_DescriptorStatus
	disclose := false // whether clients may see nearest
	var policy strings.Builder
	for i, s := range statuses {
		l := s.GetCurrentLimit()
		if l == nil {
			continue
		}
		send := f.sendXRateLimitHeaders
		if i < len(descriptors) && descriptors[i].HeaderMode != route.LimitHeadersDefault {
			send = descriptors[i].HeaderMode == route.LimitHeadersOn
		}
		if nearest == nil || s.GetLimitRemaining() < nearest.GetLimitRemaining() {
			nearest = s
			disclose = send
		}
		if w := windowSeconds(l); w > 0 && send {
			policy.WriteString(", " + strconv.FormatUint(uint64(l.GetRequestsPerUnit()), 10) + ";w=" +
				strconv.FormatUint(w, 10))
			if l.GetName() != "" {
				policy.WriteString(`;name="` + l.GetName() + `"`)
			}
		}
	}
	if !disclose {
		return nil
	}
	limit := strconv.FormatUint(uint64(nearest.GetCurrentLimit().GetRequestsPerUnit()), 10) + policy.String()
	if strings.ContainsAny(limit, "\r\n\x00") {
		return nil
	}
	return []string{
		"x-ratelimit-limit", limit,
		"x-ratelimit-remaining", strconv.FormatUint(uint64(nearest.GetLimitRemaining()), 10),
		"x-ratelimit-reset", strconv.FormatInt(nearest.GetDurationUntilReset().GetSeconds(), 10),
	}
}

// windowSeconds returns the length of the limit's time window in seconds, or 0
// if its unit is unknown.
func windowSeconds(l *servicev3.RateLimitResponse_RateLimit) uint64 {
	const minute, hour, day = 60, 60 * 60, 24 * 60 * 60
	seconds := map[servicev3.RateLimitResponse_RateLimit_Unit]uint64{
		servicev3.RateLimitResponse_RateLimit_SECOND: 1, servicev3.RateLimitResponse_RateLimit_MINUTE: minute,
		servicev3.RateLimitResponse_RateLimit_HOUR: hour, servicev3.RateLimitResponse_RateLimit_DAY: day,
		servicev3.RateLimitResponse_RateLimit_WEEK: 7 * day, servicev3.RateLimitResponse_RateLimit_MONTH: 30 * day,
		servicev3.RateLimitResponse_RateLimit_YEAR: 365 * day,
	}[l.GetUnit()]
	if m := l.GetUnitMultiplier(); m != nil {
		seconds *= uint64(m.GetValue())
	}
	return seconds
}

// secondsUntilReset returns the number of seconds until all exceeded limits in
// the service's response have been reset, or 0 if no limit is exceeded.
func secondsUntilReset(a *servicev3.RateLimitResponse) (longest int64) {
	for _, s := range a.GetStatuses() {
		if s.GetCode() == servicev3.RateLimitResponse_OVER_LIMIT {
			longest = max(longest, s.GetDurationUntilReset().GetSeconds(), 1)
		}
	}
	return longest
}
