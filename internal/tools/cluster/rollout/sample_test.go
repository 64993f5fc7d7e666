package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// routeTraffic is the traffic of one route during a sample. earlier is the
// number of its failures before the sample, and age that of the latest failure.
type routeTraffic struct {
	service                     string
	client                      string // as NAMESPACE/ACCOUNT
	ok, denied, failed, earlier uint64
	cause                       failures.Cause
	age                         time.Duration
}

func (r *routeTraffic) host() string { return r.service + ".shop.svc.cluster.local" }

// newSample returns the sample that a meter takes of a replica of gowaypoint with
// the given traffic.
func newSample(routes []routeTraffic) trafficdiff.Sample {
	var atStart []routeTraffic
	for _, r := range routes {
		atStart = append(atStart, routeTraffic{service: r.service, earlier: r.earlier, cause: r.cause, age: r.age})
	}
	snapshots := []map[string][]byte{adminResponses(atStart), adminResponses(routes)}

	reads := map[string]int{} // by path
	get := func(path string) ([]byte, error) {
		path, _, _ = strings.Cut(path, "?")
		body := snapshots[reads[path]][path]
		reads[path]++
		return body, nil
	}
	s := testutil.Must(new(trafficdiff.Meter).Sample(context.Background(), get, 0, false))
	s[0].Length = DefaultVerifyTime
	return s
}

// adminResponses returns the counters of a replica that has served routes, by admin path.
func adminResponses(routes []routeTraffic) map[string][]byte {
	var top admin.TopResponse
	var clusters []string
	var series []byte
	for _, r := range routes {
		r.addTo(&top)
		clusters = append(clusters, r.clusterStatus())
		series = append(series, r.istioSeries()...)
	}
	return map[string][]byte{
		"top":              testutil.Must(json.Marshal(top)),
		"clusters":         fmt.Appendf(nil, `{"cluster_statuses":[%s]}`, strings.Join(clusters, ",")),
		"stats/prometheus": series,
	}
}

func (r *routeTraffic) addTo(top *admin.TopResponse) {
	top.RouteCounts = append(top.RouteCounts, metrics.RouteCounts{
		RouteKey: metrics.RouteKey{Service: r.host()},
		Requests: r.ok + r.denied + r.failed,
		Errors:   r.failed,
		Denied:   r.denied,
	})
	if n := r.earlier + r.failed; n > 0 {
		// As in the proxy, different Services and routes share an ID.
		top.FailureCounts = append(top.FailureCounts, diagnosis.FailureCount{
			LogEntry:       diagnosis.LogEntry{Service: r.host(), Cause: r.cause},
			FailureGroupID: "1",
			Count:          n,
			LastFailureAt:  top.TakenAt.Add(-r.age),
		})
	}
}

func (r *routeTraffic) clusterStatus() string {
	var failedAtEndpoint uint64
	if r.cause >= failures.PortClosed && r.cause <= failures.EndpointError {
		failedAtEndpoint = r.failed
	}
	const format = `{"name":"inbound-vip|80|http|%s","host_statuses":[{"stats":[{"name":"rq_success","value":"%d"},{"name":"rq_error","value":"%d"}]}]}`
	return fmt.Sprintf(format, r.host(), r.ok, failedAtEndpoint)
}

func (r *routeTraffic) istioSeries() (text []byte) {
	principal := "unknown"
	if namespace, account, ok := strings.Cut(r.client, "/"); ok {
		principal = istioname.Principal{TrustDomain: "cluster.local", Namespace: namespace, ServiceAccount: account}.URI()
	}
	for status, n := range map[string]uint64{"200": r.ok, "403": r.denied, "503": r.failed} {
		text = fmt.Appendf(text, "istio_requests_total{destination_service=%q,source_principal=%q,response_code=%q} %d\n",
			r.host(), principal, status, n)
	}
	return text
}
