package metrics

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// manifestsAppliedDuringTraffic are applied while requests are being sent. None
// of them affects istio_requests_total for echo-v1.
var manifestsAppliedDuringTraffic = []string{`
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: sizes}
spec:
  metrics:
  - providers: [{name: prometheus}]
    overrides: [{match: {metric: REQUEST_SIZE, mode: SERVER}, tagOverrides: {path: {value: request.url_path}}}]
`, `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: all}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  action: ALLOW
  rules: [{}]
`, `
apiVersion: v1
kind: Service
metadata: {name: another}
spec:
  clusterIP: 10.96.0.77
  selector: {app: echo, version: v1}
  ports: [{name: http, port: 80, targetPort: 8080}]
`, `
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: sizes}
spec:
  metrics:
  - providers: [{name: prometheus}]
    overrides: [{match: {metric: REQUEST_DURATION, mode: SERVER}, disabled: true}]
`}

// TestCountersSurviveConfigChanges verifies that a configuration change does
// not lose a request, count one twice, or restart a series.
func TestCountersSurviveConfigChanges(t *testing.T) {
	m := fake.Start(t, fake.Options{})
	client := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false)
	sent := 0
	request := func() {
		t.Helper()
		resp, err := client.Get(fmt.Sprintf("http://echo-v1/%d", sent))
		testutil.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		sent++
	}
	counted := func() error {
		var values []float64
		for _, s := range parseMetrics(t, scrapeRegistry(t, m))["istio_requests_total"].GetMetric() {
			if strings.Contains(formatLabels(s), `destination_service_name="echo-v1"`) {
				values = append(values, s.GetCounter().GetValue())
			}
		}
		if len(values) != 1 || int(values[0]) != sent {
			return fmt.Errorf("counted %v requests, want %d", values, sent)
		}
		return nil
	}
	for _, change := range manifestsAppliedDuringTraffic {
		compiled := m.Waypoint.ConfigReport()
		m.Istiod.Apply(change)
		testutil.Eventually(t, "the change "+strings.TrimSpace(change), func() error {
			request()
			if m.Waypoint.ConfigReport() == compiled {
				return fmt.Errorf("the configuration has not changed")
			}
			return nil
		})
		request()
		testutil.Eventually(t, "the requests to be counted", counted)
	}
}
