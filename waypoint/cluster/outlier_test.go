package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

func testOutlierConfig() *compiled.OutlierDetection {
	return &compiled.OutlierDetection{
		Consecutive5xx:                3,
		EnforceConsecutive5xx:         100,
		ConsecutiveGatewayFailure:     2,
		ConsecutiveLocalOriginFailure: 2,
		EnforceLocalOrigin:            100,
		Interval:                      10 * time.Second,
		BaseEjectionTime:              30 * time.Second,
		MaxEjectionTime:               70 * time.Second,
		MaxEjectionPercent:            50,
	}
}

// withFourHostCluster calls f with a cluster of four hosts that has the outlier
// detection o, on a fake clock.
func withFourHostCluster(t *testing.T, o *compiled.OutlierDetection, f func(m *Manager, c *Cluster)) {
	t.Helper()
	synctest.Test(t, func(*testing.T) {
		m := NewManager(Options{})
		defer m.Close()
		m.Update(fourHostConfig(o))
		f(m, m.Get("c"))
	})
}

func fourHostConfig(o *compiled.OutlierDetection) *compiled.Config {
	return &compiled.Config{
		Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Endpoints: makeEndpoints(4), Outlier: o}},
	}
}

func reportOutcomes(h *Host, outcomes ...OutlierDetectionResult) {
	for _, o := range outcomes {
		h.ReportOutcome(o)
	}
}

func TestConsecutiveFailuresEject(t *testing.T) {
	split, gateway := testOutlierConfig(), testOutlierConfig()
	split.SplitLocalOrigin = true
	gateway.EnforceGatewayFailure = 100
	gateway.EnforceConsecutive5xx = 0
	for _, tt := range []struct {
		name     string
		cfg      *compiled.OutlierDetection
		outcomes []OutlierDetectionResult
		want     bool
	}{
		{
			"three in a row", testOutlierConfig(),
			[]OutlierDetectionResult{OutcomeServerError, OutcomeGatewayError, OutcomeServerError}, true,
		},
		{
			"two, and a good one, and two", testOutlierConfig(),
			[]OutlierDetectionResult{
				OutcomeServerError, OutcomeServerError, OutcomeSucceeded, OutcomeServerError, OutcomeServerError,
			}, false,
		},
		{
			"failures to connect are 503", testOutlierConfig(),
			[]OutlierDetectionResult{OutcomeConnectFailed, OutcomeTimedOut, OutcomeServerError}, true,
		},
		{
			"a connection is no answer", testOutlierConfig(),
			[]OutlierDetectionResult{
				OutcomeServerError, OutcomeConnected, OutcomeServerError, OutcomeConnected, OutcomeServerError,
			}, true,
		},
		{
			"a session is one", testOutlierConfig(),
			[]OutlierDetectionResult{
				OutcomeConnectFailed, OutcomeConnectFailed, OutcomeTCPSessionConnected, OutcomeConnectFailed,
			}, false,
		},
		{"gateway errors alone", gateway, []OutlierDetectionResult{OutcomeGatewayError, OutcomeTimedOut}, true},
		{
			"gateway errors, interrupted", gateway,
			[]OutlierDetectionResult{
				OutcomeGatewayError, OutcomeServerError, OutcomeGatewayError, OutcomeServerError, OutcomeServerError,
			}, false,
		},
		{
			"not enforced", gateway,
			[]OutlierDetectionResult{OutcomeServerError, OutcomeServerError, OutcomeServerError, OutcomeServerError},
			false,
		},
		{
			"split: local failures", split,
			[]OutlierDetectionResult{OutcomeConnectFailed, OutcomeSucceeded, OutcomeTimedOut}, true,
		},
		{
			"split: a connection in between", split,
			[]OutlierDetectionResult{OutcomeConnectFailed, OutcomeConnected, OutcomeTimedOut}, false,
		},
		{
			"split: two local, two of the endpoint", split,
			[]OutlierDetectionResult{OutcomeConnectFailed, OutcomeServerError, OutcomeServerError}, false,
		},
		{
			"none configured", nil,
			[]OutlierDetectionResult{OutcomeServerError, OutcomeServerError, OutcomeServerError, OutcomeServerError},
			false,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFourHostCluster(t, tt.cfg, func(_ *Manager, c *Cluster) {
				h := c.Hosts()[0]
				reportOutcomes(h, tt.outcomes...)
				if h.Ejected() != tt.want {
					t.Errorf("Ejected() = %v, want %v", h.Ejected(), tt.want)
				}
				if s := measurePickDistribution(t, c, 200)[h.EndpointKey]; (s == 0) != tt.want {
					t.Errorf("share of picks = %.2f, want zero = %v", s, tt.want)
				}
			})
		})
	}
}

// TestOnlyConfiguredStatusesCountAsErrors verifies that only the listed
// statuses count as errors if the configuration lists any.
func TestOnlyConfiguredStatusesCountAsErrors(t *testing.T) {
	o := testOutlierConfig()
	o.ErrorStatuses = []int{404, 429}
	withFourHostCluster(t, o, func(_ *Manager, c *Cluster) {
		bad, good := c.Hosts()[0], c.Hosts()[1]
		for range 3 {
			bad.ReportResponse(429)
			good.ReportResponse(503)
		}
		if !bad.Ejected() || good.Ejected() {
			t.Errorf("ejected after 429 = %v and after 503 = %v, want true and false", bad.Ejected(), good.Ejected())
		}
	})
}

func TestOutlierOutcomeForStatus(t *testing.T) {
	for status, want := range map[int]OutlierDetectionResult{200: OutcomeSucceeded, 404: OutcomeSucceeded,
		499: OutcomeSucceeded, 600: OutcomeSucceeded, 500: OutcomeServerError,
		501: OutcomeServerError,
		502: OutcomeGatewayError, 503: OutcomeGatewayError, 504: OutcomeGatewayError, 599: OutcomeServerError} {
		if got := OutcomeForStatus(status); got != want {
			t.Errorf("OutcomeForStatus(%d) = %d, want %v", status, got, want)
		}
	}
}

// TestEjectionTimeGrows verifies that each ejection lasts longer than the
// previous one, up to the maximum, and that intervals without an ejection
// reduce the duration again.
func TestEjectionTimeGrows(t *testing.T) {
	withFourHostCluster(t, testOutlierConfig(), func(_ *Manager, c *Cluster) {
		h := c.Hosts()[0]
		ejectedFor := func() time.Duration {
			reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
			start := time.Now()
			for h.Ejected() {
				time.Sleep(time.Second)
			}
			return time.Since(start)
		}
		for i, want := range []time.Duration{30 * time.Second, 60 * time.Second, 70 * time.Second, 70 * time.Second} {
			// Hosts return at the next interval.
			if got := ejectedFor(); got < want || got > want+11*time.Second {
				t.Errorf("ejection %d lasts %v, want %v", i+1, got, want)
			}
		}
		time.Sleep(time.Minute)
		if got := ejectedFor(); got > 41*time.Second {
			t.Errorf("ejection time after a healthy minute = %v, want at most 41s", got)
		}
	})
}

func TestMaxEjectionPercent(t *testing.T) {
	withFourHostCluster(t, testOutlierConfig(), func(_ *Manager, c *Cluster) {
		n := 0
		for _, h := range c.Hosts() {
			reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
			if h.Ejected() {
				n++
			}
		}
		if n != 2 {
			t.Errorf("ejected %d of four hosts, want 2", n)
		}
		if got := c.Stats.Ejections.Load(); got != 2 {
			t.Errorf("Stats.Ejections = %v, want 2", got)
		}
		if got := c.Stats.EjectionsOverflow.Load(); got != 2 {
			t.Errorf("Stats.EjectionsOverflow = %v, want 2", got)
		}
	})
}

// TestEjectionSurvivesPush verifies that a push keeps ejections and failure
// counts, and that removing outlier detection returns all hosts to service.
func TestEjectionSurvivesPush(t *testing.T) {
	withFourHostCluster(t, testOutlierConfig(), func(m *Manager, c *Cluster) {
		h, other := c.Hosts()[0], c.Hosts()[1]
		reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
		reportOutcomes(other, OutcomeServerError, OutcomeServerError)
		m.Update(fourHostConfig(testOutlierConfig()))
		if got := c.Hosts()[0]; got != h {
			t.Errorf("after the update: Hosts()[0] = %v, want %v", got, h)
		}
		if !h.Ejected() {
			t.Error("after the update: Ejected() = false, want true")
		}
		if got := measurePickDistribution(t, c, 200)[h.EndpointKey]; got != 0 {
			t.Errorf("after the update: measurePickDistribution(t, c, 200)[h.EndpointKey] = %v, want 0", got)
		}
		reportOutcomes(other, OutcomeServerError)
		if !other.Ejected() {
			t.Error("the push reset the failure count, want the host ejected")
		}
		m.Update(fourHostConfig(nil))
		if h.Ejected() || measurePickDistribution(t, c, 200)[h.EndpointKey] == 0 {
			t.Error("the host is ejected without outlier detection, want it in use")
		}
		time.Sleep(time.Hour) // let the pending timer fire
	})
}
