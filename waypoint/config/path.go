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
	originalDstNamespace = "envoy.filters.listener.original_dst"
	originalDstLocalKey  = "local"
	originalDstOverride  = "envoy.network.transport_socket.original_dst_address"
)

// path is an internal listener whose chain forwards every connection to one cluster, as a CONNECT: connect_originate and
// the two of double HBONE. It is compiled once and yields the hops of each endpoint that leads to it.
type path struct {
	listener string
	// err says why nothing can go this way.
	err error

	restore   bool // listener filter original_dst
	sets      []pathState
	authority formula
	headers   []pathHeader
	usePost   bool
	told      bool // propagate_response_headers: only those that tell who is there are of use

	to pathCluster
}

// pathState is one entry of a set_filter_state filter.
type pathState struct {
	key        string
	value      formula
	skipEmpty  bool
	share      bool
	transitive bool
}

type pathHeader struct {
	name  string
	value formula
}

// pathCluster is the cluster that a path leads to. It is for the original destination unless next or dial is set.
type pathCluster struct {
	name     string
	base     *clusterBase
	socket   *transport
	next     *path            // of an internal endpoint
	nextMeta *corev3.Metadata // of that endpoint
	dial     string           // a socket address

	assignment []byte // that has the endpoint
}

// hops returns the way for one connection, outermost first.
func (p *path) hops(e pathEnv) ([]compiled.Hop, error) {
	if p.err != nil {
		return nil, p.err
	}
	e.local = netip.AddrPort{}
	if p.restore {
		// Envoy: metadata first, then filter state.
		s, ok := e.metadata(originalDstNamespace, originalDstLocalKey)
		if !ok {
			s = e.state[filter.OriginalDstLocal].value
		}
		if s != "" {
			dst, err := netip.ParseAddrPort(s)
			if err != nil {
				return nil, fmt.Errorf("original destination %q is not ip:port", s)
			}
			e.local = dst
		}
	}
	if len(p.sets) > 0 {
		e.state = maps.Clone(e.state)
		if e.state == nil {
			e.state = map[string]stateValue{}
		}
	}
	shared := map[string]stateValue{}
	for k, v := range e.state {
		if v.transitive {
			shared[k] = v
		}
	}
	for _, s := range p.sets {
		v, ok := s.value.eval(&e)
		if !ok && s.skipEmpty {
			continue
		}
		if !ok {
			v = "" // the object's factory makes nothing of a value that is not there
		}
		e.state[s.key] = stateValue{v, s.transitive}
		if s.share {
			shared[s.key] = e.state[s.key]
		}
	}
	hops, err := p.reach(e, shared)
	if err != nil {
		return nil, err
	}
	hops = append(hops, p.to.socket.hops...)
	authority, ok := p.authority.eval(&e)
	if !ok || authority == "" {
		return nil, fmt.Errorf("listener %q: tunneling_config.hostname is empty for this endpoint because its metadata has no destination", p.listener)
	}
	c := &compiled.Connect{Authority: authority, UsePost: p.usePost, Told: p.told, Cluster: p.to.name}
	for _, h := range p.headers {
		v, ok := h.value.eval(&e)
		if !ok { // "-", which Envoy would send, says nothing
			continue
		}
		c.Headers = append(c.Headers, header.Field{Name: h.name, Value: v, ID: header.Lookup(h.name)})
	}
	to := &p.to.base.out
	return append(hops, compiled.Hop{Connect: c, HTTP2: to.HTTP2, IdleTimeout: to.IdleTimeout, MaxRequests: to.MaxRequests}), nil
}

// reach returns the hops up to the path's cluster.
func (p *path) reach(e pathEnv, shared map[string]stateValue) ([]compiled.Hop, error) {
	c := &p.to
	switch {
	case c.next != nil:
		return c.next.hops(pathEnv{meta: c.nextMeta, passed: c.socket, state: shared})
	case c.dial != "":
		return []compiled.Hop{{Dial: c.dial}}, nil
	}
	// Envoy's order for ORIGINAL_DST: filter state, metadata, the restored local address.
	dst := e.local
	if s, ok := metadataKey(&e, c.base.orig); ok {
		a, err := netip.ParseAddrPort(s)
		if err != nil {
			return nil, fmt.Errorf("original destination %q is not ip:port", s)
		}
		dst = a
	}
	if s := e.state[originalDstOverride].value; s != "" {
		a, err := netip.ParseAddrPort(s)
		if err != nil {
			return nil, fmt.Errorf("original destination %q is not ip:port", s)
		}
		dst = a
	}
	if !dst.IsValid() {
		return nil, fmt.Errorf("cluster %q: the connection has no original destination", c.name)
	}
	if o := c.base.orig.GetUpstreamPortOverride(); o != nil {
		dst = netip.AddrPortFrom(dst.Addr(), uint16(o.GetValue()))
	}
	return dial(dst), nil
}

func metadataKey(e *pathEnv, c *clusterv3.Cluster_OriginalDstLbConfig) (string, bool) {
	k := c.GetMetadataKey()
	if k == nil {
		return "", false
	}
	var keys []string
	for _, s := range k.GetPath() {
		keys = append(keys, s.GetKey())
	}
	return e.metadata(k.GetKey(), keys...)
}
