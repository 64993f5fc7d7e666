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

const config = `{"gradient_controller_config":{"concurrency_limit_params":{"concurrency_update_interval":"0.1s","max_concurrency_limit":100},
	"min_rtt_calc_params":{"interval":"60s","request_count":10,"min_concurrency":4}}}`

// A service does ten requests at a time in 10 ms each, and others wait. The limit finds out, and what is above it is refused.
func TestLimitFindsWhatTheServiceCanDo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := Build(t, HTTP(metrics.NewStats()), "a", Parse(t, &adaptivev3.AdaptiveConcurrency{}, config)).(*httpFilter)
		slots := make(chan struct{}, 10)
		served, refused := 0, 0
		request := func() {
			x := New("GET", "/")
			if f.Request(x) == filter.Stop {
				if r := x.TakeReply(); r.Status != 503 || r.Details != "reached_concurrency_limit" {
					t.Errorf("%+v", r)
				}
				refused++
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
		for range 1000 { // ten seconds with 2000 requests each, of which the service can do 1000
			for range 20 {
				request()
			}
			time.Sleep(10 * time.Millisecond)
		}
		synctest.Wait()
		if f.limit.limit < 8 || f.limit.limit > 40 {
			t.Errorf("the limit is %v", f.limit.limit)
		}
		if served < 7_000 || refused < 7_000 {
			t.Errorf("%d were served, and %d refused", served, refused)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if f.limit.active != 0 {
			t.Errorf("%v are still under way", f.limit.active)
		}
	})
}

// Above nothing else than the configured limits does a quick service have one.
func TestQuickService(t *testing.T) {
	now := time.Unix(1, 0)
	g := newGradient(parameters{fixed: 10 * time.Millisecond, few: 3, least: 3, most: 50, update: time.Second, quantile: 0.5, buffer: 0.25}, now)
	for range 20 {
		if !g.enter(now) {
			t.Fatal("no room for one request")
		}
		now = now.Add(time.Second)
		g.leave(now.Add(-5*time.Millisecond), now, true)
	}
	if g.limit != 50 {
		t.Errorf("the limit is %v", g.limit)
	}
}
