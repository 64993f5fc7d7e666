package waypoint_test

import (
	"errors"
	"slices"
	"testing"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// TestConnectRouteMatchesClientCertificate verifies that a CONNECT request,
// which always uses mutual TLS, matches a route that requires a verified client
// certificate. It must not match a route that requires the absence of a
// certificate.
func TestConnectRouteMatchesClientCertificate(t *testing.T) {
	t.Parallel()
	directResponse := func(certificate bool, status uint32) *routev3.Route {
		return &routev3.Route{
			Match: &routev3.RouteMatch{
				PathSpecifier: &routev3.RouteMatch_ConnectMatcher_{
					ConnectMatcher: &routev3.RouteMatch_ConnectMatcher{},
				},
				TlsContext: &routev3.RouteMatch_TlsContextMatchOptions{
					Presented: wrapperspb.Bool(certificate),
					Validated: wrapperspb.Bool(certificate),
				},
			},
			Action: &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: status}},
		}
	}
	m := newSampleMesh(t)
	m.editListener("connect_terminate", func(l *listenerv3.Listener) {
		filters := l.GetFilterChains()[0].GetFilters()
		config := filters[len(filters)-1].GetTypedConfig()
		var h hcmv3.HttpConnectionManager
		testutil.NoError(t, config.UnmarshalTo(&h))
		host := h.GetRouteConfig().GetVirtualHosts()[0]
		host.Routes = slices.Insert(host.GetRoutes(), 0, directResponse(false, 401), directResponse(true, 403))
		testutil.NoError(t, config.MarshalFrom(&h))
	})
	m.startWaypoint()
	_, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	if !errors.Is(err, hbonepeer.StatusError(403)) {
		t.Errorf("CONNECT error = %v, want status 403", err)
	}
}
