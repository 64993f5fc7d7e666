package config

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/structpb"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	setstatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/set_filter_state/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
)

// isPath tells whether a listener forwards all that it gets as CONNECTs.
func isPath(l *listenerv3.Listener, c *listenerv3.FilterChain, d *decoder) bool {
	if l.GetInternalListener() == nil || l.GetFilterChainMatcher() != nil || l.GetDefaultFilterChain() != nil {
		return false
	}
	fs := c.GetFilters()
	if len(fs) == 0 {
		return false
	}
	e, err := d.any(fs[len(fs)-1].GetTypedConfig())
	tcp, ok := e.Message.(*tcpv3.TcpProxy)
	return err == nil && ok && tcp.GetTunnelingConfig() != nil
}

// compilePath compiles a listener that [isPath]. The cluster that it leads to is followed by [graph.follow]. baggage is what the proxy says
// of itself where a filter asks for it.
func (d *decoder) compilePath(l *listenerv3.Listener, c *listenerv3.FilterChain, baggage string) *path {
	p := &path{listener: l.GetName()}
	var errs []error
	for _, f := range l.GetListenerFilters() {
		e, err := d.any(f.GetTypedConfig())
		switch {
		case err != nil:
			errs = append(errs, fmt.Errorf("listener_filters %q: %w", f.GetName(), err))
		case e.Type == typeOriginalDst && f.GetFilterDisabled() == nil:
			p.restore = true
		case e.Type == typeHTTPInspector: // nothing here asks what it saw
		default:
			errs = append(errs, fmt.Errorf("listener_filters %q: %s is not supported on a listener that forwards to a tunnel", f.GetName(), e.Type))
		}
	}
	filters := c.GetFilters()
	for i, f := range filters {
		e, err := d.any(f.GetTypedConfig())
		if err != nil {
			errs = append(errs, fmt.Errorf("filters[%d] %q: %w", i, f.GetName(), err))
			continue
		}
		if e.Type == typePeerMetadata {
			p.addBaggage(e, baggage)
			continue
		}
		if leftOut(e.Type) {
			continue
		}
		switch m := e.Message.(type) {
		case *setstatev3.Config:
			errs = append(errs, p.addState(m))
		case *tcpv3.TcpProxy:
			if i != len(filters)-1 {
				errs = append(errs, fmt.Errorf("filters[%d]: tcp_proxy must be the last filter", i))
				continue
			}
			errs = append(errs, p.setTunnel(m))
		default:
			errs = append(errs, fmt.Errorf("filters[%d] %q: %s is not supported on a listener that forwards to a tunnel", i, f.GetName(), e.Type))
		}
	}
	if err := errors.Join(errs...); err != nil {
		p.err = fmt.Errorf("listener %q: %w", l.GetName(), err)
	}
	return p
}

// typePeerMetadata is a network filter that leaves the proxy's baggage in filter state, for a header of the CONNECT.
const typePeerMetadata = "envoy.extensions.network_filters.peer_metadata.Config"

func (p *path) addBaggage(e extension, baggage string) {
	c, _ := e.Message.(*structpb.Struct)
	for _, name := range []string{"baggage_key", "baggageKey"} {
		if key := c.GetFields()[name].GetStringValue(); key != "" && baggage != "" {
			p.sets = append(p.sets, pathState{key: key, value: formula{{literal: baggage}}})
		}
	}
}

// addState takes over the entries of a set_filter_state filter.
func (p *path) addState(m *setstatev3.Config) error {
	for _, v := range append(m.GetOnNewConnection(), m.GetOnDownstreamTlsHandshake()...) {
		f, err := parseFormula(v.GetFormatString().GetTextFormatSource().GetInlineString())
		if err != nil {
			return fmt.Errorf("set_filter_state %q: %w", v.GetObjectKey(), err)
		}
		share := v.GetSharedWithUpstream().Number()
		p.sets = append(p.sets, pathState{
			key: v.GetObjectKey(), value: f, skipEmpty: v.GetSkipIfEmpty(), share: share != 0, transitive: share == 2,
		})
	}
	return nil
}

// setTunnel compiles the terminal filter of a path.
func (p *path) setTunnel(tcp *tcpv3.TcpProxy) error {
	if tcp.GetCluster() == "" {
		return errors.New("tcp_proxy: an internal listener can only forward to a single cluster")
	}
	p.to.name = tcp.GetCluster()
	t := tcp.GetTunnelingConfig()
	p.usePost, p.told = t.GetUsePost(), t.GetPropagateResponseHeaders()
	var err error
	if p.authority, err = parseFormula(t.GetHostname()); err != nil {
		return fmt.Errorf("tunneling_config.hostname: %w", err)
	}
	for i, h := range t.GetHeadersToAdd() {
		name := strings.ToLower(h.GetHeader().GetKey())
		f, err := parseFormula(h.GetHeader().GetValue())
		if err != nil {
			return fmt.Errorf("tunneling_config.headers_to_add[%d] (%s): %w", i, name, err)
		}
		p.headers = append(p.headers, pathHeader{name, f})
	}
	return nil
}

// followListeners finds out what each internal listener does with a connection.
func (g *graph) followListeners() {
	for _, name := range slices.Sorted(maps.Keys(g.listeners)) {
		switch ls := g.listeners[name]; {
		case ls.dispatch != nil:
			g.targets[name] = target{dispatch: ls.dispatch}
		case ls.template != nil:
			g.targets[name] = target{path: g.follow(name, nil)}
		}
	}
}

// follow returns the path that begins with a listener, with the cluster that this leads to, and so on. It is the path of last time if that was
// made of the same. visiting are the listeners on the way here.
func (g *graph) follow(name string, visiting []string) *path {
	if slices.Contains(visiting, name) {
		circle := append(slices.Clone(visiting), name)
		return &path{listener: name, err: fmt.Errorf("internal listeners form a routing loop: %s", strings.Join(circle, " → "))}
	}
	ls := g.listeners[name]
	if ls == nil || ls.template == nil {
		return &path{listener: name, err: fmt.Errorf("internal listener %q does not exist, or does not forward to a tunnel", name)}
	}
	if t, ok := g.targets[name]; ok {
		return t.path
	}
	p := *ls.template
	if p.err == nil {
		p.err = g.lead(&p, append(visiting, name))
	}
	if last := ls.path; last == nil || last.to.base != p.to.base || last.to.next != p.to.next || !same(last.to.assignment, p.to.assignment) ||
		fmt.Sprint(last.err) != fmt.Sprint(p.err) {
		ls.path = &p
	}
	return ls.path
}

// lead looks up the cluster that a path names, and where the path goes from there.
func (g *graph) lead(p *path, visiting []string) error {
	to := &p.to
	res, ok := g.res.Clusters[to.name]
	if !ok {
		return fmt.Errorf("listener %q: cluster %q does not exist", p.listener, to.name)
	}
	b := g.base(to.name, res).base
	to.base = b
	cla := b.inline
	if b.edsName != "" {
		e, ok := g.res.Endpoints[b.edsName]
		if to.assignment = e.Raw; !ok {
			return fmt.Errorf("cluster %q is waiting for its endpoints", to.name)
		}
		var err error
		if cla, err = decode(e, &endpointv3.ClusterLoadAssignment{}); err != nil {
			return fmt.Errorf("endpoints of cluster %q: %w", to.name, err)
		}
	}
	if b.out.Refused != nil {
		return fmt.Errorf("cluster %q: %w", to.name, b.out.Refused)
	}
	if b.kind == clusterv3.Cluster_ORIGINAL_DST {
		to.socket = b.socket
		return nil
	}
	lb, err := onlyEndpoint(cla)
	if err != nil {
		return fmt.Errorf("cluster %q: %w", to.name, err)
	}
	to.socket = b.transportFor(lb)
	switch a := lb.GetEndpoint().GetAddress().GetAddress().(type) {
	case *corev3.Address_EnvoyInternalAddress:
		next := a.EnvoyInternalAddress.GetServerListenerName()
		to.next, to.nextMeta = g.follow(next, visiting), lb.GetMetadata()
	case *corev3.Address_SocketAddress:
		if err := checkSocketAddress(a.SocketAddress, false); err != nil {
			return fmt.Errorf("cluster %q: %w", to.name, err)
		}
		to.dial = socketKey(a.SocketAddress)
	default:
		return fmt.Errorf("cluster %q: endpoint has no reachable address", to.name)
	}
	return nil
}

// onlyEndpoint returns the endpoint of a path's cluster: there is nobody to balance load within a path.
func onlyEndpoint(cla *endpointv3.ClusterLoadAssignment) (*endpointv3.LbEndpoint, error) {
	var all []*endpointv3.LbEndpoint
	for _, loc := range cla.GetEndpoints() {
		all = append(all, loc.GetLbEndpoints()...)
	}
	if len(all) != 1 {
		return nil, fmt.Errorf("found %d endpoints, but a cluster that an internal listener tunnels to must have exactly one; check any EnvoyFilter that patches it", len(all))
	}
	return all[0], nil
}
