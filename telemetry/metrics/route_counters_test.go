package metrics

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// TestDurationBucketBoundsAreAccurate verifies that bucket bounds increase, and
// that each duration falls into a bucket whose bound is at most one eighth
// above it.
func TestDurationBucketBoundsAreAccurate(t *testing.T) {
	last := -1
	for us := uint64(0); us < 1<<38; us = us + us/50 + 1 {
		i := durationBucketIndex(us)
		bound := bucketUpperBound(i)
		if limit := us + us/8 + 1; bound < us || bound > limit {
			t.Fatalf("%d µs: upper bound of bucket %d = %d µs, want %d to %d", us, i, bound, us, limit)
		}
		if i < last {
			t.Fatalf("%d µs: bucket = %d, want at least the previous bucket, %d", us, i, last)
		}
		last = i
	}
	if i := durationBucketIndex(1 << 60); i != numDurationBuckets-1 {
		t.Errorf("durationBucketIndex(1<<60) = %d, want the last bucket", i)
	}
}

func TestPerRouteCountersRunOnlyWhileBeingRead(t *testing.T) {
	r := &Routes{}
	request := func(code int, d time.Duration, change ...func(*telemetry.Record)) {
		x := telemetry.Record{
			Protocol:        telemetry.HTTP11,
			ResponseCode:    code,
			RouteName:       "cart.0",
			Duration:        telemetry.MillisOf(d),
			Service:         &telemetry.Service{Host: "cart.shop.svc.cluster.local"},
			DownstreamLocal: netip.MustParseAddrPort("10.0.0.1:80"),
		}
		for _, c := range change {
			c(&x)
		}
		if r.On() {
			r.Observe(&x)
		}
	}
	request(200, 1) // not counted before the first Snapshot
	if got, _ := r.Snapshot(); got != nil {
		t.Errorf("first Snapshot() = %+v, want nil", got)
	}
	request(200, 100*time.Microsecond)
	request(404, 100*time.Microsecond)
	request(503, time.Millisecond)
	request(200, time.Millisecond, func(x *telemetry.Record) {
		x.GRPCStatus = telemetry.GRPC(14)
		x.GRPC = true
	})
	request(403, time.Second, func(x *telemetry.Record) { x.Authz = telemetry.Authz{Verdict: &telemetry.Verdict{}} })
	request(0, time.Second, func(x *telemetry.Record) {
		*x = telemetry.Record{
			FilterChain:     "inbound-vip|9000|tcp|db.shop.svc.cluster.local",
			DownstreamLocal: netip.MustParseAddrPort("10.0.0.1:9000"),
		}
	})
	got, since := r.Snapshot()
	if time.Since(since) > time.Minute {
		t.Errorf("Snapshot() start = %v, want within the last minute", since)
	}
	want := "[{{cart.shop.svc.cluster.local 80 cart.0 false } 5 2 1 0 0 [{103 2} {1023 2}]} {{db.shop.svc.cluster.local 9000 " +
		"tcp true } 1 0 0 0 0 [{0 1}]}]"
	if fmt.Sprint(got) != want {
		t.Errorf("Snapshot() = %v\nwant %v", got, want)
	}
	r.stopCounting()
	if r.On() {
		t.Error("On() = true without a reader, want false")
	}
	request(200, 1)
	if got, _ := r.Snapshot(); got != nil {
		t.Errorf("Snapshot() after counting stopped = %v, want nil", got)
	}
	for i := range 2 * maxCountedRoutes {
		request(200, 1, func(x *telemetry.Record) { x.RouteName = fmt.Sprint(i) })
	}
	routes, _ := r.Snapshot()
	if len(routes) != maxCountedRoutes+1 {
		t.Fatalf("Snapshot() returned %d routes, want %d", len(routes), maxCountedRoutes+1)
	}
	if routes[0].Route != "other" {
		t.Errorf(`first route = %q, want "other"`, routes[0].Route)
	}
	if routes[0].Requests != maxCountedRoutes {
		t.Errorf("requests of the first route = %d, want %d", routes[0].Requests, maxCountedRoutes)
	}
}

func TestRouteCountersAreKeyedByRequestedService(t *testing.T) {
	var r Routes
	r.Snapshot()
	defer r.stopCounting()
	record := telemetry.Record{
		FilterChain:   "inbound-vip|80|http|payments",
		Service:       &telemetry.Service{Host: "canary"},
		PeerPrincipal: "web",
		Protocol:      "HTTP/1.1",
		ResponseCode:  503,
	}
	r.Observe(&record)
	record.ResponseCode = 403
	record.Authz.Verdict = &telemetry.Verdict{Policy: "shop/deny"}
	r.Observe(&record)

	routes, _ := r.Snapshot()
	if want := (RouteKey{Service: "payments", Route: "-", Backend: "canary"}); len(routes) != 1 ||
		routes[0].RouteKey != want {
		t.Errorf("routes = %+v, want only %+v", routes, want)
	}
	want := CallerCounts{CallerKey: CallerKey{"web", "payments"}, Requests: 2, Errors: 1, Denied: 1, Policy: "shop/deny"}
	if got := r.Callers(); len(got) != 1 || got[0] != want {
		t.Errorf("callers = %+v, want only %+v", got, want)
	}
}
