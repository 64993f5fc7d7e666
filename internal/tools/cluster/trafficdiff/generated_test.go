package trafficdiff

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// generatedTraffic describes the random traffic of a waypoint.
type generatedTraffic struct {
	services   int
	rate       float64 // requests per second and Service, from the main client
	errorShare float64
	// noise is how much the rate and errorShare vary between rounds, as a fraction.
	noise float64
	// bursts is the probability that a third of a round's requests fail.
	bursts    float64
	noMetrics bool // for the old pods
	// with adds a trait, such as another client of the first Service.
	with string
	// fault is what the switch breaks.
	fault string
}

func poisson(random *rand.Rand, mean float64) (n uint64) {
	if mean > 200 {
		return uint64(max(math.Round(mean+math.Sqrt(mean)*random.NormFloat64()), 0))
	}
	for sum := random.ExpFloat64(); sum < mean; sum += random.ExpFloat64() {
		n++
	}
	return n
}

// sample returns the traffic of a round, or with round -1, of the hour before.
func (g generatedTraffic) sample(random *rand.Rand, round int, switched bool) Sample {
	seconds := roundLength.Seconds()
	if round < 0 {
		seconds = 3600
		g.noise = 0
		g.bursts = 0
	}
	if !switched {
		g.fault = ""
	}
	when := func(condition bool, x float64) float64 {
		if condition {
			return x
		}
		return 0
	}
	vary := func(x float64) float64 { return x * (1 + g.noise*(2*random.Float64()-1)) }
	var routes []routeTraffic
	add := func(service int, client string, rate, failing, denied float64) {
		routes = append(routes, routeTraffic{
			service: fmt.Sprint("s", service),
			client:  client,
			ok:      poisson(random, seconds*rate*(1-failing-denied)),
			denied:  poisson(random, seconds*rate*denied),
			failed:  poisson(random, seconds*rate*min(failing, 1-denied)),
			cause:   failures.EndpointError,
			grpc:    g.with == "refused gRPC calls",
			envoy:   !switched,
		})
	}
	for i := range g.services {
		failing := vary(g.errorShare)
		failing += when(random.Float64() < g.bursts/float64(g.services), (1-failing)/3)
		failing += when(round < 0 && g.with == "old errors", 0.2)
		failing -= when(round < 0 && g.with == "errors that began recently", 0.95*failing)
		failing += when(i == 0 && g.fault == "a tenth fails", 0.1)
		denied := when(i == 0 && g.fault == "a tenth is denied", 0.1)
		denied += when(round < 0 && g.with == "old denials", 0.2)
		denied += when(g.with == "refused gRPC calls" && g.fault != "denials succeed", 0.2*(1-2*g.errorShare)+0.02)
		add(i, "shop/main", vary(g.rate), failing, denied)
	}
	switch g.with {
	case "small clients":
		add(0, "shop/small", 0.5, g.errorShare, when(g.fault == "a small client is denied", 1))
		add(0, "shop/stranger", 0.5, 0, when(g.fault != "denials succeed", 1))
		add(0, "shop/nightly", when(round < 0, 1), 0, 0)
	case "rare denials", "rare 401s beside 403s":
		add(0, "shop/main", 0.2, 0, when(g.fault != "rare denials succeed", 1))
		if g.with == "rare 401s beside 403s" {
			routes[len(routes)-1].status401 = true
			add(0, "shop/main", g.rate/20, 0, 1)
		}
	case "gRPC mixed with HTTP", "rare denials of gRPC mixed with HTTP":
		add(0, "shop/main", vary(g.rate), g.errorShare, 0)
		add(0, "shop/main", 0.2, 0, when(g.with != "gRPC mixed with HTTP" && g.fault != "rare denials succeed", 1))
		routes[1].grpc = true
		routes[2].grpc = true
	case "a few old denials":
		add(0, "shop/main", when(round < 0, 0.02), 0, 1)
	case "pauses":
		add(0, "shop/worker", when(round%20 < 5, 20), 0, 0)
		add(1, "shop/worker", when(round%20 < 5, 20), 0, 0)
	}
	if !switched && g.noMetrics {
		return withoutIstioMetrics(newSample(routes))
	}
	return newSample(routes)
}

// TestVerdictOnGeneratedTraffic runs the watch of a switch on random traffic, and
// logs how often its verdict is wrong.
func TestVerdictOnGeneratedTraffic(t *testing.T) {
	t.Parallel()
	runs := 20
	if testing.Short() {
		runs = 2
	}
	random := rand.New(rand.NewPCG(1, 2))
	type verdicts struct{ runs, restored, doubted int }
	totals := map[string]verdicts{}
	run := func(g generatedTraffic, groups ...string) (v verdicts) {
		for range runs {
			switched := false
			round := random.IntN(20)
			history := g.sample(random, -1, false)[0].tallies
			next := func() Round {
				s := g.sample(random, round, switched)
				s[0].earlier = history
				history = nil
				round++
				return Round{Sample: s, IsComplete: switched}
			}

			w := &Watch{Log: io.Discard}
			w.SampleBefore(next)
			switched = true
			summary, err := w.Run(time.Minute, func() (Round, error) { return next(), nil })
			if err != nil {
				v.restored++
			} else if len(summary.Doubts) > 0 {
				v.doubted++
			}
		}
		for _, group := range groups {
			sum := totals[group]
			totals[group] = verdicts{sum.runs + runs, sum.restored + v.restored, sum.doubted + v.doubted}
		}
		return v
	}
	for _, share := range []float64{0, 0.001, 0.01, 0.05, 0.2, 0.5} {
		for _, g := range []generatedTraffic{
			{services: 1}, {services: 1, noMetrics: true}, {services: 1, noise: 0.2}, {services: 5, noise: 0.2},
			{services: 1, with: "small clients"}, {services: 1, with: "pauses"}, {services: 1, with: "refused gRPC calls"},
			{services: 1, with: "old errors"}, {services: 1, with: "old denials"}, {services: 1, with: "errors that began recently"},
			{services: 1, with: "a few old denials"}, {services: 1, with: "rare 401s beside 403s"},
			{services: 1, with: "rare denials"}, {services: 1, with: "rare denials", noMetrics: true},
		} {
			g.errorShare = share
			for _, g.rate = range []float64{0.3, 2, 10, 50, 2000} {
				for _, g.bursts = range []float64{0, 0.02} {
					run(g, "healthy", "healthy, with "+cmp.Or(g.with, "one client"))
				}
			}
			g.rate = 50
			g.bursts = 0
			for _, g.fault = range []string{"a tenth fails", "a tenth is denied"} {
				if g.errorShare*g.noise >= targetLoss {
					// No watch of two minutes can always tell such a loss from the noise.
					run(g, "a tenth is lost in as much noise")
				} else if v := run(g, g.fault); v.restored < runs {
					t.Errorf("%+v: restored in %d of %d runs, want all", g, v.restored, runs)
				}
			}
			if g.with == "small clients" {
				g.fault = "a small client is denied"
				// A small client that often fails may do so throughout the baseline. The
				// switch is then not verified.
				if v := run(g, g.fault); v.restored+v.doubted < runs || (share < 0.2 && v.restored < runs) {
					t.Errorf("%+v: of %d runs, %d restored and %d not verified", g, runs, v.restored, v.doubted)
				}
			}
			if rare := strings.HasPrefix(g.with, "rare "); rare || g.with == "small clients" || g.with == "refused gRPC calls" {
				g.fault = "denials succeed"
				if rare {
					g.fault = "rare denials succeed"
				}
				if v := run(g, g.fault); v.restored+v.doubted < runs {
					t.Errorf("%+v: verified in %d of %d runs, want none", g, runs-v.restored-v.doubted, runs)
				}
			}
		}
	}
	for _, with := range []string{"gRPC mixed with HTTP", "rare denials of gRPC mixed with HTTP"} {
		g := generatedTraffic{services: 1, noise: 0.2, with: with}
		for _, g.errorShare = range []float64{0, 0.05} {
			for _, g.rate = range []float64{2, 50, 2000} {
				g.fault = ""
				run(g, "healthy", "healthy, with "+with)
				g.fault = "rare denials succeed"
				if !strings.HasPrefix(with, "rare ") {
					continue
				}
				if v := run(g, g.fault); v.restored+v.doubted < runs {
					t.Errorf("%+v: verified in %d of %d runs, want none", g, runs-v.restored-v.doubted, runs)
				}
			}
		}
	}
	for _, group := range slices.Sorted(maps.Keys(totals)) {
		t.Logf("%s: %+v", group, totals[group])
	}
	if v := totals["a small client is denied"]; v.restored*10 < v.runs*9 {
		t.Errorf("switches that deny a small client: %+v, want at least 90%% restored", v)
	}
	if v := totals["healthy"]; v.restored*100 >= v.runs || v.doubted*10 >= v.runs {
		t.Errorf("healthy switches: %+v, want under 1%% restored and under 10%% not verified", v)
	}
}
