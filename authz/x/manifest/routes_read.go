package manifest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// routingKindReaders maps the group and kind of each routing resource to the
// function that reads it. Errors in these resources are ignored because they do
// not affect policies.
var routingKindReaders = map[string]func(r *reader, at Place, n *node){
	"networking.istio.io/VirtualService":  (*reader).readVirtualService,
	"networking.istio.io/Gateway":         (*reader).readClassicGateway,
	"gateway.networking.k8s.io/HTTPRoute": (*reader).readHTTPRoute,
}

// readClassicGateway reads an Istio Gateway object, which selects gateway pods
// by label.
func (r *reader) readClassicGateway(_ Place, n *node) {
	if selector := stringMap(n.get("spec").get("selector")); len(selector) > 0 {
		r.set.mesh.classicGatewaySelectors = append(r.set.mesh.classicGatewaySelectors, selector)
	}
}

func stringMap(n *node) map[string]string {
	out := map[string]string{}
	if n != nil {
		for _, m := range n.members {
			if m.value != nil && m.value.kind == kindString {
				out[m.name] = m.value.text
			}
		}
	}
	return out
}

func stringList(n *node) []string {
	var out []string
	for _, item := range n.elements() {
		if item.kind == kindString {
			out = append(out, item.text)
		}
	}
	return out
}

func (r *reader) namespaceOf(n *node) string {
	if namespace := n.get("metadata").stringField("namespace"); namespace != "" {
		return namespace
	}
	return r.options.Namespace
}

func (r *reader) readVirtualService(at Place, n *node) {
	namespace, spec := r.namespaceOf(n), n.get("spec")
	name := fmt.Sprintf("VirtualService %s/%s", namespace, n.get("metadata").stringField("name"))
	var gateways []string
	mesh := false
	for _, g := range stringList(spec.get("gateways")) {
		if g == "mesh" {
			mesh = true
			continue
		}
		if !strings.Contains(g, "/") {
			g = namespace + "/" + g
		}
		gateways = append(gateways, g)
	}
	competing := new([]routeMatch)
	for _, one := range spec.get("http").elements() {
		matches := virtualServiceMatches(one.get("match").elements(), len(*competing))
		*competing = append(*competing, matches...)
		rewrite := one.get("rewrite")
		if rewrite == nil {
			continue
		}
		route := Route{
			Name: name, Place: at, hosts: stringList(spec.get("hosts")), newHost: rewrite.stringField("authority"),
			Gateways: gateways, matches: matches, competingMatches: competing,
		}
		route.Line = rewrite.line
		route.rewrite.prefix = rewrite.stringField("uri")
		if regex := rewrite.get("uriRegexRewrite"); regex != nil {
			route.rewrite.pattern, _ = regexp.Compile(
				regex.stringField("match")) //nolint:errcheck // an invalid pattern rewrites nothing
			route.rewrite.substitution = backreferencePattern.ReplaceAllString(regex.stringField("rewrite"), "$${$1}")
		}
		for _, to := range one.get("route").elements() {
			route.Destinations = append(route.Destinations,
				serviceForHost(to.get("destination").stringField("host"), namespace))
		}
		r.addRoute(route, mesh)
	}
}

// virtualServiceMatches reads the match conditions of a VirtualService rule.
// The first match that applies wins, so the matches are ranked after the
// precedingCount matches of earlier rules.
func virtualServiceMatches(all []*node, precedingCount int) []routeMatch {
	if len(all) == 0 {
		all = []*node{{}}
	}
	var out []routeMatch
	for i, m := range all {
		match := routeMatch{
			path: parseStringMatch(m.get("uri")), method: parseStringMatch(m.get("method")),
			host: parseStringMatch(m.get("authority")), rank: [6]int{precedingCount + i},
		}
		for _, field := range m.members {
			switch field.name {
			case "uri", "method", "authority", "name", "statPrefix":
			case "ignoreUriCase":
				match.path.ignoreCase = field.value.text == "true"
			case "headers", "withoutHeaders":
				for _, h := range field.value.members {
					match.headers = append(match.headers,
						namedMatch{h.name, parseStringMatch(h.value), field.name == "withoutHeaders"})
				}
			case "queryParams":
				for _, p := range field.value.members {
					match.params = append(match.params,
						namedMatch{name: p.name, stringMatch: parseStringMatch(p.value)})
				}
			default:
				match.hasUnknownConditions = true
			}
		}
		out = append(out, match)
	}
	return out
}

// backreferencePattern matches an RE2 backreference such as \1.
var backreferencePattern = regexp.MustCompile(`\\(\d)`)

// addRoute stores a route under each of its destinations, unless the route
// rewrites nothing. If mesh is true and the route also has gateways, a separate
// copy is stored for traffic within the mesh.
func (r *reader) addRoute(one Route, mesh bool) {
	if len(one.Destinations) == 0 || one.newHost == "" && one.rewrite == (pathRewrite{}) {
		return
	}
	forMesh := one
	forMesh.Gateways = nil
	for i, to := range one.Destinations {
		if slices.Contains(one.Destinations[:i], to) {
			continue
		}
		r.set.mesh.routes[to] = append(r.set.mesh.routes[to], &one)
		if mesh && len(one.Gateways) > 0 {
			r.set.mesh.routes[to] = append(r.set.mesh.routes[to], &forMesh)
		}
	}
}

func parseStringMatch(n *node) stringMatch {
	return stringMatch{
		exact: n.stringField("exact"), prefix: n.stringField("prefix"), regex: compileAnchored(n.stringField("regex")),
	}
}

// compileAnchored compiles expression so that it must match a whole string, as
// in Envoy. It returns nil if expression is empty or invalid.
func compileAnchored(expression string) *regexp.Regexp {
	if expression == "" {
		return nil
	}
	out, _ := regexp.Compile("^(?:" + expression + ")$") //nolint:errcheck // an invalid pattern matches everything
	return out
}

// serviceForHost returns the Service that host refers to from namespace. The
// host can have the form cart, cart.shop or cart.shop.svc.cluster.local.
func serviceForHost(host, namespace string) istio.Object {
	parts := strings.Split(host, ".")
	if len(parts) > 1 {
		namespace = parts[1]
	}
	return istio.Object{Kind: "Service", Namespace: namespace, Name: parts[0]}
}

func (r *reader) readHTTPRoute(at Place, n *node) {
	namespace, spec := r.namespaceOf(n), n.get("spec")
	name := fmt.Sprintf("HTTPRoute %s/%s", namespace, n.get("metadata").stringField("name"))
	in := func(n *node, name string) string {
		if own := n.stringField("namespace"); own != "" {
			return own + "/" + name
		}
		return namespace + "/" + name
	}
	var gateways []string
	var parents []istio.Object // Service parents, for mesh traffic
	for _, parent := range spec.get("parentRefs").elements() {
		if kind := parent.stringField("kind"); kind == "" || kind == "Gateway" {
			gateways = append(gateways, in(parent, parent.stringField("name")))
		} else {
			of, service, _ := strings.Cut(in(parent, parent.stringField("name")), "/")
			parents = append(parents, istio.Object{Kind: "Service", Namespace: of, Name: service})
		}
	}
	// The rules of all routes with the same parents and hostnames compete with
	// each other.
	table := fmt.Sprint(gateways, parents, stringList(spec.get("hostnames")))
	if r.set.mesh.routeTables[table] == nil {
		r.set.mesh.routeTables[table] = new([]routeMatch)
	}
	competing := r.set.mesh.routeTables[table]
	for _, rule := range spec.get("rules").elements() {
		matches := httpRouteMatches(rule.get("matches").elements(), len(*competing))
		*competing = append(*competing, matches...)
		for _, filter := range rule.get("filters").elements() {
			rewrite := filter.get("urlRewrite")
			if filter.stringField("type") != "URLRewrite" || rewrite == nil {
				continue
			}
			route := Route{
				Name: name, Place: at, hosts: stringList(spec.get("hostnames")),
				newHost: rewrite.stringField("hostname"), Gateways: gateways, matches: matches,
				competingMatches: competing,
			}
			route.Line = filter.line
			route.rewrite = pathRewrite{
				fullPath: rewrite.get("path").stringField("replaceFullPath"),
				prefix:   rewrite.get("path").stringField("replacePrefixMatch"), segmentPrefix: true,
			}
			if route.rewrite.fullPath+route.rewrite.prefix == "" {
				route.rewrite = pathRewrite{}
			}
			for _, to := range rule.get("backendRefs").elements() {
				service, backend, _ := strings.Cut(in(to, to.stringField("name")), "/")
				route.Destinations = append(route.Destinations,
					istio.Object{Kind: "Service", Namespace: service, Name: backend})
			}
			if route.Destinations == nil {
				route.Destinations = parents
			}
			r.addRoute(route, len(parents) > 0)
		}
	}
}

// httpRouteMatches reads the match conditions of an HTTPRoute rule that follows
// precedingCount other matches. They are ranked as the Gateway API specifies:
// by exact path, longest prefix, method, most headers, most query parameters,
// and finally order.
func httpRouteMatches(all []*node, precedingCount int) []routeMatch {
	if len(all) == 0 {
		all = []*node{{}}
	}
	named := func(list *node) (out []namedMatch) {
		for _, n := range list.elements() {
			one := namedMatch{name: n.stringField("name"), stringMatch: stringMatch{exact: n.stringField("value")}}
			if n.stringField("type") == "RegularExpression" {
				one.stringMatch = stringMatch{regex: compileAnchored(n.stringField("value"))}
			}
			out = append(out, one)
		}
		return out
	}
	var out []routeMatch
	for i, n := range all {
		m := routeMatch{
			path: parsePathMatch(n.get("path")), method: stringMatch{exact: n.stringField("method")},
			headers: named(n.get("headers")), params: named(n.get("queryParams")),
		}
		kind := 1
		if m.path.exact != "" {
			kind = 0
		} else if m.path.regex != nil {
			kind = 2
		}
		m.rank = [6]int{
			kind, -len(strings.TrimSuffix(m.path.prefix, "/")), -min(len(m.method.exact), 1), -len(m.headers),
			-len(m.params), precedingCount + i,
		}
		out = append(out, m)
	}
	return out
}

// parsePathMatch reads the path condition of an HTTPRoute. The default type is
// a prefix of whole path segments.
func parsePathMatch(n *node) stringMatch {
	value := n.stringField("value")
	switch n.stringField("type") {
	case "Exact":
		return stringMatch{exact: value}
	case "RegularExpression":
		return stringMatch{regex: compileAnchored(value)}
	}
	return stringMatch{prefix: value, segmentPrefix: true}
}
