package collectors

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	datav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestAccessLogsReachEachProvider verifies that a request and a TCP session are
// reported to the log providers that a Telemetry resource names: Envoy access
// log services, which are reached over HBONE, and an OpenTelemetry collector.
func TestAccessLogsReachEachProvider(t *testing.T) {
	t.Parallel()
	m, c, als := startMesh(t, `
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: logs}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  accessLogging:
  - providers: [{name: http-als}, {name: tcp-als}, {name: otel-logs}]
`, nil)
	client := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false)
	req, err := http.NewRequest(http.MethodGet, "http://echo-v1/logged", nil)
	testutil.NoError(t, err)
	req.Header.Set("X-User", "alice")
	resp, err := client.Do(req)
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	conn, err := m.ClientPod("sleep").OpenTunnel(t.Context(), "10.96.0.11:90")
	testutil.NoError(t, err)
	_, err = io.WriteString(conn, "0123456789")
	testutil.NoError(t, err)
	_, err = io.ReadFull(conn, make([]byte, len("echo-v1:")+10))
	testutil.NoError(t, err)
	testutil.NoError(t, conn.Close())

	var entry *datav3.HTTPAccessLogEntry
	testutil.Eventually(t, "an entry in both log services", func() error {
		entry = nil
		tcp := false
		for _, msg := range als.allMessages() {
			for _, e := range msg.GetHttpLogs().GetLogEntry() {
				// This log also receives TCP sessions.
				if msg.GetIdentifier().GetLogName() == "http-lines" && e.GetRequest().GetPath() != "" {
					entry = e
				}
			}
			for _, e := range msg.GetTcpLogs().GetLogEntry() {
				p := e.GetConnectionProperties()
				if msg.GetIdentifier().GetLogName() == "tcp-lines" &&
					p.GetReceivedBytes() == 10 && p.GetSentBytes() == 18 {
					tcp = true
				}
			}
		}
		if entry == nil || !tcp {
			return fmt.Errorf("got HTTP entry %v and TCP entry %v in %d messages, want both entries", entry, tcp, len(als.allMessages()))
		}
		return nil
	})
	r := entry.GetRequest()
	if got := r.GetPath(); got != "/logged" {
		t.Errorf(`logged path = %q, want "/logged"`, got)
	}
	if got := r.GetRequestHeaders()["x-user"]; got != "alice" {
		t.Errorf(`logged x-user = %q, want "alice"`, got)
	}
	if got := entry.GetResponse().GetResponseCode().GetValue(); got != 200 {
		t.Errorf("logged status = %d, want 200", got)
	}
	if got := entry.GetCommonProperties().GetUpstreamCluster(); !strings.HasPrefix(got, "inbound-vip|80|http|echo-v1") {
		t.Errorf("upstream cluster = %q, want that of echo-v1", got)
	}
	testutil.Eventually(t, "a log record at the collector", func() error {
		for _, r := range c.logRecords() {
			if r.Body().AsString() != "GET /logged 200 -" {
				continue
			}
			got := r.Attributes().AsRaw()
			if got["user"] != "alice" || got["code"] != "200" {
				return fmt.Errorf("attributes = %v, want user alice and code 200", got)
			}
			return nil
		}
		return fmt.Errorf("none of the %d log entries matches the request", len(c.logRecords()))
	})
}
