package admin

import (
	"slices"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// buildRoutesDump builds the routes section of the config dump. Routes that are
// inline in listeners are listed under static_route_configs, as in Envoy;
// nearly all of a waypoint's routes are inline. There is one entry per HTTP
// connection manager, so the same route configuration name can appear more than
// once.
func (s *Server) buildRoutesDump(includeName nameFilter) proto.Message {
	d := &adminv3.RoutesConfigDump{}
	for _, e := range s.dataSources.XDSClient().Snapshot(xdsclient.TypeListener).Entries {
		l := &listenerv3.Listener{}
		if e.Accepted == nil || proto.Unmarshal(e.Accepted.Bytes(), l) != nil {
			continue
		}
		for _, r := range inlineRoutes(l, includeName) {
			d.StaticRouteConfigs = append(d.StaticRouteConfigs, &adminv3.RoutesConfigDump_StaticRouteConfig{
				RouteConfig: redactResource(r),
				LastUpdated: timestampOrNil(e.LastUpdated),
			})
		}
	}
	for _, e := range filterXDSEntries(s.dataSources.XDSClient().Snapshot(xdsclient.TypeRoute), includeName) {
		r := &adminv3.RoutesConfigDump_DynamicRouteConfig{
			ErrorState:  failureState(e.Failure),
			LastUpdated: timestampOrNil(e.LastUpdated),
		}
		r.VersionInfo, r.RouteConfig = lastAcceptedXDSVersion(e)
		d.DynamicRouteConfigs = append(d.DynamicRouteConfigs, r)
	}
	return d
}

// inlineRoutes returns the route configurations that are inline in the listener
// l, in filter chain order. It omits those for whose name includeName returns
// false.
func inlineRoutes(l *listenerv3.Listener, includeName nameFilter) []*anypb.Any {
	var out []*anypb.Any
	for _, chain := range append(slices.Clip(l.GetFilterChains()), l.GetDefaultFilterChain()) {
		for _, f := range chain.GetFilters() {
			m := &hcmv3.HttpConnectionManager{}
			if f.GetTypedConfig().UnmarshalTo(m) != nil || m.GetRouteConfig() == nil {
				continue
			}
			if !includeName(m.GetRouteConfig().GetName()) {
				continue
			}
			// Cannot fail for a decoded message.
			if a, err := anypb.New(m.GetRouteConfig()); err == nil {
				out = append(out, a)
			}
		}
	}
	return out
}
