package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// routing holds the routes and subsets of the input.
type routing struct {
	files map[string][]string // that define each route
	all   []*mesh.Route
	// byHost holds the routes for sidecars and waypoints. A route whose host is
	// a wildcard or belongs to a ServiceEntry parent is under that pattern or
	// under the entry's ObjectName.
	byHost    map[string][]*mesh.Route
	wildcards []string
	// byBackend holds the routes of gateways by the hosts that they send to.
	byBackend map[string][]*mesh.Route
	byGateway map[string][]*mesh.Route
	// subsets holds the labels of each definition of a subset, by host and name.
	// They are nil if only some clients see the definition.
	subsets   map[[2]string][]labels
	consumers map[string]bool // see Set.HasConsumerRoutes
}

func newRouting() routing {
	return routing{
		files:     map[string][]string{},
		byHost:    map[string][]*mesh.Route{},
		byBackend: map[string][]*mesh.Route{},
		byGateway: map[string][]*mesh.Route{},
		subsets:   map[[2]string][]labels{},
		consumers: map[string]bool{},
	}
}

func appendRoute(to map[string][]*mesh.Route, key string, r *mesh.Route) {
	if all := to[key]; len(all) == 0 || all[len(all)-1] != r {
		to[key] = append(all, r)
	}
}

// readRoute reads a VirtualService or HTTPRoute.
func (r *manifestReader) readRoute(o *meshObject) {
	route := &mesh.Route{
		Kind:      o.Kind,
		Namespace: o.Namespace,
		Name:      o.Object.Name,
		Location:  o.SourceLocation.String(),
		Created:   o.root.memberValue("metadata").stringField("creationTimestamp"),
	}
	r.set.routing.files[route.String()] = append(r.set.routing.files[route.String()], sourceFile(o.File))
	if err := route.ParseSpec(o.text); err != nil {
		o.Reason = cmp.Or(o.Reason, err.Error())
	}
	t := &r.set.routing
	t.all = append(t.all, route)
	for _, p := range route.Parents {
		host := mesh.ServiceHost(p.Namespace, p.Name)
		if p.Kind == "ServiceEntry" {
			host = ObjectName(istio.Object{Kind: p.Kind, Namespace: p.Namespace, Name: p.Name})
		}
		o.hosts = append(o.hosts, host)
		if p.Namespace != o.Namespace {
			t.consumers[o.Namespace] = true
		}
	}
	for _, gateway := range route.Gateways {
		if gateway == "mesh" {
			for _, host := range route.Hosts {
				o.hosts = append(o.hosts, mesh.Qualify(host, o.Namespace))
			}
			continue
		}
		appendRoute(t.byGateway, gateway, route)
		for _, rule := range route.Rules {
			for _, to := range rule.Backends {
				appendRoute(t.byBackend, to.Host, route)
			}
		}
	}
	for _, host := range o.hosts {
		if strings.HasPrefix(host, "*") && t.byHost[host] == nil {
			t.wildcards = append(t.wildcards, host)
		}
		appendRoute(t.byHost, host, route)
	}
	if o.Reason == "" {
		return
	}
	r.addUnknown(o, AtRouter)
	atGateway := *o
	atGateway.hosts = nil
	for host, routes := range t.byBackend {
		if routes[len(routes)-1] == route {
			atGateway.hosts = append(atGateway.hosts, host)
		}
	}
	r.addUnknown(&atGateway, AtGateway)
}

func (r *manifestReader) readDestinationRule(o *meshObject) {
	host := mesh.Qualify(o.spec.stringField("host"), o.Namespace)
	_, of, isService := mesh.SplitServiceHost(host)
	public := (!isService || of == o.Namespace) && o.spec.memberValue("workloadSelector") == nil &&
		(o.spec.memberValue("exportTo") == nil || slices.Contains(stringList(o.spec.memberValue("exportTo")), "*"))
	t := &r.set.routing
	for _, subset := range o.spec.memberValue("subsets").elements() {
		var selector labels
		if public {
			selector = stringMap(subset.memberValue("labels"))
		}
		key := [2]string{host, subset.stringField("name")}
		t.subsets[key] = append(t.subsets[key], selector)
	}
	if o.Reason != "" {
		o.hosts = []string{host}
		r.addUnknown(o, AtConnection)
	}
}

// Subset returns the labels of a subset of host. If the input does not define
// it unambiguously, Subset returns nil, which matches all pods.
func (s *Set) Subset(host, name string) map[string]string {
	all := s.routing.subsets[[2]string{host, name}]
	if len(all) == 0 || slices.ContainsFunc(all, func(l labels) bool { return !maps.Equal(l, all[0]) }) {
		return nil
	}
	return all[0]
}

// ServiceEntryHosts returns the hosts of a ServiceEntry.
func (s *Set) ServiceEntryHosts(o istio.Object) []string {
	return s.resources.serviceEntryHosts[o]
}

// hostsOf returns the names under which other objects refer to a Service or
// ServiceEntry.
func (s *Set) hostsOf(service istio.Object) []string {
	if service.Kind == "Service" {
		return []string{mesh.ServiceHost(service.Namespace, service.Name)}
	}
	return append([]string{ObjectName(service)}, s.resources.serviceEntryHosts[service]...)
}

// ServiceForHost returns the Service or ServiceEntry behind the backend of a
// route in namespace. It returns false for a host outside the mesh.
func (s *Set) ServiceForHost(host, namespace string) (istio.Object, bool) {
	if name, of, ok := mesh.SplitServiceHost(host); ok {
		return istio.Object{Kind: "Service", Namespace: of, Name: name}, true
	}
	return s.ServiceEntryFor(host, namespace)
}

// MeshRoutes returns the routes that sidecars or waypoints may apply to the
// requests for a Service or ServiceEntry.
func (s *Set) MeshRoutes(service istio.Object) []*mesh.Route {
	var out []*mesh.Route
	for _, host := range s.hostsOf(service) {
		out = append(out, s.routing.byHost[host]...)
		for _, pattern := range s.routing.wildcards {
			if pattern != host && mesh.MatchesHost(pattern, host) {
				out = append(out, s.routing.byHost[pattern]...)
			}
		}
	}
	return distinctRoutes(out)
}

// distinctRoutes removes the repetitions of an object, which several overlays
// or files may define.
func distinctRoutes(all []*mesh.Route) []*mesh.Route {
	seen := map[string]bool{}
	return slices.DeleteFunc(all, func(r *mesh.Route) bool {
		key := r.String()
		for _, rule := range r.Rules {
			key += fmt.Sprint(rule.Key(), rule.Backends)
		}
		repeated := seen[key]
		seen[key] = true
		return repeated
	})
}

// A VirtualHost is the route table that a gateway uses for a host.
type VirtualHost struct {
	Gateway string // namespace/name
	Host    string // may start with "*"
	mesh.Table
}

// Serves reports whether a request for host, which may have a port, reaches v.
// An empty host stands for any.
func (v *VirtualHost) Serves(host string) bool {
	name, _, _ := strings.Cut(strings.ToLower(host), ":")
	return name == "" || mesh.MatchesHost(v.Host, name)
}

// HasConsumerRoutes reports whether namespace has an HTTPRoute for a Service in
// another namespace. Only the sidecars of namespace apply it.
func (s *Set) HasConsumerRoutes(namespace string) bool { return s.routing.consumers[namespace] }

// UnknownRoute returns an Unknown for a route that is understood by itself, but
// not in its context.
func UnknownRoute(r *mesh.Route, reason string) *Unknown {
	u := &Unknown{
		Object:         istio.Object{Kind: r.Kind, Namespace: r.Namespace, Name: r.Name},
		SourceLocation: SourceLocation{File: r.Location},
		Reason:         reason,
		Scope:          AtRouter,
	}
	for _, rule := range r.Rules {
		u.text = fmt.Append(u.text, rule.Key(), rule.Backends)
	}
	return u
}

// GatewayHosts returns the virtual hosts of gateways that have a route to a
// Service or ServiceEntry, the most specific host first.
func (s *Set) GatewayHosts(service istio.Object) []VirtualHost {
	hosts := func(r *mesh.Route) []string {
		if len(r.Hosts) == 0 {
			return []string{"*"}
		}
		return r.Hosts
	}
	var out []VirtualHost
	add := func(gateway, host, kind string) {
		if gateway == "mesh" ||
			slices.ContainsFunc(out, func(v VirtualHost) bool { return v.Gateway == gateway && v.Host == host }) {
			return
		}
		routes := slices.DeleteFunc(slices.Clone(s.routing.byGateway[gateway]), func(r *mesh.Route) bool {
			return r.Kind != kind || !slices.Contains(hosts(r), host)
		})
		out = append(out, VirtualHost{gateway, host, mesh.NewTable(routes, gateway, 0)})
	}
	for _, backend := range s.hostsOf(service) {
		for _, r := range s.routing.byBackend[backend] {
			for _, gateway := range r.Gateways {
				for _, host := range hosts(r) {
					add(gateway, host, r.Kind)
				}
			}
		}
	}
	specificity := func(v VirtualHost) int {
		if strings.HasPrefix(v.Host, "*") {
			return len(v.Host)
		}
		return 256 // longer than any host name
	}
	slices.SortStableFunc(out, func(a, b VirtualHost) int { return specificity(b) - specificity(a) })
	return out
}

// HasGatewayRoutes reports whether any route is attached to the gateway with the
// given namespace/name.
func (s *Set) HasGatewayRoutes(gateway string) bool { return len(s.routing.byGateway[gateway]) > 0 }

// HasRewriteOnUndefinedGateway reports whether a route that changes requests is
// attached to a gateway that the input does not define as a Gateway API
// resource, such as a classic Istio Gateway.
func (s *Set) HasRewriteOnUndefinedGateway() bool {
	for gateway, routes := range s.routing.byGateway {
		namespace, name, _ := strings.Cut(gateway, "/")
		if s.GatewayByName(namespace, name) == nil && slices.ContainsFunc(routes, func(r *mesh.Route) bool {
			return slices.ContainsFunc(r.Rules, (*mesh.Rule).ChangesRequest)
		}) {
			return true
		}
	}
	return false
}

// RouteFiles returns the files that define a route with the kind, namespace and
// name of r, in input order.
func (s *Set) RouteFiles(r *mesh.Route) []string {
	return slices.Compact(slices.Clone(s.routing.files[r.String()]))
}
