package metrics

import (
	"slices"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"
)

// These are the labels of Istio's standard metrics for reporter="waypoint", as
// named by Istio's documentation and proxy. The lists deliberately share
// nothing with the code under test, so that a rename in that code fails the
// test. Users' dashboards, alerts and recording rules depend on these names.
const (
	istioPeerLabels = "reporter source_workload source_canonical_service source_canonical_revision " +
		"source_workload_namespace source_principal " +
		"source_app source_version source_cluster destination_workload destination_workload_namespace " +
		"destination_principal destination_app " +
		"destination_version destination_service destination_canonical_service destination_canonical_revision " +
		"destination_service_name " +
		"destination_service_namespace destination_cluster"
	istioHTTPLabels = istioPeerLabels +
		" request_protocol response_code grpc_response_status response_flags connection_security_policy"
	istioTCPLabels = istioPeerLabels + " request_protocol response_flags connection_security_policy"

	// istioBucketBounds lists Envoy's default histogram bucket bounds as they
	// appear in a scrape.
	istioBucketBounds = "0.5 1 5 10 25 50 100 250 500 1000 2500 5000 10000 30000 60000 300000 600000 1800000 " +
		"3600000 +Inf"
)

var istioStandardMetrics = []struct {
	name, kind, labels string
}{
	{"istio_build", "gauge", "component tag"},
	{"istio_request_bytes", "histogram", istioHTTPLabels},
	{"istio_request_duration_milliseconds", "histogram", istioHTTPLabels},
	{"istio_request_messages_total", "counter", istioPeerLabels},
	{"istio_requests_total", "counter", istioHTTPLabels},
	{"istio_response_bytes", "histogram", istioHTTPLabels},
	{"istio_response_messages_total", "counter", istioPeerLabels},
	{"istio_tcp_connections_closed_total", "counter", istioTCPLabels},
	{"istio_tcp_connections_opened_total", "counter", istioTCPLabels},
	{"istio_tcp_received_bytes_total", "counter", istioTCPLabels},
	{"istio_tcp_sent_bytes_total", "counter", istioTCPLabels},
}

// nonStandardMetricsInUse lists the metrics other than Istio's standard ones
// that have known consumers: Istio's dashboards, Kiali, istioctl, the readiness
// probe (under the names in Envoy's text format), and hosted Grafana's
// allowlist.
var nonStandardMetricsInUse = []string{
	// The control plane dashboard reads this metric with
	// cluster_name="xds-grpc".
	"envoy_cluster_upstream_cx_active",
	"envoy_cluster_manager_cds_update_success", "envoy_cluster_manager_cds_update_rejected",
	"envoy_listener_manager_lds_update_success", "envoy_listener_manager_lds_update_rejected",
	"envoy_listener_manager_workers_started",
	"envoy_server_state", "envoy_server_live", "envoy_server_uptime", "envoy_server_memory_allocated",
	"envoy_server_memory_heap_size",
	"envoy_server_days_until_first_cert_expiring",
	"istio_agent_istiod_connection_failures", "istio_agent_istiod_connection_terminations",
	"istio_agent_xds_proxy_requests", "istio_agent_xds_proxy_responses",
	"istio_agent_cert_expiry_seconds", "istio_agent_scrapes_total", "istio_agent_startup_duration_seconds",
	"istio_agent_go_goroutines", "istio_agent_go_memstats_alloc_bytes", "istio_agent_process_cpu_seconds_total",
	"istio_agent_process_resident_memory_bytes", "istio_agent_process_start_time_seconds",
	"istio_agent_process_virtual_memory_bytes",
}

func checkMetricNamesAndLabels(t *testing.T, text string, families map[string]*dto.MetricFamily) {
	var names []string
	for _, want := range istioStandardMetrics {
		names = append(names, want.name)
		f := families[want.name]
		if f == nil {
			t.Errorf("the scrape lacks the metric %s", want.name)
			continue
		}
		if got := strings.ToLower(f.GetType().String()); got != want.kind {
			t.Errorf("type of %s = %s, want %s", want.name, got, want.kind)
		}
		for _, m := range f.GetMetric() {
			if got := labelNames(m); got != want.labels {
				t.Errorf("%s has labels\n  %s\nwant\n  %s", want.name, got, want.labels)
			}
			checkLabelValues(t, want.name, m)
		}
		if !strings.Contains(text, "# TYPE "+want.name+" "+want.kind+"\n") ||
			strings.Contains(text, "# HELP "+want.name+" ") {
			t.Errorf("%s: want one TYPE line and no HELP line, as from Envoy", want.name)
		}
		if want.kind == "histogram" {
			if got := bucketBounds(text, want.name); got != istioBucketBounds {
				t.Errorf("%s has buckets\n  %s\nwant\n  %s", want.name, got, istioBucketBounds)
			}
		}
	}
	if got := istioMetricFamilyNames(families); !slices.Equal(got, names) {
		t.Errorf("the metrics of Istio are %q, want %q", got, names)
	}
	for _, name := range nonStandardMetricsInUse {
		if families[name] == nil {
			t.Errorf("the scrape lacks the metric %s", name)
		}
	}
}

func labelNames(m *dto.Metric) string {
	var names []string
	for _, l := range m.GetLabel() {
		names = append(names, l.GetName())
	}
	return strings.Join(names, " ")
}

// checkLabelValues verifies that no label of m is empty, except
// grpc_response_status for protocols other than gRPC, and that each enumerated
// label has one of its allowed values.
func checkLabelValues(t *testing.T, metric string, m *dto.Metric) {
	t.Helper()
	allowedValues := map[string][]string{
		"reporter": {"waypoint"}, "request_protocol": {"http", "grpc", "tcp"},
		"connection_security_policy": {"mutual_tls", "none", "unknown"},
		"component":                  {"proxy"},
	}
	value := map[string]string{}
	for _, l := range m.GetLabel() {
		value[l.GetName()] = l.GetValue()
		if set := allowedValues[l.GetName()]; set != nil && !slices.Contains(set, l.GetValue()) {
			t.Errorf("%s: label %s = %q, want one of %q", metric, l.GetName(), l.GetValue(), set)
		}
	}
	for name, v := range value {
		grpc := name == "grpc_response_status"
		if (v == "" && (!grpc || value["request_protocol"] == "grpc")) ||
			(grpc && v != "" && value["request_protocol"] != "grpc") {
			t.Errorf("%s: label %s = %q in %v, want it set exactly when it applies", metric, name, v, m)
		}
	}
}

// bucketBounds returns the "le" values of the first series of the named
// histogram, as they appear in text.
func bucketBounds(text, name string) string {
	var out []string
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, name+"_bucket{") {
			if len(out) > 0 {
				break
			}
			continue
		}
		_, le, _ := strings.Cut(line, `le="`)
		le, _, _ = strings.Cut(le, `"`)
		if le == "0.5" && len(out) > 0 {
			break
		}
		out = append(out, le)
	}
	return strings.Join(out, " ")
}
