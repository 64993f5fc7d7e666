package ztun

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"istio.io/istio/pkg/workloadapi"
	"istio.io/istio/pkg/workloadapi/security"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// AddressTypeURL is the xDS type URL of the service and workload resources that
// istiod sends to a ztunnel.
const AddressTypeURL = "type.googleapis.com/istio.workload.Address"

// A MeshConfigStore holds the configuration that istiod sends to a ztunnel: the
// services, workloads and L4 policies of the mesh. It is the handler for an xDS
// client with wildcard subscriptions to [AddressTypeURL] and [PolicyTypeURL].
// It is safe for concurrent use.
type MeshConfigStore struct {
	mu              sync.RWMutex
	services        map[string]*workloadapi.Service // all three maps are keyed by resource name
	workloads       map[string]*workloadapi.Workload
	policies        map[string]*security.Authorization
	authorizedConns map[*connAllowedByPolicy]bool

	// Network is the name of the local network. If it is empty, all workloads
	// are reached directly.
	Network string
	// ResolveHost returns an address for a workload that has only a host name.
	// If it is nil, such workloads are unreachable.
	ResolveHost func(host string) (netip.Addr, error)
}

// Apply applies an xDS update and closes the connections that the policies no
// longer allow.
func (cs *MeshConfigStore) Apply(u *xdsclient.Update) (rejected []xdsclient.Rejection) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.services == nil {
		cs.services = map[string]*workloadapi.Service{}
		cs.workloads = map[string]*workloadapi.Workload{}
		cs.policies = map[string]*security.Authorization{}
	}
	for _, name := range u.Removed {
		if u.TypeURL == PolicyTypeURL {
			delete(cs.policies, name)
			continue
		}
		delete(cs.services, name)
		delete(cs.workloads, name)
	}
	for _, r := range u.Changed {
		m, err := r.Message()
		if err != nil {
			rejected = append(rejected, r.Reject("", err.Error()))
			continue
		}
		switch m := m.(type) {
		case *security.Authorization:
			cs.policies[r.Name] = m
		case *workloadapi.Address:
			if service := m.GetService(); service != nil {
				cs.services[r.Name] = service
			} else {
				cs.workloads[r.Name] = m.GetWorkload()
			}
		}
	}
	cs.closeNewlyDeniedConns()
	return rejected
}

// An OutboundRoute describes where a simulated ztunnel sends an outbound
// connection: to a waypoint, to a workload, or to an address outside the mesh.
type OutboundRoute struct {
	Address string // IP:port to connect to
	// Authority is the authority of the CONNECT request. If it is empty, the
	// next hop does not use HBONE and the connection is forwarded unchanged.
	Authority    string
	PeerIdentity string // the identity that the next hop must present
	// Nested is true if the next hop is the gateway of another network. A second
	// tunnel inside the first then leads to a peer that must present one of
	// NestedIdentities, which are separated by spaces.
	Nested           bool
	NestedIdentities string
}

// NextHop returns the next hop for a connection to the given address, as
// ztunnel would choose it. If the service or workload at that address has a
// waypoint, the next hop is the waypoint. Otherwise it is the workload, or any
// healthy workload of the service. An address that is not in the mesh is passed
// through, as is every address if cs is nil.
func (cs *MeshConfigStore) NextHop(to netip.AddrPort) (OutboundRoute, error) {
	if cs == nil {
		return OutboundRoute{Address: to.String()}, nil
	}
	cs.mu.RLock()
	defer cs.mu.RUnlock()
	if s := cs.serviceByIP(to.Addr()); s != nil {
		waypoint := pickWaypoint(s)
		switch {
		case waypoint != nil:
			hop, err := cs.routeViaWaypoint(waypoint, to)
			if hop.Nested { // the address has no meaning there
				hop.Authority = serviceAuthority(s, uint32(to.Port()))
			}
			return hop, err
		case s.GetLoadBalancing().GetMode() == workloadapi.LoadBalancing_PASSTHROUGH:
			return OutboundRoute{Address: to.String()}, nil
		}
		return cs.routeToEndpoint(s, uint32(to.Port()))
	}
	w := cs.workloadByIP(to.Addr())
	switch {
	case w == nil:
		return OutboundRoute{Address: to.String()}, nil
	case w.Waypoint != nil:
		return cs.routeViaWaypoint(w.Waypoint, to)
	}
	return cs.routeToWorkload(w, uint32(to.Port()))
}

// serviceByIP returns the service with the longest address prefix that contains
// ip, or nil if there is none.
func (cs *MeshConfigStore) serviceByIP(ip netip.Addr) (found *workloadapi.Service) {
	bits := -1
	for _, s := range cs.services {
		for _, a := range s.Addresses {
			base, ok := netip.AddrFromSlice(a.Address)
			length := base.BitLen()
			if a.Length != nil {
				length = int(*a.Length)
			}
			if ok && cs.isLocal(a.Network) && length > bits && netip.PrefixFrom(base, length).Masked().Contains(ip) {
				found = s
				bits = length
			}
		}
	}
	return found
}

// LookupHost returns the addresses of the service named host, or of its healthy
// pods if it is headless, and reports whether the service exists. If no service
// has that exact name, LookupHost tries wildcard names such as *.example.com.
func (cs *MeshConfigStore) LookupHost(host string) (addresses []netip.Addr, ok bool) {
	cs.mu.RLock()
	defer cs.mu.RUnlock()
	host = strings.ToLower(host)
	addresses, ok = cs.lookupExactHost(host)
	for !ok && host != "" {
		_, host, _ = strings.Cut(host, ".")
		addresses, ok = cs.lookupExactHost("*." + host)
	}
	return addresses, ok
}

func (cs *MeshConfigStore) lookupExactHost(host string) (addresses []netip.Addr, ok bool) {
	for _, s := range cs.services {
		if !strings.EqualFold(s.Hostname, host) {
			continue
		}
		ok = true
		for _, a := range s.Addresses {
			if ip, valid := netip.AddrFromSlice(a.Address); valid && cs.isLocal(a.Network) {
				addresses = append(addresses, ip)
			}
		}
		if len(s.Addresses) > 0 {
			continue
		}
		for _, w := range cs.workloads {
			if w.Services[serviceKey(s)] == nil || w.Status != workloadapi.WorkloadStatus_HEALTHY {
				continue
			}
			for _, a := range w.Addresses {
				if ip, valid := netip.AddrFromSlice(a); valid {
					addresses = append(addresses, ip)
				}
			}
		}
	}
	return addresses, ok
}

// pickWaypoint returns the waypoint for the next connection to s, chosen by
// weight if there are several. It returns nil if s has no waypoint.
func pickWaypoint(s *workloadapi.Service) *workloadapi.GatewayAddress {
	sum := uint32(0)
	for _, w := range s.WeightedWaypoints {
		sum += w.Weight
	}
	if sum == 0 {
		return s.Waypoint
	}
	at := rand.Uint32N(sum)
	for _, w := range s.WeightedWaypoints {
		if at < w.Weight {
			return w.Destination
		}
		at -= w.Weight
	}
	return s.Waypoint
}

// routeViaWaypoint returns the route for a connection that is tunneled through
// the given waypoint. The CONNECT authority is the connection's destination
// address.
func (cs *MeshConfigStore) routeViaWaypoint(
	waypoint *workloadapi.GatewayAddress, to netip.AddrPort,
) (OutboundRoute, error) {
	for _, s := range cs.services {
		host, ip := waypoint.GetHostname(), waypoint.GetAddress()
		if (host != nil && host.Hostname == s.Hostname && host.Namespace == s.Namespace) ||
			(ip != nil && containsAddress(s.Addresses, ip.Address)) {
			hop, err := cs.routeToEndpoint(s, waypoint.HboneMtlsPort)
			if err != nil {
				return OutboundRoute{}, fmt.Errorf("waypoint of %v: %w", to, err)
			}
			hop.Authority = to.String()
			return hop, nil
		}
	}
	return OutboundRoute{}, fmt.Errorf("%v uses the unknown waypoint %v", to, waypoint)
}

// routeToEndpoint returns the route to a randomly chosen healthy workload of
// the service s.
func (cs *MeshConfigStore) routeToEndpoint(s *workloadapi.Service, port uint32) (OutboundRoute, error) {
	type target struct {
		w    *workloadapi.Workload
		port uint32
	}
	var targets []target
	for _, w := range cs.workloads {
		if w.Status != workloadapi.WorkloadStatus_HEALTHY {
			continue
		}
		for _, p := range w.Services[serviceKey(s)].GetPorts() {
			if p.ServicePort == port && p.TargetPort != 0 {
				targets = append(targets, target{w, p.TargetPort})
			}
		}
	}
	if len(targets) == 0 {
		return OutboundRoute{}, fmt.Errorf("service %s has no healthy workload for port %d", serviceKey(s), port)
	}
	// All of a lab's pods have the same locality, and a waypoint's Service
	// prefers it.
	isRemote := func(t target) bool { return !cs.isLocal(t.w.Network) }
	local := slices.DeleteFunc(slices.Clone(targets), isRemote)
	if len(local) > 0 && len(s.GetLoadBalancing().GetRoutingPreference()) > 0 {
		targets = local
	}
	chosen := targets[rand.IntN(len(targets))]
	if isRemote(chosen) {
		return cs.routeViaGateway(chosen.w, s, port)
	}
	return cs.routeToWorkload(chosen.w, chosen.port)
}

// routeToWorkload returns the route for a connection that goes directly to the
// workload w, without a waypoint.
func (cs *MeshConfigStore) routeToWorkload(w *workloadapi.Workload, port uint32) (OutboundRoute, error) {
	ip, err := cs.workloadAddress(w)
	if err != nil {
		return OutboundRoute{}, fmt.Errorf("workload %s: %w", w.Uid, err)
	}
	to := netip.AddrPortFrom(ip, uint16(port)).String() // a port fits in uint16
	if w.TunnelProtocol != workloadapi.TunnelProtocol_HBONE {
		return OutboundRoute{Address: to, PeerIdentity: workloadIdentity(w)}, nil
	}
	return OutboundRoute{
			Address:      netip.AddrPortFrom(ip, HBONEPort).String(),
			Authority:    to,
			PeerIdentity: workloadIdentity(w),
		},
		nil
}

func (cs *MeshConfigStore) workloadAddress(w *workloadapi.Workload) (netip.Addr, error) {
	switch {
	case len(w.Addresses) > 0:
		ip, ok := netip.AddrFromSlice(w.Addresses[0])
		if !ok {
			return ip, fmt.Errorf("the address has %d bytes, want 4 or 16", len(w.Addresses[0]))
		}
		return ip, nil
	case w.Hostname != "" && cs.ResolveHost != nil:
		return cs.ResolveHost(w.Hostname)
	}
	return netip.Addr{}, errors.New("the workload has no address")
}

// workloadIdentity returns the SPIFFE ID of w, using the defaults for the
// fields that istiod omits.
func workloadIdentity(w *workloadapi.Workload) string {
	or := func(value, otherwise string) string {
		if value == "" {
			return otherwise
		}
		return value
	}
	return "spiffe://" + or(w.TrustDomain, "cluster.local") + "/ns/" + or(w.Namespace, "default") + "/sa/" +
		or(w.ServiceAccount, "default")
}

func serviceKey(s *workloadapi.Service) string { return s.Namespace + "/" + s.Hostname }

func containsAddress(addresses []*workloadapi.NetworkAddress, ip []byte) bool {
	for _, a := range addresses {
		if bytes.Equal(a.Address, ip) {
			return true
		}
	}
	return false
}

// workloadByIP returns the workload that has the address ip, or nil if there is
// none. It skips host-network workloads, which share their node's address.
func (cs *MeshConfigStore) workloadByIP(ip netip.Addr) *workloadapi.Workload {
	for _, w := range cs.workloads {
		if w.NetworkMode == workloadapi.NetworkMode_HOST_NETWORK || !cs.isLocal(w.Network) {
			continue
		}
		for _, a := range w.Addresses {
			if bytes.Equal(a, ip.AsSlice()) {
				return w
			}
		}
	}
	return nil
}
