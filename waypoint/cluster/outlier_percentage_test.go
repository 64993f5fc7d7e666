package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// TestHighFailurePercentageEjectsHost verifies that a host is ejected if half
// of its responses in an interval are errors, even though none are consecutive.
// It is not ejected if it had too few requests, or if too few hosts had enough
// requests.
func TestHighFailurePercentageEjectsHost(t *testing.T) {
	for _, tt := range []struct {
		name            string
		hosts, requests int
		failing         int // alternating errors of the first host
		threshold       uint32
		enforce         uint32
		want            bool
	}{
		{"half of them", 5, 50, 25, 50, 100, true},
		{"fewer", 5, 50, 24, 50, 100, false},
		{"too few requests", 5, 49, 24, 10, 100, false},
		{"too few hosts", 4, 50, 25, 50, 100, false},
		{"not enforced", 5, 50, 25, 50, 0, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := NewManager(Options{})
			defer m.Close()
			o := testOutlierConfig()
			o.FailurePercentage = &compiled.FailurePercentage{
				Threshold:   tt.threshold,
				MinRequests: 50,
				MinHosts:    5,
				Enforce:     tt.enforce,
			}
			m.Update(&compiled.Config{
				Clusters: map[string]*compiled.Cluster{
					"c": {Name: "c", Endpoints: makeEndpoints(tt.hosts), Outlier: o},
				},
			})
			c := m.Get("c")
			for i, h := range c.Hosts() {
				for k := range tt.requests {
					if i == 0 && k%2 == 1 && k/2 < tt.failing {
						h.ReportOutcome(OutcomeServerError)
					} else {
						h.ReportOutcome(OutcomeSucceeded)
					}
				}
			}
			if c.Hosts()[0].Ejected() {
				t.Errorf("%s: ejected before the interval is over", tt.name)
			}
			time.Sleep(11 * time.Second)
			for i, h := range c.Hosts() {
				if h.Ejected() != (tt.want && i == 0) {
					t.Errorf("%s: host %d: Ejected() = %v, want %v", tt.name, i, h.Ejected(), tt.want && i == 0)
				}
			}
			if s := measurePickDistribution(t, c, 200)[c.Hosts()[0].EndpointKey]; (s == 0) != tt.want {
				t.Errorf("%s: share of picks = %.2f, want zero = %v", tt.name, s, tt.want)
			}
			time.Sleep(time.Minute)
			if c.Hosts()[0].Ejected() {
				t.Errorf("%s: the host is still ejected, want it returned", tt.name)
			}
			if c.outlierCheckPending.Load() {
				t.Errorf("%s: an outlier check is pending without requests, want none", tt.name)
			}
		})
	}
}

// TestLocalOriginFailurePercentage tests outlier detection with
// split_external_local_origin_errors. It verifies that connection failures get
// their own failure percentage, separate from error responses. It also verifies
// that max_ejection_percent still applies.
func TestLocalOriginFailurePercentage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewManager(Options{})
		defer m.Close()
		o := testOutlierConfig()
		o.SplitLocalOrigin = true
		o.EnforceLocalOrigin = 0
		o.FailurePercentage = &compiled.FailurePercentage{
			Threshold:    85,
			MinRequests:  10,
			MinHosts:     4,
			EnforceLocal: 100,
		}
		m.Update(fourHostConfig(o))
		c := m.Get("c")
		for _, h := range c.Hosts() {
			for range 10 {
				h.ReportOutcome(OutcomeConnectFailed)
			}
		}
		time.Sleep(11 * time.Second)
		n := 0
		for _, h := range c.Hosts() {
			if h.Ejected() {
				n++
			}
		}
		if n != 2 {
			t.Errorf("%d of 4 are ejected, want half of them", n)
		}
	})
}
