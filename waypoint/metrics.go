package waypoint

import (
	"math"
	"runtime/metrics"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/fields"
	"github.com/gowaypoint/gowaypoint/waypoint/figures"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/program"
)

// figures is the table of the proxy's own metrics, beside Istio's: what is configured and not honoured, how old the configuration is, what the data
// path does, and what was dropped rather than let anybody wait. Their names begin with waypoint_.
func (s *Server) figures() []figures.Figure {
	x, tcp, t, out := &s.exchange.Stats, &s.tcp.Stats, s.tunnels, s.outputs
	return []figures.Figure{
		{Name: "config_fields", Labels: []string{"class"}, Values: s.fieldsByClass, Type: gauge, Help: "Fields set in the configuration in force, by what becomes of them."},
		figures.Gauge("config_refusals", func() int { return len(s.Report().Refusals) }, "Parts of the configuration in force that serve nobody; see /census."),
		{Name: "config_behind", Labels: []string{"serves"}, Values: s.behind, Type: gauge,
			Help: "Parts of the configuration of which the newest version cannot be honoured, by who serves in its place: the last_good version, or nobody."},
		{Name: "config_behind_seconds", Labels: []string{"part", "serves"}, Values: s.behindFor, Type: gauge,
			Help: "How long the newest version of a part has not been in force, because it cannot be honoured. At most 100 parts are shown, the oldest."},
		{Name: "problems", Labels: []string{"problem"}, Values: s.problemsByKind, Type: gauge,
			Help: "What is wrong with the waypoint itself, by kind: parts of its configuration, or 1 for what concerns all of it. /top says more."},
		figures.Counter("config_compiles_total", s.updates.Compiles.Load, "Compilations of the configuration."),
		figures.Gauge("config_compile_seconds", func() float64 { return time.Duration(s.updates.CompileTime.Load()).Seconds() }, "Duration of the last compilation."),
		{Name: "config_age_seconds", Type: gauge, Help: "Time since the configuration in force was put there.", Values: func(show figures.Show) {
			if at := s.updates.Swapped.Load(); at != 0 {
				show(time.Since(time.Unix(0, at)).Seconds())
			}
		}},
		figures.Gauge("config_version", func() uint64 { return s.inForce.Load().Version }, "Number of the configuration in force, counted by this process."),

		figures.Counter("requests_total", x.Requests.Load, "HTTP requests, the CONNECT of each tunnel included."),
		figures.Gauge("requests_active", x.Active.Load, "HTTP requests under way, the CONNECT of a tunnel until it is answered."),
		figures.Counter("local_replies_total", x.LocalReplies.Load, "Answers that the proxy gave itself."),
		figures.Counter("malformed_requests_total", x.Malformed.Load, "Requests that broke the rules of their protocol."),
		figures.Counter("downstream_resets_total", x.DownstreamReset.Load, "Requests that their clients gave up."),
		figures.Counter("retries_total", x.Retries.Load, "Attempts beyond the first."),
		figures.Counter("refused_requests_total", x.Refused.Load, "Requests answered 500 because the configuration cannot be honoured."),
		figures.Counter("mirrored_requests_total", x.Mirrors.Load, "Copies of requests that were sent."),
		figures.Counter("mirrored_requests_left_out_total", x.MirrorsLeftOut.Load, "Copies that were not sent: there is no such cluster, or the request asks for another protocol."),
		{Name: "failures_total", Labels: []string{"cause"}, Type: counter, Help: "Requests and TCP sessions that failed, other than by policy, by the causes of docs/guides/troubleshooting.md.",
			Values: func(show figures.Show) {
				for cause, n := range out.failures.Counts() { // all of them: a rate needs to see the first one come
					show(float64(n), failures.Cause(cause).String()) //nolint:gosec // less than NumCauses
				}
			}},
		figures.Counter("tcp_sessions_total", tcp.Sessions.Load, "TCP sessions."),
		figures.Gauge("tcp_sessions_active", tcp.Active.Load, "TCP sessions that are open."),
		figures.Counter("tcp_sessions_denied_total", tcp.Denied.Load, "TCP sessions that policy or configuration refused."),
		figures.Counter("tcp_sessions_failed_total", tcp.Failed.Load, "TCP sessions that reached no endpoint."),

		figures.Counter("hbone_connections_total", func() uint64 { accepted, _ := s.Connections(); return accepted }, "HBONE connections accepted."),
		figures.Gauge("hbone_connections_active", func() int64 { _, open := s.Connections(); return open }, "HBONE connections that are open."),
		figures.Counter("hbone_handshakes_failed_total", s.failedHandshakes, "Connections that did not pass the TLS handshake."),
		figures.Counter("hbone_connections_refused_total", t.Limit.Refused.Load, "Connections refused because there are as many as may be (globalDownstreamConnectionLimit)."),
		figures.Counter("hbone_newcomers_closed_total", t.Newcomers.Closed.Load, "Connections closed before their first tunnel to make room for others: one client had too many."),
		figures.Counter("tunnels_ended_for_memory_total", t.Share.Ended.Load, "Tunnels reset to make room for clients that have fewer, those first whose client reads nothing."),
		figures.Counter("hbone_streams_overload_total", t.Overloaded.Load, "Tunnels refused because too much waits in memory to be read (response flag OM)."),
		figures.Gauge("hbone_streams_active", t.Streams, "Tunnels that are open."),
		figures.Gauge("window_budget_bytes", s.h2.Budget.Limit, "Bound on what receive windows and queues may take."),
		figures.Gauge("window_grown_bytes", s.h2.Budget.Grown, "What receive windows have grown beyond their first size."),
		figures.Gauge("window_queued_bytes", func() int64 { return s.h2.Budget.Queued() + s.h2.Budget.Held() }, "Bytes received and not read yet."),
		figures.Gauge("upstream_hbone_connections_active", s.clusters.TunnelConns, "HBONE connections to endpoints."),

		figures.Counter("access_log_dropped_total", out.files.Dropped, "Lines of access logs and of the proxy's own log that were dropped because the log's reader was too slow."),
		figures.Counter("access_log_errors_total", out.files.WriteErrors, "Writes to access logs that failed."),
		figures.Counter("access_log_entries_sent_total", func() uint64 { return out.services.Counts().Sent }, "Entries handed to log services (gRPC ALS, OpenTelemetry)."),
		figures.Counter("access_log_entries_dropped_total", func() uint64 { return out.services.Counts().Dropped }, "Entries dropped because too many were waiting for a log service."),
		figures.Counter("access_log_entries_failed_total", func() uint64 { return out.services.Counts().Failed }, "Entries that a log service did not take."),
		figures.Counter("access_log_entries_rejected_total", func() uint64 { return out.services.Counts().Rejected },
			"Of the entries that failed, those that a collector rejected while it took the rest of their batch."),
		figures.Counter("spans_sent_total", func() uint64 { return out.tracing.Counts().Sent }, "Spans that a collector took."),
		figures.Counter("spans_dropped_total", func() uint64 { return out.tracing.Counts().Dropped }, "Spans dropped because the queue was full."),
		figures.Counter("spans_failed_total", func() uint64 { return out.tracing.Counts().Failed }, "Spans that no collector took."),

		figures.Counter("xds_received_bytes_total", func() uint64 { return s.xds.Status().BytesReceived }, "Bytes of configuration received from istiod."),
		figures.Gauge("xds_connected", func() float64 { return figures.Truth(s.xds.Status().Connected) }, "1 while istiod answers."),
		figures.Counter("xds_connection_failures_total", func() uint64 { return s.xds.Status().Failures }, "Attempts to reach istiod that failed."),
		{Name: "xds_last_update_timestamp_seconds", Labels: []string{"type"}, Type: gauge, Help: "When istiod last sent something of the type.", Values: func(show figures.Show) {
			for _, url := range s.xds.Types() {
				if at := s.xds.Stats(url).LastUpdate; !at.IsZero() {
					show(float64(at.UnixMilli())/1000, url[strings.LastIndexByte(url, '.')+1:])
				}
			}
		}},
		figures.Counter("connections_without_descriptor_total", s.descriptors.Refused.Load, "Connections refused, from clients or to endpoints, because the limit of open files is near."),
		{Name: "certificate_end_timestamp_seconds", Type: gauge, Help: "When the workload certificate ends; a new one comes at about half of its life.", Values: func(show figures.Show) {
			if end, ok := s.secrets.Status(identity.WorkloadCertificate).Expiry(); ok {
				show(float64(end.Unix()))
			}
		}},
		figures.Gauge("goroutines", func() uint64 { return runtimeMetric("/sched/goroutines:goroutines") }, "Goroutines that exist."),
		figures.Gauge("heap_bytes", func() uint64 { return runtimeMetric("/memory/classes/heap/objects:bytes") }, "Objects on the heap, those that wait to be collected included."),
		{Name: "memory_limit_bytes", Type: gauge, Help: "What the garbage collector keeps to: GOMEMLIMIT, or a share of the container's limit.", Values: func(show figures.Show) {
			if limit := runtimeMetric("/gc/gomemlimit:bytes"); limit < math.MaxInt64 { // which stands for none
				show(float64(limit))
			}
		}},

		// By cluster these are among Envoy's statistics, if they are asked for.
		figures.Gauge("upstream_requests_active", s.ofClusters(func(c *cluster.Stats) int64 { return c.RequestsActive.Load() }), "Requests and sessions that endpoints are working on."),
		figures.Gauge("upstream_requests_waiting", s.ofClusters(func(c *cluster.Stats) int64 { return c.PendingActive.Load() }),
			"Requests that wait for a connection because their cluster has max_connections."),
		figures.Gauge("upstream_connections_active", s.ofClusters(func(c *cluster.Stats) int64 { return c.ConnectionsActive.Load() }),
			"Connections to endpoints, those inside of HBONE included."),
		figures.Gauge("upstream_retries_active", s.ofClusters(func(c *cluster.Stats) int64 { return c.RetriesActive.Load() }), "Retries under way."),
		{Name: "endpoints", Labels: []string{"state"}, Values: s.endpointsByState, Type: gauge,
			Help: "Endpoints of all clusters, by whether they are used: healthy, unhealthy as istiod says, ejected by outlier detection, or silent: it takes no connections, or answers no requests."},
	}
}

const counter, gauge = prometheus.CounterValue, prometheus.GaugeValue

func (s *Server) ofClusters(stat func(*cluster.Stats) int64) func() int64 {
	return func() (n int64) {
		for _, c := range s.clusters.All() {
			n += stat(&c.Stats)
		}
		return n
	}
}

func (s *Server) failedHandshakes() (n uint64) {
	for _, a := range s.tunnels.Acceptors() {
		n += a.Stats.HandshakeFailed.Load()
	}
	return n
}

// runtimeMetric is one that does not stop the world.
func runtimeMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

func (s *Server) fieldsByClass(show figures.Show) {
	for class, n := range s.Report().Counts {
		show(float64(n), fields.Class(class).String())
	}
}

func (s *Server) countProblems() map[problems.Kind]float64 {
	count := map[problems.Kind]float64{}
	for _, p := range s.problems.Now() {
		count[p.Kind]++
	}
	return count
}

func (s *Server) problemsByKind(show figures.Show) {
	count := s.countProblems()
	for _, kind := range problems.Kinds { // all of them: an alert needs to see that there is none
		show(count[kind], string(kind))
	}
}

func (s *Server) behind(show figures.Show) {
	count := s.countProblems()
	show(count[problems.Behind], string(problems.LastGood))
	show(count[problems.Refused], string(problems.Nobody))
}

// maxBehind bounds the series of parts: one mistake can concern all services.
const maxBehind = 100

func (s *Server) behindFor(show figures.Show) {
	shown := map[[2]string]bool{}
	for _, p := range s.problems.Now() {
		part := [2]string{p.Affects, string(p.Serves)}
		if (p.Kind == problems.Behind || p.Kind == problems.Refused) && len(shown) < maxBehind && !shown[part] { // one part can have several mistakes
			shown[part] = true
			show(time.Since(p.Since).Seconds(), part[0], part[1])
		}
	}
}

func (s *Server) endpointsByState(show figures.Show) {
	count := map[string]int{"healthy": 0, "unhealthy": 0, "ejected": 0, "silent": 0}
	for _, cl := range s.clusters.All() {
		for _, h := range cl.Hosts() {
			switch {
			case h.Ejected():
				count["ejected"]++
			case h.Endpoint().Health == program.Unhealthy:
				count["unhealthy"]++
			case h.Silence() != cluster.Answering:
				count["silent"]++
			default:
				count["healthy"]++
			}
		}
	}
	for state, n := range count {
		show(float64(n), state)
	}
}
