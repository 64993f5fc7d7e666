package fake

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// waitForLogLine waits for an access log line for which match returns true, and
// returns that line.
func waitForLogLine(t *testing.T, match func(map[string]any) bool) map[string]any {
	t.Helper()
	var found map[string]any
	var log accessLogReader
	seen := 0
	testutil.Eventually(t, "the access log entry", func() error {
		lines, err := log.readNewLines()
		testutil.NoError(t, err)
		for _, l := range lines {
			if match(l) {
				found = l
				return nil
			}
		}
		seen += len(lines)
		return fmt.Errorf("none of the %d log entries matches the request", seen)
	})
	return found
}

const getOnlyPolicy = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: get-only}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  action: ALLOW
  rules: [{to: [{operation: {methods: [GET]}}]}]
`

func sendWithRequestID(t *testing.T, c *http.Client, method, url, id string) {
	t.Helper()
	req, err := http.NewRequest(method, url, nil)
	testutil.NoError(t, err)
	req.Header.Set("X-Request-Id", id)
	req.Header.Set("User-Agent", "telemetry-test")
	resp, err := c.Do(req)
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
}

// TestDefaultAccessLogFields verifies the fields of the default access log
// format for an allowed request, a denied request and a denied TCP connection.
func TestDefaultAccessLogFields(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: getOnlyPolicy})
	c := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false)
	sendWithRequestID(t, c, "GET", "http://echo-v1/hello?x=y", "log-allowed")
	sendWithRequestID(t, c, "POST", "http://echo-v1/hello", "log-denied")
	check := func(id string, want map[string]string) {
		t.Helper()
		l := waitForLogLine(t, func(l map[string]any) bool { return l["request_id"] == id })
		for field, w := range want {
			got := ""
			if v := l[field]; v != nil {
				got = fmt.Sprint(v)
			}
			if !regexp.MustCompile(`^(?:` + w + `)$`).MatchString(got) {
				t.Errorf("%s: %s is %q, want %q", id, field, got, w)
			}
		}
		if t.Failed() {
			t.Log(l)
		}
	}
	both := map[string]string{
		"start_time": `\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z`, "protocol": `HTTP/1\.1`, "authority": "echo-v1",
		"user_agent":               "telemetry-test",
		"downstream_local_address": `10\.96\.0\.11:80`, "downstream_remote_address": `10\.244\.1\.1:\d+`,
		"duration":       `\d+`,
		"bytes_received": "0", "x_forwarded_for": "", "requested_server_name": "", "connection_termination_details": "",
		"upstream_transport_failure_reason": "",
	}
	allowed := maps.Clone(both)
	maps.Copy(allowed, map[string]string{
		"method": "GET", "path": `/hello\?x=y`, "response_code": "200", "response_flags": "-|",
		"response_code_details": "via_upstream",
		"bytes_sent":            fmt.Sprint(len("hello from echo-v1\n")), "upstream_service_time": `\d+`,
		"route_name":       "default",
		"upstream_cluster": `inbound-vip\|80\|http\|echo-v1\.default\.svc\.cluster\.local;?`,
		"upstream_host":    `.*10\.244\.0\.2:8080.*`,
	})
	check("log-allowed", allowed)
	denied := maps.Clone(both)
	maps.Copy(denied, map[string]string{
		"method": "POST", "path": "/hello", "response_code": "403", "response_flags": "-|",
		"bytes_sent":            fmt.Sprint(len("RBAC: access denied")),
		"response_code_details": `rbac_access_denied_matched_policy\[none\]`, "upstream_host": "",
		"upstream_service_time": "",
	})
	check("log-denied", denied)

	// An HTTP-only ALLOW policy denies all TCP.
	conn, err := m.ClientPod("curl").OpenTunnel(t.Context(), "10.96.0.11:90")
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if err == nil {
		t.Error("the session was allowed, want it denied")
	}
	l := waitForLogLine(t, func(l map[string]any) bool {
		a, _ := l["downstream_local_address"].(string)
		r, _ := l["downstream_remote_address"].(string)
		// Other tests log similar connections that an authorization service
		// denies. Those have no termination details.
		return a == "10.96.0.11:90" && strings.HasPrefix(r, "10.244.1.2:") && l["connection_termination_details"] != nil
	})
	if got := fmt.Sprint(l["connection_termination_details"]); got != "rbac_access_denied_matched_policy[none]" {
		t.Errorf("TCP connection_termination_details = %q, want a denial by policy none, in %v", got, l)
	}
}

// metricSamples returns the labels of each sample of the named metric. The
// sample's value is stored under the empty key.
func (m *Mesh) metricSamples(name string) []map[string]string {
	var b bytes.Buffer
	testutil.NoError(m.T, m.Waypoint.MetricsRegistry().WriteProxy(&b))
	var out []map[string]string
	for _, line := range strings.Split(b.String(), "\n") {
		rest, ok := strings.CutPrefix(line, name+"{")
		if !ok {
			continue
		}
		i := strings.LastIndex(rest, "} ")
		labels := map[string]string{"": rest[i+2:]}
		for _, l := range regexp.MustCompile(`([a-z_]+)="((?:[^"\\]|\\.)*)"`).FindAllStringSubmatch(rest[:i], -1) {
			labels[l[1]] = l[2]
		}
		out = append(out, labels)
	}
	return out
}

// TestStandardMetricLabels verifies the labels of istio_requests_total for an
// allowed and a denied request, and the labels of the TCP metrics. Dashboards
// and Kiali depend on them.
func TestStandardMetricLabels(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: getOnlyPolicy})
	testutil.Eventually(t, "the peer metadata", func() error {
		if n := m.Waypoint.WorkloadCount(); n < 5 {
			return fmt.Errorf("got %d workloads, want at least 5", n)
		}
		return nil
	})
	c := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false)
	for i := range 3 {
		sendWithRequestID(t, c, "GET", "http://echo-v1/", fmt.Sprint("metrics-", i))
	}
	sendWithRequestID(t, c, "POST", "http://echo-v1/", "metrics-denied")
	conn, err := m.ClientPod("curl").OpenTunnel(t.Context(), "10.96.0.10:90")
	testutil.NoError(t, err)
	_, err = io.WriteString(conn, "0123456789")
	testutil.NoError(t, err)
	_, err = io.ReadFull(conn, make([]byte, len("echo-vN:")+10))
	testutil.NoError(t, err)
	testutil.NoError(t, conn.Close())

	common := map[string]string{
		"reporter": "waypoint", "source_workload": "sleep", "source_workload_namespace": "default",
		"source_app":     "sleep",
		"source_version": "v7", "source_canonical_service": "sleep", "source_canonical_revision": "v7",
		"source_cluster":      "Kubernetes",
		"source_principal":    "spiffe://cluster.local/ns/default/sa/sleep",
		"destination_service": "echo-v1.default.svc.cluster.local", "destination_service_name": "echo-v1",
		"destination_service_namespace": "default", "request_protocol": "http", "response_flags": "-",
		"connection_security_policy": "mutual_tls", "grpc_response_status": "",
	}
	served := maps.Clone(common)
	maps.Copy(served, map[string]string{"response_code": "200", "destination_workload": "echo-v1",
		"destination_workload_namespace": "default",
		"destination_app":                "echo", "destination_version": "v1", "destination_canonical_service": "echo",
		"destination_canonical_revision": "v1",
		"destination_cluster":            "Kubernetes", "": "3"})
	denied := maps.Clone(common)
	maps.Copy(denied, map[string]string{"response_code": "403", "destination_workload": "unknown", "": "1"})
	for name, want := range map[string]map[string]string{"served": served, "denied": denied} {
		testutil.Eventually(t, "the "+name+" request to be counted", func() error {
			samples := m.metricSamples("istio_requests_total")
			var err error
			for _, s := range samples {
				if s["response_code"] != want["response_code"] {
					continue
				}
				for label, w := range want {
					if s[label] != w {
						err = fmt.Errorf("%s is %q, want %q, in %v", label, s[label], w, s)
					}
				}
				return err
			}
			return fmt.Errorf("no sample with code %s in %v", want["response_code"], samples)
		})
	}
	testutil.Eventually(t, "the TCP metrics", func() error {
		for _, name := range []string{
			"istio_tcp_connections_opened_total", "istio_tcp_connections_closed_total",
			"istio_tcp_received_bytes_total", "istio_tcp_sent_bytes_total",
		} {
			samples := m.metricSamples(name)
			if len(samples) != 1 {
				return fmt.Errorf("samples of %s = %v, want one", name, samples)
			}
			s := samples[0]
			want := map[string]string{"reporter": "waypoint", "source_workload": "curl", "request_protocol": "tcp",
				"destination_service": "echo.default.svc.cluster.local",
				"": map[string]string{
					"istio_tcp_received_bytes_total": "10", "istio_tcp_sent_bytes_total": "18",
				}[name]}
			if want[""] == "" {
				want[""] = "1"
			}
			for label, w := range want {
				if s[label] != w {
					return fmt.Errorf("%s: %s is %q, want %q, in %v", name, label, s[label], w, s)
				}
			}
		}
		return nil
	})
}

// TestTelemetryResourceOverridesMetrics verifies that a Telemetry resource can
// add constant and computed labels, remove a label and disable a metric, and
// that it affects only its target service.
func TestTelemetryResourceOverridesMetrics(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: `
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: overrides}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  metrics:
  - providers: [{name: prometheus}]
    overrides:
    - match: {metric: REQUEST_COUNT, mode: SERVER}
      tagOverrides:
        team: {value: '"blue"'}
        request_host: {value: request.host}
        caller: {value: filter_state.downstream_peer.workload}
        version: {value: "request.headers['x-version']"}
        source_version: {value: "response.code >= 500 ? 'bad' : 'good'"}
        source_app: {operation: REMOVE}
    - match: {metric: REQUEST_SIZE, mode: SERVER}
      disabled: true
`})
	for _, addr := range []string{"10.96.0.11:80", "10.96.0.12:80"} {
		sendWithRequestID(t, m.ClientPod("sleep").HTTPClient(addr, false), "GET", "http://host.example/",
			"override-"+addr)
	}
	by := func(metric, service string) (map[string]string, bool) {
		for _, s := range m.metricSamples(metric) {
			if s["destination_service_name"] == service {
				return s, true
			}
		}
		return nil, false
	}
	testutil.Eventually(t, "the metrics of both services", func() error {
		_, one := by("istio_requests_total", "echo-v1")
		_, two := by("istio_requests_total", "echo-v2")
		if !one || !two {
			return fmt.Errorf("echo-v1 has a series: %v, echo-v2: %v; want both", one, two)
		}
		return nil
	})
	one, _ := by("istio_requests_total", "echo-v1")
	two, _ := by("istio_requests_total", "echo-v2")
	if _, has := one["source_app"]; has || one["team"] != "blue" {
		t.Errorf("labels of echo-v1 = %v, want team=blue and no source_app", one)
	}
	for label, want := range map[string]string{
		"request_host": "host.example", "caller": "sleep", "version": "unknown", "source_version": "good",
	} {
		if one[label] != want {
			t.Errorf("echo-v1: %s is %q, want %q", label, one[label], want)
		}
	}
	if _, has := two["team"]; has || two["source_app"] != "sleep" {
		t.Errorf("labels of echo-v2 = %v, want source_app=sleep and no team", two)
	}
	if s, ok := by("istio_request_bytes_count", "echo-v1"); ok {
		t.Errorf("found the disabled metric %v, want no series", s)
	}
	if _, ok := by("istio_request_bytes_count", "echo-v2"); !ok {
		t.Error("istio_request_bytes_count of echo-v2 is missing, want it kept")
	}
	for _, p := range unsupportedConfigProblems(m.Waypoint.ConfigReport()) {
		t.Errorf("unexpected unsupported configuration: %v", p)
	}
}

func TestSpansAreExportedBesideInvalidSettings(t *testing.T) {
	t.Parallel()
	var exported atomic.Bool
	collector := func(_ *Pod, l net.Listener) {
		_ = http.Serve(l, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); r.URL.Path == "/v1/traces" && bytes.Contains(body, []byte("valid-tag")) {
				exported.Store(true)
			}
		})) // returns when the listener closes
	}
	m := Start(t, Options{
		Images: map[string]Image{"collector": collector},
		MeshConfig: `extensionProviders:
- name: otel
  opentelemetry:
    service: otel.default.svc.cluster.local
    port: 4318
    http: {path: /v1/traces, headers: [{name: x-key, value: a%20b}]}`,
		Manifests: `
apiVersion: v1
kind: Service
metadata: {name: otel, labels: {istio.io/use-waypoint: none}}
spec: {clusterIP: 10.96.0.20, selector: {app: otel}, ports: [{name: http, port: 4318}]}
---
apiVersion: v1
kind: Pod
metadata: {name: otel, labels: {app: otel}, annotations: {ambient.istio.io/redirection: enabled}}
spec: {containers: [{name: app, image: collector, ports: [{containerPort: 4318}]}]}
status: {podIP: 10.244.0.20}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: tracing}
spec:
  tracing:
  - providers: [{name: otel}]
    randomSamplingPercentage: 100
    customTags: {empty: {}, percent: {formatter: {value: 100%}}, team: {literal: {value: valid-tag}}}
`,
	})
	m.RunFixtureLine(t, `GET echo:80/ x-request-id:"" => 200`)
	testutil.WaitFor(t, "a span with the valid tag", exported.Load)
	for _, setting := range []string{"timeout", "request_headers_to_add[0]", "custom_tags[percent]"} {
		m.waitUntilReported(setting)
	}
}
