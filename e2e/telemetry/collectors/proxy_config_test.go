package collectors

import (
	"encoding/hex"
	"errors"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestCollectorsInProxyConfig verifies that spans and access logs reach the
// collectors that the mesh's defaultConfig names, without a Telemetry resource.
// One is named by its address and the other through DNS.
func TestCollectorsInProxyConfig(t *testing.T) {
	t.Parallel()
	c, als := startCollector(t), startLogService(t)
	m := fake.Start(t, fake.Options{
		Manifests: `
apiVersion: v1
kind: Pod
metadata: {name: agent}
spec:
  containers:
  - {name: zipkin, image: zipkin, ports: [{containerPort: 9411}]}
  - {name: als, image: als, ports: [{containerPort: 11800}]}
status: {podIP: 10.244.7.9}
`,
		MeshConfig: `
enableTracing: true
enableEnvoyAccessLogService: true
defaultConfig:
  tracing: {sampling: 100, zipkin: {address: "10.244.7.9:9411"}}
  envoyAccessLogService: {address: "logs.example.com:11800"}
`,
		DNSRecords: map[string][]string{"logs.example.com": {"10.244.7.9"}},
		Images: map[string]fake.Image{
			"zipkin": tcpForwarderPodImage(c.zipkinAddr), "als": tcpForwarderPodImage(als.addr),
		},
	})
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://echo-v1/observed", nil)
	testutil.NoError(t, err)
	resp, err := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false).Do(req)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())

	id, err := hex.DecodeString(resp.Header.Get("Saw-X-B3-Traceid"))
	if err != nil || len(id) != 16 {
		t.Fatalf("the application received the trace ID %x, want 16 bytes", id)
	}
	if got := c.waitForTrace(t, [16]byte(id), 1)[0].serviceName; got != "waypoint.default" {
		t.Errorf("the span's service is %q, want waypoint.default", got)
	}
	testutil.Eventually(t, "the request's entry in the access log service", func() error {
		for _, msg := range als.allMessages() {
			for _, e := range msg.GetHttpLogs().GetLogEntry() {
				if e.GetRequest().GetPath() == "/observed" {
					return nil
				}
			}
		}
		return errors.New("no entry matches")
	})
}
