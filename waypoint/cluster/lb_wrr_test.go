package cluster

import (
	"encoding/base64"
	"testing"
	"testing/synctest"
	"time"

	orcav3 "github.com/cncf/xds/go/xds/data/orca/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

func makeHeaders(pairs ...string) *header.Fields {
	f := &header.Fields{}
	for i := 0; i < len(pairs); i += 2 {
		f.Append(pairs[i], pairs[i+1])
	}
	return f
}

// TestLoadReportFormats verifies the weight that results from each format of
// load report. A weight of 0 means that the report is ignored.
func TestLoadReportFormats(t *testing.T) {
	raw, err := proto.Marshal(&orcav3.OrcaLoadReport{CpuUtilization: 0.5, RpsFractional: 100})
	testutil.NoError(t, err)
	binary := base64.RawStdEncoding.EncodeToString(raw)
	cfg := &compiled.LoadReportConfig{ErrorPenalty: 2, Metrics: []string{"named_metrics.queue", "mem_utilization"}}
	for _, c := range []struct {
		name, value string
		want        uint32
	}{
		{"endpoint-load-metrics-bin", binary, 200},
		{"endpoint-load-metrics-bin", base64.StdEncoding.EncodeToString(raw), 200},
		{"endpoint-load-metrics-bin", "!", 0},
		{"endpoint-load-metrics-bin", "", 0},
		{"endpoint-load-metrics", "BIN " + binary, 200},
		{"endpoint-load-metrics", `JSON {"cpu_utilization": 0.5, "rps_fractional": 100, "new": 1}`, 200},
		{"endpoint-load-metrics", `JSON {`, 0},
		{"endpoint-load-metrics", "TEXT cpu_utilization=0.5, rps_fractional=100", 200},
		// 0.5 + 2 × 25/100.
		{"endpoint-load-metrics", "TEXT cpu_utilization:0.5,rps_fractional:100,eps:25", 100},
		{"endpoint-load-metrics", "TEXT cpu_utilization=0.5,application_utilization=0.8,rps_fractional=100", 125},
		{
			"endpoint-load-metrics",
			"TEXT application_utilization=0.8,named_metrics.queue=0.1,mem_utilization=0.4,rps_fractional=100", 250,
		},
		{"endpoint-load-metrics", "TEXT cpu_utilization=0.9,rps_fractional=0.1", 1},
		{"endpoint-load-metrics", "TEXT cpu_utilization=0.5", 0}, // no rate
		{"endpoint-load-metrics", "TEXT rps_fractional=100", 0},  // no utilization
		{"endpoint-load-metrics", "TEXT cpu_utilization=0.5,rps_fractional=100,cpu_utilization=0.5", 0},
		{"endpoint-load-metrics", "TEXT cpu_utilization=NaN,rps_fractional=100", 0},
		{"endpoint-load-metrics", "TEXT cpu_utilization=-1,rps_fractional=100", 0},
		{"endpoint-load-metrics", "TEXT cpu_utilization=0.5,rps_fractional=100,disk=1", 0},
		{"endpoint-load-metrics", "cpu_utilization=0.5,rps_fractional=100", 0},
	} {
		_, cluster := newSingleCluster(t, &compiled.Cluster{
			Endpoints: makeEndpoints(1),
			LB:        compiled.LBConfig{Policy: compiled.ClientSideWRR, LoadReports: cfg},
		})
		h := cluster.Hosts()[0]
		if !h.RecordLoadReport(makeHeaders(c.name, c.value)) {
			t.Errorf("RecordLoadReport(%s: %s) = false, want true", c.name, c.value)
		}
		if got := h.loadReportWeight.weight.Load(); got != c.want {
			t.Errorf("%s: %s: weight %d, want %d", c.name, c.value, got, c.want)
		}
	}
}

// TestPicksFollowLoadReports verifies that hosts get equal shares during the
// blackout period, shares by load afterward, and equal shares again when the
// reports expire. A host without reports gets the median weight.
func TestPicksFollowLoadReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewManager(Options{})
		defer m.Close()
		m.Update(&compiled.Config{
			Clusters: map[string]*compiled.Cluster{"c": {
				Name:      "c",
				Endpoints: makeEndpoints(4),
				LB: compiled.LBConfig{
					Policy: compiled.ClientSideWRR,
					LoadReports: &compiled.LoadReportConfig{
						Blackout:   10 * time.Second,
						Expiration: 3 * time.Minute,
						Update:     time.Second,
					},
				},
			}},
		})
		c := m.Get("c")
		shares := func(when string, want ...float64) {
			t.Helper()
			got := measurePickDistribution(t, c, 20000)
			for i, h := range c.Hosts() {
				if s := got[h.EndpointKey]; s < want[i]-0.002 || s > want[i]+0.002 {
					t.Errorf("%s: host %d gets %.4f, want %.4f", when, i, s, want[i])
				}
			}
		}
		reports := func() {
			// Weights 1000, 500, 250, and no report.
			for i, report := range []string{"0.1", "0.2", "0.4"} {
				c.Hosts()[i].RecordLoadReport(makeHeaders("endpoint-load-metrics",
					"TEXT rps_fractional=100,cpu_utilization="+report))
			}
		}
		shares("at first", 0.25, 0.25, 0.25, 0.25)
		reports()
		time.Sleep(5 * time.Second)
		shares("too early", 0.25, 0.25, 0.25, 0.25)
		time.Sleep(6 * time.Second)
		shares("by load", 1000/2250.0, 500/2250.0, 250/2250.0, 500/2250.0)
		time.Sleep(3 * time.Minute)
		shares("too old", 0.25, 0.25, 0.25, 0.25)
		reports()
		time.Sleep(2 * time.Second)
		shares("again too early", 0.25, 0.25, 0.25, 0.25)
	})
}

// TestLoadBasedPicksAreSpreadEvenly verifies that no host waits unnecessarily
// long between picks when one of five hosts has twice the weight of the others.
func TestLoadBasedPicksAreSpreadEvenly(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: makeEndpoints(5),
		LB: compiled.LBConfig{
			Policy:      compiled.ClientSideWRR,
			LoadReports: &compiled.LoadReportConfig{Expiration: time.Hour, Update: time.Hour},
		},
	})
	for i, report := range []string{"0.1", "0.2", "0.2", "0.2", "0.2"} {
		c.Hosts()[i].RecordLoadReport(makeHeaders("endpoint-load-metrics",
			"TEXT rps_fractional=100,cpu_utilization="+report))
	}
	last := map[*Host]int{}
	for i := range 6000 {
		h, err := c.PickHost(&PickContext{})
		testutil.NoError(t, err)
		if before, ok := last[h]; ok && i-before > 9 {
			t.Fatalf("pick %d: %s was skipped for %d picks, want at most 9", i, h.EndpointKey, i-before)
		}
		last[h] = i
	}
	if n := testing.AllocsPerRun(1000, func() { _, _ = c.PickHost(&PickContext{}) }); n > 0 {
		t.Errorf("got %v allocations per pick, want 0", n)
	}
}

func TestLoadReportsIgnoredByOtherPolicies(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: makeEndpoints(1)})
	if c.Hosts()[0].RecordLoadReport(makeHeaders("endpoint-load-metrics",
		"TEXT rps_fractional=100,cpu_utilization=1")) {
		t.Error("RecordLoadReport() under a policy without weights = true, want false")
	}
}
