package proxypath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// client is how the caller comes in.
type clientProfile struct {
	// around says why its requests do not go through waypoints; "" if they do.
	bypassReason string
	// outside says that its pods are not in the mesh, so that its connections have no identity.
	outsideMesh bool
	// sidecar and gateway say that its own proxy, or that it is, an Envoy which routes: what is rewritten there the next proxy sees as rewritten.
	hasSidecar, isGateway bool
	// name is namespace/name of the Gateway that it is; "" for a classic gateway, of which it is not known which routes it has.
	gatewayName string
	// excludedPorts lists the destination ports that bypass its sidecar.
	excludedPorts string
}

// kind tells apart clients whose requests go different ways; "" is that of clients of which nothing is known.
func (c clientProfile) pathKey() string {
	if c == (clientProfile{}) {
		return ""
	}
	return fmt.Sprint(c.bypassReason != "", c.outsideMesh, c.hasSidecar, c.isGateway, c.gatewayName, " ",
		c.excludedPorts)
}

// clientOf knows a client by the pods and gateways of the input that have its identity, and the classic gateways also by their names.
func classifyClient(set *manifest.Set, called istio.Object, identity string) clientProfile {
	parts := strings.Split(strings.TrimPrefix(identity, "spiffe://"), "/")
	if len(parts) != 5 || parts[1] != "ns" || parts[3] != "sa" {
		return clientProfile{}
	}
	namespace, account := parts[2], parts[4]
	ofGateway := func(name string) clientProfile {
		c := clientProfile{isGateway: true}
		if !set.IngressUsesWaypoint(called) {
			c.bypassReason = fmt.Sprintf(
				"%s belongs to %s, which bypasses waypoints; to change that, label the Service "+
					"with istio.io/ingress-use-waypoint: true", identity, name)
		}
		return c
	}
	for i := range set.Mesh.Gateways {
		g := &set.Mesh.Gateways[i]
		own := cmp.Or(g.ServiceAccount, g.Name+"-"+g.Class)
		if g.Namespace == namespace && own == account && !g.IsWaypoint() {
			c := ofGateway("Gateway " + g.Namespace + "/" + g.Name)
			c.gatewayName = g.Namespace + "/" + g.Name
			return c
		}
	}
	var modes []istio.Mode
	excluded := ""
	for _, w := range set.Workloads(namespace) {
		switch {
		case w.ServiceAccount != account:
		case w.Gateway:
			return ofGateway("the gateway " + w.Namespace + "/" + w.Name)
		case !slices.Contains(modes, w.Mode):
			modes, excluded = append(modes, w.Mode), set.ExcludedOutboundPorts(w)
		}
	}
	if len(modes) == 0 && manifest.IsGatewayAccount(account) {
		return ofGateway("an ingress gateway (assumed from its name)")
	}
	if len(modes) != 1 {
		return clientProfile{}
	}
	switch modes[0] {
	case istio.HasSidecar:
		return clientProfile{
			hasSidecar: true, excludedPorts: excluded,
			bypassReason: fmt.Sprintf("the pods of %s have sidecars, which bypass waypoints", identity),
		}
	case istio.NotInMesh:
		return clientProfile{outsideMesh: true,
			bypassReason: fmt.Sprintf("the pods of %s are not in the mesh, so their connections "+
				"have no identity and bypass waypoints", identity)}
	}
	return clientProfile{}
}

// Clients are identities of the input whose requests may go other ways than those of a client of which nothing is known: one with a sidecar, those of gateways, and one
// outside of the mesh.
func ClientsWithOtherPaths(set *manifest.Set) []string {
	var out []string
	known := map[string]bool{}
	add := func(key, namespace, account string) {
		id := set.TrustDomains()[0] + "/ns/" + namespace + "/sa/" + account
		if !known[key] && classifyClient(set, istio.Object{}, id) != (clientProfile{}) {
			known[key] = true
			out = append(out, id)
		}
	}
	for i := range set.Mesh.Gateways {
		if g := &set.Mesh.Gateways[i]; !g.IsWaypoint() {
			add(g.Namespace+"/"+g.Name, g.Namespace, cmp.Or(g.ServiceAccount, g.Name+"-"+g.Class))
		}
	}
	for i := range set.Mesh.Workloads {
		switch w := &set.Mesh.Workloads[i]; {
		case w.Gateway:
			add("gateway", w.Namespace, w.ServiceAccount)
		case w.Mode == istio.HasSidecar || w.Mode == istio.NotInMesh:
			add(fmt.Sprint(w.Mode), w.Namespace, w.ServiceAccount)
		}
	}
	if set.HasGatewayRoutes() { // the classic gateway is installed with Istio, and seldom in the input
		add("gateway", set.RootNamespace(), "istio-ingressgateway-service-account")
	}
	return out
}
