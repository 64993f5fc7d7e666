//go:build prometheus

package leastprivilege

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

const echoServiceYAML = `---
apiVersion: v1
kind: Service
metadata: {name: echo-v1}
spec:
  selector: {app: echo, version: v1}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 90, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata: {name: echo-v1, labels: {app: echo, version: v1}}
spec: {serviceAccountName: echo}
`

// startWaypointPod starts a waypoint and makes it the only scrape target of
// Prometheus.
func startWaypointPod(t *testing.T, e *cliTestEnv, name string) *fake.Mesh {
	t.Helper()
	m := fake.Start(t, fake.Options{})
	a := admin.New(admin.DataSources{Proxy: m.Waypoint, Version: "0.0.0", LogLevel: new(slog.LevelVar)}, admin.Options{
		AdminAddr:      "127.0.0.1:0",
		StatusAddr:     "127.0.0.1:0",
		HealthAddr:     "127.0.0.1:0",
		PrometheusAddr: "127.0.0.1:0",
		Logger:         slog.New(slog.DiscardHandler),
	})
	testutil.NoError(t, a.Listen())
	go func() { _ = a.Run(t.Context()) }() // runs until the test ends
	t.Cleanup(a.Close)
	e.writeFile("targets.json",
		fmt.Sprintf(`[{"targets": [%q], "labels": {"namespace": "default", "pod": %q}}]`, a.StatusAddr(), name))
	return m
}

func callEcho(t *testing.T, m *fake.Mesh, client string) int {
	t.Helper()
	c := m.ClientPod(client).HTTPClient("10.96.0.11:80", false)
	defer c.CloseIdleConnections()
	resp, err := c.Get("http://echo-v1/")
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	return resp.StatusCode
}

// TestPolicyRolloutFromLiveMetrics takes a namespace from no policy to
// enforcement while Prometheus scrapes its waypoint. It uses periods of seconds
// instead of days.
func TestPolicyRolloutFromLiveMetrics(t *testing.T) {
	t.Parallel()
	e := newWorkspace(t)
	e.writeFile("mesh/mesh.yaml", namespaceYAML("default")+echoServiceYAML)
	e.writeFile("policies/shop.yaml", "")
	e.writeFile("targets.json", "[]")
	e.startPrometheus(`scrape_configs:
- {job_name: pods, scrape_interval: 1s, metrics_path: /stats/prometheus, file_sd_configs: [{files: [targets.json], refresh_interval: 1s}]}`)
	observe, suggest, ready := leastPrivilegeGuideCommands(t)
	observe = strings.Replace(observe, "-n shop --since 14d", "-n default --since 10m --step 3s", 1)
	ready = strings.Replace(ready, "7d", "6s --since 10m --step 3s", 1)
	observed := func(client string) {
		t.Helper()
		testutil.Eventually(t, client+" to be observed", func() error {
			return e.runAndCheckExitCodeAndOutput(observe+" && cat calls.jsonl", 0, `"source":"cluster.local/ns/default/sa/`+client+`"`)
		})
	}
	t.Run("first pod", func(t *testing.T) {
		if status := callEcho(t, startWaypointPod(t, e, "waypoint-6d4f-aaaaa"), "curl"); status != http.StatusOK {
			t.Fatalf("GET status = %v, want 200", status)
		}
		observed("curl")
	})

	m := startWaypointPod(t, e, "waypoint-6d4f-bbbbb")
	callEcho(t, m, "sleep")
	observed("sleep")
	// This mesh has no ztunnel, so only the waypoint gets a policy.
	testutil.NoError(t, e.runAndCheckExitCodeAndOutput(suggest, 0, "the pods of Service/default/echo-v1 stay open"))
	dryRun := e.readFile("policies/shop.yaml")
	m.Istiod.Apply(dryRun)
	e.writeFile("pods/policy.yaml", `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: pods, annotations: {istio.io/dry-run: "true"}}
spec: {selector: {matchLabels: {app: echo}}, rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/waypoint]}}]}]}`)
	testutil.Eventually(t, "CANNOT TELL", func() error {
		return e.runAndCheckExitCodeAndOutput(ready+" -f pods/", 2, "CANNOT TELL", "no metrics from ztunnel")
	})
	testutil.Eventually(t, "READY", func() error {
		return e.runAndCheckExitCodeAndOutput(ready, 0, "READY        Service/default/echo-v1 (callers seen: 2)")
	})
	e.assertExitCodeAndOutput(strings.Replace(ready, "6s", "9m", 1), 1, "NOT YET", "sa/sleep first called within the last 9m",
		"Prometheus has no metrics")

	e.writeFile("paths/policy.yaml", `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-admin, annotations: {istio.io/dry-run: "true"}}
spec: {action: DENY, targetRefs: [{kind: Service, group: "", name: echo-v1}], rules: [{to: [{operation: {paths: [/admin], ports: ["80"]}}]}]}`)
	testutil.Eventually(t, "CANNOT TELL", func() error {
		return e.runAndCheckExitCodeAndOutput(ready+" -f paths/", 2, "CANNOT TELL", "is evaluating other policies")
	})
	// Once the waypoint has the policy, it measures what the path rule would do.
	m.Istiod.Apply(e.readFile("paths/policy.yaml"))
	ready += " -f paths/"
	testutil.Eventually(t, "READY with a rule on paths", func() error {
		callEcho(t, m, "curl")
		callEcho(t, m, "sleep")
		return e.runAndCheckExitCodeAndOutput(ready, 0, "READY        Service/default/echo-v1 (callers seen: 2)")
	})

	if status := callEcho(t, m, "sleep.other"); status != http.StatusOK {
		t.Fatalf("status under a dry-run policy = %d, want 200", status)
	}
	testutil.Eventually(t, "NOT YET", func() error {
		return e.runAndCheckExitCodeAndOutput(ready, 1, "NOT YET", "calls from cluster.local/ns/other/sa/sleep would be denied")
	})

	m.Istiod.Apply(strings.ReplaceAll(dryRun, "  annotations:\n    istio.io/dry-run: \"true\"\n", ""))
	testutil.Eventually(t, "the unknown caller to be denied", func() error {
		if status := callEcho(t, m, "sleep.other"); status != http.StatusForbidden {
			return fmt.Errorf("status = %d, want 403", status)
		}
		return nil
	})
	for _, client := range []string{"curl", "sleep"} {
		if status := callEcho(t, m, client); status != http.StatusOK {
			t.Errorf("%s: status %d after enforcement, want 200", client, status)
		}
	}
}
