package trafficdiff

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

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

func TestEnvoyCountersThatCannotBeRead(t *testing.T) {
	for want, getErr := range map[string]error{
		"down": errors.New("down"),
		"unexpected response to /clusters: unexpected end of JSON input": nil,
	} {
		_, err := readTallies(func(string) ([]byte, error) { return nil, getErr }, &admin.TopResponse{}, true)
		if fmt.Sprint(err) != want {
			t.Errorf("got error %v, want %s", err, want)
		}
	}
}
