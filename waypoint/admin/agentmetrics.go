package admin

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gowaypoint/gowaypoint/waypoint/status/promfunc"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// agentMetrics returns the metrics that pilot-agent exports about itself on
// port 15020. The registry adds the prefix istio_agent_.
func (s *Server) agentMetrics() []promfunc.Metric {
	xds := func(of func(xdsclient.Status) uint64) func() uint64 {
		return func() uint64 { return of(s.dataSources.XDSClient().Status()) }
	}
	return []promfunc.Metric{
		{
			Name: "startup_duration_seconds",
			Help: "The time from the process starting to being marked ready.",
			Type: prometheus.GaugeValue,
			Collect: func(emit promfunc.EmitFunc) {
				if took := s.startupDuration.Load(); took != nil {
					emit(took.Seconds())
				}
			},
		},
		{
			Name:    "cert_expiry_seconds",
			Help:    "The time remaining, in seconds, before the certificate chain will expire. A negative value indicates the cert is expired.",
			Labels:  []string{"resource_name"},
			Type:    prometheus.GaugeValue,
			Collect: s.collectCertExpiry,
		},
		promfunc.Counter("istiod_connection_failures", xds(func(st xdsclient.Status) uint64 { return st.Failures }),
			"The total number of connection failures to Istiod."),
		{
			Name:   "istiod_connection_terminations",
			Help:   "The total number of connections to Istiod that ended.",
			Labels: []string{"type"},
			Type:   prometheus.CounterValue,
			Collect: func(emit promfunc.EmitFunc) {
				st := s.dataSources.XDSClient().Status()
				emit(float64(st.Cancelled), "cancelled")
				emit(float64(st.Broken), "error")
			},
		},
		promfunc.Counter("xds_proxy_requests", xds(func(st xdsclient.Status) uint64 { return st.Requests }),
			"The total number of xDS requests sent."),
		promfunc.Counter("xds_proxy_responses", xds(func(st xdsclient.Status) uint64 { return st.Responses }),
			"The total number of xDS responses received."),
	}
}

// collectCertExpiry calls emit with the seconds until the earliest certificate
// expiry of each secret.
func (s *Server) collectCertExpiry(emit promfunc.EmitFunc) {
	for _, sec := range s.dataSources.CertificateStore().Secrets() {
		if end, ok := sec.Expiry(); ok {
			emit(time.Until(end).Seconds(), sec.Name)
		}
	}
}

// NewCertRequestMetricsRecorder registers pilot-agent's CA request metrics with
// agent, and returns a function that records one request. The function must not
// be called concurrently. The metrics are num_outgoing_requests,
// num_failed_outgoing_requests, num_outgoing_retries, and outgoing_latency,
// which is the total latency in milliseconds.
func NewCertRequestMetricsRecorder(agent prometheus.Registerer) func(latency time.Duration, err error) {
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{
			Name:        name,
			Help:        help,
			ConstLabels: prometheus.Labels{"request_type": "csr"},
		})
		agent.MustRegister(c)
		return c
	}
	all := counter("num_outgoing_requests",
		"Number of total outgoing requests (e.g. to a token exchange server, CA, etc.)")
	failed := counter("num_failed_outgoing_requests",
		"Number of failed outgoing requests (e.g. to a token exchange server, CA, etc.)")
	retries := counter("num_outgoing_retries",
		"Number of outgoing retry requests (e.g. to a token exchange server, CA, etc.)")
	took := counter("outgoing_latency",
		"The latency of outgoing requests (e.g. to a token exchange server, CA, etc.) in milliseconds.")
	lastFailed := false
	return func(latency time.Duration, err error) {
		all.Inc()
		took.Add(float64(latency) / float64(time.Millisecond))
		if lastFailed {
			retries.Inc()
		}
		lastFailed = err != nil
		if lastFailed {
			failed.Inc()
		}
	}
}
