package manifest

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// classicGatewayGroup is the API group of Istio's own Gateway resource.
const classicGatewayGroup = "networking.istio.io"

// An Entrance is a port and host on which a gateway serves a route.
type Entrance struct {
	// Gateway is the resource that the route refers to.
	Gateway istio.Object
	// Selector has the labels of the pods of an Istio Gateway. It is nil for the
	// Gateway API.
	Selector map[string]string
	Port     uint16 // 0 if the input does not show it
	Host     string // may start with "*"
	// IsRejected is true if the listener's allowedRoutes exclude the route's namespace,
	// or may do so.
	IsRejected bool

	listener string
	allowed  mesh.AllowedRoutes
	// redirects is true for a server that responds to every request with a redirect to
	// HTTPS, and so serves no route.
	redirects bool
}

// IsPlainHTTP reports whether a server of an Istio Gateway with the given protocol receives
// HTTP without TLS. Only such a server redirects to HTTPS.
func IsPlainHTTP(protocol string) bool {
	return slices.Contains([]string{"HTTP", "HTTP2", "GRPC", "GRPC-WEB"}, strings.ToUpper(protocol))
}

// recordEntrance records the listeners or servers in the spec of a gateway.
func (r *manifestReader) recordEntrance(gateway istio.Object, spec *documentNode) {
	all := &r.set.resources.entrances
	if *all == nil {
		*all = map[istio.Object][]Entrance{}
	}
	for _, l := range spec.memberValue("listeners").elements() {
		var allowed mesh.AllowedRoutes
		if n := l.valueAtPath("allowedRoutes.namespaces"); n != nil {
			_ = json.Unmarshal(n.toJSON(), &allowed) // the API server rejects an invalid value
		}
		(*all)[gateway] = append((*all)[gateway], Entrance{
			Gateway:  gateway,
			Port:     portIn(l, "port"),
			Host:     cmp.Or(l.stringField("hostname"), "*"),
			listener: l.stringField("name"),
			allowed:  allowed,
		})
	}
	for _, server := range spec.memberValue("servers").elements() {
		redirect := server.valueAtPath("tls.httpsRedirect")
		isPlainHTTP := IsPlainHTTP(server.memberValue("port").stringField("protocol"))
		for _, host := range stringList(server.memberValue("hosts")) {
			(*all)[gateway] = append((*all)[gateway], Entrance{
				Gateway:   gateway,
				Selector:  stringMap(spec.memberValue("selector")),
				Port:      portIn(server.memberValue("port"), "number"),
				Host:      host[strings.Index(host, "/")+1:], // without a namespace
				redirects: isPlainHTTP && redirect != nil && redirect.scalarText == "true",
			})
		}
	}
}

// Routes returns the HTTPRoutes and VirtualServices in input order. The caller must
// not modify the result.
func (s *Set) Routes() []*mesh.Route { return s.routing.all }

// OpaqueRoutes returns the routes that have rules that are not evaluated, with only those
// rules. See [mesh.Route.ParseOpaqueSpec]. The caller must not modify the result.
func (s *Set) OpaqueRoutes() []*mesh.Route { return s.resources.opaqueRoutes }

func (r *manifestReader) recordOpaqueRoute(o istio.Object, spec *documentNode) {
	if spec == nil {
		return
	}
	route := &mesh.Route{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name}
	_ = route.ParseOpaqueSpec(spec.toJSON()) // the API server rejects an invalid value
	if len(route.Rules) > 0 {
		r.set.resources.opaqueRoutes = append(r.set.resources.opaqueRoutes, route)
	}
}

// Entrances returns the places at which gateways serve r, or are asked to.
func (s *Set) Entrances(r *mesh.Route) (all []Entrance) {
	hosts := r.Hosts
	if len(hosts) == 0 {
		hosts = []string{"*"}
	}
	for _, reference := range r.Gateways {
		namespace, name, isGateway := strings.Cut(reference, "/")
		if !isGateway {
			continue
		}
		gateway := GatewayObject(namespace, name)
		classic := istio.Object{Group: classicGatewayGroup, Kind: "Gateway", Namespace: namespace, Name: name}
		listeners := s.resources.entrances[gateway]
		if r.Kind == "VirtualService" && s.resources.entrances[classic] != nil {
			listeners = s.resources.entrances[classic]
		}
		if listeners == nil {
			listeners = []Entrance{{Gateway: gateway, Host: "*"}}
		}
		for _, e := range listeners {
			if r.Kind != "VirtualService" && e.Port != 0 {
				e.IsRejected = !e.allowed.Allows(namespace, r.Namespace, s.resources.namespaceLabels[r.Namespace])
			}
			if !e.redirects && (e.Port == 0 || attachesTo(r, reference, &e)) {
				all = append(all, e.narrowedTo(hosts)...)
			}
		}
	}
	return all
}

// attachesTo reports whether r selects the listener e of gateway.
func attachesTo(r *mesh.Route, gateway string, e *Entrance) bool {
	return r.Kind == "VirtualService" || slices.ContainsFunc(r.Listeners, func(l mesh.ListenerRef) bool {
		hasName := l.Name == "" || l.Name == e.listener
		hasPort := l.Port == 0 || l.Port == e.Port
		return l.Gateway == gateway && hasName && hasPort
	})
}

// narrowedTo returns a copy of e for each of a route's hosts that e serves.
func (e Entrance) narrowedTo(hosts []string) (all []Entrance) {
	for _, host := range hosts {
		if mesh.MatchesHost(e.Host, host) {
			narrowed := e
			narrowed.Host = host
			all = append(all, narrowed)
		} else if mesh.MatchesHost(host, e.Host) {
			all = append(all, e)
		}
	}
	return all
}

// TargetPort returns the targetPort of a port of service as it is written, which is a
// number or the name of a container's port.
func (s *Set) TargetPort(service istio.Object, port uint16) string {
	number := strconv.Itoa(int(port))
	return cmp.Or(s.resources.targetPortMappings[portResolutionKey{service, number}], number)
}
