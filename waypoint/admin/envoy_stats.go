package admin

import (
	"slices"
	"strconv"
	"time"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/status/promfunc"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// registerStats registers the Envoy statistics that probes, dashboards and
// operators read. Their values are computed when they are scraped.
func (s *Server) registerStats() {
	stats := s.dataSources.MetricsRegistry().Stats
	xds := func(prefix, typeURL string) {
		counter := func(name string, f func(xdsclient.TypeStats) uint64) {
			stats.CounterFunc(func() uint64 { return f(s.dataSources.XDSClient().Stats(typeURL)) }, prefix+name)
		}
		counter("update_success", func(t xdsclient.TypeStats) uint64 { return t.Accepted })
		counter("update_rejected", func(t xdsclient.TypeStats) uint64 { return t.Rejected })
		counter("update_attempt", func(t xdsclient.TypeStats) uint64 { return t.Attempts })
		stats.GaugeFunc(func() uint64 {
			return clampToUint64(s.dataSources.XDSClient().Stats(typeURL).LastUpdate.UnixMilli())
		}, prefix+"update_time") // 0 before the first update
	}
	xds("cluster_manager.cds.", xdsclient.TypeCluster)
	xds("listener_manager.lds.", xdsclient.TypeListener)

	gauge := func(name string, f func() uint64) { stats.GaugeFunc(f, name) }
	gauge("cluster_manager.active_clusters", func() uint64 { return uint64(len(s.dataSources.Clusters().All())) })
	gauge("cluster_manager.warming_clusters", func() uint64 {
		n := uint64(0)
		for _, c := range s.dataSources.Clusters().All() {
			if !c.Config().Warm {
				n++
			}
		}
		return n
	})
	gauge("listener_manager.total_listeners_active", func() uint64 {
		return uint64(len(s.dataSources.CompiledConfig().Listeners))
	})
	gauge("listener_manager.workers_started", func() uint64 {
		_ = s.checkReady() // records startup if nothing has probed yet
		return boolToUint64(s.startupDuration.Load() != nil)
	})

	// A non-negative enum.
	gauge("server.state", func() uint64 { return uint64(s.envoyServerState()) })
	gauge("server.live", func() uint64 { return boolToUint64(s.envoyServerState() == adminv3.ServerInfo_LIVE) })
	gauge("server.uptime", func() uint64 {
		return clampToUint64(int64(time.Since(s.dataSources.StartTime()) / time.Second))
	})
	gauge("server.version", func() uint64 { return serverVersionStat(s.dataSources.Revision) })
	gauge("server.memory_allocated", func() uint64 { return readMemoryUsage().GetAllocated() })
	gauge("server.memory_heap_size", func() uint64 { return readMemoryUsage().GetHeapSize() })
	gauge("server.memory_physical_size", func() uint64 { return readMemoryUsage().GetTotalPhysicalBytes() })
	gauge("server.days_until_first_cert_expiring", s.daysToCertExpiry)

	// The control plane dashboard counts proxies by their connection to istiod.
	stats.GaugeFunc(func() uint64 {
		return boolToUint64(s.dataSources.XDSClient().Status().Connected)
	}, "cluster.{cluster_name}.upstream_cx_active", "xds-grpc")
	xdsCluster := func(name string, f func(xdsclient.Status) uint64) {
		stats.CounterFunc(func() uint64 {
			return f(s.dataSources.XDSClient().Status())
		}, "cluster.{cluster_name}."+name, "xds-grpc")
	}
	xdsCluster("upstream_cx_total", func(st xdsclient.Status) uint64 { return st.Streams })
	xdsCluster("upstream_cx_connect_fail", func(st xdsclient.Status) uint64 { return st.Failures })
	xdsCluster("upstream_cx_rx_bytes_total", func(st xdsclient.Status) uint64 { return st.BytesReceived })
	xdsCluster("upstream_cx_tx_bytes_total", func(st xdsclient.Status) uint64 { return st.BytesSent })
	gauge("control_plane.connected_state", func() uint64 {
		return boolToUint64(s.dataSources.XDSClient().Status().Connected)
	})
	gauge("workload_discovery.total", func() uint64 { return clampToUint64(int64(s.dataSources.WorkloadCount())) })
}

func boolToUint64(b bool) uint64 { return uint64(promfunc.BoolValue(b)) }

// serverVersionStat returns Envoy's server.version statistic: the first six
// hexadecimal digits of revision as a number. It returns 0 if they are not
// hexadecimal.
func serverVersionStat(revision string) uint64 {
	n, _ := strconv.ParseUint(revision[:min(len(revision), 6)], 16, 64)
	return n
}

// daysToCertExpiry returns the number of whole days until the first leaf or
// root certificate expires.
func (s *Server) daysToCertExpiry() uint64 {
	first := time.Duration(-1)
	for _, sec := range s.dataSources.CertificateStore().Secrets() {
		for _, c := range slices.Concat(sec.Chain, sec.TrustedRoots) {
			if left := max(time.Until(c.NotAfter), 0); first < 0 || left < first {
				first = left
			}
		}
	}
	return uint64(max(first, 0) / (24 * time.Hour))
}
