package trafficdiff

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func TestTrafficRegression(t *testing.T) {
	type routes = []routeTraffic
	cart := func(ok, denied uint64) routes { return routes{{service: "cart", ok: ok, denied: denied}} }
	failing := func(ok, failed uint64, cause failures.Cause, reason string) routes {
		return routes{{service: "cart", ok: ok, failed: failed, cause: cause, reason: reason}}
	}
	// two returns the traffic of a busy client and another one.
	two := func(busy, ok, denied uint64) routes {
		return routes{{service: "cart", client: "shop/web", ok: busy}, {service: "cart", client: "shop/job", ok: ok, denied: denied}}
	}
	grpc := func(envoy bool, ok, denied uint64) routes {
		return routes{{service: "cart", grpc: true, envoy: envoy, ok: ok, denied: denied}}
	}
	mixed := func(envoy bool, ok, denied uint64) routes {
		return append(grpc(envoy, ok, denied), routeTraffic{service: "cart", envoy: envoy, ok: 900})
	}
	many403s := routeTraffic{service: "staff", ok: 100, denied: 5000}
	noToken := routeTraffic{service: "cart", denied: 2, status401: true}
	var idle routes
	for i := range 100 {
		idle = append(idle, routeTraffic{service: fmt.Sprint("idle", i)})
	}
	const bareLF = "request line ends with LF instead of CRLF"
	outputs := golden.NewCases(t, "")
	for _, c := range []struct {
		name                   string
		history, before, after routes
		// noMetrics is the side that is an Envoy without Istio's metrics.
		noMetrics             string
		draining, filtersDeny bool
		want                  result
	}{
		{name: "healthy", before: cart(100, 0), after: cart(100, 0), want: resultPassed},
		{name: "small client is denied", history: two(9000, 50, 0), before: two(600, 0, 0), after: two(600, 0, 2), want: resultFailed},
		{name: "small client is denied without metrics", history: two(9000, 50, 0), before: two(600, 0, 0), after: two(600, 0, 3), noMetrics: "before", want: resultDoubt},
		{name: "small client may have been denied already", history: two(9000, 500, 9), before: two(600, 0, 0), after: two(600, 0, 3), want: resultDoubt},
		{name: "small client is no longer denied", history: two(9000, 0, 5), before: two(600, 0, 0), after: two(600, 1, 0), want: resultDoubt},
		{name: "new client is denied", before: two(600, 0, 0), after: two(600, 0, 300), want: resultDoubt},
		{name: "denied client calls more often", before: two(600, 0, 10), after: two(600, 0, 300), want: resultPassed},
		{name: "nightly job", history: two(9000, 500, 0), before: two(600, 0, 0), after: two(600, 0, 0), want: resultPassed},
		{name: "busy client pauses", before: two(6000, 20, 0), after: two(0, 20, 0), want: resultDoubt},
		{name: "only the successful requests pause", before: cart(900, 100), after: cart(100, 100), want: resultDoubt},
		{name: "denials become successes", before: cart(40, 15), after: cart(55, 0), want: resultDoubt},
		{name: "half of the denials become successes", before: cart(400, 200), after: cart(500, 100), want: resultDoubt},
		{name: "denials become successes without metrics", before: cart(40, 15), after: cart(55, 0), noMetrics: "before", want: resultDoubt},
		{name: "401s succeed while 403s go on", before: append(cart(400, 200), noToken), after: cart(402, 200), want: resultDoubt},
		{name: "403s succeed while 401s go on", before: append(cart(400, 1), noToken), after: append(cart(401, 0), noToken), want: resultDoubt},
		{name: "401s succeed without metrics", before: append(cart(400, 0), noToken), after: cart(402, 0), noMetrics: "before", filtersDeny: true, want: resultDoubt},
		{name: "401s as before", before: append(cart(400, 0), noToken), after: append(cart(400, 0), noToken), filtersDeny: true, want: resultPassed},
		{name: "rare denials of a client that was idle succeed", history: two(9000, 980, 20), before: two(600, 0, 0), after: two(600, 200, 0), want: resultDoubt},
		{name: "denials ended long ago", history: cart(9000, 9000), before: cart(100, 0), after: cart(100, 0), want: resultPassed},
		{name: "old denials hide no new ones", history: cart(9000, 9000), before: cart(300, 0), after: cart(270, 30), want: resultFailed},
		{name: "denials began before the switch", history: cart(90000, 50), before: cart(50, 50), after: cart(50, 50), want: resultPassed},
		{name: "refused gRPC calls as before", before: grpc(true, 400, 100), after: grpc(false, 400, 100), want: resultPassed},
		{name: "refused gRPC calls after a revert", before: grpc(false, 400, 100), after: grpc(true, 400, 100), want: resultPassed},
		{name: "refused gRPC calls succeed", before: grpc(true, 400, 100), after: grpc(false, 500, 0), want: resultDoubt},
		{name: "more gRPC calls are refused", before: grpc(true, 400, 100), after: grpc(false, 300, 200), want: resultFailed},
		{name: "refused gRPC calls mixed with HTTP", before: append(grpc(true, 400, 100), routeTraffic{service: "cart", envoy: true, ok: 900}), after: append(grpc(false, 400, 100), cart(900, 0)...), want: resultPassed},
		{name: "gRPC mixed with HTTP", before: append(mixed(true, 400, 0), many403s), after: append(mixed(false, 430, 0), many403s), want: resultPassed},
		{name: "rare denied gRPC calls mixed with HTTP succeed", before: mixed(true, 400, 2), after: mixed(false, 402, 0), want: resultDoubt},
		{name: "denied gRPC calls succeed while 403s go on", before: append(mixed(true, 400, 100), many403s), after: append(mixed(false, 500, 0), many403s), want: resultDoubt},
		{name: "all gRPC calls mixed with HTTP are refused", before: append(grpc(true, 30, 0), routeTraffic{service: "cart", envoy: true, ok: 900}), after: append(grpc(false, 0, 30), cart(900, 0)...), want: resultFailed},
		{name: "most requests hang", before: cart(500, 0), after: routes{{service: "cart", ok: 50, open: 450}}, want: resultDoubt},
		{name: "requests lose their route", before: cart(1000, 0), after: append(cart(500, 0), failing(0, 500, failures.NoRoute, "")...), want: resultFailed},
		{name: "idle", want: resultDoubt},
		{name: "light traffic", before: cart(2, 0), after: cart(2, 0), want: resultDoubt},
		{name: "less traffic", before: cart(500, 0), after: cart(50, 0), want: resultPassed},
		{name: "silent outage", before: cart(30000, 0), after: cart(0, 0), want: resultFailed},
		{name: "silent outage after a revert", before: cart(300, 0), after: cart(0, 300), noMetrics: "after", want: resultFailed},
		{name: "a Service falls idle", before: append(cart(90, 0), routeTraffic{service: "web", ok: 60}), after: cart(90, 0), want: resultDoubt},
		{name: "open streams", before: routes{{service: "cart", open: 3}}, after: routes{{service: "cart", open: 3}}, want: resultPassed},
		{name: "streams beside few requests", before: routes{{service: "cart", ok: 1, open: 2}}, after: routes{{service: "cart", ok: 1, open: 2}}, want: resultPassed},
		{name: "streams do not return", before: routes{{service: "cart", open: 3}}, want: resultDoubt},
		{name: "requests hang", before: routes{{service: "cart", ok: 100, open: 1}}, after: routes{{service: "cart", open: 50}}, want: resultFailed},
		{name: "45% denied", before: cart(1000, 0), after: cart(550, 450), want: resultFailed},
		{name: "3% denied", before: cart(10000, 0), after: cart(9700, 300), want: resultFailed},
		{name: "10% denied without metrics", before: cart(300, 0), after: cart(270, 30), noMetrics: "before", want: resultFailed},
		{name: "denials as before", before: cart(550, 450), after: cart(550, 450), want: resultPassed},
		{name: "denials as before without metrics", before: cart(550, 450), after: cart(550, 450), noMetrics: "before", want: resultPassed},
		{name: "denials as before after a revert", before: cart(550, 450), after: cart(550, 450), noMetrics: "after", want: resultPassed},
		{name: "denied client reaches the new pod first", before: cart(900, 100), after: cart(0, 100), draining: true, want: resultDoubt},
		{name: "one of five pods denies all", before: cart(1000, 0), after: cart(0, 200), draining: true, want: resultFailed},
		{name: "45% bad_answer", before: cart(1000, 0), after: failing(550, 450, failures.BadAnswer, ""), want: resultFailed},
		{name: "drift", before: failing(95000, 5000, failures.EndpointError, ""), after: failing(93000, 7000, failures.EndpointError, ""), want: resultPassed},
		{name: "one refused_config", before: cart(1000, 0), after: failing(999, 1, failures.RefusedConfig, ""), want: resultFailed},
		{name: "one bare LF", before: cart(1000, 0), after: failing(999, 1, failures.BadRequest, bareLF), want: resultFailed},
		{name: "one request that Envoy rejects too", before: cart(1000, 0), after: failing(999, 1, failures.BadRequest, "HTTP/1.0"), want: resultPassed},
		{name: "bare LFs before an upgrade", before: failing(900, 100, failures.BadRequest, bareLF), after: failing(900, 100, failures.BadRequest, bareLF), want: resultPassed},
		{name: "dead host", before: failing(0, 10, failures.NameNotFound, ""), after: failing(0, 10, failures.NameNotFound, ""), want: resultPassed},
		{name: "dead host without metrics", before: failing(0, 90, failures.NameNotFound, ""), after: failing(0, 90, failures.NameNotFound, ""), noMetrics: "before", want: resultDoubt},
		{name: "rejected tokens as before without metrics", before: failing(500, 500, failures.TokenRefused, ""), after: failing(500, 500, failures.TokenRefused, ""), noMetrics: "before", want: resultDoubt},
		{name: "rejected tokens replace successes without metrics", before: cart(1000, 0), after: failing(500, 500, failures.TokenRefused, ""), noMetrics: "before", want: resultFailed},
		{name: "only client was denied before", history: cart(0, 1), after: cart(1, 0), want: resultDoubt},
		{name: "two earlier requests are no evidence", history: cart(1, 1), after: cart(50, 1), want: resultPassed},
		{name: "client that called once is silent", history: two(9000, 1, 0), before: two(600, 0, 0), after: two(600, 0, 0), want: resultPassed},
		{name: "client that called once in the sample is silent", before: two(600, 1, 0), after: two(600, 0, 0), want: resultPassed},
		{name: "rare Service is silent", history: routes{{service: "web", client: "shop/job", ok: 1}}, before: cart(90, 0), after: cart(90, 0), want: resultPassed},
		{name: "all clients of a Service stop", before: append(two(90, 90, 0), routeTraffic{service: "web", ok: 60}), after: routes{{service: "web", ok: 60}}, want: resultDoubt},
		{name: "one request without metrics", before: cart(1, 0), after: cart(1, 0), noMetrics: "before", want: resultDoubt},
		{name: "small client is denied beside idle Services", history: append(two(9000, 50, 0), idle...), before: two(600, 0, 0), after: two(600, 0, 2), want: resultFailed},
		{name: "healthy without metrics", before: cart(100, 0), after: cart(100, 0), noMetrics: "before", want: resultPassed},
		{name: "old 401s did not recur", history: routes{noToken}, before: cart(400, 9), after: cart(400, 9), want: resultPassed},
		{name: "one failure of a filter", before: cart(1000, 0), after: failing(999, 1, failures.FilterFailed, "trap"), want: resultFailed},
		{name: "failures without a baseline", after: failing(50, 50, failures.EndpointError, ""), want: resultDoubt},
	} {
		change := Watch{Before: newSample(c.before), after: newSample(c.after), FiltersDeny: c.filtersDeny}
		change.Before[0].earlier = newSample(c.history)[0].tallies
		switch c.noMetrics {
		case "before":
			change.Before = withoutIstioMetrics(change.Before)
		case "after":
			change.after = withoutIstioMetrics(change.after)
		}
		got := resultPassed
		err := change.regression(!c.draining)
		passed, doubts, unchecked := change.summarize()
		if err == nil && !c.draining { // otherwise the user sees no summary
			lines := formatList("passed", passed) + formatList("doubt", doubts) + formatList("not checked", unchecked)
			outputs.Add(c.name, strings.ReplaceAll(lines, ".shop.svc.cluster.local", "")+fmt.Sprintf("keeps watching: %t\n", change.isPending()))
		}
		if err != nil {
			got = resultFailed
		} else if len(doubts) > 0 {
			got = resultDoubt
		}
		if got != c.want {
			t.Errorf("%s: result = %s, want %s; error %v, passed %q, doubts %q", c.name, got, c.want, err, passed, doubts)
		}
	}
}

func TestDenialBetweenSamplesIsRecent(t *testing.T) {
	quiet := []routeTraffic{{service: "cart", ok: 100}}
	change := Watch{Before: newSample(quiet).extend(newSample(quiet)), after: newSample(quiet)}
	denial := routeTraffic{service: "cart", denied: 1}
	change.Before[0].earlier = denial.tallies()
	if _, doubts, unchecked := change.summarize(); len(doubts) != 0 || len(unchecked) != 1 {
		t.Errorf("old denial: doubted %q and did not check %q, want only the latter", doubts, unchecked)
	}
	change.Before[1].earlier = denial.tallies()
	if _, doubts, _ := change.summarize(); len(doubts) != 1 {
		t.Errorf("recent denial: doubted %q, want one doubt", doubts)
	}
}

// A fifth of the gRPC calls have an expired token, on both proxies. Istio's filter
// labels such a call as HTTP with status 200, because the call never reaches it.
func TestRefusedGRPCCallsAreNoRegression(t *testing.T) {
	read := func(envoy bool, refusedStatus string) Sample {
		const series = "istio_requests_total{destination_service=%q,response_code=\"200\",grpc_response_status=%q,response_flags=\"-\"} %d\n"
		responses := map[string]string{
			"clusters": `{"cluster_statuses":[{"name":"inbound-vip|81|http|` + cartHost +
				`","host_statuses":[{"stats":[{"name":"rq_success","value":"400"}]}]}]}`,
			"stats/prometheus": fmt.Sprintf(series+series, cartHost, "0", 400, cartHost, refusedStatus, 100),
			"top":              `{"routes":[{"service":"` + cartHost + `","requests":500,"errors":100}]}`,
		}
		ts, err := readTallies(func(path string) ([]byte, error) {
			path, _, _ = strings.Cut(path, "?")
			return []byte(responses[path]), nil
		}, &admin.TopResponse{}, envoy)
		testutil.NoError(t, err)
		return Sample{{tallies: ts, Length: roundLength}}
	}
	change := Watch{Before: read(true, ""), after: read(false, "16")}
	testutil.NoError(t, change.regression(true))
}

func formatList(label string, items []string) string {
	var b strings.Builder
	for _, item := range items {
		b.WriteString(label + ": " + item + "\n")
	}
	return b.String()
}
