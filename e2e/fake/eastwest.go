package fake

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// networkLabel is the label that assigns a pod to a network. Pods on other
// networks can reach that pod only through a gateway.
const networkLabel = "topology.istio.io/network"

// serveEastWestGateway runs a fake Istio ambient east-west gateway as the pod
// p, accepting connections on l. For each HBONE CONNECT from the waypoint, it
// looks up the requested service and relays the tunnel to one of its pods on
// the network of p. The gateway cannot read the relayed bytes, which are
// encrypted for the destination pod.
//
// The fake rejects traffic that has not passed through a waypoint yet. A real
// gateway would forward such traffic to a waypoint on its own network.
func serveEastWestGateway(p *Pod, l net.Listener) {
	id, err := p.mesh.ca.Issue(p.Namespace, p.ServiceAccount)
	if err != nil {
		p.mesh.T.Errorf("pod %s: %v", p.Name, err)
		return
	}
	cfg := id.TLSConfig("spiffe://cluster.local/ns/default/sa/waypoint")
	for {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		go p.serveHBONE(tls.Server(raw, cfg), p.handleGatewayConnect)
	}
}

func (p *Pod) handleGatewayConnect(s *hbonepeer.Stream, authority string) {
	if s.Header("x-istio-source") != "waypoint" {
		_ = s.Respond(http.StatusBadRequest) // the proxy may have disconnected
		return
	}
	for _, to := range p.mesh.Istiod.serviceEndpoints(authority) {
		real, ok := p.mesh.lookupVirtualAddr(networkQualifiedAddress(p.Network, to.IP+":15008"))
		if ok && to.Network == p.Network {
			p.TunnelCount.Add(1)
			relayTunnel(s, real)
			return
		}
	}
	_ = s.Respond(http.StatusServiceUnavailable) // the proxy may have disconnected
}

// networkQualifiedAddress returns "network/address", the key format of
// Mesh.loopbackByVirtualAddr. For the waypoint's own network, whose name is "",
// it returns only address.
func networkQualifiedAddress(network, address string) string {
	return strings.TrimPrefix(network+"/"+address, "/")
}

// A serviceEndpoint is a pod that serves a port of a service.
type serviceEndpoint struct {
	Network, IP string
	Port        int32 // the application's port
}

// serviceEndpoints returns the pods behind authority, which is a service's host
// name and port, as ztunnel and east-west gateways would find them.
func (i *Istiod) serviceEndpoints(authority string) (out []serviceEndpoint) {
	i.mu.Lock()
	defer i.mu.Unlock()
	// The objects were validated earlier.
	_ = forEachOfKind(i.clusterObjects, "Service", func(svc *corev1.Service) error {
		for _, port := range svc.Spec.Ports {
			if authority != fmt.Sprintf("%s.%s.svc.cluster.local:%d", svc.Name, svc.Namespace, port.Port) {
				continue
			}
			return forEachOfKind(i.clusterObjects, "Pod", func(pod *corev1.Pod) error {
				if pod.Namespace == svc.Namespace &&
					labels.SelectorFromSet(svc.Spec.Selector).Matches(labels.Set(pod.Labels)) {
					out = append(out,
						serviceEndpoint{pod.Labels[networkLabel], pod.Status.PodIP, port.TargetPort.IntVal})
				}
				return nil
			})
		}
		return nil
	})
	return out
}

// lookupApplicationAddr returns the real address of the application that a
// CONNECT request to p refers to. authority is either the pod's address or the
// name of a service that the pod belongs to.
func (p *Pod) lookupApplicationAddr(authority string) (real string, ok bool) {
	if real, ok = p.mesh.lookupVirtualAddr("app " + authority); ok {
		return real, true
	}
	for _, b := range p.mesh.Istiod.serviceEndpoints(authority) {
		if b.IP == p.IP {
			return p.mesh.lookupVirtualAddr(fmt.Sprintf("app %s:%d", b.IP, b.Port))
		}
	}
	return "", false
}

// serveHBONE completes the TLS handshake on c and passes each CONNECT request to
// connect.
func (p *Pod) serveHBONE(c *tls.Conn, connect func(s *hbonepeer.Stream, authority string)) {
	if err := c.HandshakeContext(context.Background()); err != nil {
		p.mesh.T.Logf("pod %s: %v", p.Name, err)
		_ = c.Close()
		return
	}
	p.ConnectionCount.Add(1)
	if _, err := hbonepeer.NewServerConn(c, connect); err != nil {
		_ = c.Close() // the proxy disconnected
	}
}
