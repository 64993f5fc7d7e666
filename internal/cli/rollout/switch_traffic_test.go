package rollout

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// regression returns the first reason to undo the change.
func (t *trafficChange) regression(complete bool) error {
	for _, f := range t.findings(complete) {
		if f.result == Failed {
			return errors.New(f.text)
		}
	}
	return t.newFailure()
}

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
		want                  CheckResult
	}{
		{name: "healthy", before: cart(100, 0), after: cart(100, 0), want: Passed},
		{name: "small client is denied", history: two(9000, 50, 0), before: two(600, 0, 0), after: two(600, 0, 2), want: Failed},
		{name: "small client is denied without metrics", history: two(9000, 50, 0), before: two(600, 0, 0), after: two(600, 0, 3), noMetrics: "before", want: Warning},
		{name: "small client may have been denied already", history: two(9000, 500, 9), before: two(600, 0, 0), after: two(600, 0, 3), want: Warning},
		{name: "small client is no longer denied", history: two(9000, 0, 5), before: two(600, 0, 0), after: two(600, 1, 0), want: Warning},
		{name: "new client is denied", before: two(600, 0, 0), after: two(600, 0, 300), want: Warning},
		{name: "denied client calls more often", before: two(600, 0, 10), after: two(600, 0, 300), want: Passed},
		{name: "nightly job", history: two(9000, 500, 0), before: two(600, 0, 0), after: two(600, 0, 0), want: Passed},
		{name: "busy client pauses", before: two(6000, 20, 0), after: two(0, 20, 0), want: Warning},
		{name: "only the successful requests pause", before: cart(900, 100), after: cart(100, 100), want: Warning},
		{name: "denials become successes", before: cart(40, 15), after: cart(55, 0), want: Warning},
		{name: "half of the denials become successes", before: cart(400, 200), after: cart(500, 100), want: Warning},
		{name: "denials become successes without metrics", before: cart(40, 15), after: cart(55, 0), noMetrics: "before", want: Warning},
		{name: "401s succeed while 403s go on", before: append(cart(400, 200), noToken), after: cart(402, 200), want: Warning},
		{name: "403s succeed while 401s go on", before: append(cart(400, 1), noToken), after: append(cart(401, 0), noToken), want: Warning},
		{name: "401s succeed without metrics", before: append(cart(400, 0), noToken), after: cart(402, 0), noMetrics: "before", filtersDeny: true, want: Warning},
		{name: "401s as before", before: append(cart(400, 0), noToken), after: append(cart(400, 0), noToken), filtersDeny: true, want: Passed},
		{name: "rare denials of a client that was idle succeed", history: two(9000, 980, 20), before: two(600, 0, 0), after: two(600, 200, 0), want: Warning},
		{name: "denials ended long ago", history: cart(9000, 9000), before: cart(100, 0), after: cart(100, 0), want: Passed},
		{name: "old denials hide no new ones", history: cart(9000, 9000), before: cart(300, 0), after: cart(270, 30), want: Failed},
		{name: "denials began before the switch", history: cart(90000, 50), before: cart(50, 50), after: cart(50, 50), want: Passed},
		{name: "refused gRPC calls as before", before: grpc(true, 400, 100), after: grpc(false, 400, 100), want: Passed},
		{name: "refused gRPC calls after a revert", before: grpc(false, 400, 100), after: grpc(true, 400, 100), want: Passed},
		{name: "refused gRPC calls succeed", before: grpc(true, 400, 100), after: grpc(false, 500, 0), want: Warning},
		{name: "more gRPC calls are refused", before: grpc(true, 400, 100), after: grpc(false, 300, 200), want: Failed},
		{name: "refused gRPC calls mixed with HTTP", before: append(grpc(true, 400, 100), routeTraffic{service: "cart", envoy: true, ok: 900}), after: append(grpc(false, 400, 100), cart(900, 0)...), want: Passed},
		{name: "gRPC mixed with HTTP", before: append(mixed(true, 400, 0), many403s), after: append(mixed(false, 430, 0), many403s), want: Passed},
		{name: "rare denied gRPC calls mixed with HTTP succeed", before: mixed(true, 400, 2), after: mixed(false, 402, 0), want: Warning},
		{name: "denied gRPC calls succeed while 403s go on", before: append(mixed(true, 400, 100), many403s), after: append(mixed(false, 500, 0), many403s), want: Warning},
		{name: "all gRPC calls mixed with HTTP are refused", before: append(grpc(true, 30, 0), routeTraffic{service: "cart", envoy: true, ok: 900}), after: append(grpc(false, 0, 30), cart(900, 0)...), want: Failed},
		{name: "most requests hang", before: cart(500, 0), after: routes{{service: "cart", ok: 50, open: 450}}, want: Warning},
		{name: "requests lose their route", before: cart(1000, 0), after: append(cart(500, 0), failing(0, 500, failures.NoRoute, "")...), want: Failed},
		{name: "idle", want: Warning},
		{name: "light traffic", before: cart(2, 0), after: cart(2, 0), want: Warning},
		{name: "less traffic", before: cart(500, 0), after: cart(50, 0), want: Passed},
		{name: "silent outage", before: cart(30000, 0), after: cart(0, 0), want: Failed},
		{name: "silent outage after a revert", before: cart(300, 0), after: cart(0, 300), noMetrics: "after", want: Failed},
		{name: "a Service falls idle", before: append(cart(90, 0), routeTraffic{service: "web", ok: 60}), after: cart(90, 0), want: Warning},
		{name: "open streams", before: routes{{service: "cart", open: 3}}, after: routes{{service: "cart", open: 3}}, want: Passed},
		{name: "streams beside few requests", before: routes{{service: "cart", ok: 1, open: 2}}, after: routes{{service: "cart", ok: 1, open: 2}}, want: Passed},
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
		{name: "dead host", before: failing(0, 10, failures.NameNotFound, ""), after: failing(0, 10, failures.NameNotFound, ""), want: Passed},
		{name: "dead host without metrics", before: failing(0, 90, failures.NameNotFound, ""), after: failing(0, 90, failures.NameNotFound, ""), noMetrics: "before", want: Warning},
		{name: "rejected tokens as before without metrics", before: failing(500, 500, failures.TokenRefused, ""), after: failing(500, 500, failures.TokenRefused, ""), noMetrics: "before", want: Warning},
		{name: "rejected tokens replace successes without metrics", before: cart(1000, 0), after: failing(500, 500, failures.TokenRefused, ""), noMetrics: "before", want: Failed},
		{name: "only client was denied before", history: cart(0, 1), after: cart(1, 0), want: Warning},
		{name: "two earlier requests are no evidence", history: cart(1, 1), after: cart(50, 1), want: Passed},
		{name: "client that called once is silent", history: two(9000, 1, 0), before: two(600, 0, 0), after: two(600, 0, 0), want: Passed},
		{name: "client that called once in the sample is silent", before: two(600, 1, 0), after: two(600, 0, 0), want: Passed},
		{name: "rare Service is silent", history: routes{{service: "web", client: "shop/job", ok: 1}}, before: cart(90, 0), after: cart(90, 0), want: Passed},
		{name: "all clients of a Service stop", before: append(two(90, 90, 0), routeTraffic{service: "web", ok: 60}), after: routes{{service: "web", ok: 60}}, want: Warning},
		{name: "one request without metrics", before: cart(1, 0), after: cart(1, 0), noMetrics: "before", want: Warning},
		{name: "small client is denied beside idle Services", history: append(two(9000, 50, 0), idle...), before: two(600, 0, 0), after: two(600, 0, 2), want: Failed},
		{name: "healthy without metrics", before: cart(100, 0), after: cart(100, 0), noMetrics: "before", want: Passed},
		{name: "old 401s did not recur", history: routes{noToken}, before: cart(400, 9), after: cart(400, 9), want: Passed},
		{name: "one failure of a filter", before: cart(1000, 0), after: failing(999, 1, failures.FilterFailed, "trap"), want: Failed},
		{name: "failures without a baseline", after: failing(50, 50, failures.EndpointError, ""), want: Warning},
	} {
		change := trafficChange{before: newSample(c.before), after: newSample(c.after), filtersDeny: c.filtersDeny}
		change.before[0].earlier = newSample(c.history)[0].tallies
		switch c.noMetrics {
		case "before":
			change.before = withoutIstioMetrics(change.before)
		case "after":
			change.after = withoutIstioMetrics(change.after)
		}
		got := Passed
		err := change.regression(!c.draining)
		passed, doubts, unchecked := change.summarize()
		if err == nil && !c.draining { // otherwise the user sees no summary
			lines := formatList("passed", passed) + formatList("doubt", doubts) + formatList("not checked", unchecked)
			outputs.Add(c.name, strings.ReplaceAll(lines, ".shop.svc.cluster.local", "")+fmt.Sprintf("keeps watching: %t\n", change.isPending()))
		}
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
		series(cartHost, `response_code="403",source_principal="spiffe://td/ns/a/sa/b"`, 4) + series("unknown", `response_code="404"`, 8) +
		series(cartHost, `response_code="0"`, 16) + series(cartHost, `a="no status"`, 1000) +
		series("10.0.0.1:80", `response_code="302"`, 3)
	for _, c := range []struct {
		name, metrics string
		envoy         bool
		want          tallies
	}{
		{"Envoy without Istio's metrics", "", true, tallies{
			{host: cartHost}:              {endpoints: count{18, 4, 0}, open: 2},
			{host: "db", tcp: true}:       {endpoints: count{5, 1, 0}},
			{kind: atPolicies}:            {endpoints: count{27, 9, 9}},
			{kind: atPolicies, tcp: true}: {endpoints: count{55, 50, 50}},
		}},
		{"Envoy", metrics, true, tallies{
			{host: cartHost}: {
				clients:   count{223, 23, 4},
				complete:  true,
				grpc:      count{101, 1, 0},
				ambiguous: count{total: 100},
				endpoints: count{18, 4, 0},
				open:      2,
			},
			{host: cartHost, client: "a/b"}: {clients: count{4, 4, 4}, complete: true},
			{kind: toOthers}:                {clients: count{11, 8, 0}, complete: true},
		}},
		{"gowaypoint", metrics, false, tallies{
			{host: cartHost}: {
				clients:   count{223, 23, 4},
				complete:  true,
				grpc:      count{101, 1, 0},
				endpoints: count{18, 4, 0},
				denied:    2,
				open:      2,
			},
			{host: "db", tcp: true}: {clients: count{4, 1, 0}, complete: true, endpoints: count{5, 1, 0}},
			{kind: atPolicies}:      {endpoints: count{20, 2, 2}, complete: true},
			{host: "api"}:           {complete: true}, // the metric has its requests without a route
			{kind: toOthers}:        {clients: count{11, 8, 0}, complete: true},
		}},
		{"gowaypoint without Istio's metrics", "", false, tallies{
			{host: cartHost}: {clients: count{20, 7, 2}, complete: true, endpoints: count{18, 4, 0}, denied: 2, open: 2},
		}},
	} {
		responses := map[string]string{
			"clusters": `{"cluster_statuses":[{"name":"inbound-vip|80|http/v1|` + cartHost + `","host_statuses":[` + host + `,` + host + `]},
{"name":"inbound-vip|80|http|api"},{"name":"inbound-vip|90|tcp|db","host_statuses":[` + host + `]},{"name":"outbound|80||authz","host_statuses":[` + host + `]}]}`,
			"stats/prometheus": c.metrics,
			"stats":            "http.inbound_0.0.0.0_80;.rbac.denied: 9\ntcp.rbac.denied: 50\n",
			"top": `{"routes":[{"service":"api","backend":"` + cartHost + `","requests":20,"errors":1,"denied":2},
{"service":"api","requests":8,"errors":8},{"service":"db","route":"tcp","requests":4,"errors":1}],"application_responses":[{"service":"` + cartHost + `","count":4}],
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

func TestFiltersThatCanDeny(t *testing.T) {
	for name, want := range map[string]bool{
		"jwt_authn": true, "ext_authz": true, "lua": true, "wasm": true, "rbac": false, "cors": false, "fault": false,
	} {
		if got := denyingFilterPattern().MatchString("envoy.extensions.filters.http." + name + ".v3.Config"); got != want {
			t.Errorf("filter %s: can deny = %t, want %t", name, got, want)
		}
	}
}

func TestDenialBetweenSamplesIsRecent(t *testing.T) {
	quiet := []routeTraffic{{service: "cart", ok: 100}}
	change := trafficChange{before: newSample(quiet).extend(newSample(quiet)), after: newSample(quiet)}
	denial := routeTraffic{service: "cart", denied: 1}
	change.before[0].earlier = denial.tallies()
	if _, doubts, unchecked := change.summarize(); len(doubts) != 0 || len(unchecked) != 1 {
		t.Errorf("old denial: doubted %q and did not check %q, want only the latter", doubts, unchecked)
	}
	change.before[1].earlier = denial.tallies()
	if _, doubts, _ := change.summarize(); len(doubts) != 1 {
		t.Errorf("recent denial: doubted %q, want one doubt", doubts)
	}
}

func TestTokenFailuresCountAsDenials(t *testing.T) {
	want := tally{clients: count{9, 3, 3}, complete: true, status401: 3}
	fromMetrics, fromTop := tallies{{host: cartHost}: {}}, tallies{{host: cartHost}: {}}
	series := `istio_requests_total{destination_service="` + cartHost + `",response_code="%d"} %d` + "\n"
	fromMetrics.addIstioMetrics(fmt.Sprintf(series+series, 200, 6, 401, 3), false)
	var top admin.TopResponse
	testutil.NoError(t, json.Unmarshal([]byte(`{"routes":[{"service":"`+cartHost+`","requests":9,"errors":3}],
"failures":[{"service":"`+cartHost+`","status":401,"count":3}]}`), &top))
	fromTop.addTop(&top)
	for source, ts := range map[string]tallies{"Istio's metrics": fromMetrics, "/top": fromTop} {
		if got := *ts.of(flowID{host: cartHost}); got != want {
			t.Errorf("%s: got %#v, want %#v", source, got, want)
		}
	}
}
