package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
)

func withPort(a netip.AddrPort, port uint16) netip.AddrPort {
	if port == 0 {
		return a
	}
	return netip.AddrPortFrom(a.Addr(), port)
}

func dial(a netip.AddrPort) []compiled.Hop { return []compiled.Hop{{Dial: a.String()}} }

// endpoints fills c with the endpoints of an assignment.
func (b *clusterBase) endpoints(c *compiled.Cluster, cla *endpointv3.ClusterLoadAssignment, from *reader) {
	total := 0
	for _, loc := range cla.GetEndpoints() {
		total += len(loc.GetLbEndpoints())
	}
	c.Endpoints = make([]*compiled.Endpoint, 0, total)
	list := endpointList{base: b, out: c, from: from, seen: map[string]bool{}, only: total == 1}
	for _, loc := range cla.GetEndpoints() {
		for _, lb := range loc.GetLbEndpoints() {
			list.add(loc, lb)
		}
	}
	list.sort()
}

// endpointList puts endpoints into a cluster.
type endpointList struct {
	base *clusterBase
	out  *compiled.Cluster
	from *reader
	seen map[string]bool // addresses: the first of two equal ones counts, as in Envoy
	only bool            // there is one endpoint
}

// add compiles an endpoint. It returns it if it is in the cluster's list then.
func (l *endpointList) add(loc *endpointv3.LocalityLbEndpoints, lb *endpointv3.LbEndpoint) *compiled.Endpoint {
	ep := l.base.endpoint(loc, lb)
	if l.seen[ep.Key] {
		return nil
	}
	l.seen[ep.Key] = true
	before := len(l.out.Endpoints)
	if ep.Refused = l.reach(ep, lb); ep.Refused != nil {
		l.out.Endpoints = append(l.out.Endpoints, ep)
	}
	if len(l.out.Endpoints) == before {
		return nil
	}
	return ep
}

// again adds an endpoint that was in the cluster before.
func (l *endpointList) again(ep *compiled.Endpoint) {
	if !l.seen[ep.Key] {
		l.seen[ep.Key] = true
		l.out.Endpoints = append(l.out.Endpoints, ep)
	}
}

// sort puts them in the order of their priorities.
func (l *endpointList) sort() {
	slices.SortStableFunc(l.out.Endpoints, func(x, y *compiled.Endpoint) int { return cmp.Compare(x.Priority, y.Priority) })
}

// endpoint maps everything but the way to the endpoint.
func (b *clusterBase) endpoint(loc *endpointv3.LocalityLbEndpoints, lb *endpointv3.LbEndpoint) *compiled.Endpoint {
	addr := lb.GetEndpoint().GetAddress()
	ep := &compiled.Endpoint{
		Health:   health(lb.GetHealthStatus()),
		Weight:   max(1, xdsvalue.Or(lb.GetLoadBalancingWeight(), 1)),
		Priority: loc.GetPriority(),
		Locality: compiled.Locality{
			Region: loc.GetLocality().GetRegion(), Zone: loc.GetLocality().GetZone(), SubZone: loc.GetLocality().GetSubZone(),
		},
		LocalityWeight: loc.GetLoadBalancingWeight().GetValue(),
		Hostname:       lb.GetEndpoint().GetHostname(),
		Metadata:       lb.GetMetadata(),
	}
	ep.Workload, _ = metadataString(lb.GetMetadata(), "istio", "workload")
	_, ep.Remote = lb.GetMetadata().GetFilterMetadata()["istio"].GetFields()["double_hbone"]
	switch a := addr.GetAddress().(type) {
	case *corev3.Address_SocketAddress:
		ep.Key = socketKey(a.SocketAddress)
		ep.Display = ep.Key
	case *corev3.Address_EnvoyInternalAddress:
		ep.Key = a.EnvoyInternalAddress.GetServerListenerName() + "/" + a.EnvoyInternalAddress.GetEndpointId()
		ep.Display = "envoy://" + ep.Key
	default:
		ep.Key = addr.String()
		ep.Display = ep.Key
	}
	return ep
}

// dropped is the part of the requests that drop_overloads refuses. Envoy takes one category; the first counts.
func dropped(list []*endpointv3.ClusterLoadAssignment_Policy_DropOverload) float64 {
	if len(list) == 0 {
		return 0
	}
	n, of := xdsvalue.Fraction(list[0].GetDropPercentage())
	return float64(n) / float64(of)
}

func socketKey(a *corev3.SocketAddress) string {
	return net.JoinHostPort(a.GetAddress(), strconv.FormatUint(uint64(a.GetPortValue()), 10))
}

func health(h corev3.HealthStatus) compiled.Health {
	switch h {
	case corev3.HealthStatus_UNHEALTHY, corev3.HealthStatus_TIMEOUT:
		return compiled.Unhealthy
	case corev3.HealthStatus_DRAINING:
		return compiled.Draining
	case corev3.HealthStatus_DEGRADED:
		return compiled.Degraded
	}
	return compiled.Healthy
}

// reach finds the way to an endpoint and puts it where it belongs: an internal listener that dispatches makes the cluster lead
// inside; one whose way depends on the tunnel makes it OriginalDst; a name is resolved; anything else is an Endpoint.
func (l *endpointList) reach(ep *compiled.Endpoint, lb *endpointv3.LbEndpoint) error {
	t := l.base.transportFor(lb)
	if t.refused != nil {
		return t.refused
	}
	switch a := lb.GetEndpoint().GetAddress().GetAddress().(type) {
	case *corev3.Address_SocketAddress:
		return l.socketEndpoint(ep, a.SocketAddress, t)
	case *corev3.Address_EnvoyInternalAddress:
		return l.internalEndpoint(ep, a.EnvoyInternalAddress.GetServerListenerName(), t)
	}
	return fmt.Errorf("endpoint address %v: only socket_address and envoy_internal_address are supported", lb.GetEndpoint().GetAddress())
}

func (l *endpointList) socketEndpoint(ep *compiled.Endpoint, a *corev3.SocketAddress, t *transport) error {
	c := l.out
	if err := checkSocketAddress(a, c.DNS != nil); err != nil {
		return err
	}
	if ip, err := netip.ParseAddr(a.GetAddress()); err == nil {
		ep.Address = netip.AddrPortFrom(ip.Unmap(), uint16(a.GetPortValue()))
		ep.Hops = append(dial(ep.Address), t.hops...)
		c.Endpoints = append(c.Endpoints, ep)
		return nil
	}
	ep.Hostname = cmp.Or(ep.Hostname, a.GetAddress())
	ep.Hops = slices.Clone(t.hops) // the resolver puts the dial in front
	c.DNS.Names = append(c.DNS.Names, compiled.DNSName{Host: a.GetAddress(), Port: uint16(a.GetPortValue()), Template: *ep})
	return nil
}

func (l *endpointList) internalEndpoint(ep *compiled.Endpoint, listener string, t *transport) error {
	switch to := l.from.internal(listener); {
	case to.path != nil:
		return l.pathEndpoint(ep, to.path, t)
	case to.dispatch == nil:
		return fmt.Errorf("internal listener %q does not exist", listener)
	case !l.only:
		return fmt.Errorf("internal listener %q selects a filter chain per connection, so it must be the cluster's only endpoint", listener)
	default:
		l.out.Internal = to.dispatch
		return nil
	}
}

// pathEndpoint computes the hops of an endpoint behind a forwarding internal listener.
func (l *endpointList) pathEndpoint(ep *compiled.Endpoint, p *path, t *transport) (err error) {
	env := pathEnv{meta: ep.Metadata, passed: t}
	if l.only && !t.passes(originalDstNamespace) {
		l.out.OriginalDst, err = tunnelDst(p, t)
		return err
	}
	hops, err := p.hops(env)
	if err != nil {
		return err
	}
	ep.Hops = slices.Concat(hops, t.hops)
	local, _ := env.metadata(originalDstNamespace, originalDstLocalKey)
	ep.Address, _ = netip.ParseAddrPort(local) // if it is no address, peers are found by other means
	l.out.Endpoints = append(l.out.Endpoints, ep)
	return nil
}

// tunnelDst is for a cluster whose one endpoint says nothing of a destination (encap): it is the tunnel's own.
func tunnelDst(p *path, t *transport) (*compiled.OriginalDst, error) {
	hops := func(dst netip.AddrPort) ([]compiled.Hop, error) {
		h, err := p.hops(pathEnv{passed: t, state: map[string]stateValue{filter.OriginalDstLocal: {value: dst.String()}}})
		if err != nil {
			return nil, err
		}
		return append(h, t.hops...), nil
	}
	probe := netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, 1}), 1) // TEST-NET-1: only to see whether there is a way
	if _, err := hops(probe); err != nil {
		return nil, err
	}
	return &compiled.OriginalDst{
		Hops: func(dst netip.AddrPort) []compiled.Hop {
			h, _ := hops(dst) // an error depends on the path alone, which was probed
			return h
		},
		Display: func(dst netip.AddrPort) string { return "envoy://" + p.listener + "/" + dst.String() },
	}, nil
}

// checkSocketAddress says why an address cannot be dialled. Names are for DNS clusters only.
func checkSocketAddress(a *corev3.SocketAddress, names bool) error {
	switch {
	case a.GetProtocol() != corev3.SocketAddress_TCP:
		return fmt.Errorf("socket_address.protocol: %v is not supported", a.GetProtocol())
	case a.GetNamedPort() != "":
		return errors.New("socket_address.named_port is not supported; set port_value")
	case a.GetPortValue() > 65535:
		return fmt.Errorf("socket_address.port_value: %d is not a valid port", a.GetPortValue())
	case a.GetResolverName() != "":
		return fmt.Errorf("socket_address.resolver_name: unknown resolver %q", a.GetResolverName())
	}
	if _, err := netip.ParseAddr(a.GetAddress()); err != nil && !names {
		return fmt.Errorf("socket_address.address: %q is not an IP address; host names require a cluster of type STRICT_DNS or LOGICAL_DNS", a.GetAddress())
	} else if a.GetAddress() == "" {
		return errors.New("socket_address.address is empty")
	}
	return nil
}
