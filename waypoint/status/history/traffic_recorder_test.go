package history

import (
	"fmt"
	"math"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

const cartFilterChainName = "inbound-vip|80|http|cart"

func newRequestRecord(chain string, status int, duration time.Duration) *telemetry.Record {
	return &telemetry.Record{
		FilterChain:  chain,
		Protocol:     "HTTP/1.1",
		ResponseCode: status,
		Duration:     telemetry.MillisOf(duration),
	}
}

func TestRecorderAggregatesRequestsPerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var re Recorder
		defer re.Close()
		var handle CachedServiceCounters
		for range 98 {
			re.Observe(&handle, newRequestRecord(cartFilterChainName, 200, time.Millisecond))
		}
		re.Observe(&handle, newRequestRecord(cartFilterChainName, 503, 100*time.Millisecond))
		re.Observe(&handle, newRequestRecord(cartFilterChainName, 200, time.Minute))
		denied := newRequestRecord(cartFilterChainName, 403, time.Hour)
		denied.Authz.Verdict = &telemetry.Verdict{}
		re.Observe(&handle, denied)
		// TCP.
		re.Observe(&handle,
			&telemetry.Record{FilterChain: cartFilterChainName, Duration: telemetry.MillisOf(time.Hour)})
		time.Sleep(SampleInterval + time.Second)
		re.RecordConfigChange("inbound-vip|80|http/v2|cart")
		re.RecordConfigChange(cartFilterChainName)
		changed := time.Now()
		time.Sleep(SampleInterval)
		re.RecordConfigChange("inbound-vip|80|http|catalog")

		report := re.Report([]string{"cart", "catalog"})
		want := map[string]Series{"cart": {
			Points:            []TrafficSample{{Requests: 102, Errors: 1, Denied: 1, P99LatencyMicros: 114_687}, {}},
			ConfigChangeTimes: []time.Time{changed},
		}}
		if !reflect.DeepEqual(report.Services, want) || len(report.ConfigChangeTimes) != 2 {
			t.Errorf("got %+v, want %+v and 2 changes", report, want)
		}
	})
}

func TestChangeBeforeFirstRequestBelongsToItsService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var re Recorder
		defer re.Close()
		re.RecordConfigChange("inbound-vip|80|http|catalog")
		time.Sleep(PointsPerSeries * SampleInterval)
		re.RecordConfigChange(cartFilterChainName)
		want := []time.Time{time.Now()}
		re.Observe(new(CachedServiceCounters), newRequestRecord(cartFilterChainName, 200, 0))
		if got := re.Report([]string{"cart"}).Services["cart"].ConfigChangeTimes; !reflect.DeepEqual(got, want) {
			t.Errorf("changes = %v, want %v", got, want)
		}
		if n := len(re.changeTimesByHost); n != 1 {
			t.Errorf("the changes of %d Services are kept, want only the recent one", n)
		}
	})
}

func TestIdleServicesAreDroppedAndCanReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var re Recorder
		defer re.Close()
		var handle CachedServiceCounters
		for range 2 * PointsPerSeries {
			re.Observe(&handle, newRequestRecord(cartFilterChainName, 200, 0))
			time.Sleep(SampleInterval)
			synctest.Wait()
		}
		if n := len(re.Report([]string{"cart"}).Services["cart"].Points); n != PointsPerSeries {
			t.Errorf("%d points, want %d", n, PointsPerSeries)
		}
		time.Sleep((PointsPerSeries + 1) * SampleInterval)
		if len(re.Report([]string{"cart"}).Services) > 0 {
			t.Fatal("an idle Service was kept")
		}
		re.Observe(&handle, newRequestRecord(cartFilterChainName, 200, 0))
		time.Sleep(SampleInterval + time.Second)
		if got := re.Report([]string{"cart"}).Services["cart"].Points; len(got) != 1 || got[0].Requests != 1 {
			t.Errorf("points = %+v, want one with one request", got)
		}
	})
}

func TestNumberOfServicesIsLimited(t *testing.T) {
	var re Recorder
	defer re.Close()
	for i := range maxServices + 100 {
		re.Observe(&CachedServiceCounters{}, newRequestRecord(fmt.Sprint("inbound-vip|80|http|s", i), 200, 0))
	}
	re.mu.Lock()
	defer re.mu.Unlock()
	if len(re.services) > maxServices+1 {
		t.Errorf("%d Services, want at most %d", len(re.services), maxServices+1)
	}
}

func TestObserveDoesNotAllocate(t *testing.T) {
	var re Recorder
	defer re.Close()
	handle, r := &CachedServiceCounters{}, newRequestRecord(cartFilterChainName, 200, time.Millisecond)
	if n := testing.AllocsPerRun(100, func() { re.Observe(handle, r) }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func TestLatencyBucketErrorIsAtMost25Percent(t *testing.T) {
	for micros := uint64(0); micros <= math.MaxUint32; micros += micros/9 + 1 {
		bound := uint64(bucketUpperBound(latencyBucketOf(uint32(micros))))
		if bound < micros || bound > micros+micros/4 {
			t.Fatalf("the bound for %d µs is %d, want at most 25%% above the value", micros, bound)
		}
	}
	last := latencyBucketOf(math.MaxUint32)
	if last != numLatencyBuckets-1 || bucketUpperBound(last) != math.MaxUint32 {
		t.Errorf("the last bucket is %d, with the bound %d, want %v and MaxUint32",
			last, bucketUpperBound(last), numLatencyBuckets-1)
	}
}

func TestMergeReportsAlignsSeriesByNewestSample(t *testing.T) {
	at := time.Unix(1000, 0)
	got := MergeReports([]TrafficReport{
		{
			EndTime: at,
			Services: map[string]Series{
				"cart": {[]TrafficSample{{Requests: 2, P99LatencyMicros: 9}}, []time.Time{at}},
			},
		},
		{
			EndTime: at.Add(time.Second),
			Services: map[string]Series{
				"cart": {
					[]TrafficSample{{Requests: 1}, {Requests: 3, Errors: 1, P99LatencyMicros: 5}},
					[]time.Time{at.Add(time.Millisecond)},
				},
			},
		},
	})
	want := Series{[]TrafficSample{{Requests: 1}, {Requests: 5, Errors: 1, P99LatencyMicros: 9}}, []time.Time{at}}
	if !reflect.DeepEqual(got.Services["cart"], want) || !got.EndTime.Equal(at.Add(time.Second)) {
		t.Errorf("merged report = %+v, want the series %+v", got, want)
	}
}
