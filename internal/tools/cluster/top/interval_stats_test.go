package top

import (
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// TestIntervalStatsTable verifies the table for two samples that are ten
// seconds apart.
func TestIntervalStatsTable(t *testing.T) {
	since := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
	key := func(service, route string) metrics.RouteKey {
		return metrics.RouteKey{Service: service, Port: 80, Route: route}
	}
	from := &admin.TopResponse{
		TakenAt:       since,
		CountingSince: since,
		RouteCounts: []metrics.RouteCounts{
			{
				RouteKey:  key("cart.shop", "default"),
				Requests:  100,
				Denied:    50,
				Durations: []metrics.DurationCount{{Micros: 1000, Count: 50}},
			},
			{
				RouteKey:  key("quiet.shop", "default"),
				Requests:  7,
				Durations: []metrics.DurationCount{{Micros: 1000, Count: 7}},
			},
		},
		Decisions: []admin.DecisionCount{
			{Policy: "shop/read", Action: "ALLOW", Result: "allowed", EnforcementMode: "enforced", Decisions: 57},
			{Policy: "shop/no-admin", Action: "DENY", Result: "denied", EnforcementMode: "enforced", Decisions: 3},
		},
	}
	to := &admin.TopResponse{
		NodeID:        "waypoint~10.0.0.1~waypoint-1.shop~shop.svc.cluster.local",
		TakenAt:       since.Add(10 * time.Second),
		CountingSince: since,
		RouteCounts: []metrics.RouteCounts{
			{
				RouteKey:  key("cart.shop", "default"),
				Requests:  700,
				Errors:    5,
				Denied:    150,
				Durations: []metrics.DurationCount{{Micros: 1000, Count: 545}, {Micros: 2_500_000, Count: 5}},
			},
			from.RouteCounts[1],
			{RouteKey: key("pay.shop", "pay.0"), Requests: 2, Denied: 2},
		},
		Decisions: []admin.DecisionCount{
			{Policy: "none", Action: "ALLOW", Result: "denied", EnforcementMode: "dry_run", Decisions: 4},
			{Policy: "shop/read", Action: "ALLOW", Result: "allowed", EnforcementMode: "enforced", Decisions: 557},
			{Policy: "shop/no-admin", Action: "DENY", Result: "denied", EnforcementMode: "enforced", Decisions: 105},
		},
	}
	s := NewIntervalStats(from, to)
	const want = `waypoint-1.shop  12:00:10  requests 60/s  errors 1.0 %  denied 10/s

  REQ/S  ERRORS  DENIED/S      P50      P99  ROUTE
     60   1.0 %        10  1.00 ms  1.00 ms  cart.shop:80 default
    0.2     0 %       0.2        -        -  pay.shop:80 pay.0

  DECISIONS/S  SINCE START  POLICY
           10          105  denied by DENY shop/no-admin
          0.4            4  denied: no ALLOW policy matched (dry run)
           50          557  allowed by ALLOW shop/read
`
	if got := s.Table(20); got != want {
		t.Errorf("Table(20) =\n%s\nwant:\n%v", got, want)
	}
	const short = `waypoint-1.shop  12:00:10  requests 60/s  errors 1.0 %  denied 10/s

  REQ/S  ERRORS  DENIED/S      P50      P99  ROUTE
     60   1.0 %        10  1.00 ms  1.00 ms  cart.shop:80 default
                                             … and 1 more

  DECISIONS/S  SINCE START  POLICY
           10          105  denied by DENY shop/no-admin
                            … and 2 more
`
	if got := s.Table(1); got != short {
		t.Errorf("Table(1) =\n%s\nwant:\n%v", got, short)
	}
	if len(s.Routes) != 2 {
		t.Fatalf("Routes = %+v, want two", s.Routes)
	}
	first := s.Routes[0]
	if first.Requests != 600 {
		t.Errorf("first route: Requests = %v, want 600", first.Requests)
	}
	if first.ErrorRatio != 0.01 {
		t.Errorf("first route: ErrorRatio = %v, want 0.01", first.ErrorRatio)
	}
	if first.P50LatencyMillis != 1 {
		t.Errorf("first route: P50LatencyMillis = %v, want 1", first.P50LatencyMillis)
	}
	if first.P99LatencyMillis != 1 {
		t.Errorf("first route: P99LatencyMillis = %v, want 1", first.P99LatencyMillis)
	}
}

// TestTableListsCurrentFailuresFirst verifies that failure causes that occurred
// in the window are listed before older ones.
func TestTableListsCurrentFailuresFirst(t *testing.T) {
	at := time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
	of := func(cause failures.Cause, cluster, reason string, n uint64) diagnosis.FailureCount {
		return diagnosis.FailureCount{
			LogEntry:      diagnosis.LogEntry{Cause: cause, Cluster: cluster, Service: "a.shop", Reason: reason},
			Count:         n,
			LastFailureAt: at,
		}
	}
	from := &admin.TopResponse{
		TakenAt: at,
		FailureCounts: []diagnosis.FailureCount{
			of(failures.NoRoute, "", "no rule is for the request's path", 7),
			of(failures.NoEndpoints, "a", "Service a.shop has no endpoint", 2),
		},
	}
	to := &admin.TopResponse{
		TakenAt: at.Add(10 * time.Second),
		FailureCounts: []diagnosis.FailureCount{
			from.FailureCounts[0], of(failures.NoEndpoints, "a", "Service a.shop has no endpoint", 52),
		},
	}
	s := NewIntervalStats(from, to)
	const want = `
  FAILURES/S  SINCE START  LAST SEEN  SERVICE  CAUSE
         5.0           52    10s ago   a.shop  no_endpoints: Service a.shop has no endpoint
           0            7    10s ago   a.shop  no_route: no rule is for the request's path
`
	if got := s.Table(20); !strings.HasSuffix(got, want) {
		t.Errorf("Table(20) =\n%s\nwant:\n%v", got, want)
	}
}

func TestConnectionTable(t *testing.T) {
	sample := func(seconds int64, scale uint64) *admin.TopResponse {
		counts := func(client string, open uint64) metrics.ConnectionCounts {
			key := metrics.CallerKey{Caller: "spiffe://cluster.local/ns/shop/sa/" + client, Service: "db.shop.svc.cluster.local"}
			return metrics.ConnectionCounts{
				ConnectionKey: metrics.ConnectionKey{CallerKey: key, Port: 5432},
				Open:          open, New: 2 * open * scale, Received: 100 * open * scale, Sent: 3000 * open * scale,
			}
		}
		return &admin.TopResponse{
			TakenAt:     time.Unix(seconds, 0),
			Connections: []metrics.ConnectionCounts{counts("cron", 1), counts("gone", 0), counts("web", 3)},
			RouteCounts: []metrics.RouteCounts{{RouteKey: metrics.RouteKey{Route: "tcp", TCP: true}, Requests: scale}},
		}
	}
	s := NewIntervalStats(sample(0, 1), sample(2, 2))
	got := strings.Join(strings.Fields(s.Table(10)), " ")
	const want = "requests 0/s errors - denied 0/s TCP open 4 OPEN NEW/S IN/S OUT/S DENIED/S FAILED/S TCP " +
		"4 4.0 200 B 6.0 kB 0 0 db.shop:5432 from all clients " +
		"3 3.0 150 B 4.5 kB 0 0 db.shop:5432 from shop/web " +
		"1 1.0 50 B 1.5 kB 0 0 db.shop:5432 from shop/cron DECISIONS/S"
	if !strings.Contains(got, want) {
		t.Errorf("got\n%s\nwant it to contain\n%s", got, want)
	}
}
