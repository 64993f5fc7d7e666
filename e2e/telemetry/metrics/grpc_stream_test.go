package metrics

import (
	"fmt"
	"io"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const grpcServiceYAML = `
apiVersion: v1
kind: Service
metadata: {name: echo-grpc}
spec:
  clusterIP: 10.96.0.34
  selector: {app: echo, version: v1}
  ports: [{name: grpc, port: 82, targetPort: 8080}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: grpc}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-grpc}]
  metrics: [{providers: [{name: prometheus}], reportingInterval: 1s}]
`

// TestGRPCMessagesAreCountedBeforeStreamCloses verifies that the messages that
// a client sends on a gRPC stream are counted while the stream is open, even if
// it is then idle in both directions.
func TestGRPCMessagesAreCountedBeforeStreamCloses(t *testing.T) {
	m := fake.Start(t, fake.Options{Manifests: grpcServiceYAML})
	r, w := io.Pipe()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://echo-grpc/echo.Echo/Collect", r)
	testutil.NoError(t, err)
	req.Header.Set("Content-Type", "application/grpc")
	done := make(chan error, 1)
	client := m.ClientPod("sleep").HTTPClient("10.96.0.34:82", true)
	go func() {
		resp, err := client.Do(req)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
		}
		done <- err
	}()
	count := func(want float64) {
		t.Helper()
		testutil.Eventually(t, "the messages to be counted", func() error {
			labels, s := findSeries(t, parseMetrics(t, scrapeRegistry(t, m)),
				"istio_request_messages_total", "echo-grpc")
			if got := s.GetCounter().GetValue(); got != want {
				return fmt.Errorf("counted %v messages, want %v", got, want)
			}
			checkLabels(t, "istio_request_messages_total", labels,
				map[string]string{"source_workload": "sleep", "destination_workload": "echo-v1"})
			return nil
		})
	}
	_, err = io.WriteString(w, "\x00\x00\x00\x00\x02hi\x00\x00\x00\x00\x01!")
	testutil.NoError(t, err)
	count(2)
	select {
	case err := <-done:
		t.Fatalf("the stream ended early: %v", err)
	default:
	}
	_, err = io.WriteString(w, "\x00\x00\x00\x00\x00")
	testutil.NoError(t, err)
	testutil.NoError(t, w.Close())
	testutil.NoError(t, <-done)
	count(3)
}
