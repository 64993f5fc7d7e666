// Package admissioncontrol implements Envoy's admission control filter, which
// rejects a percentage of the requests to a failing service.
//
// The filter counts requests and successes in a sliding window. If the success
// rate is too low, it rejects new requests at random so that the service can
// recover. The lower the success rate, the higher the probability:
//
//	probability = min(limit, ((requests - successes/threshold) / (requests + 1)) ^ (1/aggression))
//
// Envoy keeps a window per worker thread, whereas this filter keeps a single
// window.
//
// The filter is configured by
// envoy.extensions.filters.http.admission_control.v3.AdmissionControl and
// accepts every configuration that Envoy accepts.
//
// A rejected request gets 503 with the details denied_by_admission_control. The
// counters are http.<prefix>.admission_control.rq_rejected, rq_success and
// rq_failure.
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
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	admissionv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/admission_control/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompilerWithStatPrefix(
		func(
			base string, name filter.Named, c *admissionv3.AdmissionControl,
		) (filter.HTTPFilter, error) {
			return compile(base, name, c, stats)
		})
}

// These defaults are the same as Envoy's.
const (
	defaultSamplingWindow          = 30 * time.Second
	defaultSuccessThreshold        = 0.95
	defaultMaxRejectionProbability = 0.8
)

// defaultGRPCSuccessCodes lists the gRPC status codes that admission control
// counts as successes by default. Besides OK, it includes errors such as
// NOT_FOUND, which do not indicate overload.
var defaultGRPCSuccessCodes = []uint32{0, 1, 2, 3, 5, 6, 7, 9, 11, 12, 16}

type httpFilter struct {
	filter.Named
	disabled bool
	// httpSuccessRanges lists the HTTP statuses that count as successes. If it
	// is empty, every status below 500 is a success.
	httpSuccessRanges                                     []*typev3.Int32Range
	grpcSuccessCodes                                      []uint32
	aggression, successThreshold, maxRejectionProbability float64
	// Below this rate, nothing is rejected.
	rpsThreshold   uint32
	recentOutcomes slidingWindow

	rejectedRequests, succeededRequests, failedRequests *metrics.Counter
}

func compile(
	base string, name filter.Named, c *admissionv3.AdmissionControl, stats *metrics.Stats,
) (filter.HTTPFilter, error) {
	base += "admission_control."
	f := &httpFilter{
		Named:                   name,
		disabled:                !callout.FeatureEnabled(c.GetEnabled()),
		httpSuccessRanges:       c.GetSuccessCriteria().GetHttpCriteria().GetHttpSuccessStatus(),
		grpcSuccessCodes:        c.GetSuccessCriteria().GetGrpcCriteria().GetGrpcSuccessStatus(),
		aggression:              max(c.GetAggression().GetDefaultValue(), 1),
		successThreshold:        defaultSuccessThreshold,
		maxRejectionProbability: defaultMaxRejectionProbability,
		rpsThreshold:            c.GetRpsThreshold().GetDefaultValue(),
		recentOutcomes: slidingWindow{
			duration: max(xdsvalue.DurationOr(c.GetSamplingWindow(), defaultSamplingWindow).Round(time.Second),
				time.Second),
		},
		rejectedRequests:  stats.EnvoyCounter(base + "rq_rejected"),
		succeededRequests: stats.EnvoyCounter(base + "rq_success"),
		failedRequests:    stats.EnvoyCounter(base + "rq_failure"),
	}
	if len(f.grpcSuccessCodes) == 0 {
		f.grpcSuccessCodes = defaultGRPCSuccessCodes
	}
	if p := c.GetSrThreshold(); p != nil {
		// As in Envoy.
		f.successThreshold = p.GetDefaultValue().GetValue() / 100
		if f.successThreshold < 0.01 {
			return nil, fmt.Errorf("sr_threshold: must be at least 1%%")
		}
	}
	if p := c.GetMaxRejectionProbability(); p != nil {
		f.maxRejectionProbability = p.GetDefaultValue().GetValue() / 100
	}
	return f, nil
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if f.disabled {
		return filter.Continue
	}
	if p := f.rejectionProbability(f.recentOutcomes.counts(time.Now())); p > 0 && rand.Float64() < p {
		f.rejectedRequests.Inc()
		return x.SendLocalReply(filter.Reply{Status: http.StatusServiceUnavailable,
			Details: "denied_by_admission_control",
			Cause:   failures.Dropped,
			Reason: "the service's success rate is too low, so filter " + f.Name() +
				" rejects a percentage of requests"})
	}
	x.SetPrivateData(f, true)
	return filter.Continue
}

// rejectionProbability returns the probability of rejecting the next request,
// given the numbers of requests and successes observed over the given number of
// seconds.
func (f *httpFilter) rejectionProbability(requests, successes float64, seconds float64) float64 {
	if requests == 0 || (f.rpsThreshold > 0 && requests/max(seconds, 1) < float64(f.rpsThreshold)) {
		return 0
	}
	p := (requests - successes/f.successThreshold) / (requests + 1)
	if p <= 0 {
		return 0
	}
	return min(math.Pow(p, 1/f.aggression), f.maxRejectionProbability)
}

// Finish records the outcome of a request that the filter admitted. It ignores
// a request without a response, which carries no information about the
// service's health.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if x.PrivateData(f) == nil {
		return
	}
	x.SetPrivateData(f, nil)
	r := x.Record
	if r.ResponseCode == 0 {
		return
	}
	success := f.isSuccess(r)
	f.recentOutcomes.add(time.Now(), success)
	if success {
		f.succeededRequests.Inc()
	} else {
		f.failedRequests.Inc()
	}
}

func (f *httpFilter) isSuccess(r *telemetry.Record) bool {
	if code, ok := r.GRPCStatus.Code(); ok && r.GRPC {
		// code is not negative.
		return code >= 0 && slices.Contains(f.grpcSuccessCodes, uint32(code))
	}
	if len(f.httpSuccessRanges) == 0 {
		return r.ResponseCode < http.StatusInternalServerError
	}
	return slices.ContainsFunc(f.httpSuccessRanges, func(s *typev3.Int32Range) bool {
		return int(s.GetStart()) <= r.ResponseCode && r.ResponseCode < int(s.GetEnd())
	})
}

// A slidingWindow counts recent requests and successes in one-second buckets.
type slidingWindow struct {
	duration time.Duration

	mu      sync.Mutex
	buckets []windowBucket // non-empty buckets, oldest first
}

type windowBucket struct {
	start               time.Time
	requests, successes float64
}

func (w *slidingWindow) add(now time.Time, success bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dropExpired(now)
	last := len(w.buckets) - 1
	if last < 0 || now.Sub(w.buckets[last].start) >= time.Second {
		w.buckets = append(w.buckets, windowBucket{start: now})
		last++
	}
	w.buckets[last].requests++
	if success {
		w.buckets[last].successes++
	}
}

// dropExpired removes the buckets that are older than the window.
func (w *slidingWindow) dropExpired(now time.Time) {
	old := 0
	for old < len(w.buckets) && now.Sub(w.buckets[old].start) >= w.duration {
		old++
	}
	w.buckets = append(w.buckets[:0], w.buckets[old:]...)
}

// counts returns the numbers of requests and successes in the window, and the
// age of the oldest bucket in whole seconds.
func (w *slidingWindow) counts(now time.Time) (requests, successes, age float64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dropExpired(now)
	for _, s := range w.buckets {
		requests += s.requests
		successes += s.successes
	}
	if len(w.buckets) > 0 {
		age = math.Floor(now.Sub(w.buckets[0].start).Seconds())
	}
	return requests, successes, age
}
