package testmesh

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// MultiServiceWaypointConfig is the configuration of a waypoint that serves
// many services with one HTTP port each. Every service gets the resources that
// istiod sends for a single service: a filter chain, a range in the filter
// chain matcher, a cluster, its endpoints, and a workload for the pod. A test
// in e2e/fake compares the result with the output of a real istiod.
type MultiServiceWaypointConfig struct {
	Config
	// ServiceCount is the number of services, at most [MaxServices].
	ServiceCount int
	// PodAddr returns the address of a service's only pod.
	PodAddr func(service int) netip.Addr
	// OmitIstioExtensions omits the extensions that a stock Envoy does not
	// support; see [EnvoyBootstrap].
	OmitIstioExtensions bool
}

// MaxServices is the maximum number of services. All service names must have
// the same length, and all addresses must fit in 10.96.0.0/12.
const MaxServices = 100_000

// templateServiceName is the service name in testdata/waypoint.json, the
// template from which the xDS resources of other services are generated.
// Generated names have the same length, so that they can replace this name
// directly in serialized protobuf messages. That is needed because building
// 10,000 filter chains from JSON would take longer than the benchmark itself.
const templateServiceName = "helloworld"

// ServiceName returns the name of service i, which is in the namespace default.
func ServiceName(i int) string { return fmt.Sprintf("hello%05d", i) }

// ServiceVIP returns the virtual IP address of service i.
func ServiceVIP(i int) netip.Addr {
	n := uint32(10<<24|97<<16) +
		uint32(i) // i is at most MaxServices
	// Truncation is intended.
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)})
}

func substituteNthServiceName(b []byte, i int) []byte {
	return bytes.ReplaceAll(b, []byte(templateServiceName), []byte(ServiceName(i)))
}

// A serviceTemplate holds the resources of a single service named
// templateServiceName, from which the resources of all services are derived.
type serviceTemplate struct {
	waypointConfig        MultiServiceWaypointConfig
	sharedResources       []*discoveryv3.Resource
	mainListener          *listenerv3.Listener // main_internal without filter chains
	ipMatcher             *matcherv3.IPMatcher // has a single range
	serializedFilterChain []byte
	cluster               *discoveryv3.Resource
	endpoint              jsonObject
}

// ServiceXDSGenerator generates the xDS resources for many services. The
// resources of each service can be regenerated individually.
type ServiceXDSGenerator struct{ serviceTemplate }

// Resources returns a generator for the xDS resources of all services in s. The
// generator uses the resources of a single service as templates.
func (s MultiServiceWaypointConfig) Resources() (*ServiceXDSGenerator, error) {
	r, err := s.Config.GenerateXDSResources()
	if err != nil {
		return nil, err
	}
	if s.OmitIstioExtensions {
		removeIstioExtensions(r, nil)
	}
	g := &ServiceXDSGenerator{
		serviceTemplate{waypointConfig: s, mainListener: &listenerv3.Listener{}, ipMatcher: &matcherv3.IPMatcher{}},
	}
	for _, o := range r.Clusters {
		one, err := resourceFromJSON(o, "name")
		if err != nil {
			return nil, err
		}
		if strings.Contains(one.GetName(), templateServiceName) {
			g.cluster = one
		} else {
			g.sharedResources = append(g.sharedResources, one)
		}
	}
	for _, o := range r.Listeners {
		one, err := resourceFromJSON(o, "name")
		if err != nil {
			return nil, err
		}
		if one.GetName() != "main_internal" {
			g.sharedResources = append(g.sharedResources, one)
			continue
		}
		if err := one.GetResource().UnmarshalTo(g.mainListener); err != nil {
			return nil, err
		}
	}
	if g.cluster == nil || len(g.mainListener.GetFilterChains()) != 1 || len(r.Endpoints) != 1 {
		return nil, fmt.Errorf("testdata/waypoint.json must describe exactly one service, named %s", templateServiceName)
	}
	g.endpoint = r.Endpoints[0]
	if g.serializedFilterChain, err = marshalDeterministic(g.mainListener.GetFilterChains()[0]); err != nil {
		return nil, err
	}
	g.mainListener.FilterChains = nil
	return g, g.mainListener.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig().UnmarshalTo(
		g.ipMatcher)
}

// marshalDeterministic serializes m deterministically, as istiod does.
func marshalDeterministic(m proto.Message) ([]byte, error) {
	return proto.MarshalOptions{Deterministic: true}.Marshal(m)
}

// Listener returns the listener main_internal with services 0 through count-1.
func (g *ServiceXDSGenerator) Listener(count int) (*discoveryv3.Resource, error) {
	return g.listener(count, func(int) []byte { return g.serializedFilterChain })
}

// listener is like Listener, with the template chain(i) for service i.
func (g *ServiceXDSGenerator) listener(count int, chain func(i int) []byte) (*discoveryv3.Resource, error) {
	one := g.ipMatcher.GetRangeMatchers()[0]
	ranges := &matcherv3.IPMatcher{}
	raw, err := marshalDeterministic(one)
	if err != nil {
		return nil, err
	}
	for i := range count {
		r := &matcherv3.IPMatcher_IPRangeMatcher{}
		if err := proto.Unmarshal(substituteNthServiceName(raw, i), r); err != nil {
			return nil, err
		}
		r.GetRanges()[0].AddressPrefix = ServiceVIP(i).String()
		ranges.RangeMatchers = append(ranges.RangeMatchers, r)
	}
	l := proto.Clone(g.mainListener).(*listenerv3.Listener)
	custom := l.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch()
	packed, err := marshalDeterministic(ranges)
	if err != nil {
		return nil, err
	}
	custom.TypedConfig = &anypb.Any{TypeUrl: custom.GetTypedConfig().GetTypeUrl(), Value: packed}
	value, err := marshalDeterministic(l)
	if err != nil {
		return nil, err
	}
	chains := l.ProtoReflect().Descriptor().Fields().ByName("filter_chains").Number()
	for i := range count {
		value = protowire.AppendBytes(protowire.AppendTag(value, chains, protowire.BytesType),
			substituteNthServiceName(chain(i), i))
	}
	return &discoveryv3.Resource{Name: l.GetName(), Resource: &anypb.Any{TypeUrl: typeListener, Value: value}}, nil
}

// Cluster returns the cluster of service i.
func (g *ServiceXDSGenerator) Cluster(i int) *discoveryv3.Resource {
	return &discoveryv3.Resource{
		Name: strings.ReplaceAll(g.cluster.GetName(), templateServiceName, ServiceName(i)),
		Resource: &anypb.Any{
			TypeUrl: typeCluster,
			Value:   substituteNthServiceName(g.cluster.GetResource().GetValue(), i),
		},
	}
}

// Clusters returns the clusters of services 0 through count-1.
func (g *ServiceXDSGenerator) Clusters(count int) []*discoveryv3.Resource {
	out := make([]*discoveryv3.Resource, count)
	for i := range out {
		out[i] = g.Cluster(i)
	}
	return out
}

// Endpoints returns the load assignment of service i, with a single endpoint at
// the address pod.
func (g *ServiceXDSGenerator) Endpoints(i int, pod netip.Addr) (*discoveryv3.Resource, error) {
	text, err := json.Marshal(g.endpoint)
	if err != nil {
		return nil, err
	}
	s := strings.NewReplacer(templateServiceName, ServiceName(i), g.waypointConfig.Config.PodIP.String(),
		pod.String()).Replace(string(text))
	var a anypb.Any
	if err := protojson.Unmarshal([]byte(s), &a); err != nil {
		return nil, err
	}
	name, _ := g.endpoint["cluster_name"].(string)
	return &discoveryv3.Resource{Name: strings.ReplaceAll(name, templateServiceName, ServiceName(i)), Resource: &a}, nil
}

// Workload returns the workload for the pod of service i.
func (g *ServiceXDSGenerator) Workload(i int) Workload {
	name := ServiceName(i)
	return Workload{
		Name:           name + "-1",
		Address:        g.waypointConfig.PodAddr(i),
		ServiceAccount: "helloworld",
		CanonicalName:  name,
	}
}

// StartControlPlane starts an xDS control plane that serves the resources of
// all services and the workloads of their pods. others lists additional
// workloads to serve.
func (g *ServiceXDSGenerator) StartControlPlane(others ...Workload) (*ControlPlane, error) {
	n := g.waypointConfig.ServiceCount
	if n > MaxServices {
		return nil, fmt.Errorf("got %d services, want at most %d", n, MaxServices)
	}
	l, err := g.Listener(n)
	if err != nil {
		return nil, err
	}
	all := append(g.sharedResources, l) //nolint:gocritic // g.sharedResources is not used again
	all = append(all, g.Clusters(n)...)
	for i := range n {
		e, err := g.Endpoints(i, g.waypointConfig.PodAddr(i))
		if err != nil {
			return nil, err
		}
		all = append(all, e)
		others = append(others, g.Workload(i))
	}
	return startControlPlane(append(all, workloadResources(others)...))
}

// ResourcesForAddedService returns the xDS update that istiod would push when
// service number i is added to a mesh that has services 0 to i-1. The update
// holds the clusters of all services, the complete main_internal listener, and
// the new pod's workload.
//
// The new service's endpoints are not part of the update. The function stores
// them in the fake control plane p, which sends them when the proxy subscribes.
func (g *ServiceXDSGenerator) ResourcesForAddedService(p *ControlPlane, i int) ([]*discoveryv3.Resource, error) {
	e, err := g.Endpoints(i, g.waypointConfig.PodAddr(i))
	if err != nil {
		return nil, err
	}
	l, err := g.Listener(i + 1)
	if err != nil {
		return nil, err
	}
	p.StoreWithoutPush(e)
	return append(append(g.Clusters(i+1), l), workloadResources([]Workload{g.Workload(i)})...), nil
}

// EnvoyADSBootstrap returns a bootstrap configuration that makes Envoy fetch
// its listeners, clusters and endpoints over ADS. control is the control
// plane's address, and id is Envoy's workload identity. The bootstrap is for an
// upstream Envoy, so the control plane's resources must not use Istio's
// extensions.
func EnvoyADSBootstrap(control string, id *Identity) ([]byte, error) {
	at, err := netip.ParseAddrPort(control)
	if err != nil {
		return nil, err
	}
	return json.Marshal(adsBootstrap(grpcCluster("control", at), id))
}

// EnvoyAgentBootstrap is like [EnvoyADSBootstrap] for an Envoy that pilot-agent
// starts. It reaches the control plane through the agent, and has the settings of
// [WithIstioSettings].
func EnvoyAgentBootstrap(adminPort int, id *Identity) ([]byte, error) {
	socket := jsonObject{"pipe": jsonObject{"path": "./etc/istio/proxy/XDS"}}
	b := adsBootstrap(grpcClusterAt("control", socket), id)
	b["admin"] = jsonObject{"address": jsonObject{
		"socket_address": jsonObject{"address": "127.0.0.1", "port_value": adminPort},
	}}
	text, err := json.Marshal(b)
	if err != nil {
		return nil, err
	}
	return WithIstioSettings(text)
}

// adsBootstrap returns a bootstrap configuration with the given cluster, which must
// be named "control", as its control plane.
func adsBootstrap(control jsonObject, id *Identity) jsonObject {
	ads := jsonObject{"ads": jsonObject{}, "initial_fetch_timeout": "0s", "resource_api_version": "V3"}
	return jsonObject{
		"node":                 jsonObject{"id": "bench", "cluster": "bench"},
		"bootstrap_extensions": internalListenerExtension(),
		"dynamic_resources": jsonObject{
			"ads_config": jsonObject{
				"api_type":                       "DELTA_GRPC",
				"transport_api_version":          "V3",
				"set_node_on_first_message_only": true,
				"grpc_services":                  []any{jsonObject{"envoy_grpc": jsonObject{"cluster_name": "control"}}},
			},
			"cds_config": ads,
			"lds_config": ads,
		},
		"static_resources": jsonObject{
			"secrets":  staticSecrets(id),
			"clusters": []any{control},
		},
	}
}

// grpcCluster returns a static HTTP/2 cluster with a single plaintext server at
// the given address.
func grpcCluster(name string, at netip.AddrPort) jsonObject {
	return grpcClusterAt(name, jsonObject{
		"socket_address": jsonObject{"address": at.Addr().String(), "port_value": at.Port()},
	})
}

// grpcClusterAt is like grpcCluster for an address in Envoy's form.
func grpcClusterAt(name string, address jsonObject) jsonObject {
	return jsonObject{
		"name":            name,
		"type":            "STATIC",
		"connect_timeout": "5s",
		"load_assignment": jsonObject{"cluster_name": name,
			"endpoints": []any{jsonObject{"lb_endpoints": []any{jsonObject{"endpoint": jsonObject{
				"address": address,
			}}}}}},
		"typed_extension_protocol_options": jsonObject{
			"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": jsonObject{
				"@type":                "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
				"explicit_http_config": jsonObject{"http2_protocol_options": jsonObject{}},
			},
		},
	}
}

// WithIstioSettings returns the Envoy bootstrap with those settings of Istio's own
// bootstrap that save CPU time or memory. Without them, Envoy keeps about a hundred
// statistics for each cluster, and buffers up to 1 MiB in each internal connection.
func WithIstioSettings(bootstrap []byte) ([]byte, error) {
	var b jsonObject
	if err := json.Unmarshal(bootstrap, &b); err != nil {
		return nil, err
	}
	var patterns []any
	for _, prefix := range []string{"cluster_manager", "listener_manager", "server", "cluster.control", "wasm"} {
		patterns = append(patterns, jsonObject{"prefix": prefix})
	}
	for _, suffix := range []string{"rbac.allowed", "rbac.denied", "shadow_allowed", "shadow_denied"} {
		patterns = append(patterns, jsonObject{"suffix": suffix})
	}
	b["stats_config"] = jsonObject{
		"use_all_default_tags": false,
		"stats_matcher":        jsonObject{"inclusion_list": jsonObject{"patterns": patterns}},
	}
	b["deferred_stat_options"] = jsonObject{"enable_deferred_creation_stats": true}
	walkJSONObjects(b["bootstrap_extensions"], func(o jsonObject) {
		if o["@type"] == typeInternalListener {
			o["buffer_size_kb"] = 64
		}
	})
	return json.Marshal(b)
}
