// Package way finds out which proxies a request meets between its client and a service, and what each of them decides by.
//
//	plan, err := way.Find(set, way.Options{Choice: manifest.Choice{For: "Service/shop/cart"}, Client: "cluster.local/ns/web/sa/front"})
//	for _, w := range plan.Ways {
//		for _, proxy := range w.Proxies {
//			rules, err := istio.Compile(set.PoliciesFor(&proxy.Target), proxy.Target)
//		}
//	}
//
// A request is allowed if every proxy on its way allows it. With a waypoint these are the waypoint, which sees the client, and then the pod's own proxy,
// which sees the waypoint. Without one the pod's own proxy sees the client: its sidecar, or the ztunnel of its node, which knows nothing of HTTP.
//
// What the input does not tell makes several ways of one, each with its condition. Then a question has one answer only if it is the same on all of them.
//
// It is not stable: everything under authz/x may change from one release to the next.
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package proxypath

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Options say from where to where.
type Options struct {
	// Choice of what is called. For may also name a workload: Deployment/<namespace>/<name>, or Pod/<namespace>/<label>=<value>,….
	manifest.TargetOptions
	// Port that the client dials; 0 is the only one of the Service, if it has one.
	Port uint16
	// Client is its identity, with or without spiffe://; "" for one of which nothing is known but that it is in the mesh.
	Client string
	// Pods is how pods take part in the mesh where the input does not tell. ModeUnknown makes a way of each possibility; NotInMesh, the zero value, too.
	DefaultPodMode istio.Mode
	// Exact says that For is certain, as out of a log: nobody mistyped it, and the input need not have it.
	SkipNameCheck bool
}

// Plan is the answer.
type Plan struct {
	// Object is what is called: a Service, ServiceEntry or Gateway, or of kind Workload.
	Destination istio.Object
	// Port is the one that was asked for, or the only one.
	Port uint16
	// TCP says that the port is not for HTTP, or that this was asked for.
	TCP bool
	// Ways has one element unless the input leaves something open.
	Paths []Path
	// ByPod says that the input leaves nothing open: which way a request takes depends on the pod that it goes to.
	VariesByPod bool
	// Strict is true if a PeerAuthentication may require mutual TLS.
	MayRequireMTLS bool
	// Notes say what was assumed.
	Notes []string
}

// Way is the proxies that decide, in their order; none if nobody enforces any policy.
type Path struct {
	// When is what has to be so for a request to go this way, such as "its pods have sidecars"; "" if it is known to be so.
	Condition string
	Proxies   []Proxy
}

// Proxy is one of them.
type Proxy struct {
	Enforcer istio.Enforcer
	// At is the Gateway, or the workload whose sidecar or ztunnel it is.
	Object istio.Object
	// Target of its rules.
	Target manifest.Target
	// Waypoint is the identity that it sees in place of the client's; "" if it sees the client.
	WaypointIdentity string
	// Port that it sees; 0 if that is not known.
	Port uint16
	// NoIdentity is true if the connection is plaintext and so has no client identity.
	NoIdentity bool
	// Rejection explains why the proxy closes the connection before it evaluates any
	// policy. It is empty if the proxy accepts the connection.
	Rejection string
	// Routes change paths and hosts before it sees them: those of each proxy before it, in their order.
	Routes [][]*manifest.Route
}

// Sees is a request of the client as the proxy sees it.
func (p *Proxy) ObservedQuery(q query.Query) query.Query {
	q.TCP = p.Target.TCP || p.Enforcer == istio.ByZtunnel
	q.Port = p.Port
	if p.Enforcer != istio.ByWaypoint {
		q.DestinationIP = netip.Addr{} // it is the pod's, which is not known
	}
	if p.NoIdentity {
		q.Source = ""
	}
	if p.WaypointIdentity != "" {
		q.Source, q.SourceIP = p.WaypointIdentity, netip.Addr{}
	}
	for _, ofProxy := range p.Routes {
		for _, r := range ofProxy {
			if host, path, changed := r.Rewrite(&q); changed && !q.TCP {
				q.Host, q.Path = host, path
				break
			}
		}
	}
	return q
}

// String is such as "the ztunnel of Workload shop/cart".
func (p *Proxy) String() string {
	switch p.Enforcer {
	case istio.ByGateway:
		if p.Object.Kind == "Workload" && strings.Contains(p.Object.Name, "=") {
			return "the gateway of " + describePods(p.Object)
		}
		return p.Enforcer.String() + " " + p.Object.Namespace + "/" + p.Object.Name
	case istio.ByWaypoint:
		return p.Enforcer.String() + " " + p.Object.Namespace + "/" + p.Object.Name
	}
	return fmt.Sprintf("the %s of %s", p.Enforcer, describePods(p.Object))
}

// describe names a workload of the input, or pods that it does not have.
func describePods(o istio.Object) string {
	if o.Kind == "Workload" && strings.Contains(o.Name, "=") {
		return fmt.Sprintf("pods with %s in %s", o.Name, o.Namespace)
	}
	if o.Kind == "Workload" && o.Name == anyPod {
		return "the pods of namespace " + o.Namespace
	}
	if o.Kind != "Workload" {
		return fmt.Sprintf("the pods of %s", manifest.ObjectName(o))
	}
	return o.String()
}
