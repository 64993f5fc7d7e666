package controlplane

import (
	"net/netip"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
)

// clusterID is the ID of the demo's Kubernetes cluster, which is Istio's
// default.
const clusterID = "Kubernetes"

// loadAssignment returns the endpoints of the named cluster, which serves port
// p on pods. Pods in the mesh are reached through the connect_originate
// listener, and other pods by their socket address.
func (b *xdsBuilder) loadAssignment(
	name string, pods []*manifests.Pod, p *manifests.Port,
) *endpointv3.ClusterLoadAssignment {
	out := &endpointv3.ClusterLoadAssignment{ClusterName: name}
	group := &endpointv3.LocalityLbEndpoints{Locality: &corev3.Locality{}}
	for _, pod := range pods {
		port := p.TargetPort(pod)
		if port == 0 {
			continue // the pod has no port of that name
		}
		canonical, revision := pod.CanonicalService()
		metadata := map[string]map[string]any{
			"istio": {
				"workload": strings.Join([]string{pod.WorkloadName, pod.Namespace, canonical, revision, clusterID},
					";"),
			},
		}
		at := netip.AddrPortFrom(pod.IP, port).String()
		address := socketAddress(pod.IP.String(), port)
		if pod.UsesHBONE {
			address = internalAddress("connect_originate", at)
			metadata[originalDstFilterName] = map[string]any{"local": at}
		}
		group.LbEndpoints = append(group.LbEndpoints, &endpointv3.LbEndpoint{
			HostIdentifier:      &endpointv3.LbEndpoint_Endpoint{Endpoint: &endpointv3.Endpoint{Address: address}},
			HealthStatus:        corev3.HealthStatus_HEALTHY,
			LoadBalancingWeight: wrapperspb.UInt32(1),
			Metadata:            b.filterMetadata(metadata),
		})
	}
	if n := len(group.GetLbEndpoints()); n > 0 {
		group.LoadBalancingWeight = wrapperspb.UInt32(uint32(n))
		out.Endpoints = []*endpointv3.LocalityLbEndpoints{group}
	}
	return out
}

func socketAddress(host string, port uint16) *corev3.Address {
	return &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
		Address:       host,
		PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: uint32(port)},
	}}}
}

func workloadUID(p *manifests.Pod) string {
	return clusterID + "//Pod/" + p.Namespace + "/" + p.Name
}

// workloadResource returns the xDS resource of type istio.workload.Workload for
// the pod p. The waypoint uses these resources to map IP addresses to pods.
//
// Importing the generated Go type would add a dependency on all of Istio. The
// function therefore encodes the fields by hand and stores them as unknown
// fields of an Empty message, which serializes to the same bytes.
func workloadResource(p *manifests.Pod) proto.Message {
	var raw []byte
	text := func(field protowire.Number, v string) {
		raw = protowire.AppendString(protowire.AppendTag(raw, field, protowire.BytesType), v)
	}
	number := func(field protowire.Number, v uint64) {
		raw = protowire.AppendVarint(protowire.AppendTag(raw, field, protowire.VarintType), v)
	}
	canonical, revision := p.CanonicalService()
	text(1, p.Name)
	text(2, p.Namespace)
	text(3, string(p.IP.AsSlice()))
	if p.UsesHBONE {
		number(5, 1) // tunnel_protocol HBONE
	}
	text(7, p.ServiceAccount.Name)
	text(10, canonical)
	text(11, revision)
	if !p.OwnedByDeployment {
		number(12, 2) // workload_type POD
	}
	text(13, p.WorkloadName)
	text(18, clusterID)
	text(20, workloadUID(p))
	m := &emptypb.Empty{}
	m.ProtoReflect().SetUnknown(raw)
	return m
}
