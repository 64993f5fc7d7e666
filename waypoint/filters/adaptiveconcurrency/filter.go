// Package adaptiveconcurrency bounds the requests that a service has at a time by how long it takes for them.
//
// What it does: now and then it lets few requests through and notes how long they take: that is how quick the service can be. When requests take longer than
// that, there are more than the service can do at once, and the limit falls; otherwise it grows. What is above the limit gets 503.
//
// Configured by: envoy.extensions.filters.http.adaptive_concurrency.v3.AdaptiveConcurrency. Refuses: nothing that Envoy takes.
// Writes: 503, or the status that is configured, with details reached_concurrency_limit; counter
// http.<prefix>.adaptive_concurrency.gradient_controller.rq_blocked.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package adaptiveconcurrency

import (
	"errors"
	"net/http"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	adaptivev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/adaptive_concurrency/v3"
)

// HTTP returns the compiler.
func HTTP(stats *metrics.Stats) filter.Compiler[filter.HTTP] {
	return filter.NewStatsCompiler(
		func(base string, name filter.Named, c *adaptivev3.AdaptiveConcurrency) (filter.HTTP, error) {
			return compile(base, name, c, stats)
		})
}

type httpFilter struct {
	filter.Named
	disabled   bool
	status     int
	controller *gradientController
	blocked    *metrics.Counter
}

func compile(
	base string, name filter.Named, c *adaptivev3.AdaptiveConcurrency, stats *metrics.Stats,
) (filter.HTTP, error) {
	f := &httpFilter{
		Named: name, disabled: !callout.IsEnabled(c.GetEnabled()), status: http.StatusServiceUnavailable,
		blocked: stats.EnvoyCounter(base + "adaptive_concurrency.gradient_controller.rq_blocked"),
	}
	if s := int(c.GetConcurrencyLimitExceededStatus().GetCode()); s >= http.StatusBadRequest {
		f.status = s
	}
	g := c.GetGradientControllerConfig()
	minRTTParams, limitParams := g.GetMinRttCalcParams(), g.GetConcurrencyLimitParams()
	p := gradientConfig{
		minRTTInterval: minRTTParams.GetInterval().AsDuration(), fixedMinRTT: minRTTParams.GetFixedValue().AsDuration(),
		jitter:           xdsvalue.Or(minRTTParams.GetJitter(), 15) / 100,
		latencyBuffer:    xdsvalue.Or(minRTTParams.GetBuffer(), 25) / 100,
		minRTTSamples:    int(xdsvalue.Or(minRTTParams.GetRequestCount(), 50)),
		probeConcurrency: float64(xdsvalue.Or(minRTTParams.GetMinConcurrency(), 3)),
		updateInterval:   limitParams.GetConcurrencyUpdateInterval().AsDuration(),
		maxLimit:         float64(xdsvalue.Or(limitParams.GetMaxConcurrencyLimit(), 1000)),
		quantile:         xdsvalue.Or(g.GetSampleAggregatePercentile(), 50) / 100,
	}
	p.minLimit = float64(xdsvalue.Or(limitParams.GetMinConcurrencyLimit(), uint32(p.probeConcurrency)))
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
		f.blocked.Inc()
		return x.Reply(filter.Reply{Status: f.status, Body: "reached concurrency limit",
			Details: "reached_concurrency_limit", Cause: failures.RateLimited,
			Reason: "the service reached the concurrency limit of filter " + f.Name()})
	}
	x.SetLocal(f, time.Now())
	return filter.Continue
}

// Finish notes how long a request took that has got its answer.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if start, ok := x.Local(f).(time.Time); ok {
		x.SetLocal(f, nil)
		f.controller.release(start, time.Now(), x.Record.ResponseCode != 0)
	}
}
