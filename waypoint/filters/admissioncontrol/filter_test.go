package admissioncontrol

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	admissionv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/admission_control/v3"
)

func buildFilter(t *testing.T, config string) *httpFilter {
	c := ParseJSON(t, &admissionv3.AdmissionControl{}, `{"success_criteria":{}}`)
	proto.Merge(c, ParseJSON(t, &admissionv3.AdmissionControl{}, config))
	return MustCompile(t, NewHTTPCompiler(metrics.NewStats()), "a", c).(*httpFilter)
}

// TestRejectionProbability verifies that the rejection probability follows
// Envoy's formula for various success rates.
func TestRejectionProbability(t *testing.T) {
	for _, c := range []struct {
		config              string
		requests, successes float64
		want                float64
	}{
		{`{}`, 0, 0, 0},
		{`{}`, 100, 100, 0},
		{`{}`, 100, 95, 0},
		{`{}`, 99, 47.5, 0.49},
		{`{}`, 100, 0, 0.8},
		{`{"max_rejection_probability":{"default_value":{"value":100}}}`, 99, 0, 0.99},
		{`{"sr_threshold":{"default_value":{"value":50}}}`, 99, 24.5, 0.5},
		{`{"aggression":{"default_value":2}}`, 99, 70.3, 0.5},
		{`{"rps_threshold":{"default_value":11}}`, 100, 0, 0},
		{`{"rps_threshold":{"default_value":10}}`, 100, 0, 0.8},
	} {
		f := buildFilter(t, c.config)
		if got := f.rejectionProbability(c.requests, c.successes, 10); math.Abs(got-c.want) > 0.01 {
			t.Errorf("%s, %v of %v: %v, want %v", c.config, c.successes, c.requests, got, c.want)
		}
	}
}

// TestRejectsUntilFailuresExpire verifies that some requests to a failing
// service are rejected, and that rejections stop when the failures leave the
// sampling window.
func TestRejectsUntilFailuresExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := buildFilter(t, `{"sampling_window":"10s"}`)
		countRejected := func(status int) (n int) {
			for range 1000 {
				x := New("GET", "/")
				if f.Request(x) == filter.Stop {
					n++
					continue
				}
				x.Record.ResponseCode = status
				f.Finish(x)
			}
			return n
		}
		if n := countRejected(200); n != 0 {
			t.Errorf("rejected %d requests to a healthy service, want 0", n)
		}
		time.Sleep(11 * time.Second)
		if n := countRejected(503); n < 500 || n > 900 {
			t.Errorf("rejected %d requests to a failing service, want 500 to 900", n)
		}
		time.Sleep(11 * time.Second)
		if n := countRejected(404); n != 0 {
			t.Errorf("rejected %d requests after the failures expired, want 0", n)
		}
	})
}
