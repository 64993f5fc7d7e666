package controlplane

import (
	"fmt"
	"net/netip"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
	tracingtypev3 "github.com/envoyproxy/go-control-plane/envoy/type/tracing/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// tracingConfig returns Istio's default tracing configuration, which samples 1%
// of requests and tags spans with the source and destination workloads. If a
// collector is configured, it samples all requests.
func (b *xdsBuilder) tracingConfig() *hcmv3.HttpConnectionManager_Tracing {
	sampling := 1.0
	if b.opts.TraceCollectorAddr != "" {
		sampling = 100
	}
	t := &hcmv3.HttpConnectionManager_Tracing{
		ClientSampling:  &typev3.Percent{Value: 100},
		RandomSampling:  &typev3.Percent{Value: sampling},
		OverallSampling: &typev3.Percent{Value: 100},
	}
	tag := func(name string) *tracingtypev3.CustomTag {
		c := &tracingtypev3.CustomTag{Tag: name}
		t.CustomTags = append(t.CustomTags, c)
		return c
	}
	literal := func(name, value string) {
		tag(name).Type = &tracingtypev3.CustomTag_Literal_{Literal: &tracingtypev3.CustomTag_Literal{Value: value}}
	}
	peer := func(side, state string) {
		for _, f := range [][2]string{{"app", "app"}, {"app_version", "version"}, {"canonical_revision", "revision"},
			{"canonical_service", "service"},
			{"cluster_id", "cluster"}, {"instance_name", "name"}, {"namespace", "namespace"}, {"workload", "workload"},
			{"workload_type", "type"}} {
			tag("istio." + side + "_" + f[0]).Type = &tracingtypev3.CustomTag_Value{
				Value: fmt.Sprintf("%%FILTER_STATE(%s:FIELD:%s)%%", state, f[1]),
			}
		}
	}
	for _, action := range []string{"allow", "deny"} {
		for _, r := range [][2]string{{"name", "shadow_effective_policy_id"}, {"result", "shadow_engine_result"}} {
			tag("istio.authorization.dry_run." + action + "_policy." + r[0]).Type = &tracingtypev3.CustomTag_Metadata_{
				Metadata: &tracingtypev3.CustomTag_Metadata{
					Kind: &metadatav3.MetadataKind{
						Kind: &metadatav3.MetadataKind_Request_{Request: &metadatav3.MetadataKind_Request{}},
					},
					MetadataKey: metadataKey("envoy.filters.http.rbac", "istio_dry_run_"+action+"_"+r[1]),
				},
			}
		}
	}
	if b.opts.TraceCollectorAddr != "" {
		t.Provider = b.tracingProvider()
	}
	literal("istio.canonical_revision", "latest")
	literal("istio.canonical_service", "unknown")
	literal("istio.cluster_id", clusterID)
	peer("destination", "upstream_peer_obj")
	literal("istio.mesh_id", "unknown")
	literal("istio.namespace", b.mesh.Waypoint.Namespace)
	peer("source", "downstream_peer_obj")
	return t
}

// collectorClusterName is the name of the cluster for the trace collector. In
// Istio, this would be the outbound cluster of the provider's Service.
const collectorClusterName = "outbound|4317||collector.demo.svc.cluster.local"

// tracingProvider returns the tracer configuration that istiod sends for an
// opentelemetry or zipkin entry in meshConfig.extensionProviders.
func (b *xdsBuilder) tracingProvider() *tracev3.Tracing_Http {
	if b.opts.UseZipkin {
		return &tracev3.Tracing_Http{
			Name: "envoy.tracers.zipkin",
			ConfigType: &tracev3.Tracing_Http_TypedConfig{
				TypedConfig: b.marshalAny(&tracev3.ZipkinConfig{
					CollectorCluster:         collectorClusterName,
					CollectorHostname:        "collector.demo.svc.cluster.local",
					CollectorEndpoint:        "/api/v2/spans",
					CollectorEndpointVersion: tracev3.ZipkinConfig_HTTP_JSON,
					TraceId_128Bit:           true,
					SharedSpanContext:        wrapperspb.Bool(false),
				}),
			},
		}
	}
	return &tracev3.Tracing_Http{
		Name: "envoy.tracers.opentelemetry",
		ConfigType: &tracev3.Tracing_Http_TypedConfig{
			TypedConfig: b.marshalAny(&tracev3.OpenTelemetryConfig{
				ServiceName: b.mesh.Waypoint.Name + "." + b.mesh.Waypoint.Namespace,
				GrpcService: grpcService(collectorClusterName, "collector.demo.svc.cluster.local"),
			}),
		},
	}
}

func (b *xdsBuilder) collectorCluster() *clusterv3.Cluster {
	a, err := netip.ParseAddrPort(b.opts.TraceCollectorAddr)
	if err != nil {
		b.recordError(fmt.Errorf("collector: %w", err))
		return nil
	}
	c := b.baseCluster(collectorClusterName, &upstreamv3.HttpProtocolOptions{
		UpstreamProtocolOptions: explicitHTTP2(&corev3.Http2ProtocolOptions{}),
	})
	c.ConnectTimeout = durationpb.New(connectTimeout)
	setStaticEndpoint(c, socketAddress(a.Addr().String(), a.Port()))
	return c
}
