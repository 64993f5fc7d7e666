package waypoint_test

import (
	"context"
	"net/http"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

func TestCountersOfDeletedClusterAreRemoved(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = slices.Insert(h.HttpFilters, 0, httpFilter(t, "authz", extAuthzFilter()))
	}))
	m.startExtAuthzServer(func(context.Context, *authv3.AttributeContext_HttpRequest) {})
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), http.MethodGet, "http://helloworld/hello", "")
	isExported := func() bool {
		_, ok := m.server.MetricsRegistry().Stats.Lookup("cluster." + httpClusterName + ".ext_authz.ok")
		return ok
	}
	testutil.WaitFor(t, "the cluster's counter", isExported)
	m.ads.Remove(xdsclient.TypeCluster, httpClusterName)
	testutil.WaitFor(t, "the counter to be removed", func() bool { return !isExported() })
}
