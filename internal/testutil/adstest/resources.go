package adstest

import (
	"fmt"
	"os"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	typePrefix   = "type.googleapis.com/"
	typeCluster  = typePrefix + "envoy.config.cluster.v3.Cluster"
	typeEndpoint = typePrefix + "envoy.config.endpoint.v3.ClusterLoadAssignment"
)

// Pack returns m as a resource with the name that m contains.
func Pack(m proto.Message) *discoveryv3.Resource {
	var name string
	switch m := m.(type) {
	case *endpointv3.ClusterLoadAssignment:
		name = m.GetClusterName()
	case interface{ GetName() string }:
		name = m.GetName()
	}
	value := testutil.Must(proto.MarshalOptions{Deterministic: true}.Marshal(m))
	return PackBytes(typePrefix+string(proto.MessageName(m)), name, value)
}

// PackBytes returns a resource with the given encoding, which may be invalid.
func PackBytes(typeURL, name string, value []byte) *discoveryv3.Resource {
	return &discoveryv3.Resource{Name: name, Resource: &anypb.Any{TypeUrl: typeURL, Value: value}}
}

// ReadFiles returns the resources of DiscoveryResponses in JSON files. Each EDS
// cluster is followed by an empty assignment, which a later file may replace,
// because istiod also responds for a service without endpoints. It panics if a
// file is missing or invalid.
func ReadFiles(paths ...string) []proto.Message {
	var all []proto.Message
	for _, path := range paths {
		text := testutil.Must(os.ReadFile(path))
		var file discoveryv3.DiscoveryResponse
		if err := protojson.Unmarshal(text, &file); err != nil {
			panic(fmt.Errorf("%s: %w", path, err))
		}
		for _, packed := range file.GetResources() {
			m := testutil.Must(packed.UnmarshalNew())
			all = append(all, m)
			c, _ := m.(*clusterv3.Cluster)
			if name := c.GetEdsClusterConfig().GetServiceName(); name != "" {
				all = append(all, &endpointv3.ClusterLoadAssignment{ClusterName: name})
			}
		}
	}
	return all
}

func typeOf(r *discoveryv3.Resource) string { return r.GetResource().GetTypeUrl() }

// A resourceList holds the resources of one type in insertion order.
type resourceList struct {
	resources   []*discoveryv3.Resource
	indexByName map[string]int
}

func (l *resourceList) get(name string) *discoveryv3.Resource {
	if i, ok := l.indexByName[name]; ok {
		return l.resources[i]
	}
	return nil
}

// put stores r, and returns the resource that it replaces, if any.
func (l *resourceList) put(r *discoveryv3.Resource) *discoveryv3.Resource {
	if old := l.get(r.GetName()); old != nil {
		l.resources[l.indexByName[r.GetName()]] = r
		return old
	}
	l.indexByName[r.GetName()] = len(l.resources)
	l.resources = append(l.resources, r)
	return nil
}

// deleteFunc deletes the resources whose names match, and returns those names.
func (l *resourceList) deleteFunc(match func(name string) bool) (deleted []string) {
	old := l.resources
	l.resources = nil
	clear(l.indexByName)
	for _, r := range old {
		if match(r.GetName()) {
			deleted = append(deleted, r.GetName())
		} else {
			l.put(r)
		}
	}
	return deleted
}
