package testmesh

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/anypb"

	// Register the types that the resources contain. An Any can be parsed from
	// JSON only if its type is registered.
	_ "github.com/cncf/xds/go/udpa/type/v1"
	_ "github.com/cncf/xds/go/xds/type/matcher/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/fault/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_filter_state/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/http_inspector/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/original_dst/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/network/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/request_id/uuid/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/host/previous_hosts/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/raw_buffer/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	_ "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
)

// Type URLs of the xDS resources.
const (
	typeListener = "type.googleapis.com/envoy.config.listener.v3.Listener"
	typeCluster  = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	typeEndpoint = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
	typeWorkload = "type.googleapis.com/istio.workload.Workload"
)

// A ControlPlane serves the resources of a mesh.
type ControlPlane = adstest.Server

// A Workload describes a pod, as istiod's workload discovery service reports it
// to a proxy.
type Workload struct {
	Name           string
	Address        netip.Addr
	ServiceAccount string
	CanonicalName  string
}

// NewControlPlane starts an xDS control plane that serves r, the workloads and
// extraResources. It listens in plaintext on a free port of 127.0.0.1 until it
// is closed.
func NewControlPlane(
	r *XDSResources, workloads []Workload, extraResources ...*discoveryv3.Resource,
) (*ControlPlane, error) {
	all, err := r.ToXDS()
	if err != nil {
		return nil, err
	}
	return startControlPlane(slices.Concat(workloadResources(workloads), all, extraResources))
}

// ToXDS returns the resources as xDS messages, in the order that Envoy expects:
// clusters, endpoints, listeners.
func (r *XDSResources) ToXDS() (all []*discoveryv3.Resource, err error) {
	for _, set := range []struct {
		list []jsonObject
		name string
	}{{r.Clusters, "name"}, {r.Endpoints, "cluster_name"}, {r.Listeners, "name"}} {
		for _, o := range set.list {
			one, err := resourceFromJSON(o, set.name)
			if err != nil {
				return nil, err
			}
			all = append(all, one)
		}
	}
	return all, nil
}

// startControlPlane starts a control plane that serves the given xDS resources.
func startControlPlane(all []*discoveryv3.Resource) (*ControlPlane, error) {
	return adstest.Start("127.0.0.1:0", all...)
}

// resourceFromJSON converts o to an xDS resource, whose name is the value of
// nameField.
func resourceFromJSON(o jsonObject, nameField string) (*discoveryv3.Resource, error) {
	text, err := json.Marshal(o)
	if err != nil {
		return nil, err
	}
	name, _ := o[nameField].(string)
	var a anypb.Any
	if err := protojson.Unmarshal(text, &a); err != nil {
		return nil, fmt.Errorf("resource %q: %w", name, err)
	}
	return &discoveryv3.Resource{Name: name, Resource: &a}, nil
}

func workloadResources(ws []Workload) []*discoveryv3.Resource {
	out := make([]*discoveryv3.Resource, 0, len(ws))
	for _, w := range ws {
		uid := "Kubernetes//Pod/default/" + w.Name
		out = append(out, &discoveryv3.Resource{
			Name:     uid,
			Version:  "1",
			Resource: &anypb.Any{TypeUrl: typeWorkload, Value: w.marshal(uid)},
		})
	}
	return out
}

// marshal encodes w as an istio.workload.Workload message. This module
// deliberately has no generated type for it, because other tests link
// istio.io/istio, which has its own, and a process can register a message name
// only once.
func (w Workload) marshal(uid string) []byte {
	var b []byte
	text := func(field protowire.Number, v string) {
		b = protowire.AppendTag(b, field, protowire.BytesType)
		b = protowire.AppendString(b, v)
	}
	text(1, w.Name)
	text(2, "default") // namespace
	text(3, string(w.Address.AsSlice()))
	text(7, w.ServiceAccount)
	text(10, w.CanonicalName)
	text(11, "v1") // canonical_revision
	text(13, w.CanonicalName)
	text(18, "Kubernetes") // cluster_id
	text(20, uid)
	return b
}
