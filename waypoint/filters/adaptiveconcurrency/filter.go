// Package adaptiveconcurrency implements Envoy's adaptive concurrency filter,
// which limits the number of concurrent requests to a service based on their
// latency.
//
// The filter periodically lowers concurrency to a minimum and measures the
// latency, which gives the service's minimum round-trip time (minRTT). If later
// requests take longer than that, the service is overloaded and the limit
// falls. Otherwise the limit grows.
//
// The filter is configured by
// envoy.extensions.filters.http.adaptive_concurrency.v3.AdaptiveConcurrency and
// accepts every configuration that Envoy accepts.
//
// A request above the limit gets 503, or the configured status, with the
// details reached_concurrency_limit. It is counted in
// http.<prefix>.adaptive_concurrency.gradient_controller.rq_blocked.
package adaptiveconcurrency

import (
	"errors"
	"net/http"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	adaptivev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/adaptive_concurrency/v3"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompilerWithStatPrefix(
		func(
			base string, name filter.Named, c *adaptivev3.AdaptiveConcurrency,
		) (filter.HTTPFilter, error) {
			return compile(base, name, c, stats)
		})
}

type httpFilter struct {
	filter.Named
	disabled        bool
	rejectionStatus int
	controller      *gradientController
	blockedRequests *metrics.Counter
}

func compile(
	base string, name filter.Named, c *adaptivev3.AdaptiveConcurrency, stats *metrics.Stats,
) (filter.HTTPFilter, error) {
	f := &httpFilter{
		Named:           name,
		disabled:        !callout.FeatureEnabled(c.GetEnabled()),
		rejectionStatus: http.StatusServiceUnavailable,
		blockedRequests: stats.EnvoyCounter(base + "adaptive_concurrency.gradient_controller.rq_blocked"),
	}
	if s := int(c.GetConcurrencyLimitExceededStatus().GetCode()); s >= http.StatusBadRequest {
		f.rejectionStatus = s
	}
	g := c.GetGradientControllerConfig()
	minRTTParams, limitParams := g.GetMinRttCalcParams(), g.GetConcurrencyLimitParams()
	p := gradientConfig{
		minRTTInterval:           minRTTParams.GetInterval().AsDuration(),
		fixedMinRTT:              minRTTParams.GetFixedValue().AsDuration(),
		minRTTIntervalJitter:     xdsvalue.ValueOr(minRTTParams.GetJitter(), 15) / 100,
		toleratedLatencyIncrease: xdsvalue.ValueOr(minRTTParams.GetBuffer(), 25) / 100,
		minRTTSamples:            int(xdsvalue.ValueOr(minRTTParams.GetRequestCount(), 50)),
		samplingLimit:            float64(xdsvalue.ValueOr(minRTTParams.GetMinConcurrency(), 3)),
		updateInterval:           limitParams.GetConcurrencyUpdateInterval().AsDuration(),
		maxConcurrencyLimit:      float64(xdsvalue.ValueOr(limitParams.GetMaxConcurrencyLimit(), 1000)),
		latencyQuantile:          xdsvalue.ValueOr(g.GetSampleAggregatePercentile(), 50) / 100,
	}
	p.minConcurrencyLimit = float64(xdsvalue.ValueOr(limitParams.GetMinConcurrencyLimit(),
		uint32(p.samplingLimit)))
	if p.minRTTInterval == 0 && p.fixedMinRTT == 0 {
		return nil, errors.New("gradient_controller_config.min_rtt_calc_params: interval or fixed_value is required")
	}
	f.controller = newGradientController(p, time.Now())
	return f, nil
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if f.disabled {
		return filter.Continue
	}
	if !f.controller.tryAcquire(time.Now()) {
		f.blockedRequests.Inc()
		return x.SendLocalReply(filter.Reply{
			Status:  f.rejectionStatus,
			Body:    "reached concurrency limit",
			Details: "reached_concurrency_limit",
			Cause:   failures.RateLimited,
			Reason:  "the service reached the concurrency limit of filter " + f.Name(),
		})
	}
	x.SetPrivateData(f, time.Now())
	return filter.Continue
}

// Finish releases the request's concurrency slot. If the request received a
// response, Finish also records its latency.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if start, ok := x.PrivateData(f).(time.Time); ok {
		x.SetPrivateData(f, nil)
		f.controller.release(start, time.Now(), x.Record.ResponseCode != 0)
	}
}
