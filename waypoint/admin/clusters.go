package admin

import (
	"bufio"
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// serveClusters serves /clusters as lines of the form
// <cluster>::<endpoint>::<name>::<value>, or with ?format=json as an
// envoy.admin.v3.Clusters message.
func (s *Server) serveClusters(w http.ResponseWriter, r *http.Request) {
	all := s.dataSources.Clusters().All()
	if r.URL.Query().Get("format") == "json" {
		writeProtoJSON(w, clusterStatuses(all))
		return
	}
	w.Header().Set("Content-Type", contentTypeText)
	b := bufio.NewWriter(w)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		writeClusterText(b, all[name])
	}
	_ = b.Flush() // fails only if the client disconnected
}

// hostStats returns the statistics of the endpoint h, in the alphabetical order
// in which Envoy prints them.
func hostStats(h *cluster.Host) []*adminv3.SimpleMetric {
	return []*adminv3.SimpleMetric{
		{Name: "cx_active", Value: clampToUint64(h.Stats.ConnectActive.Load()), Type: adminv3.SimpleMetric_GAUGE},
		{Name: "cx_connect_fail", Value: h.Stats.ConnectFail.Load()},
		{Name: "cx_total", Value: h.Stats.ConnectTotal.Load()},
		{Name: "rq_active", Value: clampToUint64(h.InFlightCount()), Type: adminv3.SimpleMetric_GAUGE},
		{Name: "rq_error", Value: h.Stats.RequestsError.Load()},
		{Name: "rq_success", Value: h.Stats.RequestsSuccess.Load()},
		{Name: "rq_timeout", Value: h.Stats.RequestsTimeout.Load()},
		{Name: "rq_total", Value: h.Stats.RequestsTotal.Load()},
	}
}

func clampToUint64(n int64) uint64 { return uint64(max(n, 0)) }

func writeClusterText(w *bufio.Writer, c *cluster.Cluster) {
	cfg := c.Config()
	line := func(name string, value any) { _, _ = fmt.Fprintf(w, "%s::%s::%v\n", c.Name, name, value) }
	line("observability_name", c.Name)
	l := cfg.CircuitBreakers
	line("default_priority::max_connections", l.MaxConnections)
	line("default_priority::max_pending_requests", l.MaxPending)
	line("default_priority::max_requests", l.MaxRequests)
	line("default_priority::max_retries", l.MaxRetries)
	line("added_via_api", true)
	if cfg.ConfigErr != nil {
		line("refused", cfg.ConfigErr) // Envoy has no such state
	}
	for _, h := range c.Hosts() {
		e := h.Endpoint()
		line := func(name string, value any) { line(e.DisplayName+"::"+name, value) }
		for _, st := range hostStats(h) {
			line(st.GetName(), st.GetValue())
		}
		line("hostname", e.Hostname)
		line("health_flags", healthFlags(h))
		line("weight", e.Weight)
		line("region", e.Locality.Region)
		line("zone", e.Locality.Zone)
		line("sub_zone", e.Locality.SubZone)
		line("canary", false)
		line("priority", e.Priority)
		line("success_rate", -1)
		line("local_origin_success_rate", -1)
		if e.ConfigErr != nil {
			line("refused", e.ConfigErr)
		}
	}
}

const healthyHostFlagText = "healthy"

// edsHealthNames maps each non-healthy EDS state to Envoy's health flag and
// health status.
var edsHealthNames = map[compiled.Health]struct {
	flag   string
	status corev3.HealthStatus
}{
	compiled.Unhealthy: {"/failed_eds_health", corev3.HealthStatus_UNHEALTHY},
	compiled.Draining:  {"/eds_status_draining", corev3.HealthStatus_DRAINING},
	compiled.Degraded:  {"/degraded_eds_health", corev3.HealthStatus_DEGRADED},
}

// healthFlags returns Envoy's health flags for h, or "healthy" if there are
// none. An unresponsive endpoint is shown as if its active health checks had
// timed out.
func healthFlags(h *cluster.Host) string {
	flags := ""
	if h.Liveness() != cluster.Responsive {
		flags += "/failed_active_hc"
	}
	if h.Ejected() {
		flags += "/failed_outlier_check"
	}
	flags += edsHealthNames[h.Endpoint().Health].flag
	if h.Liveness() != cluster.Responsive {
		flags += "/active_hc_timeout"
	}
	return cmp.Or(flags, healthyHostFlagText)
}

func clusterStatuses(all map[string]*cluster.Cluster) *adminv3.Clusters {
	out := &adminv3.Clusters{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		c := all[name]
		l := c.Config().CircuitBreakers
		status := &adminv3.ClusterStatus{
			Name:              name,
			AddedViaApi:       true,
			ObservabilityName: name,
			CircuitBreakers: &clusterv3.CircuitBreakers{Thresholds: []*clusterv3.CircuitBreakers_Thresholds{{
				MaxConnections:     wrapperspb.UInt32(l.MaxConnections),
				MaxPendingRequests: wrapperspb.UInt32(l.MaxPending),
				MaxRequests:        wrapperspb.UInt32(l.MaxRequests),
				MaxRetries:         wrapperspb.UInt32(l.MaxRetries),
			}}},
		}
		for _, h := range c.Hosts() {
			status.HostStatuses = append(status.HostStatuses, hostStatus(h))
		}
		out.ClusterStatuses = append(out.ClusterStatuses, status)
	}
	return out
}

func hostStatus(h *cluster.Host) *adminv3.HostStatus {
	e := h.Endpoint()
	return &adminv3.HostStatus{
		Address: parseAddress(e.DisplayName),
		HealthStatus: &adminv3.HostHealthStatus{
			EdsHealthStatus:         cmp.Or(edsHealthNames[e.Health].status, corev3.HealthStatus_HEALTHY),
			FailedOutlierCheck:      h.Ejected(),
			FailedActiveHealthCheck: h.Liveness() != cluster.Responsive,
			ActiveHcTimeout:         h.Liveness() != cluster.Responsive,
		},
		Weight:   e.Weight,
		Hostname: e.Hostname,
		Priority: e.Priority,
		Stats:    hostStats(h),
		Locality: &corev3.Locality{Region: e.Locality.Region, Zone: e.Locality.Zone, SubZone: e.Locality.SubZone},
	}
}
