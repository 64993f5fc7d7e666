package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

const hbonePort = 15008

// A DestinationZtunnel is the demo's destination node. Like ztunnel, it
// terminates HBONE for each pod with that pod's certificate. It also runs each
// pod's application.
type DestinationZtunnel struct {
	ca      *ca.CA
	network *Network
	log     *slog.Logger

	mu   sync.Mutex
	pods map[netip.Addr]*runningPod
}

// A runningPod is a pod whose application has been started.
type runningPod struct {
	pod           *manifests.Pod
	app           *podApp
	hboneAcceptor *hbone.Acceptor
	stop          context.CancelFunc

	mu sync.Mutex
	// latestPodSpec is the pod from the latest manifests, which has the current
	// policies.
	latestPodSpec *manifests.Pod
	// openTunnels holds the tunnels in use, so that a policy change can reset
	// them.
	openTunnels map[*h2.Stream]tunnelPeer
}

// tunnelPeer has the attributes of a tunnel that L4 policies can match.
type tunnelPeer struct {
	principal string
	port      uint16
}

// admitTunnel reports whether the pod's policies allow the tunnel, and tracks
// it if they do.
func (r *runningPod) admitTunnel(s *h2.Stream, peer tunnelPeer) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The waypoint is the only client of the demo's pods.
	if !r.latestPodSpec.AllowsConnection(peer.principal, manifests.WaypointIP, peer.port) {
		return false
	}
	r.openTunnels[s] = peer
	return true
}

func (r *runningPod) untrackTunnel(s *h2.Stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.openTunnels, s)
}

// updatePolicies applies the policies of p. Like ztunnel, it resets the open
// tunnels that they deny.
func (r *runningPod) updatePolicies(p *manifests.Pod) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latestPodSpec = p
	for s, peer := range r.openTunnels {
		if !p.AllowsConnection(peer.principal, manifests.WaypointIP, peer.port) {
			s.Reset(message.Cancel)
		}
	}
}

// NewDestination returns a destination node that has no pods.
func NewDestination(authority *ca.CA, network *Network, log *slog.Logger) *DestinationZtunnel {
	return &DestinationZtunnel{ca: authority, network: network, log: log, pods: map[netip.Addr]*runningPod{}}
}

// SyncPods starts and stops pods so that exactly the given pods are running.
// The backends map gives, by pod IP, the host:port of a user's server that
// replaces the pod's built-in application.
func (d *DestinationZtunnel) SyncPods(pods []*manifests.Pod, backends map[netip.Addr]string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	wanted := map[netip.Addr]bool{}
	for _, p := range pods {
		wanted[p.IP] = true
		if r := d.pods[p.IP]; r != nil {
			if r.pod.ServiceAccount == p.ServiceAccount && r.pod.UsesHBONE == p.UsesHBONE &&
				slices.Equal(r.pod.ContainerPorts, p.ContainerPorts) && r.app.isConfiguredFor(p, backends[p.IP]) {
				r.updatePolicies(p)
				continue
			}
			d.stopPod(r)
		}
		r, err := d.startPod(p, backends[p.IP])
		if err != nil {
			return fmt.Errorf("pod %s/%s: %w", p.Namespace, p.Name, err)
		}
		d.pods[p.IP] = r
	}
	for ip, r := range d.pods {
		if !wanted[ip] {
			d.stopPod(r)
			delete(d.pods, ip)
		}
	}
	return nil
}

// Drain sends a GOAWAY on the connections to all pods, as ztunnel does on
// SIGTERM. Open tunnels continue.
func (d *DestinationZtunnel) Drain() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.pods {
		if r.hboneAcceptor != nil {
			r.hboneAcceptor.Drain(hbone.DrainOptions{})
		}
	}
}

// Close stops all pods.
func (d *DestinationZtunnel) Close() {
	_ = d.SyncPods(nil, nil) // stopping pods cannot fail
}

func (d *DestinationZtunnel) startPod(p *manifests.Pod, backend string) (*runningPod, error) {
	serverCert, err := d.ca.IssueServerCert(p.Name)
	if err != nil {
		return nil, err
	}
	a, err := newPodApp(p, backend, &tls.Config{
		Certificates: []tls.Certificate{serverCert},
		MinVersion:   tls.VersionTLS12,
	})
	if err != nil {
		return nil, err
	}
	r := &runningPod{pod: p, app: a, stop: func() {}, latestPodSpec: p, openTunnels: map[*h2.Stream]tunnelPeer{}}
	if !p.UsesHBONE {
		for _, port := range listenPorts(p) {
			d.network.SetRoute(netip.AddrPortFrom(p.IP, port), a.addr())
		}
		return r, nil
	}
	cert, err := d.ca.Issue(p.ServiceAccount.Principal())
	if err != nil {
		a.close()
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		a.close()
		return nil, err
	}
	conf := &tls.Config{
		Certificates: []tls.Certificate{cert},
		ClientAuth:   tls.RequireAndVerifyClientCert,
		ClientCAs:    d.ca.RootCertPool(),
		NextProtos:   []string{"h2"},
		MinVersion:   tls.VersionTLS13,
	}
	r.hboneAcceptor = &hbone.Acceptor{
		TLSConfig: func() (*tls.Config, error) { return conf, nil },
		H2Options: func() h2.Options { return h2.Options{ReadTunnelsAfterReset: true} },
		Logger:    d.log,
		Handler:   func(s *h2.Stream, _ *hbone.Conn) { r.serveStream(s, peerPrincipal(s)) },
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.stop = cancel
	go func() {
		if err := r.hboneAcceptor.Serve(ctx, l); err != nil && ctx.Err() == nil {
			d.log.Error("destination node failed", "pod", p.Name, "error", err)
		}
	}()
	d.network.SetRoute(netip.AddrPortFrom(p.IP, hbonePort), l.Addr().String())
	return r, nil
}

func (d *DestinationZtunnel) stopPod(r *runningPod) {
	for _, port := range listenPorts(r.pod) {
		d.network.SetRoute(netip.AddrPortFrom(r.pod.IP, port), "")
	}
	d.network.SetRoute(netip.AddrPortFrom(r.pod.IP, hbonePort), "")
	r.stop()
	if r.hboneAcceptor != nil {
		for _, c := range r.hboneAcceptor.Conns() {
			_ = c.HTTP2Conn().Transport().Close() // like ztunnel, without a GOAWAY
		}
	}
	r.app.close()
}

// listenPorts returns the ports on which the simulated pod p accepts
// connections, which are its declared container ports. If p declares none, it
// accepts connections on every port, which the result represents as the single
// value 0.
func listenPorts(p *manifests.Pod) []uint16 {
	if len(p.ContainerPorts) == 0 {
		return []uint16{0}
	}
	return p.ContainerPorts
}

// peerPrincipal returns the SPIFFE ID in the client certificate of the stream's
// connection, or "" if there is none.
func peerPrincipal(s *h2.Stream) string {
	conn, _ := s.Conn().Transport().(message.TransportConn)
	state := hbone.TLSState(conn)
	if state != nil && len(state.PeerCertificates) > 0 && len(state.PeerCertificates[0].URIs) == 1 {
		return state.PeerCertificates[0].URIs[0].String()
	}
	return ""
}

// serveStream handles one stream of an HBONE connection from principal. Like
// ztunnel, it responds with 400 unless the stream is a CONNECT to this pod,
// with 401 if a policy denies it, and with 503 if the application is
// unreachable.
func (r *runningPod) serveStream(s *h2.Stream, principal string) {
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return
	}
	respond := func(status int, end bool) bool {
		return s.WriteHead(&message.Head{Status: status}, end) == nil && s.Flush() == nil
	}
	target, err := netip.ParseAddrPort(h.Authority)
	if h.Method != "CONNECT" || err != nil || target.Addr() != r.pod.IP {
		respond(400, true)
		return
	}
	if !r.admitTunnel(s, tunnelPeer{principal, target.Port()}) {
		respond(401, true)
		return
	}
	defer r.untrackTunnel(s)
	if ports := listenPorts(r.pod); ports[0] != 0 && !slices.Contains(ports, target.Port()) {
		respond(503, true) // connection refused
		return
	}
	c, err := net.Dial("tcp", r.app.addr())
	if err != nil {
		respond(503, true)
		return
	}
	if !respond(200, false) {
		_ = c.Close()
		return
	}
	relay(s.AsTunnelConn(), c.(*net.TCPConn), message.NoError)
}
