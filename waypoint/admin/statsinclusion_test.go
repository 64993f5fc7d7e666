package admin

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// TestStatsFromIstioDocsAreExported verifies that the statistics used in
// Istio's Envoy statistics page and circuit breaking task are available.
func TestStatsFromIstioDocsAreExported(t *testing.T) {
	e := newTestEnv(t)
	const name = "inbound-vip|5000|http|helloworld.default.svc.cluster.local"
	st := &e.clusters.Get(name).Stats
	for i, c := range []*atomic.Uint64{
		&st.RequestOverflows, &st.TCPSessionOverflows, &st.RetriesTotal, &st.RetryOverflows, &st.Timeouts,
	} {
		c.Store(uint64(i + 1))
	}
	st.RequestsActive.Store(3)
	st.StreamsActive.Store(3)
	src := e.adminDataSources()
	src.StatsInclusion = bootstrap.StatsInclusionPatterns{
		Prefixes: []string{
			"cluster.inbound-vip|5000|http|helloworld.default.svc.cluster.local;.upstream_rq_pending",
			"cluster.inbound-vip|5000|http|helloworld.default.svc.cluster.local;.circuit_breakers",
		},
		Suffixes: []string{"upstream_rq_timeout"},
		Regexps:  []string{".*outlier_detection.*", ".*upstream_rq_retry.*", ".*upstream_cx_.*"},
	}
	s := New(src, Options{})
	var text strings.Builder
	testutil.NoError(t, s.dataSources.MetricsRegistry().Stats.WriteText(&text, nil))
	for _, want := range []string{"upstream_rq_pending_overflow: 1", "upstream_cx_overflow: 2", "upstream_rq_retry: 3",
		"upstream_rq_retry_overflow: 4", "upstream_rq_timeout: 5",
		"circuit_breakers.default.rq_open: 0", "circuit_breakers.default.remaining_rq: 4294967292",
		"circuit_breakers.default.rq_retry_open: 0"} {
		if !strings.Contains(text.String(), "cluster."+name+"."+want+"\n") {
			t.Errorf("output does not contain %s:\n%s", want, text.String())
		}
	}
	for _, r := range s.buildUnsupportedConfigReport().StartupSettings {
		if strings.Contains(r.Setting, "statsInclusion") {
			t.Errorf("stats inclusion is unexpectedly reported as unsupported: %+v", r)
		}
	}
}

// TestStatsInclusionPatterns verifies that cluster and HBONE listener
// statistics are exported only on request, and that patterns that match nothing
// are reported.
func TestStatsInclusionPatterns(t *testing.T) {
	e := newTestEnv(t)
	got := e.getAdminBody("/stats")
	if strings.Contains(got, "upstream_rq_total") || strings.Contains(got, "downstream_cx_active") {
		t.Errorf("GET /stats includes stats that no pattern selects:\n%s", got)
	}
	src := e.adminDataSources()
	src.StatsInclusion = bootstrap.StatsInclusionPatterns{
		Prefixes: []string{"cluster.inbound-vip|5000", "http.ingress"},
		Suffixes: []string{"downstream_cx_active"},
		Regexps:  []string{`listener\..*\.downstream_cx_total`, "upstream_cx_total", "("},
	}
	s := New(src, Options{})
	var text, prom strings.Builder
	testutil.NoError(t, s.dataSources.MetricsRegistry().Stats.WriteText(&text, nil))
	testutil.NoError(t, s.dataSources.MetricsRegistry().Stats.WritePrometheus(&prom))
	const cluster = "inbound-vip|5000|http|helloworld.default.svc.cluster.local"
	for _, want := range []string{
		"cluster." + cluster + ".upstream_rq_total: 0\n", "cluster." + cluster + ".membership_total: ",
		"listener.0.0.0.0_15008.downstream_cx_active: 3\n", "listener.0.0.0.0_15008.downstream_cx_total: 7\n",
	} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("output does not contain %q:\n%s", want, text.String())
		}
	}
	for _, want := range []string{
		"# TYPE envoy_cluster_upstream_rq_total counter\nenvoy_cluster_upstream_rq_total{cluster_name=\"" +
			cluster + "\"} 0\n",
		"envoy_listener_downstream_cx_active{listener_address=\"0.0.0.0_15008\"} 3\n",
	} {
		if !strings.Contains(prom.String(), want) {
			t.Errorf("output does not contain %q:\n%s", want, prom.String())
		}
	}
	if n := strings.Count(text.String(), "upstream_rq_total"); n != 1 {
		t.Errorf("got upstream_rq_total for %d clusters, want 1", n)
	}
	named := map[string]bool{}
	for _, r := range s.buildUnsupportedConfigReport().StartupSettings {
		named[r.Value] = true
	}
	for pattern, want := range map[string]bool{
		"http.ingress": true, "upstream_cx_total": true, "(": true,
		"cluster.inbound-vip|5000": false, "downstream_cx_active": false, `listener\..*\.downstream_cx_total`: false,
	} {
		if named[pattern] != want {
			t.Errorf("pattern %q reported = %v, want %v", pattern, named[pattern], want)
		}
	}
}
