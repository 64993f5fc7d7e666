package controlplane

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	rawbufferv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/raw_buffer/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// These are the timeouts that istiod uses with the default MeshConfig.
const (
	connectTimeout             = 10 * time.Second
	internalIdleTimeout        = 300 * time.Second
	hboneIdleTimeout           = time.Hour
	originalDstCleanupInterval = time.Minute
)

const (
	originalDstFilterName   = "envoy.filters.listener.original_dst"
	httpProtocolOptionsName = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	hbonePort               = 15008
)

// buildCommonClusters returns the clusters that every waypoint has, regardless
// of its Services.
func (b *xdsBuilder) buildCommonClusters() []*clusterv3.Cluster {
	tunnel := &upstreamv3.HttpProtocolOptions{
		CommonHttpProtocolOptions: &corev3.HttpProtocolOptions{IdleTimeout: durationpb.New(hboneIdleTimeout)},
		UpstreamProtocolOptions:   explicitHTTP2(&corev3.Http2ProtocolOptions{AllowConnect: true}),
	}
	once := proto.CloneOf(tunnel)
	once.CommonHttpProtocolOptions.MaxRequestsPerConnection = wrapperspb.UInt32(1)
	internal := &upstreamv3.HttpProtocolOptions{
		CommonHttpProtocolOptions: &corev3.HttpProtocolOptions{IdleTimeout: durationpb.New(internalIdleTimeout)},
		UpstreamProtocolOptions:   useDownstreamProtocol(),
	}

	main := b.baseCluster("main_internal", internal)
	setStaticEndpoint(main, internalAddress("main_internal", ""))
	main.TransportSocket = b.internalSocket(nil)

	encap := b.baseCluster("encap", internal)
	setStaticEndpoint(encap, internalAddress("connect_originate", ""))
	encap.TransportSocket = b.internalSocket(nil)

	originate := b.originalDstCluster("connect_originate", tunnel)
	originate.GetOriginalDstLbConfig().MetadataKey = metadataKey(originalDstFilterName, "waypoint")
	// A SPIFFE prefix that ends in /sa/.
	ns := manifests.ServiceAccount{Namespace: b.mesh.Waypoint.Namespace}.Principal()
	originate.TransportSocket = b.upstreamTLS(ns)

	inner := b.baseCluster("inner_connect_originate", once)
	setStaticEndpoint(inner, internalAddress("outer_connect_originate", ""))
	inner.TransportSocket = b.transportSocket("internal_upstream_with_tls",
		&internalv3.InternalUpstreamTransport{TransportSocket: b.upstreamTLS()})

	outer := b.originalDstCluster("outer_connect_originate", once)
	outer.TransportSocket = b.upstreamTLS()
	return []*clusterv3.Cluster{main, encap, originate, inner, outer}
}

// baseCluster returns a cluster with the settings that all clusters share:
// unlimited circuit breakers and an alternative stat name.
func (b *xdsBuilder) baseCluster(name string, http *upstreamv3.HttpProtocolOptions) *clusterv3.Cluster {
	unlimited := wrapperspb.UInt32(1<<32 - 1)
	c := &clusterv3.Cluster{
		Name:        name,
		AltStatName: name + ";",
		CircuitBreakers: &clusterv3.CircuitBreakers{Thresholds: []*clusterv3.CircuitBreakers_Thresholds{
			{MaxConnections: unlimited, MaxPendingRequests: unlimited, MaxRequests: unlimited, MaxRetries: unlimited},
		}},
	}
	if http != nil {
		c.TypedExtensionProtocolOptions = map[string]*anypb.Any{httpProtocolOptionsName: b.marshalAny(http)}
	}
	return c
}

func (b *xdsBuilder) originalDstCluster(name string, http *upstreamv3.HttpProtocolOptions) *clusterv3.Cluster {
	c := b.baseCluster(name, http)
	c.ClusterDiscoveryType = &clusterv3.Cluster_Type{Type: clusterv3.Cluster_ORIGINAL_DST}
	c.LbPolicy = clusterv3.Cluster_CLUSTER_PROVIDED
	c.ConnectTimeout = durationpb.New(connectTimeout)
	c.CleanupInterval = durationpb.New(originalDstCleanupInterval)
	c.LbConfig = &clusterv3.Cluster_OriginalDstLbConfig_{OriginalDstLbConfig: &clusterv3.Cluster_OriginalDstLbConfig{
		UpstreamPortOverride: wrapperspb.UInt32(hbonePort),
	}}
	return c
}

func metadataKey(filter, key string) *metadatav3.MetadataKey {
	segment := &metadatav3.MetadataKey_PathSegment{Segment: &metadatav3.MetadataKey_PathSegment_Key{Key: key}}
	return &metadatav3.MetadataKey{Key: filter, Path: []*metadatav3.MetadataKey_PathSegment{segment}}
}

// setStaticEndpoint makes c a static cluster whose only endpoint is address.
func setStaticEndpoint(c *clusterv3.Cluster, address *corev3.Address) {
	c.ClusterDiscoveryType = &clusterv3.Cluster_Type{Type: clusterv3.Cluster_STATIC}
	endpoint := &endpointv3.LbEndpoint{
		HostIdentifier: &endpointv3.LbEndpoint_Endpoint{Endpoint: &endpointv3.Endpoint{Address: address}},
	}
	c.LoadAssignment = &endpointv3.ClusterLoadAssignment{
		ClusterName: c.GetName(),
		Endpoints:   []*endpointv3.LocalityLbEndpoints{{LbEndpoints: []*endpointv3.LbEndpoint{endpoint}}},
	}
}

func internalAddress(listener, endpoint string) *corev3.Address {
	return &corev3.Address{
		Address: &corev3.Address_EnvoyInternalAddress{EnvoyInternalAddress: &corev3.EnvoyInternalAddress{
			AddressNameSpecifier: &corev3.EnvoyInternalAddress_ServerListenerName{ServerListenerName: listener},
			EndpointId:           endpoint,
		}},
	}
}

// inboundVIPCluster returns the EDS cluster for port p of s.
func (b *xdsBuilder) inboundVIPCluster(s *manifests.Service, p *manifests.Port, kind string) *clusterv3.Cluster {
	var http *upstreamv3.HttpProtocolOptions
	switch p.Protocol {
	case mesh.HTTP2:
		http = &upstreamv3.HttpProtocolOptions{UpstreamProtocolOptions: explicitHTTP2(&corev3.Http2ProtocolOptions{})}
	case mesh.Sniffed:
		http = &upstreamv3.HttpProtocolOptions{UpstreamProtocolOptions: useDownstreamProtocol()}
	}
	c := b.baseCluster(filterChainName(s, p.Number, kind), http)
	c.ClusterDiscoveryType = &clusterv3.Cluster_Type{Type: clusterv3.Cluster_EDS}
	c.EdsClusterConfig = &clusterv3.Cluster_EdsClusterConfig{
		ServiceName: c.GetName(),
		EdsConfig: &corev3.ConfigSource{
			ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
			InitialFetchTimeout:   durationpb.New(0),
			ResourceApiVersion:    corev3.ApiVersion_V3,
		},
	}
	c.ConnectTimeout = durationpb.New(connectTimeout)
	c.LbPolicy = clusterv3.Cluster_LEAST_REQUEST
	c.CommonLbConfig = &clusterv3.Cluster_CommonLbConfig{HealthyPanicThreshold: &typev3.Percent{}}
	c.TransportSocket = b.internalSocket([]string{originalDstFilterName, "istio"})
	c.Metadata = b.istioMetadata(map[string]any{
		"services": []any{map[string]any{"host": s.Host(), "name": s.Name, "namespace": s.Namespace}}, "subset": kind,
	})
	return c
}

func (b *xdsBuilder) istioMetadata(fields map[string]any) *corev3.Metadata {
	return b.filterMetadata(map[string]map[string]any{"istio": fields})
}

func (b *xdsBuilder) filterMetadata(by map[string]map[string]any) *corev3.Metadata {
	m := &corev3.Metadata{FilterMetadata: map[string]*structpb.Struct{}}
	for name, fields := range by {
		m.FilterMetadata[name] = b.newStruct(fields)
	}
	return m
}

// internalSocket returns a transport socket that connects to an internal
// listener and forwards the endpoint metadata namespaces named in passthrough.
func (b *xdsBuilder) internalSocket(passthrough []string) *corev3.TransportSocket {
	t := &internalv3.InternalUpstreamTransport{TransportSocket: b.transportSocket("raw_buffer", &rawbufferv3.RawBuffer{})}
	for _, name := range passthrough {
		t.PassthroughMetadata = append(t.PassthroughMetadata, &internalv3.InternalUpstreamTransport_MetadataValueSource{
			Kind: &metadatav3.MetadataKind{Kind: &metadatav3.MetadataKind_Host_{Host: &metadatav3.MetadataKind_Host{}}},
			Name: name,
		})
	}
	return b.transportSocket("internal_upstream", t)
}

func (b *xdsBuilder) transportSocket(name string, config proto.Message) *corev3.TransportSocket {
	typed := &corev3.TransportSocket_TypedConfig{TypedConfig: b.marshalAny(config)}
	return &corev3.TransportSocket{Name: name, ConfigType: typed}
}

func explicitHTTP2(o *corev3.Http2ProtocolOptions) *upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_ {
	return &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{
		ExplicitHttpConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
			ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_Http2ProtocolOptions{
				Http2ProtocolOptions: o,
			},
		},
	}
}

func useDownstreamProtocol() *upstreamv3.HttpProtocolOptions_UseDownstreamProtocolConfig {
	return &upstreamv3.HttpProtocolOptions_UseDownstreamProtocolConfig{
		UseDownstreamProtocolConfig: &upstreamv3.HttpProtocolOptions_UseDownstreamHttpConfig{
			HttpProtocolOptions:  &corev3.Http1ProtocolOptions{},
			Http2ProtocolOptions: &corev3.Http2ProtocolOptions{},
		},
	}
}
