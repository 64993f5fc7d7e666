package metrics

import (
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// afterSleep returns the time that time.Now would return if the machine slept for d
// at now. Package time cannot advance only the wall clock.
func afterSleep(t *testing.T, now time.Time, d time.Duration) time.Time {
	type layout struct {
		wall      uint64
		monotonic int64
	}
	later := now.Add(d)
	(*layout)(unsafe.Pointer(&later)).monotonic -= int64(d)
	if later.Sub(now) != 0 || later.Round(0).Sub(now) != d {
		t.Fatal("the layout of time.Time has changed")
	}
	return later
}

func TestSeriesOutlastSleep(t *testing.T) {
	now := time.Now()
	m := NewMesh(MeshOptions{Now: func() time.Time { return now }})
	r := sampleHTTPTelemetryRecord()
	r.Start = now
	mustCompileStatsFilter(t, m, statsConfigWith()).ObserveHTTP(&r)
	hasSeries := func() bool {
		var b strings.Builder
		testutil.NoError(t, m.writeIstioMetrics(&b, false))
		return strings.Contains(b.String(), "istio_requests_total{")
	}
	now = afterSleep(t, now, 64*time.Hour).Add(2 * time.Minute)
	if !hasSeries() {
		t.Error("the series expired during sleep")
	}
	now = now.Add(26 * time.Hour)
	if hasSeries() {
		t.Error("the series did not expire after 26 waking hours")
	}
}
