package waypoint_test

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestConfigErrorsAreLoggedOnce verifies that the proxy logs each configuration
// error once, and not again on each push. One error only drops a column of an
// access log, and the other makes a port fail closed.
func TestConfigErrorsAreLoggedOnce(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "log")
	m := newSampleMesh(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.AccessLog = []*accesslogv3.AccessLog{fileAccessLog(t, path, "%NO_SUCH%\n")}
		none := testutil.Any(&authzv3.ExtAuthz{TransportApiVersion: corev3.ApiVersion_V3})
		h.HttpFilters = slices.Insert(h.HttpFilters, 0, &hcmv3.HttpFilter{
			Name:       "authz",
			ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: none},
		})
	}))
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	before := m.server.ConfigReport()
	m.setEndpoints(httpClusterName, podV2IP+":5000")
	testutil.Eventually(t, "the update to take effect", func() error {
		if m.server.ConfigReport() == before {
			return fmt.Errorf("the configuration report has not changed")
		}
		return nil
	})
	for _, want := range []string{"operator %NO_SUCH% prints nothing", "grpc_service or http_service is required"} {
		testutil.Eventually(t, "the error to be logged once", func() error {
			if n := strings.Count(log.String(), want); n != 1 {
				return fmt.Errorf("%q is there %d times in\n%s", want, n, log.String())
			}
			return nil
		})
	}
}
