package adaptiveconcurrency

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	adaptivev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/adaptive_concurrency/v3"
)

const filterConfig = `{"gradient_controller_config":{"concurrency_limit_params":{"concurrency_update_interval":"0.1s","max_concurrency_limit":100},
	"min_rtt_calc_params":{"interval":"60s","request_count":10,"min_concurrency":4}}}`

// TestLimitConvergesToServiceCapacity simulates a service that handles ten
// concurrent requests in 10 ms each and queues the rest. It verifies that the
// limit settles near that capacity and that excess requests are rejected.
func TestLimitConvergesToServiceCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := MustCompile(t, NewHTTPCompiler(metrics.NewStats()), "a",
			ParseJSON(t, &adaptivev3.AdaptiveConcurrency{}, filterConfig)).(*httpFilter)
		slots := make(chan struct{}, 10)
		served, rejected := 0, 0
		request := func() {
			x := New("GET", "/")
			if f.Request(x) == filter.Stop {
				if r := x.TakeReply(); r.Status != 503 || r.Details != "reached_concurrency_limit" {
					t.Errorf("reply = %+v, want 503 with reached_concurrency_limit", r)
				}
				rejected++
				return
			}
			served++
			go func() {
				slots <- struct{}{}
				time.Sleep(10 * time.Millisecond)
				<-slots
				x.Record.ResponseCode = 200
				f.Finish(x)
			}()
			synctest.Wait()
		}
		// The loop offers 2,000 requests per second for ten seconds. The
		// service can handle 1,000 per second.
		for range 1000 {
			for range 20 {
				request()
			}
			time.Sleep(10 * time.Millisecond)
		}
		synctest.Wait()
		if f.controller.concurrencyLimit < 8 || f.controller.concurrencyLimit > 40 {
			t.Errorf("concurrency limit = %v, want 8 to 40", f.controller.concurrencyLimit)
		}
		if served < 7_000 || rejected < 7_000 {
			t.Errorf("served %d and rejected %d requests, want at least 7000 of each", served, rejected)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if f.controller.inFlightRequests != 0 {
			t.Errorf("%v requests are in flight, want 0", f.controller.inFlightRequests)
		}
	})
}

// TestFastServiceReachesMaxLimit verifies that the concurrency limit keeps
// growing while latency stays low, until it reaches the configured maximum.
func TestFastServiceReachesMaxLimit(t *testing.T) {
	now := time.Unix(1, 0)
	g := newGradientController(gradientConfig{
		fixedMinRTT:              10 * time.Millisecond,
		samplingLimit:            3,
		minConcurrencyLimit:      3,
		maxConcurrencyLimit:      50,
		updateInterval:           time.Second,
		latencyQuantile:          0.5,
		toleratedLatencyIncrease: 0.25,
	}, now)
	for range 20 {
		if !g.tryAcquire(now) {
			t.Fatal("tryAcquire() for one request = false, want true")
		}
		now = now.Add(time.Second)
		g.release(now.Add(-5*time.Millisecond), now, true)
	}
	if g.concurrencyLimit != 50 {
		t.Errorf("concurrency limit = %v, want 50", g.concurrencyLimit)
	}
}
