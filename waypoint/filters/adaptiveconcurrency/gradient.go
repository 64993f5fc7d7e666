package adaptiveconcurrency

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// parameters of the gradient. Shares are between 0 and 1.
type parameters struct {
	every    time.Duration // between two measurements of how quick the service can be; 0: never
	fixed    time.Duration // that time, if it is not measured
	samples  int           // of a measurement
	jitter   float64       // by which every differs, so that proxies do not measure at once
	few      float64       // requests at a time while it is measured
	buffer   float64       // by how much requests may take longer
	update   time.Duration // between two changes of the limit
	quantile float64       // of the samples that counts
	least    float64
	most     float64
}

// gradient is the limit. Nothing runs in the background: whoever comes or goes looks at the clock.
type gradient struct {
	parameters

	mu        sync.Mutex
	limit     float64
	active    float64
	took      []time.Duration // samples since the last change, or of the measurement
	since     time.Time       // requests from before do not count
	next      time.Time       // change of the limit
	measure   time.Time       // when the next measurement begins
	measuring bool
	before    float64       // the limit before the measurement
	quick     time.Duration // how long a request takes when there are few
	atLeast   int           // how often the limit has been the least, one time after the other
}

func newGradient(p parameters, now time.Time) *gradient {
	g := &gradient{parameters: p, limit: p.least, next: now.Add(p.update), since: now, quick: p.fixed}
	if p.every > 0 {
		g.begin(now)
	}
	return g
}

// begin begins a measurement.
func (g *gradient) begin(now time.Time) {
	g.measuring, g.before, g.limit, g.took, g.since = true, g.limit, g.few, g.took[:0], now
}

// enter tells whether there is room for another request.
func (g *gradient) enter(now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.turn(now)
	if g.active >= math.Floor(g.limit) {
		return false
	}
	g.active++
	return true
}

// leave ends a request. answered: how long it took tells something.
func (g *gradient) leave(began, now time.Time, answered bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.active--
	if !answered || began.Before(g.since) {
		return
	}
	if len(g.took) < maxSamples {
		g.took = append(g.took, now.Sub(began))
	} else {
		g.took[rand.IntN(maxSamples)] = now.Sub(began)
	}
	if g.measuring && len(g.took) >= g.samples {
		g.quick = g.sample()
		g.measuring, g.limit, g.next = false, g.before, now.Add(g.update)
		g.measure = now.Add(g.every + time.Duration(rand.Float64()*g.jitter*float64(g.every)))
	}
	g.turn(now)
}

// maxSamples is how many samples are kept between two changes: more say nothing new.
const maxSamples = 10_000

// turn changes the limit if it is time for that, or begins a measurement.
func (g *gradient) turn(now time.Time) {
	switch {
	case g.measuring:
	case g.every > 0 && !now.Before(g.measure):
		g.begin(now)
	case !now.Before(g.next):
		g.next = now.Add(g.update)
		if len(g.took) > 0 {
			g.change(now, g.sample())
		}
	}
}

// sample is what requests took since the last time, by the quantile.
func (g *gradient) sample() time.Duration {
	slices.Sort(g.took)
	d := g.took[min(int(g.quantile*float64(len(g.took))), len(g.took)-1)]
	g.took = g.took[:0]
	return max(d, time.Microsecond)
}

// change is Envoy's formula: the limit follows how much longer requests take than they could, and has some room for bursts.
func (g *gradient) change(now time.Time, took time.Duration) {
	slope := min(max(float64(g.quick)*(1+g.buffer)/float64(took), 0.5), 2)
	limit := g.limit * slope
	limit = math.Floor(min(max(limit+math.Sqrt(limit), g.least), g.most))
	if limit == g.least && g.limit == g.least {
		g.atLeast++
	} else {
		g.atLeast = 0
	}
	g.limit = limit
	if g.atLeast >= stuck && g.every > 0 { // the measurement may have been wrong
		g.atLeast = 0
		g.begin(now)
	}
}

// stuck is how often the limit is the least before the service is measured again.
const stuck = 5
