package metrics

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// recordsForEachClientAndService returns one record for each combination of a
// client and a service.
func recordsForEachClientAndService(clients, services int) []telemetry.Record {
	out := make([]telemetry.Record, 0, clients*services)
	peers := make([]*telemetry.Peer, clients)
	for i := range peers {
		name := fmt.Sprintf("client-%d", i)
		peers[i] = &telemetry.Peer{
			Workload:          name,
			Namespace:         "default",
			CanonicalService:  name,
			CanonicalRevision: "v1",
			App:               name,
			Version:           "v1",
			Cluster:           "Kubernetes",
		}
	}
	for s := range services {
		name := fmt.Sprintf("service-%d", s)
		service := &telemetry.Service{Host: name + ".default.svc.cluster.local", Name: name, Namespace: "default"}
		to := &telemetry.Peer{
			Workload:          name,
			Namespace:         "default",
			CanonicalService:  name,
			CanonicalRevision: "v1",
			App:               name,
			Version:           "v1",
			Cluster:           "Kubernetes",
		}
		for _, from := range peers {
			r := sampleHTTPTelemetryRecord()
			r.Source = from
			r.Destination = to
			r.Service = service
			r.UpstreamCluster = ""
			r.PeerPrincipal = "spiffe://cluster.local/ns/default/sa/" + from.Workload
			out = append(out, r)
		}
	}
	return out
}

// BenchmarkObserveManyPeerPairs measures requests that cycle through all
// combinations of many clients and services.
func BenchmarkObserveManyPeerPairs(b *testing.B) {
	for _, services := range []int{10, 100, 1000} {
		all := recordsForEachClientAndService(100, services)
		c, _ := NewMesh(MeshOptions{}).Chain(waypointStatsConfig)
		for i := range all {
			c.ObserveHTTP(&all[i])
		}
		b.Run(fmt.Sprint(100*services), func(b *testing.B) {
			b.ReportAllocs()
			b.ResetTimer()
			b.RunParallel(func(pb *testing.PB) {
				for i := 0; pb.Next(); i++ {
					c.ObserveHTTP(&all[i*7919%len(all)])
				}
			})
		})
	}
}

// TestOverflowCountsEveryRequest verifies that every request is counted,
// however many client-service pairs there are. The first pairs get their own
// series up to the limit, the rest share the overflow series, and the overflow
// is logged once.
func TestOverflowCountsEveryRequest(t *testing.T) {
	var log strings.Builder
	m := NewMesh(MeshOptions{
		MaxSeries: 1000,
		Now:       fixedClock(testStartTime),
		Logger:    slog.New(slog.NewTextHandler(&log, nil)),
	})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	all := recordsForEachClientAndService(100, 100)
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for i := range all {
				c.ObserveHTTP(&all[i])
			}
		})
	}
	wg.Wait()
	var counted uint64
	for _, cell := range m.values {
		if cell.metricAndLabels.metricIndex == metricRequestsTotal {
			counted += cell.sum.Load()
		}
	}
	keys := 0
	m.forEachCacheShard(func(s *seriesCacheShard) { keys += len(s.entries) })
	if counted != 20_000 {
		t.Errorf("counted %d requests, want 20000", counted)
	}
	if len(m.seriesByLabels) != 1000 {
		t.Errorf("number of label sets = %d, want 1000", len(m.seriesByLabels))
	}
	if keys > 10_000 {
		t.Errorf("the cache has %d keys, want at most 10000", keys)
	}
	if n := strings.Count(log.String(), "label_sets=1000"); n != 1 {
		t.Errorf("the overflow was logged %d times, want once: %s", n, log.String())
	}
}

// TestRemovingLabelsAvoidsSeriesOverflow verifies that removing labels, as a
// Telemetry resource can, merges many client-service pairs into a few label
// sets, so that none overflows.
func TestRemovingLabelsAvoidsSeriesOverflow(t *testing.T) {
	m := NewMesh(MeshOptions{MaxSeries: 200, Now: fixedClock(testStartTime)})
	c := mustCompileStatsFilter(t, m, statsConfigWith(&stats.MetricConfig{
		TagsToRemove: []string{"source_workload", "source_canonical_service", "source_app", "source_principal"},
	}))
	all := recordsForEachClientAndService(100, 100)
	for range 2 {
		for i := range all {
			c.ObserveHTTP(&all[i])
		}
	}
	if card := m.Cardinality(); card.LabelSets != 100 || card.Refused != 0 {
		t.Errorf("got %d label sets, %d refused, want 100 and 0", card.LabelSets, card.Refused)
	}
	if got := renderMetrics(t, m); strings.Count(got, "} 200\n") < 100 {
		t.Error("fewer than 100 series have a count of 200, want one per Service")
	}
}
