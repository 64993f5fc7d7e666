package fake

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
)

// Pod is a pod of the manifests: a client, a server or both.
type Pod struct {
	Name, Namespace, ServiceAccount, IP string
	// Network is that of the pod's label topology.istio.io/network; "" is the waypoint's.
	Network string

	// Connections and Tunnels count what came in through HBONE.
	Connections, Tunnels atomic.Int64
	// Baggage is what the pod's ztunnel says of it in a CONNECT, or in the answer to one; set it before the first. Heard is what it was
	// told last.
	Baggage     string
	PeerBaggage atomic.Value // string

	mesh         *Mesh
	hbonePool    *hbonepeer.Pool
	appListeners map[string]net.Listener // by the address that leads there
	onDeadNode   bool                    // its node is
}

// deadNode is the nodeName of pods that Kubernetes still takes for ready, and whose address answers nothing at all.
const deadNode = "dead"

// Image is an application: it serves connections until the listener is closed.
type Image func(pod *Pod, l net.Listener)

// run starts what a pod of the manifests has to run.
func (m *Mesh) startPod(spec *corev1.Pod, images map[string]Image) error {
	p := &Pod{
		Name: spec.Name, Namespace: spec.Namespace, ServiceAccount: spec.Spec.ServiceAccountName, IP: spec.Status.PodIP,
		Network: spec.Labels[networkLabel], mesh: m, appListeners: map[string]net.Listener{},
	}
	if p.ServiceAccount == "" {
		p.ServiceAccount = "default"
	}
	if p.Namespace == "default" {
		m.Pods[p.Name] = p
	} else {
		m.Pods[p.Name+"."+p.Namespace] = p
	}
	if p.onDeadNode = spec.Spec.NodeName == deadNode; p.onDeadNode {
		return nil
	}
	hbone := spec.Annotations["ambient.istio.io/redirection"] == "enabled"
	for _, c := range spec.Spec.Containers {
		image := images[c.Image]
		if image == nil {
			image = BuiltinImages[c.Image]
		}
		if image == nil {
			return fmt.Errorf("pod %s: no image %q", p.Name, c.Image)
		}
		for _, port := range c.Ports {
			addr := fmt.Sprintf("%s:%d", p.IP, port.ContainerPort)
			l, err := m.podListener(addr, !hbone)
			if err != nil {
				return err
			}
			go image(p, l)
			if hbone { // from outside, only the tunnel leads there
				addr = "app " + addr
			} else {
				addr = networkAddress(p.Network, addr)
			}
			m.addHost(addr, l.Addr().String())
			p.appListeners[addr] = l
			if port.HostPort != 0 { // open to all networks
				m.addHost(fmt.Sprintf("%s:%d", port.HostIP, port.HostPort), l.Addr().String())
			}
		}
	}
	if hbone {
		return p.startHBONEServer()
	}
	return nil
}

// stop ends the pod's applications, and the connections to them. The pod stays.
func (p *Pod) stopApps() {
	for addr, l := range p.appListeners {
		p.mesh.removeHost(addr)
		_ = l.Close() // the application ends with it
	}
}

// podListener binds what the mesh knows as that address: any port of loopback, but for Envoy, which dials addresses as they are, the address itself where
// others may come.
func (m *Mesh) podListener(address string, exposed bool) (net.Listener, error) {
	real := "127.0.0.1:0"
	if isEnvoyRun() && exposed {
		real = address
	}
	l, err := net.Listen("tcp", real)
	if err == nil {
		m.T.Cleanup(func() { _ = l.Close() })
	}
	return l, err
}

// terminate serves HBONE on the pod's port 15008, as its node's ztunnel does: mutual TLS with the pod's certificate, and each
// CONNECT becomes a TCP connection to the application. Only the waypoint may come.
func (p *Pod) startHBONEServer() error {
	id, err := p.mesh.ca.Issue(p.Namespace, p.ServiceAccount)
	if err != nil {
		return err
	}
	l, err := p.mesh.podListener(p.IP+":15008", true)
	if err != nil {
		return err
	}
	cfg := id.TLSConfig("spiffe://cluster.local/ns/default/sa/waypoint")
	p.mesh.addHost(networkAddress(p.Network, p.IP+":15008"), l.Addr().String())
	go func() {
		for {
			raw, err := l.Accept()
			if err != nil {
				return
			}
			go p.serveHBONE(tls.Server(raw, cfg), p.handleConnect)
		}
	}()
	return nil
}

// connect serves one CONNECT.
func (p *Pod) handleConnect(w http.ResponseWriter, r *http.Request) {
	real, ok := p.lookupApplication(r.Host)
	if r.Method != http.MethodConnect || !ok {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	p.Tunnels.Add(1)
	p.PeerBaggage.Store(r.Header.Get("baggage"))
	if p.Baggage != "" {
		w.Header().Set("baggage", p.Baggage)
	}
	relayTunnel(w, r, real)
}

// relay joins a CONNECT to a TCP connection.
func relayTunnel(w http.ResponseWriter, r *http.Request, real string) {
	var d net.Dialer
	conn, err := d.DialContext(r.Context(), "tcp", real)
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	app := conn.(*net.TCPConn)
	w.WriteHeader(http.StatusOK)
	_ = http.NewResponseController(w).Flush() // an error shows in what follows
	go func() {
		if _, err := io.Copy(app, r.Body); err != nil {
			_ = app.SetLinger(0) // a reset tunnel becomes a reset connection
			_ = app.Close()
			return
		}
		_ = app.CloseWrite()
	}()
	_, err = io.Copy(flushingWriter{w}, app)
	_ = app.Close()
	if err != nil && !errors.Is(err, context.Canceled) {
		panic(http.ErrAbortHandler) // resets the stream
	}
}

// flushing sends each write at once.
type flushingWriter struct{ w http.ResponseWriter }

func (f flushingWriter) Write(b []byte) (int, error) {
	n, err := f.w.Write(b)
	if err == nil {
		err = http.NewResponseController(f.w).Flush()
	}
	return n, err
}
