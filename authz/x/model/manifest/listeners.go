package manifest

import (
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A Listener is a port on which an ingress or egress gateway accepts clients.
type Listener struct {
	Port uint16
	// SeesIdentity is true if the listener asks for a client certificate. A
	// gateway has no sidecar or ztunnel that would do so on other ports.
	SeesIdentity bool
}

// classicGateway holds the servers of an Istio Gateway and the labels of the
// pods that it configures.
type classicGateway struct {
	selector  labels
	listeners []Listener
}

func portIn(n *documentNode, field string) uint16 {
	if n = n.memberValue(field); n == nil {
		return 0
	}
	port, _ := strconv.ParseUint(n.scalarText, 10, 16) // 0 for a named port
	return uint16(port)
}

// listenersOf returns the listeners in the spec of a Gateway API Gateway.
func listenersOf(spec *documentNode) (all []Listener) {
	for _, l := range spec.memberValue("listeners").elements() {
		tls := l.memberValue("tls")
		validates := tls.memberValue("frontendValidation") != nil ||
			spec.memberValue("tls").memberValue("frontend") != nil ||
			isMutual(tls.memberValue("options").stringField("gateway.istio.io/tls-terminate-mode"))
		all = append(all, Listener{
			Port:         portIn(l, "port"),
			SeesIdentity: l.stringField("protocol") == "HBONE" || (tls != nil && validates),
		})
	}
	return all
}

// serversOf returns the servers in the spec of an Istio Gateway.
func serversOf(spec *documentNode) (all []Listener) {
	for _, s := range spec.memberValue("servers").elements() {
		all = append(all, Listener{
			Port:         portIn(s.memberValue("port"), "number"),
			SeesIdentity: isMutual(s.memberValue("tls").stringField("mode")),
		})
	}
	return all
}

func isMutual(mode string) bool {
	return mode == "ISTIO_MUTUAL" || mode == "MUTUAL" || mode == "OPTIONAL_MUTUAL"
}

// Listeners returns the listeners of the gateway whose pods are w, or nil if the
// input does not show them.
func (s *Set) Listeners(w *istio.Workload) []Listener {
	all := slices.Clone(s.resources.listeners[istio.Object{Namespace: w.Namespace, Name: w.Labels[GatewayNameLabel]}])
	for _, g := range s.resources.classicGateways {
		if mesh.Selects(g.selector, w.Labels) {
			all = append(all, g.listeners...)
		}
	}
	return all
}
