package adaptiveconcurrency

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// parameters of the gradient. Shares are between 0 and 1.
type gradientConfig struct {
	minRTTInterval   time.Duration // between two measurements of how quick the service can be; 0: never
	fixedMinRTT      time.Duration // that time, if it is not measured
	minRTTSamples    int           // of a measurement
	jitter           float64       // by which every differs, so that proxies do not measure at once
	probeConcurrency float64       // requests at a time while it is measured
	latencyBuffer    float64       // by how much requests may take longer
	updateInterval   time.Duration // between two changes of the limit
	quantile         float64       // of the samples that counts
	minLimit         float64
	maxLimit         float64
}

// gradient is the limit. Nothing runs in the background: whoever comes or goes looks at the clock.
type gradientController struct {
	gradientConfig

	mu              sync.Mutex
	limit           float64
	inFlight        float64
	latencies       []time.Duration // samples since the last change, or of the measurement
	sampleStart     time.Time       // requests from before do not count
	nextUpdate      time.Time       // change of the limit
	nextMeasurement time.Time       // when the next measurement begins
	measuring       bool
	savedLimit      float64       // the limit before the measurement
	minRTT          time.Duration // how long a request takes when there are few
	updatesAtMin    int           // how often the limit has been the least, one time after the other
}

func newGradientController(p gradientConfig, now time.Time) *gradientController {
	g := &gradientController{
		gradientConfig: p, limit: p.minLimit, nextUpdate: now.Add(p.updateInterval), sampleStart: now,
		minRTT: p.fixedMinRTT,
	}
	if p.minRTTInterval > 0 {
		g.startMeasurement(now)
	}
	return g
}

// begin begins a measurement.
func (g *gradientController) startMeasurement(now time.Time) {
	g.measuring, g.savedLimit, g.limit, g.latencies, g.sampleStart = true, g.limit, g.probeConcurrency,
		g.latencies[:0], now
}

// enter tells whether there is room for another request.
func (g *gradientController) tryAcquire(now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.advance(now)
	if g.inFlight >= math.Floor(g.limit) {
		return false
	}
	g.inFlight++
	return true
}

// leave ends a request. answered: how long it took tells something.
func (g *gradientController) release(start, now time.Time, responded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlight--
	if !responded || start.Before(g.sampleStart) {
		return
	}
	if len(g.latencies) < maxSamples {
		g.latencies = append(g.latencies, now.Sub(start))
	} else {
		g.latencies[rand.IntN(maxSamples)] = now.Sub(start)
	}
	if g.measuring && len(g.latencies) >= g.minRTTSamples {
		g.minRTT = g.drainQuantile()
		g.measuring, g.limit, g.nextUpdate = false, g.savedLimit, now.Add(g.updateInterval)
		g.nextMeasurement = now.Add(g.minRTTInterval + time.Duration(rand.Float64()*g.jitter*float64(g.minRTTInterval)))
	}
	g.advance(now)
}

// maxSamples is how many samples are kept between two changes: more say nothing new.
const maxSamples = 10_000

// turn changes the limit if it is time for that, or begins a measurement.
func (g *gradientController) advance(now time.Time) {
	switch {
	case g.measuring:
	case g.minRTTInterval > 0 && !now.Before(g.nextMeasurement):
		g.startMeasurement(now)
	case !now.Before(g.nextUpdate):
		g.nextUpdate = now.Add(g.updateInterval)
		if len(g.latencies) > 0 {
			g.updateLimit(now, g.drainQuantile())
		}
	}
}

// sample is what requests took since the last time, by the quantile.
func (g *gradientController) drainQuantile() time.Duration {
	slices.Sort(g.latencies)
	d := g.latencies[min(int(g.quantile*float64(len(g.latencies))), len(g.latencies)-1)]
	g.latencies = g.latencies[:0]
	return max(d, time.Microsecond)
}

// change is Envoy's formula: the limit follows how much longer requests take than they could, and has some room for bursts.
func (g *gradientController) updateLimit(now time.Time, latency time.Duration) {
	slope := min(max(float64(g.minRTT)*(1+g.latencyBuffer)/float64(latency), 0.5), 2)
	limit := g.limit * slope
	limit = math.Floor(min(max(limit+math.Sqrt(limit), g.minLimit), g.maxLimit))
	if limit == g.minLimit && g.limit == g.minLimit {
		g.updatesAtMin++
	} else {
		g.updatesAtMin = 0
	}
	g.limit = limit
	if g.updatesAtMin >= maxUpdatesAtMin && g.minRTTInterval > 0 { // the measurement may have been wrong
		g.updatesAtMin = 0
		g.startMeasurement(now)
	}
}

// stuck is how often the limit is the least before the service is measured again.
const maxUpdatesAtMin = 5
