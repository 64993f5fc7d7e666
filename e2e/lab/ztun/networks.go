package ztun

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"istio.io/istio/pkg/workloadapi"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// isLocal reports whether an address or workload in network is in the store's
// own network.
func (cs *MeshConfigStore) isLocal(network string) bool {
	return cs.Network == "" || network == cs.Network
}

// routeViaGateway returns the route to w, a workload of the service s in another
// network. Only that network's gateway knows where its pods are.
func (cs *MeshConfigStore) routeViaGateway(
	w *workloadapi.Workload, s *workloadapi.Service, port uint32,
) (OutboundRoute, error) {
	at := w.GetNetworkGateway().GetAddress()
	for _, gateway := range cs.workloads {
		if at == nil || gateway.Network != at.Network || len(gateway.Addresses) == 0 ||
			!slices.Equal(gateway.Addresses[0], at.Address) {
			continue
		}
		ip, _ := netip.AddrFromSlice(at.Address) // istiod sends valid addresses
		return OutboundRoute{
			Address:          net.JoinHostPort(ip.String(), strconv.Itoa(int(w.NetworkGateway.HboneMtlsPort))),
			Authority:        serviceAuthority(s, port),
			PeerIdentity:     workloadIdentity(gateway),
			NestedIdentities: strings.Join(s.SubjectAltNames, " "),
			Nested:           true,
		}, nil
	}
	return OutboundRoute{}, fmt.Errorf("the gateway of network %s is not known", w.Network)
}

func serviceAuthority(s *workloadapi.Service, port uint32) string {
	return net.JoinHostPort(s.Hostname, strconv.Itoa(int(port)))
}

// baggage returns the header with which ztunnel describes the workload at ip. It
// returns nothing if cs is nil or does not know the workload.
func (cs *MeshConfigStore) baggage(ip netip.Addr) [][2]string {
	if cs == nil {
		return nil
	}
	cs.mu.RLock()
	defer cs.mu.RUnlock()
	w := cs.workloadByIP(ip)
	if w == nil {
		return nil
	}
	return [][2]string{{"baggage", fmt.Sprintf(
		"k8s.cluster.name=%s,k8s.namespace.name=%s,k8s.%s.name=%s,service.name=%s,service.version=%s", w.ClusterId,
		w.Namespace, strings.ToLower(w.WorkloadType.String()), w.WorkloadName, w.CanonicalName, w.CanonicalRevision)}}
}

// Handshake starts an HBONE connection inside tunnel, a tunnel through an
// east-west gateway. It returns the identity of the pod or waypoint at the far
// end. If it fails, it closes tunnel.
func (id *Identity) Handshake(ctx context.Context, tunnel net.Conn) (c *hbonepeer.Conn, peer string, err error) {
	secured := tls.Client(tunnel, id.tlsConfig(""))
	if err = secured.HandshakeContext(ctx); err == nil {
		c, err = hbonepeer.NewClientConn(secured)
	}
	if err != nil {
		return nil, "", errors.Join(fmt.Errorf("nested handshake: %w", err), tunnel.Close())
	}
	peer, _ = peerIdentityAndCert(secured)
	return c, peer, nil
}

// ConnectNested opens a tunnel to authority inside outer, a tunnel through an
// east-west gateway. The far end must have one of the identities in peers. As in
// ztunnel, the inner connection carries only this tunnel.
func (id *Identity) ConnectNested(
	ctx context.Context, outer net.Conn, authority string, peers []string, headers ...[2]string,
) (net.Conn, error) {
	c, peer, err := id.Handshake(ctx, outer)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(peers, peer) {
		c.Close()
		return nil, fmt.Errorf("the nested peer is %q, want one of %q", peer, peers)
	}
	s, err := c.Open(authority, headers...)
	if err == nil {
		err = s.AwaitResponse()
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return nestedConn{tunnelConn{hbonepeer.Tunnel{Stream: s}, authority}, c}, nil
}

// A nestedConn is a tunnel that has an HBONE connection to itself.
type nestedConn struct {
	tunnelConn
	conn *hbonepeer.Conn
}

// closeDelay lets a connection send its last frames, which Close would discard.
const closeDelay = 200 * time.Millisecond

// Relay is like [hbonepeer.Tunnel.Relay], and then closes the connection.
func (n nestedConn) Relay(app net.Conn) {
	n.tunnelConn.Relay(app)
	time.AfterFunc(closeDelay, n.conn.Close)
}

// Close closes the tunnel, and then its connection.
func (n nestedConn) Close() error {
	time.AfterFunc(closeDelay, n.conn.Close)
	return n.tunnelConn.Close()
}
