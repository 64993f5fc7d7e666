package proxypath

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A clientMeshEnrollment describes how a client's requests enter the mesh.
type clientMeshEnrollment struct {
	// waypointBypassReason explains why the client's requests bypass waypoints.
	// It is empty if they do not.
	waypointBypassReason string
	// outsideMesh is true if the client's pods are not in the mesh, so that
	// their connections have no identity.
	outsideMesh bool
	// hasSidecar and isGateway indicate that an Envoy routes the client's
	// requests, either as its sidecar or because the client is a gateway. The
	// next proxy sees the requests after that Envoy's rewrites.
	hasSidecar, isGateway bool
	// gatewayName is the namespace/name of the client's Gateway. It is empty
	// for a classic gateway, whose routes cannot be identified.
	gatewayName string
	// outboundPortsBypassingSidecar lists the destination ports that bypass the
	// client's sidecar.
	outboundPortsBypassingSidecar string
}

// proxyPathCacheKey returns a cache key that differs for clients whose requests
// pass through different proxies. It is "" for a client about which nothing is
// known.
func (c clientMeshEnrollment) proxyPathCacheKey() string {
	if c == (clientMeshEnrollment{}) {
		return ""
	}
	return fmt.Sprint(c.waypointBypassReason != "", c.outsideMesh, c.hasSidecar, c.isGateway, c.gatewayName, " ",
		c.outboundPortsBypassingSidecar)
}

// classifyClient determines how the client with the given SPIFFE identity sends
// its traffic: for example through a sidecar, as a gateway, or from outside the
// mesh. It looks for pods and gateways in the manifests that use the identity's
// service account. It also recognizes a classic Istio gateway by the service
// account's name alone.
func classifyClient(set *manifest.Set, called istio.Object, identity string) clientMeshEnrollment {
	parts := strings.Split(strings.TrimPrefix(identity, "spiffe://"), "/")
	if len(parts) != 5 || parts[1] != "ns" || parts[3] != "sa" {
		return clientMeshEnrollment{}
	}
	namespace, account := parts[2], parts[4]
	ofGateway := func(name string) clientMeshEnrollment {
		c := clientMeshEnrollment{isGateway: true}
		if !set.IngressUsesWaypoint(called) {
			c.waypointBypassReason = fmt.Sprintf(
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
	if len(modes) == 0 && manifest.IsGatewayServiceAccount(account) {
		return ofGateway("an ingress gateway (assumed from its name)")
	}
	if len(modes) != 1 {
		return clientMeshEnrollment{}
	}
	switch modes[0] {
	case istio.HasSidecar:
		return clientMeshEnrollment{
			hasSidecar: true, outboundPortsBypassingSidecar: excluded,
			waypointBypassReason: fmt.Sprintf("the pods of %s have sidecars, which bypass waypoints", identity),
		}
	case istio.NotInMesh:
		return clientMeshEnrollment{outsideMesh: true,
			waypointBypassReason: fmt.Sprintf("the pods of %s are not in the mesh, so their connections "+
				"have no identity and bypass waypoints", identity)}
	}
	return clientMeshEnrollment{}
}

// RepresentativeClientIdentities returns example identities for the kinds of
// client whose traffic is routed specially, for example past the waypoint. The
// result has the identity of each gateway in the manifests, one client with a
// sidecar, and one client outside the mesh, if they exist.
func RepresentativeClientIdentities(set *manifest.Set) []string {
	var out []string
	known := map[string]bool{}
	add := func(key, namespace, account string) {
		id := set.TrustDomains()[0] + "/ns/" + namespace + "/sa/" + account
		if !known[key] && classifyClient(set, istio.Object{}, id) != (clientMeshEnrollment{}) {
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
	// The classic gateway is installed with Istio and is rarely in the input.
	if set.HasRewriteOnUndefinedGateway() {
		add("gateway", set.RootNamespace(), "istio-ingressgateway-service-account")
	}
	return out
}
