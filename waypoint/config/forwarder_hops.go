package config

import (
	"fmt"
	"maps"
	"net/netip"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Names of Envoy's own, by which a restored original destination travels.
const (
	originalDstNamespace   = "envoy.filters.listener.original_dst"
	originalDstLocalKey    = "local"
	originalDstOverrideKey = "envoy.network.transport_socket.original_dst_address"
)

// path is an internal listener whose chain forwards every connection to one cluster, as a CONNECT: connect_originate and
// the two of double HBONE. It is compiled once and yields the hops of each endpoint that leads to it.
type tunnelForwarder struct {
	listenerName string
	// err says why nothing can go this way.
	err error

	restoresOriginalDst bool // listener filter original_dst
	stateEntries        []filterStateEntry
	authority           formatString
	headers             []connectHeader
	usePost             bool
	wantsPeerInfo       bool // propagate_response_headers: only those that tell who is there are of use

	cluster forwarderCluster
}

// pathState is one entry of a set_filter_state filter.
type filterStateEntry struct {
	key           string
	value         formatString
	skipEmpty     bool
	shareUpstream bool
	transitive    bool
}

type connectHeader struct {
	name  string
	value formatString
}

// pathCluster is the cluster that a path leads to. It is for the original destination unless next or dial is set.
type forwarderCluster struct {
	name          string
	base          *clusterBase
	socket        *transportSocket
	nextForwarder *tunnelForwarder // of an internal endpoint
	nextMetadata  *corev3.Metadata // of that endpoint
	dialAddr      string           // a socket address

	rawAssignment []byte // that has the endpoint
}

// hops returns the way for one connection, outermost first.
func (p *tunnelForwarder) computeHops(e forwardContext) ([]compiled.Hop, error) {
	if p.err != nil {
		return nil, p.err
	}
	e.localAddr = netip.AddrPort{}
	if p.restoresOriginalDst {
		// Envoy: metadata first, then filter state.
		s, ok := e.lookupMetadata(originalDstNamespace, originalDstLocalKey)
		if !ok {
			s = e.filterState[filter.OriginalDstLocalKey].value
		}
		if s != "" {
			dst, err := netip.ParseAddrPort(s)
			if err != nil {
				return nil, fmt.Errorf("original destination %q is not ip:port", s)
			}
			e.localAddr = dst
		}
	}
	if len(p.stateEntries) > 0 {
		e.filterState = maps.Clone(e.filterState)
		if e.filterState == nil {
			e.filterState = map[string]filterStateValue{}
		}
	}
	shared := map[string]filterStateValue{}
	for k, v := range e.filterState {
		if v.transitive {
			shared[k] = v
		}
	}
	for _, s := range p.stateEntries {
		v, ok := s.value.eval(&e)
		if !ok && s.skipEmpty {
			continue
		}
		if !ok {
			v = "" // the object's factory makes nothing of a value that is not there
		}
		e.filterState[s.key] = filterStateValue{v, s.transitive}
		if s.shareUpstream {
			shared[s.key] = e.filterState[s.key]
		}
	}
	hops, err := p.hopsToCluster(e, shared)
	if err != nil {
		return nil, err
	}
	hops = append(hops, p.cluster.socket.hops...)
	authority, ok := p.authority.eval(&e)
	if !ok || authority == "" {
		return nil, fmt.Errorf("listener %q: tunneling_config.hostname is empty for this endpoint because its "+
			"metadata has no destination", p.listenerName)
	}
	c := &compiled.ConnectRequest{
		Authority: authority, UsePost: p.usePost, WantsPeerInfo: p.wantsPeerInfo, Cluster: p.cluster.name,
	}
	for _, h := range p.headers {
		v, ok := h.value.eval(&e)
		if !ok { // "-", which Envoy would send, says nothing
			continue
		}
		c.Headers = append(c.Headers, header.Field{Name: h.name, Value: v, ID: header.Lookup(h.name)})
	}
	to := &p.cluster.base.template
	return append(hops, compiled.Hop{
		Connect: c, HTTP2: to.HTTP2, IdleTimeout: to.IdleTimeout, MaxRequests: to.MaxRequests,
	}), nil
}

// reach returns the hops up to the path's cluster.
func (p *tunnelForwarder) hopsToCluster(e forwardContext, shared map[string]filterStateValue) ([]compiled.Hop, error) {
	c := &p.cluster
	switch {
	case c.nextForwarder != nil:
		return c.nextForwarder.computeHops(forwardContext{
			endpointMetadata: c.nextMetadata, socket: c.socket, filterState: shared,
		})
	case c.dialAddr != "":
		return []compiled.Hop{{Dial: c.dialAddr}}, nil
	}
	// Envoy's order for ORIGINAL_DST: filter state, metadata, the restored local address.
	dst := e.localAddr
	if s, ok := originalDstFromMetadata(&e, c.base.originalDstConfig); ok {
		a, err := netip.ParseAddrPort(s)
		if err != nil {
			return nil, fmt.Errorf("original destination %q is not ip:port", s)
		}
		dst = a
	}
	if s := e.filterState[originalDstOverrideKey].value; s != "" {
		a, err := netip.ParseAddrPort(s)
		if err != nil {
			return nil, fmt.Errorf("original destination %q is not ip:port", s)
		}
		dst = a
	}
	if !dst.IsValid() {
		return nil, fmt.Errorf("cluster %q: the connection has no original destination", c.name)
	}
	if o := c.base.originalDstConfig.GetUpstreamPortOverride(); o != nil {
		dst = netip.AddrPortFrom(dst.Addr(), uint16(o.GetValue()))
	}
	return dialHops(dst), nil
}

func originalDstFromMetadata(e *forwardContext, c *clusterv3.Cluster_OriginalDstLbConfig) (string, bool) {
	k := c.GetMetadataKey()
	if k == nil {
		return "", false
	}
	var keys []string
	for _, s := range k.GetPath() {
		keys = append(keys, s.GetKey())
	}
	return e.lookupMetadata(k.GetKey(), keys...)
}
