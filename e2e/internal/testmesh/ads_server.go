package testmesh

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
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
)

// Type URLs of the xDS resources.
const (
	typeListener = "type.googleapis.com/envoy.config.listener.v3.Listener"
	typeCluster  = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
	typeEndpoint = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
	typeWorkload = "type.googleapis.com/istio.workload.Workload"
)

// A ControlPlane is a delta ADS server for a set of resources.
// [ControlPlane.Push] updates the set.
type ControlPlane struct {
	discoveryv3.UnimplementedAggregatedDiscoveryServiceServer
	server *grpc.Server
	addr   string

	mu              sync.Mutex
	resourcesByType map[string]*orderedXDSResources
	streams         map[*adsStream]bool

	// NACKs receives the type URL and the error message of each NACK from a
	// proxy. A NACK is dropped if the channel is full.
	NACKs chan string
	// unackedResponseCount is the number of responses that have been neither
	// ACKed nor NACKed.
	unackedResponseCount atomic.Int64
}

// An orderedXDSResources holds the resources of one type in insertion order.
type orderedXDSResources struct {
	resources   []*discoveryv3.Resource
	indexByName map[string]int
}

func (xr *orderedXDSResources) put(r *discoveryv3.Resource) {
	if i, ok := xr.indexByName[r.GetName()]; ok {
		xr.resources[i] = r
		return
	}
	xr.indexByName[r.GetName()] = len(xr.resources)
	xr.resources = append(xr.resources, r)
}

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
	p := &ControlPlane{
		resourcesByType: map[string]*orderedXDSResources{},
		streams:         map[*adsStream]bool{},
		NACKs:           make(chan string, 16),
	}
	for _, r := range all {
		p.storeResource(r)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p.addr = l.Addr().String()
	p.server = grpc.NewServer(IstiodKeepalivePolicy())
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(p.server, p)
	go func() { _ = p.server.Serve(l) }() // stopped by Close
	return p, nil
}

func (p *ControlPlane) storeResource(r *discoveryv3.Resource) {
	url := r.GetResource().GetTypeUrl()
	if p.resourcesByType[url] == nil {
		p.resourcesByType[url] = &orderedXDSResources{indexByName: map[string]int{}}
	}
	p.resourcesByType[url].put(r)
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

// Address returns the address that the control plane listens on.
func (p *ControlPlane) Address() string { return p.addr }

// Close stops the control plane and closes its streams.
func (p *ControlPlane) Close() { p.server.Stop() }

// StreamCount returns the number of connected proxies.
func (p *ControlPlane) StreamCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.streams)
}

// StoreWithoutPush adds or replaces r without pushing it. Only proxies that
// subscribe to r afterward receive it.
func (p *ControlPlane) StoreWithoutPush(r *discoveryv3.Resource) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.storeResource(r)
}

// Push adds or replaces the xDS resources in rs and sends them to all connected
// proxies. Consecutive resources of the same type share one response. Push
// returns the time just before the first byte was sent, so that a measurement
// of the proxy excludes the time spent on serialization.
func (p *ControlPlane) Push(rs []*discoveryv3.Resource) (time.Time, error) { return p.push(rs, nil) }

func (p *ControlPlane) push(rs []*discoveryv3.Resource, removed map[string][]string) (time.Time, error) {
	var responses []*discoveryv3.DeltaDiscoveryResponse
	p.mu.Lock()
	for _, r := range rs {
		p.storeResource(r)
		url := r.GetResource().GetTypeUrl()
		if n := len(responses); n == 0 || responses[n-1].GetTypeUrl() != url {
			responses = append(responses, &discoveryv3.DeltaDiscoveryResponse{TypeUrl: url})
		}
		last := responses[len(responses)-1]
		last.Resources = append(last.Resources, r)
	}
	for _, url := range slices.Sorted(maps.Keys(removed)) {
		responses = append(responses, &discoveryv3.DeltaDiscoveryResponse{TypeUrl: url, RemovedResources: removed[url]})
	}
	streams := slices.Collect(maps.Keys(p.streams))
	p.mu.Unlock()
	if len(streams) == 0 {
		return time.Time{}, errors.New("a push to nobody")
	}
	push := queuedXDSPush{responses: responses, sendStarted: make(chan time.Time, len(streams))}
	for _, s := range streams {
		select {
		case s.pendingPushes <- push:
		case <-s.grpcStream.Context().Done():
			return time.Time{}, errors.New("a push to a stream that has ended")
		}
	}
	select {
	case began := <-push.sendStarted:
		return began, nil
	case <-streams[0].grpcStream.Context().Done():
		return time.Time{}, errors.New("the stream ended within a push")
	}
}

// ReplaceResources replaces all of the control plane's xDS resources with the
// given ones, and pushes the differences to the connected proxies. Changed
// resources are sent in the given order, and removals are sent last. Like
// istiod, ReplaceResources resends the endpoints of a changed cluster, because
// Envoy keeps using the old cluster until it receives them.
func (p *ControlPlane) ReplaceResources(all []*discoveryv3.Resource) error {
	var changed []*discoveryv3.Resource
	kept := map[string]bool{}
	removed := map[string][]string{}
	clusters := map[string]bool{} // names of changed clusters
	p.mu.Lock()
	for _, r := range all {
		url := r.GetResource().GetTypeUrl()
		kept[url+" "+r.GetName()] = true
		if set := p.resourcesByType[url]; set != nil {
			i, ok := set.indexByName[r.GetName()]
			if ok && proto.Equal(set.resources[i], r) && (url != typeEndpoint || !clusters[r.GetName()]) {
				continue
			}
		}
		if url == typeCluster {
			clusters[r.GetName()] = true
		}
		changed = append(changed, r)
	}
	for url, set := range p.resourcesByType {
		left := &orderedXDSResources{indexByName: map[string]int{}}
		for _, r := range set.resources {
			if kept[url+" "+r.GetName()] {
				left.put(r)
			} else {
				removed[url] = append(removed[url], r.GetName())
			}
		}
		p.resourcesByType[url] = left
	}
	p.mu.Unlock()
	_, err := p.push(changed, removed)
	return err
}

// AllResponsesAcknowledged reports whether every response sent has been ACKed
// or NACKed.
func (p *ControlPlane) AllResponsesAcknowledged() bool { return p.unackedResponseCount.Load() == 0 }

// A queuedXDSPush holds xDS responses that are queued for one ADS stream
// because the configuration changed, not because the proxy requested them.
type queuedXDSPush struct {
	responses   []*discoveryv3.DeltaDiscoveryResponse
	sendStarted chan time.Time
}

// An adsStream is the delta ADS stream of one proxy.
type adsStream struct {
	grpcStream    discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer
	nonce         int
	pendingPushes chan queuedXDSPush
}

// DeltaAggregatedResources serves one delta ADS stream. It responds with the
// current resources to the first request for each type and to every new
// subscription. Any other request is an ACK or a NACK, and NACKs are sent to
// p.NACKs.
func (p *ControlPlane) DeltaAggregatedResources(
	rpc discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer,
) error {
	s := &adsStream{grpcStream: rpc, pendingPushes: make(chan queuedXDSPush)}
	p.mu.Lock()
	p.streams[s] = true
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		delete(p.streams, s)
		p.mu.Unlock()
	}()
	requests, ended := make(chan *discoveryv3.DeltaDiscoveryRequest), make(chan error, 1)
	go func() {
		for {
			req, err := rpc.Recv()
			if err != nil {
				ended <- err
				return
			}
			select {
			case requests <- req:
			case <-rpc.Context().Done():
				return
			}
		}
	}()
	seen := map[string]bool{}
	for {
		select {
		case err := <-ended:
			if err == io.EOF { //nolint:errorlint // gRPC does not wrap io.EOF
				return nil
			}
			return err
		case req := <-requests:
			if e := req.GetErrorDetail(); e != nil {
				select {
				case p.NACKs <- req.GetTypeUrl() + ": " + e.GetMessage():
				default:
				}
			}
			if req.GetResponseNonce() != "" {
				p.unackedResponseCount.Add(-1)
			}
			resp := p.responseFor(req, !seen[req.GetTypeUrl()])
			seen[req.GetTypeUrl()] = true
			if resp == nil {
				continue
			}
			if err := s.send(p, nil, resp); err != nil {
				return err
			}
		case push := <-s.pendingPushes:
			if err := s.send(p, push.sendStarted, push.responses...); err != nil {
				return err
			}
		}
	}
}

// responseFor builds the delta xDS response to req, with the resources that req
// newly subscribes to. It returns nil if req adds no subscription, as for a
// plain ACK. Set first for the stream's first request of a resource type, in
// which an empty list of names means all resources.
func (p *ControlPlane) responseFor(
	req *discoveryv3.DeltaDiscoveryRequest, first bool,
) *discoveryv3.DeltaDiscoveryResponse {
	names := req.GetResourceNamesSubscribe()
	wildcard := (first && len(names) == 0) || slices.Contains(names, "*")
	if !wildcard && len(names) == 0 {
		return nil
	}
	resp := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: req.GetTypeUrl()}
	p.mu.Lock()
	defer p.mu.Unlock()
	set := p.resourcesByType[req.GetTypeUrl()]
	switch {
	case set == nil:
	case wildcard:
		resp.Resources = slices.Clone(set.resources)
	default:
		for _, name := range names {
			if i, ok := set.indexByName[name]; ok {
				resp.Resources = append(resp.Resources, set.resources[i])
			}
		}
	}
	return resp
}

// send serializes all responses in rs and then sends them. If the channel began
// is non-nil, it receives the time at which sending starts.
func (s *adsStream) send(p *ControlPlane, began chan<- time.Time, rs ...*discoveryv3.DeltaDiscoveryResponse) error {
	var ready []*grpc.PreparedMsg
	for _, r := range rs {
		s.nonce++
		r.Nonce = strconv.Itoa(s.nonce)
		m := &grpc.PreparedMsg{}
		if err := m.Encode(s.grpcStream, r); err != nil {
			return err
		}
		ready = append(ready, m)
	}
	p.unackedResponseCount.Add(int64(len(ready)))
	if began != nil {
		began <- time.Now()
	}
	for _, m := range ready {
		if err := s.grpcStream.SendMsg(m); err != nil {
			return err
		}
	}
	return nil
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

// IstiodKeepalivePolicy makes a gRPC server accept a keepalive ping every 15
// seconds, as istiod does. gRPC's default of five minutes would disconnect an
// idle waypoint, which sends one every 30 seconds.
func IstiodKeepalivePolicy() grpc.ServerOption {
	return grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 15 * time.Second})
}
