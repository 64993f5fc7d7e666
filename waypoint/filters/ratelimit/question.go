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

// hitsKey is the filter state that says how much a request counts.
const hitsKey = "envoy.ratelimit.hits_addend"

// question is what the service is asked about a request.
type question struct {
	domain      string
	descriptors []route.Descriptor
	cluster     string // where the request goes
	later       bool   // there are limits that count it when it is over, or the other way round
}

// describe describes the request. done asks for the limits that count it when it is over. A request that is not forwarded, or whose cluster
// is not there, is not asked about.
func (f *httpFilter) describe(x *filter.Exchange, done bool) (q question) {
	r, to := x.Route()
	of, _ := r.(*route.Route)
	if of == nil || of.Forward == nil || f.Clusters.Get(to) == nil {
		return q
	}
	q.domain, q.cluster = f.domain, to
	own, hosts := f.limits, route.HostLimitsIfNone
	if here, ok := x.PerRoute(f.Name()).(*perRoute); ok {
		hosts = here.hostLimits
		q.domain = cmp.Or(here.domain, q.domain)
		if len(here.limits) > 0 {
			own = here.limits
		}
	}
	if len(own) > 0 {
		q.add(own, 0, x, done)
		return q
	}
	ofRoute, ofHost := of.RateLimits(hosts)
	q.add(ofRoute, f.stage, x, done)
	q.add(ofHost, f.stage, x, done)
	return q
}

func (q *question) add(limits []route.RateLimit, stage uint32, x *filter.Exchange, done bool) {
	for i := range limits {
		l := &limits[i]
		if l.Stage != stage {
			continue
		}
		if l.OnStreamDone != done {
			q.later = true
			continue
		}
		q.descriptors = l.Describe(q.descriptors, x)
	}
}

// message is the question as the service gets it.
func (q *question) message(x *filter.Exchange) *servicev3.RateLimitRequest {
	m := &servicev3.RateLimitRequest{Domain: q.domain}
	if v, ok := x.FilterState(hitsKey); ok {
		if n, err := strconv.ParseUint(v, 10, 32); err == nil {
			m.HitsAddend = uint32(n)
		}
	}
	for i := range q.descriptors {
		d := &q.descriptors[i]
		out := &ratelimitv3.RateLimitDescriptor{IsNegativeHits: d.GiveBack}
		for _, e := range d.Entries {
			out.Entries = append(out.Entries, &ratelimitv3.RateLimitDescriptor_Entry{Key: valid(e.Key), Value: valid(e.Value)})
		}
		if d.Limit != nil {
			out.Limit = &ratelimitv3.RateLimitDescriptor_RateLimitOverride{RequestsPerUnit: d.Limit.Requests, Unit: d.Limit.Unit}
		}
		if d.HasHits {
			out.HitsAddend = wrapperspb.UInt64(d.Hits)
		}
		m.Descriptors = append(m.Descriptors, out)
	}
	return m
}

// valid makes s what protobuf takes as a string.
func valid(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

const method = "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"

// ask waits for the service's answer, at most for the timeout, and no longer than the client does.
func (f *httpFilter) ask(x *filter.Exchange, q *servicev3.RateLimitRequest) (*servicev3.RateLimitResponse, error) {
	a := &servicev3.RateLimitResponse{}
	return a, callout.Wait(x, f.timeout, func(ctx context.Context) error { return f.service.Call(ctx, f.Clusters, method, q, a, x.Trace) })
}

const (
	// settling bounds the calls for requests that are over: nobody waits for them, so nobody slows down when the service does.
	settling = 1000
	// settleTimeout is for those whose filter has no timeout.
	settleTimeout = 5 * time.Second
)

// settle tells the service of a request that is over, where limits ask for that.
func (f *httpFilter) settle(x *filter.Exchange) {
	about := f.describe(x, true)
	if len(about.descriptors) == 0 {
		return
	}
	if f.open.Add(1) > settling {
		f.open.Add(-1)
		return
	}
	q, timeout := about.message(x), cmp.Or(f.timeout, settleTimeout)
	go func() {
		defer f.open.Add(-1)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		f.note(f.service.Call(ctx, f.Clusters, method, q, &servicev3.RateLimitResponse{}, nil))
	}()
}

func (f *httpFilter) note(err error) {
	f.Services.Note("the rate limit service", f.service.Cluster, f.deny.Numerator > 0, err)
}

// headers are those that the answer adds to the response, whatever it says.
func (f *httpFilter) headers(a *servicev3.RateLimitResponse, descriptors []route.Descriptor, over bool) (list []string) {
	for _, h := range a.GetResponseHeadersToAdd() {
		list = callout.AppendLine(list, h.GetKey(), callout.Text(h))
	}
	if over && f.mark {
		list = append(list, "x-envoy-ratelimited", "true")
	}
	return append(list, f.tell(a.GetStatuses(), descriptors)...)
}

// tell makes the x-ratelimit headers (draft-polli-ratelimit-headers-03): the limit with the fewest requests left, if clients may know of it,
// and all that they may know of.
func (f *httpFilter) tell(statuses []*servicev3.RateLimitResponse_DescriptorStatus, descriptors []route.Descriptor) []string {
	var nearest *servicev3.RateLimitResponse_DescriptorStatus
	known := false // clients may know of it
	var policy strings.Builder
	for i, s := range statuses {
		l := s.GetCurrentLimit()
		if l == nil {
			continue
		}
		tell := f.tellLimit
		if i < len(descriptors) && descriptors[i].Headers != route.LimitHeadersAsFilter {
			tell = descriptors[i].Headers == route.SendLimitHeaders
		}
		if nearest == nil || s.GetLimitRemaining() < nearest.GetLimitRemaining() {
			nearest, known = s, tell
		}
		if w := window(l); w > 0 && tell {
			policy.WriteString(", " + strconv.FormatUint(uint64(l.GetRequestsPerUnit()), 10) + ";w=" + strconv.FormatUint(w, 10))
			if l.GetName() != "" {
				policy.WriteString(`;name="` + l.GetName() + `"`)
			}
		}
	}
	if !known {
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

// window is a limit's unit in seconds; 0: not known.
func window(l *servicev3.RateLimitResponse_RateLimit) uint64 {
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

// untilReset is for how many seconds the longest of the limits that were reached holds; 0: there is none.
func untilReset(a *servicev3.RateLimitResponse) (longest int64) {
	for _, s := range a.GetStatuses() {
		if s.GetCode() == servicev3.RateLimitResponse_OVER_LIMIT {
			longest = max(longest, s.GetDurationUntilReset().GetSeconds(), 1)
		}
	}
	return longest
}
