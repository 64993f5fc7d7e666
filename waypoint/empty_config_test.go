package waypoint_test

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestEmptyConfigurationIsDeferred verifies that the proxy keeps serving when
// istiod loses its state and removes all listeners or all clusters. The proxy
// must report the removal in the log and in a metric. If istiod sends resources
// again, the proxy applies them. If the resources are still missing after the
// proxy reconnects to istiod, the proxy applies the removal.
func TestEmptyConfigurationIsDeferred(t *testing.T) {
	t.Parallel()
	for what, typeURL := range map[string]string{
		"every listener": xdsclient.TypeListener, "every cluster": xdsclient.TypeCluster,
	} {
		t.Run(what, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters)
			log := &testutil.Buffer{}
			m.logger = slog.New(slog.NewTextHandler(log, nil))
			m.startHTTPBackend(helloHandler("v1"))
			m.startWaypoint()
			serves := func() error {
				client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
				defer client.CloseIdleConnections()
				r, err := client.Get("http://helloworld:5000/hello")
				if err != nil {
					return err
				}
				_ = r.Body.Close()
				if r.StatusCode != http.StatusOK {
					return errors.New(r.Status)
				}
				return nil
			}
			testutil.NoError(t, serves())

			was := m.ads.List(typeURL)
			m.ads.Remove(typeURL, "*")
			series := `waypoint_config_behind_seconds{part="` + what + `",serves="last_good"}`
			testutil.WaitFor(t, "the metric", func() bool { return m.findMetricLine(series) != "" })
			testutil.NoError(t, serves())
			m.server.Problems().LogChanges()
			if !strings.Contains(log.String(), "istiod removed "+what) {
				t.Errorf("the log does not contain \"istiod removed %v\":\n%s", what, log)
			}

			m.ads.SetResources(was...)
			testutil.WaitFor(t, "the stale configuration metric to clear", func() bool { return m.findMetricLine(series) == "" })
			testutil.NoError(t, serves())

			m.ads.Remove(typeURL, "*")
			testutil.WaitFor(t, "the metric", func() bool { return m.findMetricLine(series) != "" })
			m.ads.Close()
			testutil.NoError(t, m.ads.Restart())
			testutil.Eventually(t, "the proxy to stop serving", func() error {
				if typeURL == xdsclient.TypeListener { // the port closes
					conn, err := net.Dial("tcp", *m.hboneAddr.Load())
					if err != nil {
						return nil //nolint:nilerr // the dial is expected to fail
					}
					_ = conn.Close()
					return errConditionNotMet
				}
				if serves() == nil {
					return errConditionNotMet
				}
				return nil
			})
		})
	}
}
