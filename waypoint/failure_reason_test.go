package waypoint_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestFailureReasonIsReported verifies that the proxy's own log, access logs
// and a metric report the cause of a failed request consistently. A request
// that succeeds or that a policy denies has no failure reason. Disabling the
// failure log does not affect the other outputs.
func TestFailureReasonIsReported(t *testing.T) {
	t.Parallel()
	for _, quiet := range []bool{false, true} {
		t.Run(fmt.Sprint("quiet=", quiet), func(t *testing.T) {
			t.Parallel()
			logPath := filepath.Join(t.TempDir(), "asked")
			m := newSampleMesh(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
				h.AccessLog = []*accesslogv3.AccessLog{fileAccessLog(t, logPath,
					"%RESPONSE_CODE% %DYNAMIC_METADATA(failure:cause)% "+
						"%CEL(metadata.filter_metadata['failure'].reason)%, %DYNAMIC_METADATA(failure:look_at)%\n")}
			}))
			log := &testutil.Buffer{}
			m.logger = slog.New(slog.NewTextHandler(log, nil))
			m.disableFailureLog = quiet
			m.startHTTPBackend(helloHandler("v1"))
			m.startWaypoint()
			web := m.newHBONEClient("sleep").singleTunnelClient(t)
			for _, method := range []string{http.MethodGet, http.MethodPost} {
				_, _ = doRequest(t, web, method, "http://helloworld:5000/hello", "")
			}
			version := m.waitForConfigAfter(t, 0)
			m.setEndpoints(httpClusterName)
			m.waitForConfigAfter(t, version)
			if s, _ := doRequest(t, web, http.MethodGet, "http://helloworld:5000/hello?token=x", ""); s != 503 {
				t.Fatalf("GET status = %v, want 503", s)
			}

			const reason = "Service helloworld.default port 5000 has no endpoints: " +
				"its selector matches no ready pod, or no pod has its named targetPort"
			got := waitForFileLines(t, logPath, 3)
			if got[0] != "200 - -, -" {
				t.Errorf(`first access log line = %q, want "200 - -, -"`, got[0])
			}
			if got[1] != "403 - -, -" {
				t.Errorf(`second access log line = %q, want "403 - -, -"`, got[1])
			}
			const wantPrefix = "503 no_endpoints " + reason +
				", Check that the selector of Service helloworld.default matches"
			if !strings.HasPrefix(got[2], wantPrefix) {
				t.Errorf("third access log line = %q, want prefix %q", got[2], wantPrefix)
			}
			line := `level=WARN msg="request failed" request="GET /hello" host=helloworld:5000 source=spiffe://cluster.local/ns/default/sa/sleep status=503 cause=no_endpoints reason="` + reason + `" look_at="`
			if quiet {
				time.Sleep(100 * time.Millisecond)
			} else {
				testutil.Eventually(t, "the log line", func() error {
					if !strings.Contains(log.String(), line) {
						return fmt.Errorf("no %s in\n%s", line, log.String())
					}
					return nil
				})
			}
			n := strings.Count(log.String(), "request failed")
			if n > 1 || (quiet && n > 0) {
				t.Errorf("log has %d failure lines, want at most one (none if quiet):\n%s", n, log.String())
			}
			if strings.Contains(log.String(), "token=x") {
				t.Errorf("log contains the query token=x:\n%s", log.String())
			}
			var b bytes.Buffer
			testutil.NoError(t, m.server.MetricsRegistry().WriteProxy(&b))
			for _, want := range []string{
				`waypoint_failures_total{cause="no_endpoints"} 1`, `waypoint_failures_total{cause="no_route"} 0`,
			} {
				if !strings.Contains(b.String(), want+"\n") {
					t.Errorf("the metrics do not contain %s", want)
				}
			}
			all := m.server.FailureLog().FailureGroups()
			if len(all) != 1 {
				t.Fatalf("FailureGroups() = %+v, want one", all)
			}
			if all[0].Reason != reason {
				t.Errorf("failure group's reason = %q, want %q", all[0].Reason, reason)
			}
			if all[0].Count != 1 {
				t.Errorf("failure group's count = %d, want 1", all[0].Count)
			}
		})
	}
}
