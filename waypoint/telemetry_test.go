package waypoint_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	filev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/encoding/protowire"
)

// encodeWorkload returns the protobuf encoding of a WDS workload with one IP
// address.
func encodeWorkload(uid, name, ns, sa, canonical, revision string, ip ...byte) []byte {
	var b []byte
	str := func(num protowire.Number, s string) {
		b = protowire.AppendString(protowire.AppendTag(b, num, protowire.BytesType), s)
	}
	str(20, uid)
	str(1, name+"-abc")
	str(2, ns)
	b = protowire.AppendBytes(protowire.AppendTag(b, 3, protowire.BytesType), ip)
	str(7, sa)
	str(10, canonical)
	str(11, revision)
	str(13, name)
	str(18, "Kubernetes")
	return b
}

const workloadTypeURL = "type.googleapis.com/istio.workload.Workload"

// TestMetricLogAndSpanAgree verifies that the metric, the access log line and
// the span of a request report the same values.
func TestMetricLogAndSpanAgree(t *testing.T) {
	t.Parallel()
	spans := make(chan map[string]any, 10)
	collector := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var list []map[string]any
		if err := json.NewDecoder(r.Body).Decode(&list); err != nil {
			t.Error(err)
		}
		for _, s := range list {
			spans <- s
		}
		w.WriteHeader(http.StatusAccepted)
	})
	logFile := filepath.Join(t.TempDir(), "access.log")
	m := newSampleMesh(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		zipkin := testutil.Any(&tracev3.ZipkinConfig{
			CollectorCluster:         "zipkin",
			CollectorEndpoint:        "/api/v2/spans",
			CollectorEndpointVersion: tracev3.ZipkinConfig_HTTP_JSON,
			TraceId_128Bit:           true,
			CollectorHostname:        "zipkin.test:9411",
		})
		h.Tracing.Provider = &tracev3.Tracing_Http{
			Name:       "envoy.tracers.zipkin",
			ConfigType: &tracev3.Tracing_Http_TypedConfig{TypedConfig: zipkin},
		}
		h.Tracing.RandomSampling = &typev3.Percent{Value: 100}
		file := testutil.Any(&filev3.FileAccessLog{
			Path: logFile,
			AccessLogFormat: &filev3.FileAccessLog_LogFormat{
				LogFormat: &corev3.SubstitutionFormatString{Format: &corev3.SubstitutionFormatString_TextFormatSource{
					TextFormatSource: &corev3.DataSource{
						Specifier: &corev3.DataSource_InlineString{InlineString: istioAccessLogFormat},
					}}}},
		})
		h.AccessLog = []*accesslogv3.AccessLog{
			{Name: "envoy.access_loggers.file", ConfigType: &accesslogv3.AccessLog_TypedConfig{TypedConfig: file}},
		}
	}))
	m.ads.Set(&clusterv3.Cluster{Name: "zipkin",
		ClusterDiscoveryType: &clusterv3.Cluster_Type{Type: clusterv3.Cluster_STATIC},
		LoadAssignment:       newLoadAssignment("zipkin", "10.9.9.9", 9411)})
	m.startNonHBONEPod("10.9.9.9:9411", collector)
	m.ads.SetResources(adstest.PackBytes(workloadTypeURL, "c//Pod/default/sleep",
		encodeWorkload("c//Pod/default/sleep", "sleep", "default", "sleep", "sleep", "latest", 127, 0, 0, 1)))
	m.ads.SetResources(adstest.PackBytes(workloadTypeURL, "c//Pod/default/hw",
		encodeWorkload("c//Pod/default/hw", "helloworld-v1", "default",
			"helloworld", "helloworld", "v1", 10, 244, 0, 2)))
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	c := m.newHBONEClient("sleep").singleTunnelClient(t)
	if s, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello?q=1", ""); s != 200 {
		t.Fatalf("GET status = %v, want 200", s)
	}
	if s, _ := doRequest(t, c, "POST", "http://helloworld:5000/hello", "abc"); s != 403 {
		t.Fatalf("POST status = %v, want 403", s)
	}

	t.Run("metrics", func(t *testing.T) {
		var b bytes.Buffer
		testutil.Eventually(t, "two requests to be counted", func() error {
			b.Reset()
			err := m.server.MetricsRegistry().WriteProxy(&b)
			if err != nil || strings.Count(b.String(), "\nistio_requests_total{") == 2 {
				return err
			}
			return errors.New("the metrics lack the expected series")
		})
		if !strings.Contains(b.String(), `istio_build{component="proxy",tag="1.31.0"} 1`) {
			t.Error("istio_build lacks the node's version 1.31.0")
		}
		for _, want := range []string{`response_code="200"`, `response_code="403"`} {
			found := false
			for _, line := range strings.Split(b.String(), "\n") {
				if !strings.HasPrefix(line, "istio_requests_total{") || !strings.Contains(line, want) {
					continue
				}
				found = true
				labels := []string{`reporter="waypoint"`, `source_workload="sleep"`, `source_canonical_service="sleep"`,
					`source_principal="spiffe://cluster.local/ns/default/sa/sleep"`,
					`destination_service="helloworld.default.svc.cluster.local"`,
					`destination_service_name="helloworld"`, `destination_service_namespace="default"`,
					`request_protocol="http"`,
					`connection_security_policy="mutual_tls"`}
				if want == `response_code="200"` {
					labels = append(labels, `destination_workload="helloworld-v1"`, `destination_version="v1"`,
						`destination_principal="spiffe://cluster.local/ns/default/sa/helloworld"`)
				}
				for _, l := range labels {
					if !strings.Contains(line, l) {
						t.Errorf("output does not contain %s:\n%s", l, line)
					}
				}
			}
			if !found {
				t.Errorf("no istio_requests_total with %s", want)
			}
		}
	})

	t.Run("access log", func(t *testing.T) {
		var lines []string
		testutil.Eventually(t, "two access log entries", func() error {
			b, err := os.ReadFile(logFile)
			lines = strings.Split(strings.TrimSpace(string(b)), "\n")
			if err == nil && len(lines) < 2 {
				err = fmt.Errorf("log = %q, want 2 lines", b)
			}
			return err
		})
		for i, want := range []string{
			`"GET /hello?q=1 HTTP/1.1" 200 - via_upstream - "-" 0 `,
			`"POST /hello HTTP/1.1" 403 - rbac_access_denied_matched_policy[none] - "-" `,
		} {
			if !strings.Contains(lines[i], want) {
				t.Errorf("line %d: %s\nwant %s", i, lines[i], want)
			}
		}
		for _, want := range []string{
			`"envoy://connect_originate/10.244.0.2:5000" ` + httpClusterName,
			" envoy://internal_client_address/ 10.96.244.186:5000 127.0.0.1:", " - default.hello.0",
		} {
			if !strings.Contains(lines[0], want) {
				t.Errorf("output does not contain %q:\n%s", want, lines[0])
			}
		}
	})

	t.Run("span", func(t *testing.T) {
		for range 2 {
			var s map[string]any
			select {
			case s = <-spans:
			case <-time.After(testutil.WaitLimit):
				t.Fatal("timed out waiting for a span")
			}
			tags, _ := s["tags"].(map[string]any)
			if s["kind"] != "SERVER" {
				t.Errorf(`span kind = %q, want "SERVER"`, s["kind"])
			}
			if want := "helloworld.default.svc.cluster.local:5000/*"; s["name"] != want {
				t.Errorf("span name = %q, want %q", s["name"], want)
			}
			if got := tags["istio.source_workload"]; got != "sleep" {
				t.Errorf(`istio.source_workload = %q, want "sleep"`, got)
			}
			if got := tags["http.status_code"]; got != "200" && got != "403" {
				t.Errorf(`http.status_code = %#v, want "200" or "403"`, got)
			}
			var hops []string
			for _, a := range s["annotations"].([]any) {
				name, took, _ := strings.Cut(fmt.Sprint(a.(map[string]any)["value"]), " ")
				if d, err := time.ParseDuration(took); err != nil {
					t.Errorf("annotation %v: %v", a, err)
				} else if d < 0 || d > 10*time.Second {
					t.Errorf("duration of %s = %v, want 0 to 10s", name, d)
				}
				hops = append(hops, name)
			}
			if want := map[any]string{"200": "tunnel_wait policy pool_wait connect first_byte body",
				"403": "policy"}[tags["http.status_code"]]; strings.Join(hops, " ") != want {
				t.Errorf("phases in the span of a %v = %s, want %v", tags["http.status_code"], hops, want)
			}
			authz := fmt.Sprint(tags["authz.policy"], "|", tags["authz.rule"], "|", tags["authz.reason"])
			want := map[any]string{
				"200": `default/allow-get|0|ALLOW policy default/allow-get rules[0] matches`,
				"403": `none|<nil>|no ALLOW policy matched: closest rule is default/allow-get rules[0]: method is "POST", expected "GET"`,
			}[tags["http.status_code"]]
			if authz != want {
				t.Errorf("authorization tags of the span = %s, want %s", authz, want)
			}
		}
	})
}

// istioAccessLogFormat is the default text format of Istio's access log.
const istioAccessLogFormat = "[%START_TIME%] \"%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%\" " +
	"%RESPONSE_CODE% %RESPONSE_FLAGS% " +
	"%RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% \"%UPSTREAM_TRANSPORT_FAILURE_REASON%\" " +
	"%BYTES_RECEIVED% %BYTES_SENT% " +
	"%DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% \"%REQ(X-FORWARDED-FOR)%\" \"%REQ(USER-AGENT)%\" " +
	"\"%REQ(X-REQUEST-ID)%\" " +
	"\"%REQ(:AUTHORITY)%\" \"%UPSTREAM_HOST%\" %UPSTREAM_CLUSTER_RAW% %UPSTREAM_LOCAL_ADDRESS% " +
	"%DOWNSTREAM_LOCAL_ADDRESS% " +
	"%DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%\n"

// TestTCPMetrics verifies that TCP sessions and their bytes in each direction
// are counted.
func TestTCPMetrics(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		_, _ = io.Copy(c, c)
		_ = c.Close()
	})
	m.setEndpoints("inbound-vip|9000|tcp|helloworld.default.svc.cluster.local", podV1IP+":9000")
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(tcpServiceAddr)
	testutil.NoError(t, err)
	_, err = io.WriteString(conn, "twelve bytes")
	testutil.NoError(t, err)
	testutil.NoError(t, conn.CloseWrite())
	if b, _ := io.ReadAll(conn); string(b) != "twelve bytes" {
		t.Fatalf(`echo = %q, want "twelve bytes"`, b)
	}
	testutil.Eventually(t, "the session's metrics", func() error {
		var b bytes.Buffer
		testutil.NoError(t, m.server.MetricsRegistry().WriteProxy(&b))
		for _, name := range []string{
			"istio_tcp_connections_opened_total", "istio_tcp_connections_closed_total", "istio_tcp_sent_bytes_total",
			"istio_tcp_received_bytes_total",
		} {
			if !strings.Contains(b.String(), name+"{") {
				return fmt.Errorf("no %s", name)
			}
		}
		for _, line := range strings.Split(b.String(), "\n") {
			if strings.HasPrefix(line, "istio_tcp_sent_bytes_total{") && !strings.HasSuffix(line, " 12") {
				return fmt.Errorf("got %s, want 12", line)
			}
		}
		return nil
	})
}
