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

// Services is the configuration of a waypoint that serves many services with one HTTP port each. What istiod sends for one of
// them, it sends for each: a filter chain, a range of the matcher, a cluster, its endpoints, and the pod as a workload. e2e/fake
// compares that with a real istiod's.
type Services struct {
	Config
	// Count is how many there are; at most [MaxServices].
	Count int
	// Pod returns the address of a service's one pod.
	PodAddr func(service int) netip.Addr
	// Vanilla leaves out what a stock Envoy does not know; see [Envoy].
	StockEnvoy bool
}

// MaxServices is bounded by names of one length, and by the addresses of 10.96.0.0/12.
const MaxServices = 100_000

// template is the name in testdata/waypoint.json. Names of services are as long, so that they can be exchanged within serialised
// messages: to make each of 10,000 chains of JSON takes longer than to measure it.
const templateServiceName = "helloworld"

// ServiceName is the name of a service in namespace default.
func ServiceName(i int) string { return fmt.Sprintf("hello%05d", i) }

// ServiceVIP is the address of a service.
func ServiceVIP(i int) netip.Addr {
	n := uint32(10<<24|97<<16) +
		uint32(i) //nolint:gosec // at most MaxServices
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)}) //nolint:gosec // its bytes
}

func withServiceName(b []byte, i int) []byte {
	return bytes.ReplaceAll(b, []byte(templateServiceName), []byte(ServiceName(i)))
}

// parts is what one service adds, serialised, under the template's name.
type serviceTemplate struct {
	services        Services
	sharedResources []*discoveryv3.Resource
	mainListener    *listenerv3.Listener // without its chains
	ipMatcher       *matcherv3.IPMatcher // one range
	filterChain     []byte
	cluster         *discoveryv3.Resource
	endpoint        jsonObject
}

// Many is a set of resources for many services, of which some can be made again.
type ServiceResources struct{ serviceTemplate }

// Resources takes the template apart.
func (s Services) Resources() (*ServiceResources, error) {
	r, err := s.Config.Resources()
	if err != nil {
		return nil, err
	}
	if s.StockEnvoy {
		removeIstioExtensions(r, nil)
	}
	m := &ServiceResources{
		serviceTemplate{services: s, mainListener: &listenerv3.Listener{}, ipMatcher: &matcherv3.IPMatcher{}},
	}
	for _, o := range r.Clusters {
		one, err := resourceFromJSON(o, "name")
		if err != nil {
			return nil, err
		}
		if strings.Contains(one.GetName(), templateServiceName) {
			m.cluster = one
		} else {
			m.sharedResources = append(m.sharedResources, one)
		}
	}
	for _, o := range r.Listeners {
		one, err := resourceFromJSON(o, "name")
		if err != nil {
			return nil, err
		}
		if one.GetName() != "main_internal" {
			m.sharedResources = append(m.sharedResources, one)
			continue
		}
		if err := one.GetResource().UnmarshalTo(m.mainListener); err != nil {
			return nil, err
		}
	}
	if m.cluster == nil || len(m.mainListener.GetFilterChains()) != 1 || len(r.Endpoints) != 1 {
		return nil, fmt.Errorf("testdata/waypoint.json is not about one service called %s", templateServiceName)
	}
	m.endpoint = r.Endpoints[0]
	if m.filterChain, err = marshalDeterministic(m.mainListener.GetFilterChains()[0]); err != nil {
		return nil, err
	}
	m.mainListener.FilterChains = nil
	return m, m.mainListener.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig().UnmarshalTo(
		m.ipMatcher)
}

// wire serialises as istiod does.
func marshalDeterministic(m proto.Message) ([]byte, error) {
	return proto.MarshalOptions{Deterministic: true}.Marshal(m)
}

// Listener is main_internal with the services from 0 to count-1.
func (m *ServiceResources) Listener(count int) (*discoveryv3.Resource, error) {
	one := m.ipMatcher.GetRangeMatchers()[0]
	ranges := &matcherv3.IPMatcher{}
	raw, err := marshalDeterministic(one)
	if err != nil {
		return nil, err
	}
	for i := range count {
		r := &matcherv3.IPMatcher_IPRangeMatcher{}
		if err := proto.Unmarshal(withServiceName(raw, i), r); err != nil {
			return nil, err
		}
		r.GetRanges()[0].AddressPrefix = ServiceVIP(i).String()
		ranges.RangeMatchers = append(ranges.RangeMatchers, r)
	}
	l := proto.Clone(m.mainListener).(*listenerv3.Listener)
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
			withServiceName(m.filterChain, i))
	}
	return &discoveryv3.Resource{Name: l.GetName(), Resource: &anypb.Any{TypeUrl: typeListener, Value: value}}, nil
}

// Cluster is the cluster of a service.
func (m *ServiceResources) Cluster(i int) *discoveryv3.Resource {
	return &discoveryv3.Resource{
		Name:     strings.ReplaceAll(m.cluster.GetName(), templateServiceName, ServiceName(i)),
		Resource: &anypb.Any{TypeUrl: typeCluster, Value: withServiceName(m.cluster.GetResource().GetValue(), i)},
	}
}

// Clusters are those of the services from 0 to count-1.
func (m *ServiceResources) Clusters(count int) []*discoveryv3.Resource {
	out := make([]*discoveryv3.Resource, count)
	for i := range out {
		out[i] = m.Cluster(i)
	}
	return out
}

// Endpoints is the assignment of a service, with its pod at an address.
func (m *ServiceResources) Endpoints(i int, pod netip.Addr) (*discoveryv3.Resource, error) {
	text, err := json.Marshal(m.endpoint)
	if err != nil {
		return nil, err
	}
	s := strings.NewReplacer(templateServiceName, ServiceName(i), m.services.Config.Pod.String(),
		pod.String()).Replace(string(text))
	var a anypb.Any
	if err := protojson.Unmarshal([]byte(s), &a); err != nil {
		return nil, err
	}
	name, _ := m.endpoint["cluster_name"].(string)
	return &discoveryv3.Resource{Name: strings.ReplaceAll(name, templateServiceName, ServiceName(i)), Resource: &a}, nil
}

// Workload is the pod of a service.
func (m *ServiceResources) Workload(i int) Workload {
	name := ServiceName(i)
	return Workload{
		Name: name + "-1", Address: m.services.PodAddr(i), ServiceAccount: "helloworld", CanonicalName: name,
	}
}

// ControlPlane serves it all, and other workloads beside the pods.
func (m *ServiceResources) StartControlPlane(others ...Workload) (*ControlPlane, error) {
	n := m.services.Count
	if n > MaxServices {
		return nil, fmt.Errorf("%d services; at most %d can be named", n, MaxServices)
	}
	l, err := m.Listener(n)
	if err != nil {
		return nil, err
	}
	all := append(m.sharedResources, l) //nolint:gocritic // m.fixed is not used again
	all = append(all, m.Clusters(n)...)
	for i := range n {
		e, err := m.Endpoints(i, m.services.PodAddr(i))
		if err != nil {
			return nil, err
		}
		all = append(all, e)
		others = append(others, m.Workload(i))
	}
	return startControlPlane(append(all, workloadResources(others)...))
}

// Add is what istiod pushes when service i is new, of services from 0 to i: all of the services' clusters, the whole of
// main_internal, the pod as a workload. The endpoints are asked for.
func (m *ServiceResources) PrepareAdd(p *ControlPlane, i int) ([]*discoveryv3.Resource, error) {
	e, err := m.Endpoints(i, m.services.PodAddr(i))
	if err != nil {
		return nil, err
	}
	l, err := m.Listener(i + 1)
	if err != nil {
		return nil, err
	}
	p.Put(e)
	return append(append(m.Clusters(i+1), l), workloadResources([]Workload{m.Workload(i)})...), nil
}

// EnvoyADS makes a bootstrap for a stock Envoy that gets listeners, clusters and endpoints from a control plane, whose resources
// must be vanilla ones. id is the proxy's identity.
func EnvoyADSBootstrap(control string, id *Identity) ([]byte, error) {
	at, err := netip.ParseAddrPort(control)
	if err != nil {
		return nil, err
	}
	ads := jsonObject{"ads": jsonObject{}, "initial_fetch_timeout": "0s", "resource_api_version": "V3"}
	return json.Marshal(jsonObject{
		"node":                 jsonObject{"id": "bench", "cluster": "bench"},
		"bootstrap_extensions": internalListenerExtension(),
		"dynamic_resources": jsonObject{
			"ads_config": jsonObject{
				"api_type": "DELTA_GRPC", "transport_api_version": "V3", "set_node_on_first_message_only": true,
				"grpc_services": []any{jsonObject{"envoy_grpc": jsonObject{"cluster_name": "control"}}},
			},
			"cds_config": ads, "lds_config": ads,
		},
		"static_resources": jsonObject{
			"secrets":  staticSecrets(id),
			"clusters": []any{grpcCluster("control", at)},
		},
	})
}

// grpcCluster is a cluster of one server, in plaintext.
func grpcCluster(name string, at netip.AddrPort) jsonObject {
	return jsonObject{
		"name": name, "type": "STATIC", "connect_timeout": "5s",
		"load_assignment": jsonObject{"cluster_name": name,
			"endpoints": []any{jsonObject{"lb_endpoints": []any{jsonObject{"endpoint": jsonObject{
				"address": jsonObject{
					"socket_address": jsonObject{"address": at.Addr().String(), "port_value": at.Port()},
				}}}}}}},
		"typed_extension_protocol_options": jsonObject{
			"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": jsonObject{
				"@type":                "type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions",
				"explicit_http_config": jsonObject{"http2_protocol_options": jsonObject{}},
			},
		},
	}
}
