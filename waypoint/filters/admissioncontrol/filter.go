// Package admissioncontrol refuses a part of the requests of a service that fails.
//
// What it does: counts the requests of the last seconds and how many of them went well. When too few did, it answers some of the next ones with 503, the more
// the fewer went well, so that the service can recover:
//
//	probability = min(limit, ((requests - successes/threshold) / (requests + 1)) ^ (1/aggression))
//
// Configured by: envoy.extensions.filters.http.admission_control.v3.AdmissionControl. Refuses: nothing that Envoy takes.
// Writes: 503 with details denied_by_admission_control; counters http.<prefix>.admission_control.rq_rejected, rq_success, rq_failure.
//
// Envoy counts for each of its threads; there is one count here.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package admissioncontrol

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	admissionv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/admission_control/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// HTTP returns the compiler.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] {
	return filter.NewStatsCompiler(
		func(base string, name filter.Named, c *admissionv3.AdmissionControl) (filter.HTTP, error) {
			return compile(base, name, c, stats)
		})
}

// Envoy's defaults.
const (
	defaultWindow         = 30 * time.Second
	defaultThreshold      = 0.95
	defaultMaxProbability = 0.8
)

// goodGRPC are the statuses that fewer requests would not change, by default.
var defaultGRPCSuccessCodes = []uint32{0, 1, 2, 3, 5, 6, 7, 9, 11, 12, 16}

type httpFilter struct {
	filter.Named
	disabled                              bool
	httpSuccessRanges                     []*typev3.Int32Range // statuses that are successes; none: those below 500
	grpcSuccessCodes                      []uint32
	aggression, threshold, maxProbability float64
	rpsThreshold                          uint32 // fewer requests a second are never refused
	history                               slidingWindow

	rejected, succeeded, failed *metrics.Counter
}

func compile(
	base string, name filter.Named, c *admissionv3.AdmissionControl, stats *metrics.Stats,
) (filter.HTTP, error) {
	base += "admission_control."
	f := &httpFilter{
		Named: name, disabled: !callout.IsEnabled(c.GetEnabled()),
		httpSuccessRanges: c.GetSuccessCriteria().GetHttpCriteria().GetHttpSuccessStatus(),
		grpcSuccessCodes:  c.GetSuccessCriteria().GetGrpcCriteria().GetGrpcSuccessStatus(),
		aggression:        max(c.GetAggression().GetDefaultValue(), 1), threshold: defaultThreshold,
		maxProbability: defaultMaxProbability, rpsThreshold: c.GetRpsThreshold().GetDefaultValue(),
		history: slidingWindow{
			window: max(xdsvalue.Duration(c.GetSamplingWindow(), defaultWindow).Round(time.Second), time.Second),
		},
		rejected: stats.EnvoyCounter(base + "rq_rejected"), succeeded: stats.EnvoyCounter(base + "rq_success"),
		failed: stats.EnvoyCounter(base + "rq_failure"),
	}
	if len(f.grpcSuccessCodes) == 0 {
		f.grpcSuccessCodes = defaultGRPCSuccessCodes
	}
	if p := c.GetSrThreshold(); p != nil {
		if f.threshold = p.GetDefaultValue().GetValue() / 100; f.threshold < 0.01 { // as Envoy
			return nil, fmt.Errorf("sr_threshold: must be at least 1%%")
		}
	}
	if p := c.GetMaxRejectionProbability(); p != nil {
		f.maxProbability = p.GetDefaultValue().GetValue() / 100
	}
	return f, nil
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if f.disabled {
		return filter.Continue
	}
	if p := f.rejectionProbability(f.history.counts(time.Now())); p > 0 && rand.Float64() < p {
		f.rejected.Inc()
		return x.Reply(filter.Reply{Status: http.StatusServiceUnavailable, Details: "denied_by_admission_control",
			Cause: failures.Dropped,
			Reason: "the service's success rate is too low, so filter " + f.Name() +
				" rejects a percentage of requests"})
	}
	x.SetLocal(f, true)
	return filter.Continue
}

// probability is how likely the next request is refused.
func (f *httpFilter) rejectionProbability(requests, successes float64, seconds float64) float64 {
	if requests == 0 || f.rpsThreshold > 0 && requests/max(seconds, 1) < float64(f.rpsThreshold) {
		return 0
	}
	p := (requests - successes/f.threshold) / (requests + 1)
	if p <= 0 {
		return 0
	}
	return min(math.Pow(p, 1/f.aggression), f.maxProbability)
}

// Finish counts how a request ended that was let through. One that got no answer says nothing of the service.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if x.Local(f) == nil {
		return
	}
	x.SetLocal(f, nil)
	r := x.Record
	if r.ResponseCode == 0 {
		return
	}
	success := f.isSuccess(r)
	f.history.add(time.Now(), success)
	if success {
		f.succeeded.Inc()
	} else {
		f.failed.Inc()
	}
}

func (f *httpFilter) isSuccess(r *telemetry.Record) bool {
	if code, ok := r.GRPCStatus.Code(); ok && r.GRPC {
		return code >= 0 && slices.Contains(f.grpcSuccessCodes, uint32(code)) //nolint:gosec // see before
	}
	if len(f.httpSuccessRanges) == 0 {
		return r.ResponseCode < http.StatusInternalServerError
	}
	return slices.ContainsFunc(f.httpSuccessRanges, func(s *typev3.Int32Range) bool {
		return int(s.GetStart()) <= r.ResponseCode && r.ResponseCode < int(s.GetEnd())
	})
}

// history counts the requests of the last seconds.
type slidingWindow struct {
	window time.Duration

	mu      sync.Mutex
	buckets []windowBucket // with requests, in their order
}

type windowBucket struct {
	start               time.Time
	requests, successes float64
}

func (h *slidingWindow) add(now time.Time, success bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropExpired(now)
	last := len(h.buckets) - 1
	if last < 0 || now.Sub(h.buckets[last].start) >= time.Second {
		h.buckets = append(h.buckets, windowBucket{start: now})
		last++
	}
	h.buckets[last].requests++
	if success {
		h.buckets[last].successes++
	}
}

// forget drops what is older than the window.
func (h *slidingWindow) dropExpired(now time.Time) {
	old := 0
	for old < len(h.buckets) && now.Sub(h.buckets[old].start) >= h.window {
		old++
	}
	h.buckets = append(h.buckets[:0], h.buckets[old:]...)
}

// counts are those of the window, and how long ago the first of them was, in seconds.
func (h *slidingWindow) counts(now time.Time) (requests, successes, age float64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropExpired(now)
	for _, s := range h.buckets {
		requests += s.requests
		successes += s.successes
	}
	if len(h.buckets) > 0 {
		age = math.Floor(now.Sub(h.buckets[0].start).Seconds())
	}
	return requests, successes, age
}
