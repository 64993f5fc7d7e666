package generated

import (
	"cmp"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"istio.io/istio/pilot/test/xds"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
)

// A Cluster is a mesh that is running. It must not be used concurrently.
type Cluster struct {
	t      testing.TB
	istiod *xds.FakeDiscoveryServer
	ads    string
	// pods holds the pod of each Deployment and Gateway, and addresses the
	// address of each Service and ServiceEntry, by ID.
	pods      map[string]*pod
	addresses map[string]netip.Addr

	sentToWaypoints int // counts requests
	// onDeliver, if not nil, is called for each flow that reaches a pod.
	onDeliver func(*pod, flow, Outcome)
}

type pod struct {
	namespace, name, account string
	ip                       netip.Addr
	labels                   map[string]string
	kind                     podKind

	envoy    *envoy // started on first use
	waypoint *runningWaypoint
}

type podKind int

const (
	plainPod podKind = iota
	ambientPod
	sidecarPod
	gatewayPod
	waypointPod
)

func (p *pod) identity() string { return "cluster.local/ns/" + p.namespace + "/sa/" + p.account }

// Run starts m, calls f, and stops m.
func Run(t testing.TB, m Mesh, f func(*Cluster)) {
	t.Helper()
	s := &scope{TB: t}
	defer func() {
		for _, cleanup := range slices.Backward(s.cleanups) {
			cleanup()
		}
	}()
	c := &Cluster{t: s, pods: map[string]*pod{}, addresses: map[string]netip.Addr{}}
	c.istiod, c.ads = fake.StartIstiod(s, c.deploy(m).YAML(), meshConfig)
	f(c)
}

// A scope collects cleanups, so that a test can run many clusters in turn.
type scope struct {
	testing.TB
	cleanups []func()
}

func (s *scope) Cleanup(f func()) { s.cleanups = append(s.cleanups, f) }

// deploy returns the objects of a cluster to which m was applied. It does the
// work of the controllers, the sidecar injector and the CNI plugin.
func (c *Cluster) deploy(m Mesh) Mesh {
	out := Mesh{
		NewObject("GatewayClass", "istio-waypoint", "", "controllerName: istio.io/mesh-controller"),
		NewObject("GatewayClass", "istio", "", "controllerName: istio.io/gateway-controller"),
	}
	for i, o := range m {
		o = o.Clone()
		podIP, serviceIP := netip.AddrFrom4([4]byte{10, 244, 0, byte(i)}), netip.AddrFrom4([4]byte{10, 96, 0, byte(i)})
		switch o.Kind() {
		case "ConfigMap":
		case "Deployment":
			p := &pod{
				namespace: o.Namespace(),
				name:      o.Name(),
				account:   o.Text("spec.template.spec.serviceAccountName"),
				ip:        podIP,
				labels:    stringMap(o.Get("spec.template.metadata.labels")),
			}
			p.enroll(stringMap(m.Find("Namespace//" + p.namespace).Get("metadata.labels")))
			c.pods[o.ID()] = p
			out = append(out, p.object())
		case "Gateway":
			out = append(out, c.deployGateway(o, podIP, serviceIP)...)
		case "ServiceEntry":
			if addresses, ok := o.Get("spec.addresses").([]any); ok {
				c.addresses[o.ID()] = netip.MustParseAddr(addresses[0].(string))
			}
			out = append(out, o)
		case "Service":
			if o.Get("spec.clusterIP") == nil {
				o.Map("spec")["clusterIP"] = serviceIP.String()
				c.addresses[o.ID()] = serviceIP
			}
			for _, p := range o.Get("spec.ports").([]any) {
				if port := p.(map[string]any); port["targetPort"] == nil {
					port["targetPort"] = port["port"]
				}
			}
			out = append(out, o)
		default:
			out = append(out, o)
		}
	}
	return out
}

func stringMap(v any) map[string]string {
	out := map[string]string{}
	m, _ := v.(map[string]any)
	for key, value := range m {
		out[key] = value.(string)
	}
	return out
}

// enroll follows the selectors of the injector's webhooks and of the CNI plugin.
func (p *pod) enroll(namespace map[string]string) {
	inject, mode := p.labels["sidecar.istio.io/inject"], p.labels["istio.io/dataplane-mode"]
	injects := namespace["istio-injection"] == "enabled" || namespace["istio.io/rev"] != ""
	switch {
	case inject == "true" || (injects && inject != "false"):
		p.kind = sidecarPod
		p.labels["security.istio.io/tlsMode"] = "istio"
		p.labels["networking.istio.io/tunnel"] = "http" // with the ambient profile
	case mode == "ambient" || (namespace["istio.io/dataplane-mode"] == "ambient" && mode != "none"):
		p.kind = ambientPod
	}
}

func (p *pod) object() Object {
	o := NewObject("Pod", p.namespace+"/"+p.name, "", "serviceAccountName: "+p.account)
	o.Map("metadata")["labels"] = p.labels
	o.Map("status")["podIP"] = p.ip.String()
	switch p.kind {
	case ambientPod:
		o.Map("metadata.annotations")["ambient.istio.io/redirection"] = "enabled"
	case sidecarPod:
		o.Map("metadata.annotations")["sidecar.istio.io/status"] = "{}"
	default:
	}
	return o
}

func (c *Cluster) deployGateway(o Object, podIP, serviceIP netip.Addr) Mesh {
	const nameLabel = "gateway.networking.k8s.io/gateway-name"
	p := &pod{namespace: o.Namespace(), name: o.Name(), ip: podIP, kind: waypointPod}
	manager, port := "istio.io-mesh-controller", "name: mesh, port: 15008, targetPort: 15008, appProtocol: hbone"
	if o.Text("spec.gatewayClassName") == "istio" {
		p.name += "-istio"
		p.kind = gatewayPod
		manager = "istio.io-gateway-controller"
		port = "name: http, port: 80, targetPort: 80"
	}
	p.account = p.name
	p.labels = map[string]string{nameLabel: o.Name(), "gateway.istio.io/managed": manager}
	c.pods[o.ID()] = p
	c.addresses[o.ID()] = serviceIP
	o.Map("status")["addresses"] = []any{map[string]any{
		"type": "Hostname", "value": p.name + "." + p.namespace + ".svc.cluster.local",
	}}
	selector := nameLabel + ": " + o.Name()
	return Mesh{o, p.object(), NewObject("Service", p.namespace+"/"+p.name,
		selector+", gateway.istio.io/managed: "+manager,
		fmt.Sprintf("clusterIP: %s, selector: {%s}, ports: [{%s}]", serviceIP, selector, port))}
}

func (c *Cluster) podAt(ip netip.Addr) *pod {
	for _, p := range c.pods {
		if p.ip == ip {
			return p
		}
	}
	return nil
}

// A flow is a request on its way.
type flow struct {
	Request
	to netip.AddrPort
	// transport and identity describe the current connection. The identity is
	// empty for plaintext.
	transport transport
	identity  string
	// routed is true if an Envoy sent the request with its HTTP filters.
	routed bool
	// waypoint is the waypoint that sent the request, if any.
	waypoint *pod
}

type transport int

const (
	plaintext transport = iota
	mutualTLS
	hbone
)

// Send sends r and returns its outcome at each destination that it may reach. A
// waypoint picks one destination per call.
func (c *Cluster) Send(r Request) []Outcome {
	client := c.pods[r.Client]
	if client == nil {
		return nil
	}
	r.Header = r.Header.Clone()
	if client.kind == gatewayPod {
		return c.envoyOf(client).sendIngress(flow{Request: r})
	}
	var out []Outcome
	for _, ip := range c.resolve(r.Target) {
		f := flow{Request: r, to: netip.AddrPortFrom(ip, uint16(r.Port))}
		switch client.kind {
		case ambientPod:
			out = append(out, c.sendFromZtunnel(client, f)...)
		case sidecarPod:
			out = append(out, c.envoyOf(client).sendOutbound(f)...)
		default:
			out = append(out, c.sendOverNetwork(f)...)
		}
	}
	return out
}

// resolve returns the addresses that a client may dial for target.
func (c *Cluster) resolve(target string) []netip.Addr {
	if strings.HasSuffix(target, "/repeat") { // DNS has only the Service
		target = "Service/shop/admin"
	}
	if ip, ok := c.addresses[target]; ok {
		return []netip.Addr{ip}
	}
	if p := c.pods[target]; p != nil {
		return []netip.Addr{p.ip}
	}
	parts := strings.Split(target, "/")
	var out []netip.Addr
	for _, w := range c.endpoints(parts[1] + "/" + parts[2] + "." + parts[1] + ".svc.cluster.local") {
		out = append(out, addressOf(w))
	}
	return out
}

// deliver hands f to the pod or external endpoint at its address.
func (c *Cluster) deliver(f flow) Outcome {
	out := Outcome{Decision: Allow, Status: http.StatusOK}
	p := c.podAt(f.to.Addr())
	switch {
	case p == nil:
	case p.kind == sidecarPod || p.kind == gatewayPod:
		out = c.envoyOf(p).receive(&f)
	case f.transport == mutualTLS:
		out = Outcome{Decision: Unreachable, By: "an application that does not expect TLS"}
	case p.kind == ambientPod && !c.ztunnelAllows(p, &f):
		out = Outcome{Decision: Deny, By: "ztunnel"}
	}
	if p != nil {
		out.Pod = p.namespace + "/" + p.name
	}
	if p != nil && c.onDeliver != nil {
		c.onDeliver(p, f, out)
	}
	out.Host = f.Host
	out.Path = cmp.Or(f.Path, "/")
	out.Header = f.Header
	return out
}
