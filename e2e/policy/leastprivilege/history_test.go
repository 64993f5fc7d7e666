//go:build prometheus

package leastprivilege

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const day = 24 * time.Hour

// An openMetricsHistoryBuilder builds weeks of samples in the OpenMetrics
// format.
type openMetricsHistoryBuilder struct {
	strings.Builder
	now time.Time
}

// addSeries adds a series that starts at 1 and grows by increment every ten
// minutes. The from and to arguments are the ages of its first and last
// samples, relative to h.now.
func (h *openMetricsHistoryBuilder) addSeries(series string, from, to time.Duration, increment int) {
	for value, age := 1, from; age >= to; value, age = value+increment, age-10*time.Minute {
		fmt.Fprintf(h, "%s %d %d\n", series, value, h.now.Add(-age).Unix())
	}
}

func requestSeriesName(client, service, pod string, status int) string {
	return fmt.Sprintf(
		`istio_requests_total{reporter="waypoint",source_principal="spiffe://cluster.local/ns/web/sa/%s",destination_service=%q,`+
			`destination_service_namespace="shop",response_code="%d",response_flags="-",pod=%q}`, client,
		service, status, pod)
}

// formatTCPConnectionMetricName returns the name and labels of the Prometheus
// series istio_tcp_connections_EVENT_total, as ztunnel reports it for an
// inbound connection.
func formatTCPConnectionMetricName(event, principal, service, workload, flags string) string {
	return fmt.Sprintf(
		`istio_tcp_connections_%s_total{reporter="destination",source_principal=%q,source_workload="client",source_workload_namespace="web",`+
			`destination_service=%q,destination_workload=%q,destination_workload_namespace="shop",response_flags=%q}`,
		event, principal, service, workload, flags)
}

func serviceYAML(name string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: shop}
spec: {selector: {app: %[1]s}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: shop, labels: {app: %[1]s}}
spec: {containers: [{name: app, image: app}]}
`, name)
}

const serviceEntryYAML = `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: payments, namespace: shop}
spec: {hosts: [pay.example.com], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]}
`

func cronJobYAML(name, schedule string) string {
	return fmt.Sprintf(`apiVersion: batch/v1
kind: CronJob
metadata: {name: %[1]s, namespace: web}
spec: {schedule: %[2]q, jobTemplate: {spec: {template: {spec: {serviceAccountName: %[1]s}}}}}
---
`, name, schedule)
}

// TestGuideCommandsWorkOnMetricHistory verifies that the commands in the
// least-privilege guide work as written against two weeks of generated
// Prometheus metrics.
func TestGuideCommandsWorkOnMetricHistory(t *testing.T) {
	t.Parallel()
	const web, svc, start = "spiffe://cluster.local/ns/web/sa/", ".shop.svc.cluster.local", 15 * day
	h := &openMetricsHistoryBuilder{now: time.Now()}
	// Prometheus missed the waypoint for three hours, nine days ago.
	for pod, period := range map[string][2]time.Duration{
		"waypoint-1-a": {start, 9 * day}, "waypoint-2-b": {9*day - 3*time.Hour, 0},
	} {
		h.addSeries(`istio_build{component="proxy",namespace="shop",pod="`+pod+`"}`, period[0], period[1], 0)
		for _, host := range []string{"cart" + svc, "orders" + svc, "stock" + svc, "pay.example.com"} {
			h.addSeries(requestSeriesName("front", host, pod, 200), period[0], period[1], 5)
		}
	}
	h.addSeries(`istio_build{component="ztunnel"}`, start, 0, 0)
	h.addSeries(requestSeriesName("monthly", "cart"+svc, "waypoint-1-a", 200), 10*day, 9*day, 0)
	h.addSeries(requestSeriesName("blocked", "cart"+svc, "waypoint-2-b", 403), day, 0, 1)
	h.addSeries(requestSeriesName("newcomer", "orders"+svc, "waypoint-2-b", 200), 2*day, 0, 1)
	h.addSeries(formatTCPConnectionMetricName("opened", "spiffe://cluster.local/ns/shop/sa/waypoint", "cart"+svc, "cart", "-"),
		start, 0, 1)
	h.addSeries(formatTCPConnectionMetricName("opened", web+"backup", "unknown", "cart", "-"), 12*day, 0, 0)
	h.addSeries(formatTCPConnectionMetricName("opened", web+"scanner", "unknown", "cart", "-"), day, 0, 1)
	h.addSeries(formatTCPConnectionMetricName("closed", web+"scanner", "unknown", "cart", "DENY"), day, 0, 1)
	h.addSeries(formatTCPConnectionMetricName("opened", "unknown", "unknown", "stock", "-"), start, 0, 1)

	e := newWorkspace(t)
	e.writeFile("samples.txt", h.String()+"# EOF\n")
	testutil.NoError(t,
		e.runAndCheckExitCodeAndOutput("promtool tsdb create-blocks-from openmetrics --max-block-duration=500h samples.txt data", 0))
	// The sample limit is too low for a whole day, so the command must split
	// its query ranges.
	e.startPrometheus("", "--query.max-samples=600")
	e.writeFile("mesh/mesh.yaml", namespaceYAML("shop")+serviceYAML("cart")+serviceYAML("orders")+serviceYAML("stock")+
		serviceYAML("idle")+serviceEntryYAML)
	e.writeFile("policies/shop.yaml", "")
	observe, suggest, ready := leastPrivilegeGuideCommands(t)
	testutil.NoError(t, e.runAndCheckExitCodeAndOutput(observe, 0, "reading metrics: "))
	e.assertExitCodeAndOutput(suggest, 2, "a call from nobody", "--least 1")
	testutil.NoError(t, e.runAndCheckExitCodeAndOutput(strings.Replace(suggest, "--dry-run", "--dry-run --least 1", 1), 0))
	e.assertExitCodeAndOutput("cat policies/shop.yaml", 0, "allowed but rare",
		"#   1 request: a call from cluster.local/ns/web/sa/monthly", "kind: ServiceEntry")
	e.assertExitCodeAndOutput(`mkdir enforced && sed '/dry-run/s/true/false/' policies/shop.yaml > enforced/shop.yaml`, 0)
	e.assertExitCodeAndOutput("waypoint authz lint enforced/ mesh/", 0)
	e.assertExitCodeAndOutput("waypoint authz replay -f enforced/ -f mesh/ calls.jsonl", 1,
		"DENIED  calls to Service/shop/cart from cluster.local/ns/web/sa/blocked",
		"DENIED  calls to Workload/shop/stock from nobody")
	for _, tt := range []struct {
		client, target string
		code           int
	}{
		{"front", "Service/shop/cart", 0}, {"monthly", "Service/shop/cart", 0}, {"blocked", "Service/shop/cart", 1},
		{"backup", "Service/shop/cart", 1},
		{"front", "Pod/shop/cart", 1}, {"backup", "Pod/shop/cart", 0}, {"scanner", "Pod/shop/cart", 1},
		{"front", "ServiceEntry/shop/payments", 0}, {"monthly", "ServiceEntry/shop/payments", 1},
	} {
		e.assertExitCodeAndOutput("waypoint authz check -f enforced/ -f mesh/ --for "+tt.target+" --source "+web+tt.client,
			tt.code)
	}

	e.assertExitCodeAndOutput(ready, 1, "READY        Service/shop/cart (callers seen: 3)",
		"READY        ServiceEntry/shop/payments",
		"NOT YET      Service/shop/orders", "sa/newcomer first called within the last 1w",
		"NOT YET      Service/shop/stock",
		"calls from web/client without an identity to the pods' own addresses would be denied",
		"Service/shop/idle stays open to every client")
	payments := ready + " --for ServiceEntry/shop/payments"
	e.assertExitCodeAndOutput(payments, 0)
	e.assertExitCodeAndOutput(strings.Replace(payments, "7d", "10d", 1), 2, "CANNOT TELL",
		"Prometheus has no metrics for the waypoint shop/waypoint from")
	e.writeFile("jobs/jobs.yaml",
		cronJobYAML("report", "0 3 1 * *")+cronJobYAML("nightly", "@daily")+cronJobYAML("front", "@yearly"))
	e.assertExitCodeAndOutput(payments+" -f jobs/", 2, "CronJob web/report")
	e.assertExitCodeAndOutput(payments+" -f jobs/ --ignore-cronjob web/report", 0)
	e.writeFile("deny/all.yaml", `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: nothing, namespace: shop}
spec: {targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]}`)
	e.assertExitCodeAndOutput(ready+" -f deny/ --for Service/shop/idle -o json", 2, `"status": "CANNOT TELL"`,
		`"kind": "no-traffic"`)
	e.assertExitCodeAndOutput(strings.Replace(observe, "-n shop", `-n 'a}|.*'`, 1), 2, "no calls to namespace")
}
