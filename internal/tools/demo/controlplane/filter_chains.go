package controlplane

import (
	"slices"
	"time"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	filelogv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	filterstatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/common/set_filter_state/v3"
	corsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
	faultv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	grpcstatsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
	grpcwebv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_web/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	netfilterstatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/set_filter_state/v3"
	tcpproxyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	requestidv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/request_id/uuid/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// httpChain returns the filter chain that serves port p of s as HTTP.
func (b *xdsBuilder) httpChain(s *manifests.Service, p *manifests.Port) *listenerv3.FilterChain {
	name := filterChainName(s, p.Number, "http")
	early := slices.Concat(b.pluginFilters(s, "AUTHN"), b.jwtFilters(s), b.pluginFilters(s, "AUTHZ"),
		b.compilePolicies(s, false).HTTPFilters())
	if p.GRPCWeb {
		early = append(early, b.httpFilter("envoy.filters.http.grpc_web", &grpcwebv3.GrpcWeb{}))
	}
	m := b.httpConnectionManager(p.Number, b.serviceRoutes(name, s, p), early, b.pluginFilters(s, "STATS", ""))
	if p.Protocol == mesh.HTTP2 {
		m.Http2ProtocolOptions = &corev3.Http2ProtocolOptions{}
	}
	return &listenerv3.FilterChain{Name: name, Filters: []*listenerv3.Filter{b.hcmFilter(m)}}
}

// directHTTPChain and directTCPChain return the filter chains for traffic
// addressed to workloads instead of a Service. Only policies that target the
// waypoint itself apply to this traffic.
func (b *xdsBuilder) directHTTPChain() *listenerv3.FilterChain {
	m := b.httpConnectionManager(0, b.routeConfig("encap", 0, []*routev3.Route{b.defaultRoute("encap", "", 0)}, true),
		slices.Concat(b.jwtFilters(nil), b.compilePolicies(nil, false).HTTPFilters()), nil)
	return &listenerv3.FilterChain{
		Name:    "direct-http",
		Filters: []*listenerv3.Filter{b.buildConnectAuthorityFilter(), b.hcmFilter(m)},
	}
}

func (b *xdsBuilder) directTCPChain() *listenerv3.FilterChain {
	return &listenerv3.FilterChain{
		Name: "direct-tcp",
		Filters: append([]*listenerv3.Filter{b.buildConnectAuthorityFilter()},
			b.tcpFilters("encap", b.compilePolicies(nil, true))...),
	}
}

func (b *xdsBuilder) tcpChain(s *manifests.Service, p *manifests.Port) *listenerv3.FilterChain {
	name := filterChainName(s, p.Number, "tcp")
	return &listenerv3.FilterChain{Name: name, Filters: b.tcpFilters(name, b.compilePolicies(s, true))}
}

func (b *xdsBuilder) tcpFilters(cluster string, rules *istio.Rules) []*listenerv3.Filter {
	out := []*listenerv3.Filter{
		b.networkFilter("istio.metadata_exchange",
			b.typedStruct("envoy.tcp.metadataexchange.config.MetadataExchange", map[string]any{
				"protocol": "istio-peer-exchange", "enable_discovery": true,
			})),
	}
	out = append(out, rules.NetworkFilters()...)
	return append(out, b.networkFilter("istio.stats", istioStatsConfig()),
		b.networkFilter("envoy.filters.network.tcp_proxy", &tcpproxyv3.TcpProxy{
			StatPrefix:       cluster,
			ClusterSpecifier: &tcpproxyv3.TcpProxy_Cluster{Cluster: cluster},
			AccessLog:        b.accessLog(),
		}))
}

// buildConnectAuthorityFilter returns the set_filter_state network filter that
// istiod names "connect_authority". The filter shares the connection's original
// destination address with the upstream connection. Istio's "encap" cluster
// needs that address to forward the traffic over HBONE.
func (b *xdsBuilder) buildConnectAuthorityFilter() *listenerv3.Filter {
	const key = "envoy.filters.listener.original_dst.local_ip"
	v := filterStateValue(key, "%FILTER_STATE("+key+":PLAIN)%")
	v.SharedWithUpstream = filterstatev3.FilterStateValue_ONCE
	return b.networkFilter("connect_authority",
		&netfilterstatev3.Config{OnNewConnection: []*filterstatev3.FilterStateValue{v}})
}

// httpConnectionManager returns the HTTP connection manager for a port. Its
// filters are in istiod's order: policyFilters, the standard filters of every
// waypoint, lateFilters, the telemetry filters, and the router.
func (b *xdsBuilder) httpConnectionManager(
	port uint16, routes *routev3.RouteConfiguration, policyFilters, lateFilters []*hcmv3.HttpFilter,
) *hcmv3.HttpConnectionManager {
	filters := append(slices.Clip(policyFilters),
		b.httpFilter("envoy.filters.http.grpc_stats", &grpcstatsv3.FilterConfig{
			EmitFilterState: true,
			PerMethodStatSpecifier: &grpcstatsv3.FilterConfig_StatsForAllMethods{
				StatsForAllMethods: wrapperspb.Bool(false),
			},
		}),
		b.httpFilter("envoy.filters.http.fault", &faultv3.HTTPFault{}),
		b.httpFilter("envoy.filters.http.cors", &corsv3.Cors{}),
	)
	filters = append(append(filters, lateFilters...),
		b.typedStructHTTPFilter("waypoint_upstream_peer_metadata", "io.istio.http.peer_metadata.Config", map[string]any{
			"upstream_discovery": []any{map[string]any{"workload_discovery": map[string]any{}}},
		}),
		b.httpFilter("istio.stats", istioStatsConfig()),
		b.routerFilter(),
	)
	return &hcmv3.HttpConnectionManager{
		StatPrefix:                   statPrefix(port),
		RouteSpecifier:               &hcmv3.HttpConnectionManager_RouteConfig{RouteConfig: routes},
		HttpFilters:                  filters,
		Tracing:                      b.tracingConfig(),
		ServerName:                   "istio-envoy",
		StreamIdleTimeout:            durationpb.New(0),
		UseRemoteAddress:             wrapperspb.Bool(false),
		Proxy_100Continue:            true,
		NormalizePath:                wrapperspb.Bool(true),
		UpgradeConfigs:               []*hcmv3.HttpConnectionManager_UpgradeConfig{{UpgradeType: "websocket"}},
		PathWithEscapedSlashesAction: hcmv3.HttpConnectionManager_KEEP_UNCHANGED,
		RequestIdExtension: &hcmv3.RequestIDExtension{TypedConfig: b.marshalAny(&requestidv3.UuidRequestIdConfig{
			UseRequestIdForTraceSampling: wrapperspb.Bool(true),
		})},
		AccessLog: b.accessLog(),
	}
}

// istioStatsConfig returns the configuration of the istio.stats filter, which
// records Istio's standard metrics. It uses the reporter SERVER_GATEWAY, as a
// waypoint does.
func istioStatsConfig() *statsv1.PluginConfig {
	return &statsv1.PluginConfig{DisableHostHeaderFallback: true, Reporter: statsv1.Reporter_SERVER_GATEWAY}
}

// accessLogFields is the JSON format of the demo's access log, from which the
// demo prints a line for each request.
var accessLogFields = map[string]any{
	"request_id": "%REQ(X-REQUEST-ID)%", "method": "%REQ(:METHOD)%", "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
	"authority": "%REQ(:AUTHORITY)%",
	"code":      "%RESPONSE_CODE%", "details": "%RESPONSE_CODE_DETAILS%", "flags": "%RESPONSE_FLAGS%",
	"route":     "%ROUTE_NAME%",
	"principal": "%FILTER_STATE(io.istio.peer_principal:PLAIN)%", "source": "%DOWNSTREAM_REMOTE_ADDRESS%",
	"target":   "%DOWNSTREAM_LOCAL_ADDRESS%",
	"upstream": "%UPSTREAM_HOST%", "cluster": "%UPSTREAM_CLUSTER%", "closed": "%CONNECTION_TERMINATION_DETAILS%",
	"duration": "%DURATION%", "failure": "%DYNAMIC_METADATA(failure:reason)%",
	"look_at":       "%DYNAMIC_METADATA(failure:look_at)%",
	"authz_result":  "%DYNAMIC_METADATA(authz:result)%",
	"authz_reason":  "%DYNAMIC_METADATA(authz:reason)%",
	"audited":       "%DYNAMIC_METADATA(envoy.common:access_log_hint)%",
	"dry_run_allow": "%DYNAMIC_METADATA(envoy.filters.http.rbac:istio_dry_run_allow_shadow_effective_policy_id)%",
	"dry_run_deny":  "%DYNAMIC_METADATA(envoy.filters.http.rbac:istio_dry_run_deny_shadow_effective_policy_id)%",
}

func (b *xdsBuilder) accessLog() []*accesslogv3.AccessLog {
	if b.opts.AccessLogPath == "" {
		return nil
	}
	return []*accesslogv3.AccessLog{
		{Name: "envoy.access_loggers.file",
			ConfigType: &accesslogv3.AccessLog_TypedConfig{TypedConfig: b.marshalAny(&filelogv3.FileAccessLog{
				Path: b.opts.AccessLogPath,
				AccessLogFormat: &filelogv3.FileAccessLog_LogFormat{LogFormat: &corev3.SubstitutionFormatString{
					Format: &corev3.SubstitutionFormatString_JsonFormat{JsonFormat: b.newStruct(accessLogFields)},
				}},
			})}},
	}
}

func (b *xdsBuilder) hcmFilter(m *hcmv3.HttpConnectionManager) *listenerv3.Filter {
	return b.networkFilter("envoy.filters.network.http_connection_manager", m)
}

func (b *xdsBuilder) networkFilter(name string, m proto.Message) *listenerv3.Filter {
	return &listenerv3.Filter{Name: name, ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: b.marshalAny(m)}}
}

func (b *xdsBuilder) httpFilter(name string, m proto.Message) *hcmv3.HttpFilter {
	return &hcmv3.HttpFilter{Name: name, ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: b.marshalAny(m)}}
}

func (b *xdsBuilder) routerFilter() *hcmv3.HttpFilter {
	return b.httpFilter("envoy.filters.http.router", &routerv3.Router{})
}

// typedStructHTTPFilter returns an HTTP filter that is configured with a
// TypedStruct, for Istio filters that have no Go type.
func (b *xdsBuilder) typedStructHTTPFilter(name, typeName string, value map[string]any) *hcmv3.HttpFilter {
	return b.httpFilter(name, b.typedStruct(typeName, value))
}

func (b *xdsBuilder) typedStruct(typeName string, value map[string]any) *udpav1.TypedStruct {
	return &udpav1.TypedStruct{TypeUrl: "type.googleapis.com/" + typeName, Value: b.newStruct(value)}
}

func (b *xdsBuilder) newStruct(fields map[string]any) *structpb.Struct {
	s, err := structpb.NewStruct(fields)
	b.recordError(err)
	return s
}

func portRange(n uint16) *typev3.Int32Range {
	return &typev3.Int32Range{Start: int32(n), End: int32(n) + 1}
}

func secondsProto(n int) *durationpb.Duration { return durationpb.New(time.Duration(n) * time.Second) }
