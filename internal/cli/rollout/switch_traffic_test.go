package rollout

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func TestTrafficRegression(t *testing.T) {
	type routes = []routeTraffic
	cart := func(ok, denied uint64) routes { return routes{{service: "cart", ok: ok, denied: denied}} }
	failing := func(ok, failed uint64, cause failures.Cause, reason string) routes {
		return routes{{service: "cart", ok: ok, failed: failed, cause: cause, reason: reason}}
	}
	const bareLF = "request line ends with LF instead of CRLF"
	for _, c := range []struct {
		name          string
		before, after routes
		// noMetrics is the side that is an Envoy without Istio's metrics.
		noMetrics string
		draining  bool
		want      CheckResult
	}{
		{name: "healthy", before: cart(100, 0), after: cart(100, 0), want: Passed},
		{name: "idle", want: Warning},
		{name: "light traffic", before: cart(2, 0), after: cart(2, 0), want: Warning},
		{name: "less traffic", before: cart(500, 0), after: cart(50, 0), want: Warning},
		{name: "silent outage", before: cart(30000, 0), after: cart(0, 0), want: Failed},
		{name: "silent outage after a revert", before: cart(300, 0), after: cart(0, 300), noMetrics: "after", want: Failed},
		{name: "a Service falls idle", before: append(cart(90, 0), routeTraffic{service: "web", ok: 1}), after: cart(90, 0), want: Warning},
		{name: "open streams", before: routes{{service: "cart", open: 3}}, after: routes{{service: "cart", open: 3}}, want: Passed},
		{name: "streams do not return", before: routes{{service: "cart", open: 3}}, want: Warning},
		{name: "requests hang", before: routes{{service: "cart", ok: 100, open: 1}}, after: routes{{service: "cart", open: 50}}, want: Failed},
		{name: "45% denied", before: cart(1000, 0), after: cart(550, 450), want: Failed},
		{name: "3% denied", before: cart(10000, 0), after: cart(9700, 300), want: Failed},
		{name: "10% denied without metrics", before: cart(300, 0), after: cart(270, 30), noMetrics: "before", want: Failed},
		{name: "denials as before", before: cart(550, 450), after: cart(550, 450), want: Passed},
		{name: "denials as before without metrics", before: cart(550, 450), after: cart(550, 450), noMetrics: "before", want: Passed},
		{name: "denials as before after a revert", before: cart(550, 450), after: cart(550, 450), noMetrics: "after", want: Passed},
		{name: "denied client reaches the new pod first", before: cart(900, 100), after: cart(0, 100), draining: true, want: Warning},
		{name: "one of five pods denies all", before: cart(1000, 0), after: cart(0, 200), draining: true, want: Failed},
		{name: "45% bad_answer", before: cart(1000, 0), after: failing(550, 450, failures.BadAnswer, ""), want: Failed},
		{name: "drift", before: failing(95000, 5000, failures.EndpointError, ""), after: failing(93000, 7000, failures.EndpointError, ""), want: Passed},
		{name: "one refused_config", before: cart(1000, 0), after: failing(999, 1, failures.RefusedConfig, ""), want: Failed},
		{name: "one bare LF", before: cart(1000, 0), after: failing(999, 1, failures.BadRequest, bareLF), want: Failed},
		{name: "one request that Envoy rejects too", before: cart(1000, 0), after: failing(999, 1, failures.BadRequest, "HTTP/1.0"), want: Passed},
		{name: "bare LFs before an upgrade", before: failing(900, 100, failures.BadRequest, bareLF), after: failing(900, 100, failures.BadRequest, bareLF), want: Passed},
		{name: "dead host", before: failing(0, 3, failures.NameNotFound, ""), after: failing(0, 3, failures.NameNotFound, ""), want: Passed},
		{name: "dead host without metrics", before: failing(0, 90, failures.NameNotFound, ""), after: failing(0, 90, failures.NameNotFound, ""), noMetrics: "before", want: Warning},
		{name: "rejected tokens as before without metrics", before: failing(500, 500, failures.TokenRefused, ""), after: failing(500, 500, failures.TokenRefused, ""), noMetrics: "before", want: Warning},
		{name: "rejected tokens replace successes without metrics", before: cart(1000, 0), after: failing(500, 500, failures.TokenRefused, ""), noMetrics: "before", want: Failed},
		{name: "failures without a baseline", after: failing(50, 50, failures.EndpointError, ""), want: Warning},
	} {
		change := trafficChange{newSample(c.before), newSample(c.after)}
		switch c.noMetrics {
		case "before":
			change.before = withoutIstioMetrics(change.before)
		case "after":
			change.after = withoutIstioMetrics(change.after)
		}
		got := Passed
		err := change.regression(!c.draining)
		passed, doubts := change.summarize(DefaultVerifyTime)
		if err != nil {
			got = Failed
		} else if len(doubts) > 0 {
			got = Warning
		}
		if got != c.want {
			t.Errorf("%s: result = %s, want %s; error %v, passed %q, doubts %q", c.name, got, c.want, err, passed, doubts)
		}
	}
}

// generatedTraffic describes the random traffic of a waypoint.
type generatedTraffic struct {
	services   int
	rate       float64 // requests per second and Service
	errorShare float64
	// noise is how much the rate and errorShare vary between rounds, as a fraction.
	noise float64
	// bursts is the probability that a third of a round's requests fail.
	bursts float64
	// loss is the share of the first Service's requests that the switch breaks.
	loss      float64
	denies    bool // the loss consists of denials instead of errors
	noMetrics bool // for the old pods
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

func (g *generatedTraffic) round(random *rand.Rand, switched bool) sample {
	vary := func(x float64) float64 { return x * (1 + g.noise*(2*random.Float64()-1)) }
	var routes []routeTraffic
	for i := range g.services {
		requests := vary(g.rate) * DefaultVerifyTime.Seconds()
		failing, denied := vary(g.errorShare), 0.0
		if random.Float64() < g.bursts/float64(g.services) {
			failing += (1 - failing) / 3
		}
		if switched && i == 0 && g.denies {
			denied = g.loss
		} else if switched && i == 0 {
			failing += g.loss
		}
		routes = append(routes, routeTraffic{
			service: fmt.Sprint("s", i),
			ok:      poisson(random, requests*(1-failing-denied)),
			denied:  poisson(random, requests*denied),
			failed:  poisson(random, requests*failing),
			cause:   failures.EndpointError,
		})
	}
	if !switched && g.noMetrics {
		return withoutIstioMetrics(newSample(routes))
	}
	return newSample(routes)
}

// TestVerdictOnGeneratedTraffic runs the watch of a switch on random traffic, and
// logs how often it restores the previous image.
func TestVerdictOnGeneratedTraffic(t *testing.T) {
	t.Parallel()
	runs := 100
	if testing.Short() {
		runs = 2
	}
	random := rand.New(rand.NewPCG(1, 2))
	plan := newSwitchRun(t).Switch
	w := newTestWorkload(t, "a/ours", "a/ours", readyStatus)
	countRestored := func(g generatedTraffic) (restored int) {
		for range runs {
			switched := false
			r := &switchRun{
				Switch:        plan,
				SwitchOptions: SwitchOptions{Watch: DefaultVerifyTime, Log: io.Discard},
				workload:      func(context.Context) (*waypointWorkload, error) { return w, nil },
				status:        func(context.Context, bool) (*StatusReport, error) { return &StatusReport{}, nil },
				sample:        func(context.Context, bool) (sample, error) { return g.round(random, switched), nil },
			}
			testutil.NoError(t, r.readOldState(t.Context()))
			switched = true
			if _, _, err := r.watchTraffic(t.Context()); err != nil {
				restored++
			}
		}
		return restored
	}
	var broken, caught, unchanged, falseAlarms, worst int
	for _, share := range []float64{0, 0.001, 0.01, 0.05, 0.2, 0.5} {
		for _, g := range []generatedTraffic{
			{services: 1}, {services: 1, noMetrics: true}, {services: 1, noise: 0.2}, {services: 5, noise: 0.2},
		} {
			g.errorShare = share
			for _, g.rate = range []float64{0.3, 2, 10, 50, 2000} {
				for _, g.bursts = range []float64{0, 0.02} {
					n := countRestored(g)
					unchanged += runs
					falseAlarms += n
					worst = max(worst, n)
				}
			}
			g.rate = 50
			g.bursts = 0
			g.loss = 0.1
			for _, g.denies = range []bool{false, true} {
				n := countRestored(g)
				if g.errorShare*g.noise >= g.loss {
					// No watch of two minutes can always tell such a loss from the noise.
					t.Logf("%+v: restored in %d of %d runs", g, n, runs)
					continue
				}
				broken += runs
				caught += n
				if n < runs {
					t.Errorf("%+v: restored in %d of %d runs, want all", g, n, runs)
				}
			}
		}
	}
	t.Logf("a tenth lost: %d of %d restored; unchanged: %d of %d, and %d of %d for the worst traffic", caught, broken,
		falseAlarms, unchanged, worst, runs)
	if falseAlarms*100 >= unchanged {
		t.Errorf("unchanged traffic was restored in %d of %d runs, want under 1%%", falseAlarms, unchanged)
	}
}

func TestReadTallies(t *testing.T) {
	const host = `{"stats":[{"name":"cx_connect_fail","value":"1"},{"name":"cx_total","value":"5"},{"name":"rq_active","value":"1"},` +
		`{"name":"rq_error","value":"2"},{"name":"rq_success","value":"7"},{"name":"rq_timeout"}]}`
	series := func(service, labels string, n int) string {
		return fmt.Sprintf("istio_requests_total{destination_service=%q,destination_service_name=\"x\",%s} %d\n", service, labels, n)
	}
	metrics := series(cartHost, `response_code="200",grpc_response_status="",response_flags="-"`, 100) +
		series(cartHost, `response_code="200",grpc_response_status="0",response_flags="DI"`, 100) +
		series(cartHost, `response_code="200",grpc_response_status="5"`, 1) +
		series(cartHost, `response_code="200",response_flags="DI,FI"`, 2) +
		series(cartHost, `response_code="403"`, 4) + series("cart:80", `response_code="404"`, 8) +
		series(cartHost, `response_code="0"`, 16) + series(cartHost, `a="no status"`, 1000) +
		series("10.0.0.1:80", `response_code="302"`, 3)
	for _, c := range []struct {
		name, metrics string
		envoy         bool
		want          tallies
	}{
		{"Envoy without Istio's metrics", "", true, tallies{
			cartHost:         {endpoints: count{18, 4}, open: 2},
			"db" + tcpSuffix: {endpoints: count{5, 1}},
			unknownHost:      {denied: 9},
		}},
		{"Envoy", metrics, true, tallies{
			cartHost:    {clients: count{231, 31}, complete: true, endpoints: count{18, 4}, denied: 4, open: 2},
			otherHosts:  {clients: count{3, 0}, complete: true},
			unknownHost: {denied: 5},
		}},
		{"gowaypoint", metrics, false, tallies{
			cartHost:         {clients: count{231, 31}, complete: true, endpoints: count{18, 4}, denied: 2, open: 2},
			"db" + tcpSuffix: {clients: count{4, 1}, complete: true, endpoints: count{5, 1}},
		}},
		{"gowaypoint without Istio's metrics", "", false, tallies{
			cartHost: {clients: count{20, 7}, complete: true, endpoints: count{18, 4}, denied: 2, open: 2},
		}},
	} {
		responses := map[string]string{
			"clusters": `{"cluster_statuses":[{"name":"inbound-vip|80|http/v1|` + cartHost + `","host_statuses":[` + host + `,` + host + `]},
{"name":"inbound-vip|90|tcp|db","host_statuses":[` + host + `]},{"name":"outbound|80||authz","host_statuses":[` + host + `]}]}`,
			"stats/prometheus": c.metrics,
			"stats":            "http.inbound_0.0.0.0_80;.rbac.denied: 9\ntcp.rbac.denied: 50\n",
			"top": `{"routes":[{"service":"api","backend":"` + cartHost + `","requests":20,"errors":1,"denied":2},
{"service":"db","route":"tcp","requests":4,"errors":1}],"application_responses":[{"service":"` + cartHost + `","count":4}],
"failures":[{"service":"db","cause":"tls_name","count":1}]}`,
		}
		got, err := readTallies(func(path string) ([]byte, error) {
			path, _, _ = strings.Cut(path, "?")
			return []byte(responses[path]), nil
		}, &admin.TopResponse{}, c.envoy)
		testutil.NoError(t, err)
		for host, want := range c.want {
			if *got.of(host) != *want {
				t.Errorf("%s: tally of %q = %#v, want %#v", c.name, host, got[host], want)
			}
		}
	}
}

// TestToleratedReasonsExist fails if the codec rewords a reason that the rule uses.
func TestToleratedReasonsExist(t *testing.T) {
	var source strings.Builder
	for _, file := range testutil.Must(filepath.Glob("../../../waypoint/wire/h1/*.go")) {
		if !strings.HasSuffix(file, "_test.go") {
			source.Write(testutil.Must(os.ReadFile(file)))
		}
	}
	for _, reason := range toleratedByEnvoy {
		if !strings.Contains(source.String(), reason) {
			t.Errorf("package h1 has no reason with %q", reason)
		}
	}
}
