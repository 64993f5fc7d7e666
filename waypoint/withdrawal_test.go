package waypoint_test

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// An istiod that has lost its view takes every listener away, or every cluster. Clients are served on; the log and a metric say so. What istiod gives
// back takes force; what it still takes away after a reconnect is gone.
func TestEmptyConfigurationIsHeldBack(t *testing.T) {
	t.Parallel() // it waits
	for what, typeURL := range map[string]string{"every listener": xdsclient.TypeListener, "every cluster": xdsclient.TypeCluster} {
		t.Run(what, func(t *testing.T) {
			m := sampleMesh(t, withoutPolicy)
			log := &safeBuffer{}
			m.logger = slog.New(slog.NewTextHandler(log, nil))
			m.hbonePod(podV1, httpApp(hello("v1")))
			m.endpoints(httpCluster, podV1+":5000")
			m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
			serves := func() error {
				client := m.client("sleep").http(httpVIP)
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

			was := m.ads.clear(typeURL)
			series := `waypoint_config_behind_seconds{part="` + what + `",serves="last_good"}`
			testutil.Eventually(t, "the metric", func() error {
				if m.metric(series) == "" {
					return errNotYet
				}
				return nil
			})
			testutil.NoError(t, serves())
			m.server.Problems().Tell()
			if !strings.Contains(log.String(), "istiod removed "+what) {
				t.Errorf("the log does not tell:\n%s", log)
			}

			for name, r := range was {
				m.ads.setRaw(name, typeURL, r.GetValue())
			}
			testutil.Eventually(t, "nothing behind", func() error {
				if m.metric(series) != "" {
					return errNotYet
				}
				return nil
			})
			testutil.NoError(t, serves())

			m.ads.clear(typeURL)
			testutil.Eventually(t, "the metric", func() error {
				if m.metric(series) == "" {
					return errNotYet
				}
				return nil
			})
			m.ads.stop()
			m.ads.restart()
			testutil.Eventually(t, "nobody is served", func() error {
				if typeURL == xdsclient.TypeListener { // the port closes
					conn, err := net.Dial("tcp", *m.addr.Load())
					if err != nil {
						return nil //nolint:nilerr // which is what has to happen
					}
					_ = conn.Close()
					return errNotYet
				}
				if serves() == nil {
					return errNotYet
				}
				return nil
			})
		})
	}
}
