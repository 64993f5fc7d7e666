package fake

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"golang.org/x/net/http2"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// networkLabel puts a pod into a network of its own: from another one only gateways lead there.
const networkLabel = "topology.istio.io/network"

// eastwest is a gateway into the network of its pod, as Istio's is in ambient mode. It takes a CONNECT for a service by its host name from a
// waypoint, and joins it to the HBONE port of a pod of that service in its network. What passes is encrypted for that pod.
//
// A request that no waypoint has seen would go to the service's own waypoint there. This gateway has none, and refuses it.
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

func (p *Pod) handleGatewayConnect(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect || !slices.Equal(r.Header.Values("X-Istio-Source"), []string{"waypoint"}) {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	for _, to := range p.mesh.Istiod.serviceEndpoints(r.Host) {
		if real, ok := p.mesh.lookupHost(networkAddress(p.Network, to.IP+":15008")); ok && to.Network == p.Network {
			p.Tunnels.Add(1)
			relayTunnel(w, r, real)
			return
		}
	}
	w.WriteHeader(http.StatusServiceUnavailable)
}

// inNetwork is an address as pods of that network know it; "" is the waypoint's.
func networkAddress(network, address string) string {
	return strings.TrimPrefix(network+"/"+address, "/")
}

// backend is a pod that answers for a port of a service.
type serviceEndpoint struct {
	Network, IP string
	Port        int32 // the application's
}

// podsOf returns the pods behind a service's host name and port, as ztunnel and the gateways between networks find them.
func (i *Istiod) serviceEndpoints(authority string) (out []serviceEndpoint) {
	i.mu.Lock()
	defer i.mu.Unlock()
	_ = forEachOfKind(i.objects, "Service", func(svc *corev1.Service) error { // they have been read before
		for _, port := range svc.Spec.Ports {
			if authority != fmt.Sprintf("%s.%s.svc.cluster.local:%d", svc.Name, svc.Namespace, port.Port) {
				continue
			}
			return forEachOfKind(i.objects, "Pod", func(pod *corev1.Pod) error {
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

// application finds what a CONNECT to this pod asks for: its address, or the name of a service that it is part of.
func (p *Pod) lookupApplication(authority string) (real string, ok bool) {
	if real, ok = p.mesh.lookupHost("app " + authority); ok {
		return real, true
	}
	for _, b := range p.mesh.Istiod.serviceEndpoints(authority) {
		if b.IP == p.IP {
			return p.mesh.lookupHost(fmt.Sprintf("app %s:%d", b.IP, b.Port))
		}
	}
	return "", false
}

// serveHBONE takes the tunnels of a connection.
func (p *Pod) serveHBONE(c *tls.Conn, connect http.HandlerFunc) {
	if err := c.HandshakeContext(context.Background()); err != nil {
		p.mesh.T.Logf("pod %s: %v", p.Name, err)
		_ = c.Close()
		return
	}
	p.Connections.Add(1)
	(&http2.Server{}).ServeConn(c, &http2.ServeConnOpts{Handler: connect})
}
