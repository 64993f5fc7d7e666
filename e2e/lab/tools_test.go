//go:build lab

package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// This file has the steps in which tools inspect the waypoint: istioctl,
// pilot-agent and Prometheus.

// testProxyStatus verifies with istioctl proxy-status that istiod has sent
// every type that the proxy subscribes to, and that the proxy has acknowledged
// each.
func (mt *meshTest) testProxyStatus(ctx context.Context, t *testing.T) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	testutil.Within(t, time.Minute, func() error {
		table, err := mt.Istioctl(ctx, "proxy-status", "-v", "1")
		if err != nil {
			return err
		}
		row, err := parseProxyStatusRow(table, pod+"."+testNamespace)
		if err != nil {
			return err
		}
		for _, kind := range []string{"CDS", "LDS", "EDS", "WDS"} {
			if !strings.HasPrefix(row[kind], "SYNCED") {
				return fmt.Errorf("the state of %s is %q, want SYNCED:\n%s", kind, row[kind], table)
			}
		}
		for kind, state := range row {
			if strings.Contains(state, "STALE") || strings.Contains(state, "ERROR") ||
				strings.Contains(state, "NOT SENT") {
				return fmt.Errorf("the state of %s is %q, want SYNCED:\n%s", kind, state, table)
			}
		}
		t.Log(row)
		return nil
	})
	out, err := mt.Istioctl(ctx, "proxy-status", pod+"."+testNamespace)
	for _, want := range []string{"Clusters Match", "Listeners Match", "Routes Match"} {
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("istioctl proxy-status = %v, want %q in:\n%s", err, want, out)
		}
	}
}

// parseProxyStatusRow returns the row of proxy in the output of istioctl
// proxy-status, keyed by column name. Columns are separated by at least two
// spaces.
func parseProxyStatusRow(table, proxy string) (map[string]string, error) {
	split := func(line string) []string {
		return slices.DeleteFunc(strings.Split(line, "  "), func(cell string) bool {
			return strings.TrimSpace(cell) == ""
		})
	}
	all := strings.Split(strings.TrimSpace(table), "\n")
	names := split(all[0])
	for _, line := range all[1:] {
		cells := split(line)
		if cells[0] != proxy {
			continue
		}
		if len(cells) != len(names) {
			return nil, fmt.Errorf("a row has %d columns, want %d:\n%s", len(cells), len(names), table)
		}
		row := map[string]string{}
		for i, cell := range cells {
			row[strings.TrimSpace(names[i])] = strings.TrimSpace(cell)
		}
		return row, nil
	}
	return nil, fmt.Errorf("%s is not listed in:\n%s", proxy, table)
}

// testProxyConfigCommands runs the istioctl commands that read the proxy's
// configuration. Like all such tools, they use a port that is forwarded to the
// admin port.
func (mt *meshTest) testProxyConfigCommands(ctx context.Context, t *testing.T) {
	proxy := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name + "." + testNamespace
	for _, c := range []struct{ command, want string }{
		{"proxy-config cluster PROXY", "helloworld.default.svc.cluster.local"},
		{"proxy-config endpoint PROXY", "envoy://connect_originate/" + mt.helloPods[0].Status.PodIP + ":5000"},
		{"proxy-config listener PROXY", "15008"},
		{"proxy-config route PROXY", "inbound-vip|5000|http|helloworld.default.svc.cluster.local"},
		{"proxy-config secret PROXY", "ROOTCA"},
		{"proxy-config ecds PROXY", ""},
		{"proxy-config bootstrap PROXY", waypointName},
		{"proxy-config eds PROXY", "helloworld"},
		{"proxy-config all PROXY", "connect_terminate"},
		{"proxy-config log PROXY", "rbac"},
		{"proxy-config log PROXY --level rbac:debug", "rbac: debug"},
		{"proxy-config log PROXY --reset", "rbac: warning"},
		{"experimental envoy-stats PROXY", "server.state"},
		{"experimental envoy-stats PROXY -o prom", "istio_build"},
		{"experimental describe pod PROXY", "Pod: "},
		{"bug-report --include " + testNamespace + " --timeout 1m --istio-namespace " + mt.istioNamespace, "Done"},
	} {
		out, err := mt.Istioctl(ctx, strings.Fields(strings.Replace(c.command, "PROXY", proxy, 1))...)
		if err != nil {
			t.Error(err)
		} else if !strings.Contains(out, c.want) {
			t.Errorf("istioctl %s does not show %q:\n%s", c.command, c.want, lastBytes(out, 3000))
		}
	}
}

// testAuthzCheckCommand verifies that istioctl experimental authz check lists a
// policy from the proxy's configuration dump.
func (mt *meshTest) testAuthzCheckCommand(ctx context.Context, t *testing.T) {
	mt.applyManifestsWithCleanup(ctx, t, getOnlyPolicy)
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, false), http.MethodPost,
		http.StatusForbidden)
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	out, err := mt.Istioctl(ctx, "experimental", "authz", "check", pod+"."+testNamespace)
	if err != nil {
		t.Fatalf("istioctl authz check failed: %v\n%s", err, out)
	}
	for _, want := range []string{"get-only." + testNamespace, "ALLOW"} {
		if !strings.Contains(out, want) {
			t.Errorf("output of istioctl authz check does not contain %q:\n%s", want, out)
		}
	}
	mt.deleteManifests(ctx, t, getOnlyPolicy)
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, false), http.MethodPost, http.StatusOK)
}

// testAllConfigIsSupported reads the waypoint's report of unsupported
// configuration (/census). It verifies that every xDS field that istiod has
// sent so far is either supported or harmless, and that nothing fails closed.
func (mt *meshTest) testAllConfigIsSupported(ctx context.Context, t *testing.T) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	out, err := mt.Exec(ctx, testNamespace, pod, "pilot-agent", "request", "GET", "census?format=json")
	testutil.NoError(t, err)
	var census struct {
		Counts                    map[string]int
		Fields                    []struct{ Class, Path, Why, Resource, Example string }
		Refusals, Notes, Settings []map[string]any
	}
	if err := json.Unmarshal([]byte(out), &census); err != nil {
		t.Fatalf("parse error: %v; input:\n%q", err, out)
	}
	if census.Counts["honoured"] < 100 {
		t.Errorf("field counts = %v, want at least 100 supported", census.Counts)
	}
	for _, f := range census.Fields {
		switch {
		case f.Class != "inert":
			t.Errorf("%s: %s = %s has class %s, want inert: %s", f.Resource, f.Path, f.Example, f.Class, f.Why)
		case f.Why == "":
			t.Errorf("field %s is inert without a stated reason", f.Path)
		}
	}
	for _, r := range census.Refusals {
		t.Errorf("unexpected fail-closed resource: %v", r)
	}
	t.Logf("fields by class: %v, notes: %v, settings: %v", census.Counts, census.Notes, census.Settings)
}

// testPilotAgentRequest runs the "pilot-agent request" commands that runbooks
// recommend.
func (mt *meshTest) testPilotAgentRequest(ctx context.Context, t *testing.T) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	for path, want := range map[string]string{
		"server_info": "LIVE", "clusters": "helloworld", "stats/prometheus": "istio_build", "config_dump": "configs",
	} {
		out, err := mt.Exec(ctx, testNamespace, pod, "pilot-agent", "request", "GET", path)
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("pilot-agent request GET %s = %q, %v, want it to contain %q", path, lastBytes(out, 500), err, want)
		}
	}
}

// testIstioMetrics scrapes the waypoint as Prometheus would, using the
// annotations of its pod. It verifies that the traffic of the earlier steps
// appears with every label that dashboards group by.
func (mt *meshTest) testIstioMetrics(ctx context.Context, t *testing.T) {
	pod := mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0]
	url := "http://" + pod.Status.PodIP + ":" + pod.Annotations["prometheus.io/port"] +
		pod.Annotations["prometheus.io/path"]
	common := []string{
		`reporter="waypoint"`, `connection_security_policy="mutual_tls"`, `response_flags="-"`,
		`source_workload="client"`, `source_workload_namespace="default"`,
		`source_principal="` + FormatSPIFFEID(testNamespace, "client") + `"`,
		`source_canonical_service="client"`, `source_canonical_revision="v1"`, `source_app="client"`,
		`source_version="v1"`, `source_cluster="Kubernetes"`,
		`destination_service="helloworld.default.svc.cluster.local"`, `destination_service_name="helloworld"`,
		`destination_service_namespace="default"`,
	}
	endpoint := []string{ // for requests that reached an endpoint
		`destination_workload="helloworld-v1"`, `destination_workload_namespace="default"`,
		`destination_principal="` + FormatSPIFFEID(testNamespace, "helloworld-v1") + `"`,
		`destination_canonical_service="helloworld"`, `destination_canonical_revision="v1"`,
		`destination_app="helloworld"`, `destination_version="v1"`, `destination_cluster="Kubernetes"`,
	}
	noEndpoint := []string{`destination_workload="unknown"`, `destination_principal="unknown"`}
	testutil.Within(t, 15*time.Second, func() error { // TCP is reported every 5 seconds
		resp, err := http.Get(url)
		if err != nil {
			return err
		}
		text, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close() // the body has been read
		if err != nil {
			return err
		}
		for _, want := range []struct {
			name   string
			labels []string
			target []string
		}{
			{"istio_requests_total", []string{`request_protocol="http"`, `response_code="200"`}, endpoint},
			{"istio_requests_total", []string{`request_protocol="http"`, `response_code="403"`}, noEndpoint},
			{
				"istio_requests_total",
				[]string{`request_protocol="grpc"`, `response_code="200"`, `grpc_response_status="0"`}, nil,
			},
			{"istio_requests_total", []string{`request_protocol="grpc"`, `grpc_response_status="7"`}, noEndpoint},
			{"istio_request_duration_milliseconds_bucket", []string{`response_code="200"`, `le="10000"`}, endpoint},
			{"istio_request_bytes_count", []string{`response_code="200"`}, endpoint},
			{"istio_response_bytes_sum", []string{`response_code="200"`}, endpoint},
			{"istio_tcp_connections_opened_total", []string{`request_protocol="tcp"`}, nil},
			{"istio_tcp_received_bytes_total", []string{`request_protocol="tcp"`}, nil},
		} {
			labels := slices.Concat(common, want.labels, want.target)
			if !hasMetricSeries(string(text), want.name, labels) {
				return fmt.Errorf("%s has no %s with %s; got:\n%s", url, want.name, labels,
					linesWithPrefix(string(text), want.name+"{"))
			}
		}
		return nil
	})
}

// linesWithPrefix returns the lines of text that start with prefix.
func linesWithPrefix(text, prefix string) string {
	return strings.Join(slices.DeleteFunc(strings.Split(text, "\n"), func(l string) bool {
		return !strings.HasPrefix(l, prefix)
	}), "\n")
}

// hasMetricSeries reports whether the scrape in text has a series of the named
// metric with all of labels.
func hasMetricSeries(text, name string, labels []string) bool {
	for _, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, name+"{") &&
			!slices.ContainsFunc(labels, func(l string) bool { return !strings.Contains(line, l) }) {
			return true
		}
	}
	return false
}

// teamAccountAndPolicyYAML defines a service account with admin-like
// permissions in the namespace and permission to use Gateways, and a DENY
// policy on the namespace's waypoint.
const teamAccountAndPolicyYAML = `
apiVersion: v1
kind: ServiceAccount
metadata: {name: team, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: mesh, namespace: default}
rules:
- {apiGroups: [gateway.networking.k8s.io, security.istio.io], resources: ["*"], verbs: ["*"]}
# Filters that name the waypoint which a Service leaves are carried over to the new one.
- {apiGroups: [networking.istio.io, extensions.istio.io, telemetry.istio.io, networking.k8s.io], resources: ["*"], verbs: [get, list, patch]}
# Of ClusterRole admin, which the lab has no controller for.
- {apiGroups: ["", apps], resources: [pods, pods/exec, services, deployments], verbs: ["*"]}
- {apiGroups: [""], resources: [namespaces], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: team-mesh, namespace: default}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: mesh}
subjects: [{kind: ServiceAccount, name: team, namespace: default}]
---
# It names the waypoint that the Service leaves, and has to hold at the new one.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-delete, namespace: default}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}]
  action: DENY
  # Without notPorts, the rule would deny every connection to the TCP port.
  rules: [{to: [{operation: {methods: [DELETE], notPorts: ["5001"]}}]}]
`

// testRolloutToDedicatedWaypoint tests a rollout to a dedicated waypoint for
// one service account. It moves a percentage of the traffic to that waypoint,
// then all of the traffic, and finally rolls back.
func (mt *meshTest) testRolloutToDedicatedWaypoint(ctx context.Context, t *testing.T) {
	mt.applyManifestsWithCleanup(ctx, t, teamAccountAndPolicyYAML)
	mt.disown(ctx, t, testNamespace, "no-delete")
	run := func(line string) string {
		t.Helper()
		out, err := mt.RunShellCommand(ctx,
			"waypoint "+line+" -n "+testNamespace+" --kubectl kubectl,--as,system:serviceaccount:default:team")
		if err != nil {
			t.Errorf("waypoint %s failed: %v\n%s", line, err, out)
		}
		return out
	}
	printed := run("apply --service-account helloworld-v1 --image " + WaypointImage)
	if !strings.Contains(printed, "kubectl") || !strings.Contains(printed, "Nothing was changed") {
		t.Errorf("apply without --yes printed:\n%s\nwant the kubectl commands and \"Nothing was changed\"", printed)
	}
	run("apply --service-account helloworld-v1 --canary 10% --yes --image " + WaypointImage)
	run("canary 100% --service-account helloworld-v1 --yes")
	defer run("delete helloworld-v1-waypoint --yes")

	mt.waitForReadyPods(ctx, t, "gateway.networking.k8s.io/gateway-name=helloworld-v1-waypoint", 1)
	dedicated, err := mt.ClientViaWaypoint(ctx, testNamespace, mt.clientPod, "helloworld-v1-waypoint")
	testutil.NoError(t, err)
	defer dedicated.Close()
	mt.retryRequestUntilStatus(t, dedicated.HTTPClient(mt.httpVIP, true), http.MethodGet, http.StatusOK)
	mt.retryRequestUntilStatus(t, dedicated.HTTPClient(mt.httpVIP, true), http.MethodDelete, http.StatusForbidden)
	out := run("status helloworld-v1-waypoint")
	for _, want := range []string{
		"policy no-delete applies to gateway helloworld-v1-waypoint", "the Gateway is programmed by istiod",
		"ready pods: 1",
		"Service helloworld uses the waypoint", "handled by the current pods",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("status does not contain %q:\n%s", want, out)
		}
	}
}
