package generated

import (
	"cmp"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pilot/pkg/networking/util"
	"istio.io/istio/pilot/pkg/xds/endpoints"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const istioVersion = "1.32.0"

// An envoy interprets the configuration that istiod generates for a sidecar or
// gateway, as far as generated meshes need it.
type envoy struct {
	cluster   *Cluster
	pod       *pod
	proxy     *model.Proxy
	listeners []*listenerv3.Listener
	// routes and clusters are generated when the pod first acts as a client.
	routes   []*routev3.RouteConfiguration
	clusters []*clusterv3.Cluster
	decoded  map[*anypb.Any]proto.Message
}

func (c *Cluster) envoyOf(p *pod) *envoy {
	if p.envoy != nil {
		return p.envoy
	}
	proxy := &model.Proxy{
		ID:              p.name + "." + p.namespace,
		ConfigNamespace: p.namespace,
		IPAddresses:     []string{p.ip.String()},
		Labels:          p.labels,
		Metadata: &model.NodeMetadata{
			IstioVersion:   istioVersion,
			Labels:         p.labels,
			ServiceAccount: p.account,
			ClusterID:      "Kubernetes",
			EnableHBONE:    true,
		},
	}
	if p.kind == gatewayPod {
		proxy.Type = model.Router
	}
	proxy = c.istiod.SetupProxy(proxy)
	p.envoy = &envoy{
		cluster:   c,
		pod:       p,
		proxy:     proxy,
		listeners: c.istiod.Listeners(proxy),
		decoded:   map[*anypb.Any]proto.Message{},
	}
	return p.envoy
}

// config returns the message in a, or nil if there is none or its type is not
// linked.
func (e *envoy) config(a *anypb.Any) proto.Message {
	m, ok := e.decoded[a]
	if !ok && a != nil {
		m, _ = a.UnmarshalNew()
		e.decoded[a] = m
	}
	return m
}

func (e *envoy) listener(name string) *listenerv3.Listener {
	i := slices.IndexFunc(e.listeners, func(l *listenerv3.Listener) bool { return l.GetName() == name })
	if i < 0 {
		return nil
	}
	return e.listeners[i]
}

// selectChain returns the filter chain for f. At each step, Envoy keeps the
// chains that name the connection's value or, if there are none, those that name
// no value.
func selectChain(l *listenerv3.Listener, f *flow) *listenerv3.FilterChain {
	chains := l.GetFilterChains()
	narrow := func(compare func(*listenerv3.FilterChainMatch) (set, matches bool)) {
		var named, general []*listenerv3.FilterChain
		for _, c := range chains {
			if set, matches := compare(c.GetFilterChainMatch()); !set {
				general = append(general, c)
			} else if matches {
				named = append(named, c)
			}
		}
		chains = named
		if named == nil {
			chains = general
		}
	}
	transportProtocol, protocol := "raw_buffer", ""
	switch {
	case f.transport == mutualTLS && f.routed:
		transportProtocol = "tls"
		protocol = "istio-http/1.1"
	case f.transport == mutualTLS:
		transportProtocol = "tls"
		protocol = "istio"
	case !f.TCP:
		protocol = "http/1.1"
	}
	narrow(func(m *listenerv3.FilterChainMatch) (bool, bool) {
		return m.GetDestinationPort() != nil, m.GetDestinationPort().GetValue() == uint32(f.to.Port())
	})
	narrow(func(m *listenerv3.FilterChainMatch) (bool, bool) {
		return m.GetPrefixRanges() != nil, slices.ContainsFunc(m.GetPrefixRanges(), func(r *corev3.CidrRange) bool {
			ip := netip.MustParseAddr(r.GetAddressPrefix())
			return netip.PrefixFrom(ip, int(r.GetPrefixLen().GetValue())).Contains(f.to.Addr())
		})
	})
	narrow(func(m *listenerv3.FilterChainMatch) (bool, bool) {
		return m.GetTransportProtocol() != "", m.GetTransportProtocol() == transportProtocol
	})
	narrow(func(m *listenerv3.FilterChainMatch) (bool, bool) {
		return m.GetApplicationProtocols() != nil, slices.Contains(m.GetApplicationProtocols(), protocol)
	})
	return cmp.Or(append(chains, l.GetDefaultFilterChain())...)
}

// receive applies the inbound side of a sidecar or gateway to f.
func (e *envoy) receive(f *flow) Outcome {
	l := e.listener("virtualInbound")
	if f.transport == hbone {
		l = e.listener("main_internal")
	}
	if e.pod.kind == gatewayPod {
		if l = e.listener("0.0.0.0_80"); l == nil {
			return Outcome{Decision: Unreachable, By: "a gateway without routes"}
		}
	}
	chain := selectChain(l, f)
	switch {
	case f.transport == mutualTLS && chain.GetTransportSocket() == nil:
		return Outcome{Decision: Unreachable, By: "a sidecar that does not expect TLS"}
	case chain == nil || (f.transport == plaintext && chain.GetTransportSocket() != nil):
		return Outcome{Decision: Deny, By: "a sidecar that requires TLS"}
	}
	f.Header = f.Header.Clone()
	for _, filter := range chain.GetFilters() {
		config := e.config(filter.GetTypedConfig())
		if !allowsConnection(config, f) {
			return Outcome{Decision: Deny, By: "sidecar"}
		}
		if manager, ok := config.(*hcmv3.HttpConnectionManager); ok {
			if f.TCP {
				return Outcome{Decision: Unreachable, By: "a sidecar that expects HTTP"}
			}
			if status := e.runFilters(manager, f); status != 0 {
				return Outcome{Decision: Deny, By: "sidecar", Status: status}
			}
		}
	}
	return Outcome{Decision: Allow, Status: http.StatusOK}
}

// sendOutbound applies the outbound side of a sidecar to f.
func (e *envoy) sendOutbound(f flow) []Outcome {
	name := strings.Replace(f.to.String(), ":", "_", 1)
	_, port, _ := strings.Cut(name, "_")
	l := cmp.Or(e.listener(name), e.listener("0.0.0.0_"+port), e.listener("virtualOutbound"))
	for _, other := range e.listeners {
		if slices.ContainsFunc(other.GetAdditionalAddresses(), func(a *listenerv3.AdditionalAddress) bool {
			return socketAddress(a.GetAddress()) == f.to
		}) {
			l = other
		}
	}
	for _, filter := range selectChain(l, &f).GetFilters() {
		switch config := e.config(filter.GetTypedConfig()).(type) {
		case *tcpv3.TcpProxy:
			return e.sendToCluster(config.GetCluster(), f)
		case *hcmv3.HttpConnectionManager:
			if f.TCP {
				return nil
			}
			f.Header = f.Header.Clone()
			if status := e.runFilters(config, &f); status != 0 {
				return []Outcome{{Decision: Deny, By: "the client's sidecar", Status: status}}
			}
			return e.route(config.GetRds().GetRouteConfigName(), f)
		}
	}
	return nil
}

// sendIngress routes f at a gateway. As in "waypoint authz check", the gateway's
// own policies do not count, nor do requests that it sends to other Services.
func (e *envoy) sendIngress(f flow) []Outcome { return e.route("http.80", f) }

func (e *envoy) route(name string, f flow) []Outcome {
	if e.routes == nil {
		e.routes = e.cluster.istiod.RoutesFromListeners(e.proxy, e.listeners)
	}
	var route *routev3.Route
	for _, config := range e.routes {
		if config.GetName() == name {
			route = selectRoute(config, &f)
		}
	}
	if route.GetRoute() == nil {
		status := cmp.Or(int(route.GetDirectResponse().GetStatus()), http.StatusFound)
		if route == nil {
			status = http.StatusNotFound
		}
		if e.pod.kind == gatewayPod {
			return nil
		}
		return []Outcome{{Decision: decisionOf(status), By: "the client's sidecar", Status: status}}
	}
	rewrite(route, &f)
	f.routed = true
	var out []Outcome
	names := []string{route.GetRoute().GetCluster()}
	for _, w := range route.GetRoute().GetWeightedClusters().GetClusters() {
		names = append(names, w.GetName())
	}
	for _, name := range names {
		target := strings.Split(f.Target, "/")
		if e.pod.kind != gatewayPod || strings.Contains(name, "|"+target[2]+"."+target[1]+".") {
			out = append(out, e.sendToCluster(name, f)...)
		}
	}
	return out
}

func socketAddress(a *corev3.Address) netip.AddrPort {
	ip, _ := netip.ParseAddr(a.GetSocketAddress().GetAddress()) // invalid for an internal address
	return netip.AddrPortFrom(ip, uint16(a.GetSocketAddress().GetPortValue()))
}

// sendToCluster sends f to each endpoint of the named cluster.
func (e *envoy) sendToCluster(name string, f flow) []Outcome {
	istiod := e.cluster.istiod
	if e.clusters == nil {
		e.clusters = istiod.Clusters(e.proxy)
	}
	i := slices.IndexFunc(e.clusters, func(c *clusterv3.Cluster) bool { return c.GetName() == name })
	if i < 0 {
		return nil
	}
	c := e.clusters[i]
	assignment := c.GetLoadAssignment()
	switch c.GetType() {
	case clusterv3.Cluster_ORIGINAL_DST:
		return e.connect(c, nil, f)
	case clusterv3.Cluster_EDS:
		b := endpoints.NewEndpointBuilder(name, e.proxy, istiod.PushContext())
		assignment = b.BuildClusterLoadAssignment(istiod.Env().EndpointIndex)
	default:
	}
	var out []Outcome
	for _, locality := range assignment.GetEndpoints() {
		for _, endpoint := range locality.GetLbEndpoints() {
			f.to = socketAddress(endpoint.GetEndpoint().GetAddress())
			if endpoint.GetEndpoint().GetAddress().GetSocketAddress().GetAddress() == adminHost { // resolved by DNS
				f.to = netip.AddrPortFrom(e.cluster.addresses["Service/shop/admin"], f.to.Port())
			}
			out = append(out, e.connect(c, endpoint, f)...)
		}
	}
	return out
}

// connect sends f with the transport socket that c has for endpoint.
func (e *envoy) connect(c *clusterv3.Cluster, endpoint *endpointv3.LbEndpoint, f flow) []Outcome {
	metadata := endpoint.GetMetadata().GetFilterMetadata()
	if tunnel := metadata[util.OriginalDstMetadataKey].GetFields(); tunnel != nil {
		f.to = netip.MustParseAddrPort(tunnel["local"].GetStringValue())
		if at := tunnel["waypoint"].GetStringValue(); at != "" {
			p := e.cluster.podAt(testutil.Must(netip.ParseAddrPort(at)).Addr())
			return []Outcome{e.cluster.sendToWaypoint(e.pod, p, f)}
		}
		f.transport = hbone
		f.identity = e.pod.identity()
		return []Outcome{e.cluster.deliver(f)}
	}
	socket := c.GetTransportSocket()
	for _, m := range slices.Backward(c.GetTransportSocketMatches()) {
		matches := true
		for name, want := range m.GetMatch().GetFields() {
			matches = matches && proto.Equal(want, metadata[util.EnvoyTransportSocketMetadataKey].GetFields()[name])
		}
		if matches {
			socket = m.GetTransportSocket()
		}
	}
	if strings.HasSuffix(socket.GetTypedConfig().GetTypeUrl(), ".UpstreamTlsContext") {
		f.transport = mutualTLS
		f.identity = e.pod.identity()
	}
	return e.cluster.sendOverNetwork(f)
}
