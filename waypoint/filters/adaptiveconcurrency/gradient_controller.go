package adaptiveconcurrency

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// A gradientConfig holds the parameters of a [gradientController]. The fields
// minRTTIntervalJitter, toleratedLatencyIncrease and latencyQuantile are
// fractions between 0 and 1.
type gradientConfig struct {
	// minRTTInterval is the time between two measurements of the minimum
	// round-trip time (minRTT). Zero disables measuring.
	minRTTInterval time.Duration
	fixedMinRTT    time.Duration // minRTT to use if it is not measured
	minRTTSamples  int           // requests per minRTT measurement
	// minRTTIntervalJitter is the largest fraction by which minRTTInterval is
	// randomly extended, so that proxies do not all measure at the same time.
	minRTTIntervalJitter     float64
	samplingLimit            float64 // concurrency limit while measuring
	toleratedLatencyIncrease float64
	updateInterval           time.Duration
	latencyQuantile          float64 // quantile that summarizes the samples
	minConcurrencyLimit      float64
	maxConcurrencyLimit      float64
}

// A gradientController computes and enforces the concurrency limit. It has no
// background goroutine. Instead, it checks for due updates whenever a request
// starts or finishes.
type gradientController struct {
	gradientConfig

	mu               sync.Mutex
	concurrencyLimit float64
	inFlightRequests float64
	// latencies holds the samples taken since the last limit update, or during
	// the current measurement.
	latencies                    []time.Duration
	samplingStartTime            time.Time // requests started earlier are not sampled
	nextLimitUpdateAt            time.Time
	nextMinRTTMeasurement        time.Time
	measuringMinRTT              bool
	limitBeforeMinRTTMeasurement float64
	minRTT                       time.Duration // latency at minimal concurrency
	intervalsAtMin               int
}

func newGradientController(p gradientConfig, now time.Time) *gradientController {
	g := &gradientController{
		gradientConfig:    p,
		concurrencyLimit:  p.minConcurrencyLimit,
		nextLimitUpdateAt: now.Add(p.updateInterval),
		samplingStartTime: now,
		minRTT:            p.fixedMinRTT,
	}
	if p.minRTTInterval > 0 {
		g.measureMinRTT(now)
	}
	return g
}

// measureMinRTT starts measuring the upstream's minimum round-trip time
// (minRTT). It saves the current concurrency limit and lowers it to
// samplingLimit for the duration of the measurement.
func (g *gradientController) measureMinRTT(now time.Time) {
	g.measuringMinRTT = true
	g.limitBeforeMinRTTMeasurement = g.concurrencyLimit
	g.concurrencyLimit = g.samplingLimit
	g.latencies = g.latencies[:0]
	g.samplingStartTime = now
}

// tryAcquire takes a concurrency slot for a request. It returns false if the
// limit has been reached.
func (g *gradientController) tryAcquire(now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.update(now)
	if g.inFlightRequests >= math.Floor(g.concurrencyLimit) {
		return false
	}
	g.inFlightRequests++
	return true
}

// release records that a request has finished, so that it no longer counts
// against the concurrency limit. If the request got a response, its latency
// (now minus start) is added to the samples that adjust the limit.
func (g *gradientController) release(start, now time.Time, responded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlightRequests--
	if !responded || start.Before(g.samplingStartTime) {
		return
	}
	if len(g.latencies) < maxLatencySamples {
		g.latencies = append(g.latencies, now.Sub(start))
	} else {
		g.latencies[rand.IntN(maxLatencySamples)] = now.Sub(start)
	}
	if g.measuringMinRTT && len(g.latencies) >= g.minRTTSamples {
		g.minRTT = g.takeQuantile()
		g.measuringMinRTT = false
		g.concurrencyLimit = g.limitBeforeMinRTTMeasurement
		g.nextLimitUpdateAt = now.Add(g.updateInterval)
		g.nextMinRTTMeasurement = now.Add(g.minRTTInterval +
			time.Duration(rand.Float64()*g.minRTTIntervalJitter*float64(g.minRTTInterval)))
	}
	g.update(now)
}

// maxLatencySamples is the number of latency samples kept between two limit
// updates. More samples would not improve the estimate.
const maxLatencySamples = 10_000

// update starts a new measurement of the minimum round-trip time, or recomputes
// the concurrency limit, if the time for either has been reached.
func (g *gradientController) update(now time.Time) {
	switch {
	case g.measuringMinRTT:
	case g.minRTTInterval > 0 && !now.Before(g.nextMinRTTMeasurement):
		g.measureMinRTT(now)
	case !now.Before(g.nextLimitUpdateAt):
		g.nextLimitUpdateAt = now.Add(g.updateInterval)
		if len(g.latencies) > 0 {
			g.updateLimit(now, g.takeQuantile())
		}
	}
}

// takeQuantile returns the configured quantile of the collected latencies and
// discards the samples.
func (g *gradientController) takeQuantile() time.Duration {
	slices.Sort(g.latencies)
	d := g.latencies[min(int(g.latencyQuantile*float64(len(g.latencies))), len(g.latencies)-1)]
	g.latencies = g.latencies[:0]
	return max(d, time.Microsecond)
}

// updateLimit applies Envoy's gradient formula. It scales the limit by the
// ratio of minRTT to the sampled latency and adds headroom for bursts.
func (g *gradientController) updateLimit(now time.Time, latency time.Duration) {
	slope := min(max(float64(g.minRTT)*(1+g.toleratedLatencyIncrease)/float64(latency), 0.5), 2)
	limit := g.concurrencyLimit * slope
	limit = math.Floor(min(max(limit+math.Sqrt(limit), g.minConcurrencyLimit), g.maxConcurrencyLimit))
	if limit == g.minConcurrencyLimit && g.concurrencyLimit == g.minConcurrencyLimit {
		g.intervalsAtMin++
	} else {
		g.intervalsAtMin = 0
	}
	g.concurrencyLimit = limit
	// The measured minRTT may be wrong.
	if g.intervalsAtMin >= maxUpdatesAtMinConcurrency && g.minRTTInterval > 0 {
		g.intervalsAtMin = 0
		g.measureMinRTT(now)
	}
}

// maxUpdatesAtMinConcurrency is the number of consecutive updates that may
// leave the concurrency limit at its minimum. After that many, the minimum
// round-trip time is measured again.
const maxUpdatesAtMinConcurrency = 5
