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
var routingKindReaders = map[string]func(r *manifestReader, at SourceLocation, n *documentNode){
	"networking.istio.io/VirtualService":  (*manifestReader).readVirtualService,
	"networking.istio.io/Gateway":         (*manifestReader).readIstioGateway,
	"gateway.networking.k8s.io/HTTPRoute": (*manifestReader).readHTTPRoute,
}

// readIstioGateway reads an Istio Gateway object, which selects gateway pods by
// label.
func (r *manifestReader) readIstioGateway(_ SourceLocation, n *documentNode) {
	if selector := stringMap(n.memberValue("spec").memberValue("selector")); len(selector) > 0 {
		r.loadedManifests.parsedMeshResources.istioGatewaySelectors = append(
			r.loadedManifests.parsedMeshResources.istioGatewaySelectors,
			selector)
	}
}

func stringMap(n *documentNode) map[string]string {
	out := map[string]string{}
	if n != nil {
		for _, m := range n.objectMembers {
			if m.value != nil && m.value.kind == kindString {
				out[m.name] = m.value.scalarText
			}
		}
	}
	return out
}

func stringList(n *documentNode) []string {
	var out []string
	for _, item := range n.elements() {
		if item.kind == kindString {
			out = append(out, item.scalarText)
		}
	}
	return out
}

func (r *manifestReader) namespaceOf(n *documentNode) string {
	if namespace := n.memberValue("metadata").stringField("namespace"); namespace != "" {
		return namespace
	}
	return r.options.Namespace
}

func (r *manifestReader) readVirtualService(at SourceLocation, n *documentNode) {
	namespace, spec := r.namespaceOf(n), n.memberValue("spec")
	name := fmt.Sprintf("VirtualService %s/%s", namespace, n.memberValue("metadata").stringField("name"))
	var gateways []string
	mesh := false
	for _, g := range stringList(spec.memberValue("gateways")) {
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
	for _, one := range spec.memberValue("http").elements() {
		matches := virtualServiceMatches(one.memberValue("match").elements(), len(*competing))
		*competing = append(*competing, matches...)
		rewrite := one.memberValue("rewrite")
		if rewrite == nil {
			continue
		}
		route := URLRewriteRoute{
			Name: name, SourceLocation: at, hosts: stringList(spec.memberValue("hosts")),
			rewrittenHost: rewrite.stringField("authority"),
			Gateways:      gateways, matches: matches, matchRulesOfAllSiblingRoutes: competing,
		}
		route.Line = rewrite.line
		route.rewrite.prefixReplacement = rewrite.stringField("uri")
		if regex := rewrite.memberValue("uriRegexRewrite"); regex != nil {
			route.rewrite.pattern, _ = regexp.Compile(
				regex.stringField("match")) //nolint:errcheck // an invalid pattern rewrites nothing
			route.rewrite.substitution = backreferencePattern.ReplaceAllString(regex.stringField("rewrite"), "$${$1}")
		}
		for _, to := range one.memberValue("route").elements() {
			route.Destinations = append(route.Destinations,
				serviceForHost(to.memberValue("destination").stringField("host"), namespace))
		}
		r.addRoute(route, mesh)
	}
}

// virtualServiceMatches parses the "match" list of one VirtualService HTTP
// route. Each entry gets its position in the whole VirtualService as its
// precedence, because the first matching entry wins. The argument
// precedingCount is the number of entries in the earlier routes.
func virtualServiceMatches(all []*documentNode, precedingCount int) []routeMatch {
	if len(all) == 0 {
		all = []*documentNode{{}}
	}
	var out []routeMatch
	for i, m := range all {
		match := routeMatch{
			path: parseStringMatch(m.memberValue("uri")), method: parseStringMatch(m.memberValue("method")),
			host: parseStringMatch(m.memberValue("authority")), precedenceSortKey: [6]int{precedingCount + i},
		}
		for _, field := range m.objectMembers {
			switch field.name {
			case "uri", "method", "authority", "name", "statPrefix":
			case "ignoreUriCase":
				match.path.ignoreCase = field.value.scalarText == "true"
			case "headers", "withoutHeaders":
				for _, h := range field.value.objectMembers {
					match.headers = append(match.headers,
						headerOrParamMatch{h.name, parseStringMatch(h.value), field.name == "withoutHeaders"})
				}
			case "queryParams":
				for _, p := range field.value.objectMembers {
					match.queryParams = append(match.queryParams,
						headerOrParamMatch{name: p.name, stringMatch: parseStringMatch(p.value)})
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

// addRoute stores a route that rewrites the host or path, indexed by each of
// its destination Services. A route without a rewrite is ignored.
//
// The argument mesh is true if the route applies to traffic inside the mesh. A
// route that applies both to gateways and to the mesh is stored twice. The copy
// for mesh traffic has no Gateways.
func (r *manifestReader) addRoute(one URLRewriteRoute, mesh bool) {
	if len(one.Destinations) == 0 || one.rewrittenHost == "" && one.rewrite == (pathRewrite{}) {
		return
	}
	forMesh := one
	forMesh.Gateways = nil
	for i, to := range one.Destinations {
		if slices.Contains(one.Destinations[:i], to) {
			continue
		}
		r.loadedManifests.parsedMeshResources.rewriteRoutesByService[to] = append(
			r.loadedManifests.parsedMeshResources.rewriteRoutesByService[to],
			&one)
		if mesh && len(one.Gateways) > 0 {
			r.loadedManifests.parsedMeshResources.rewriteRoutesByService[to] = append(
				r.loadedManifests.parsedMeshResources.rewriteRoutesByService[to], &forMesh)
		}
	}
}

func parseStringMatch(n *documentNode) stringMatch {
	return stringMatch{
		exact: n.stringField("exact"), prefix: n.stringField("prefix"),
		regex: compileAnchoredRegexp(n.stringField("regex")),
	}
}

// compileAnchoredRegexp compiles expression so that it must match a whole
// string, as in Envoy. It returns nil if expression is empty or invalid.
func compileAnchoredRegexp(expression string) *regexp.Regexp {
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

func (r *manifestReader) readHTTPRoute(at SourceLocation, n *documentNode) {
	namespace, spec := r.namespaceOf(n), n.memberValue("spec")
	name := fmt.Sprintf("HTTPRoute %s/%s", namespace, n.memberValue("metadata").stringField("name"))
	in := func(n *documentNode, name string) string {
		if own := n.stringField("namespace"); own != "" {
			return own + "/" + name
		}
		return namespace + "/" + name
	}
	var gateways []string
	var parents []istio.Object // Service parents, for mesh traffic
	for _, parent := range spec.memberValue("parentRefs").elements() {
		if kind := parent.stringField("kind"); kind == "" || kind == "Gateway" {
			gateways = append(gateways, in(parent, parent.stringField("name")))
		} else {
			of, service, _ := strings.Cut(in(parent, parent.stringField("name")), "/")
			parents = append(parents, istio.Object{Kind: "Service", Namespace: of, Name: service})
		}
	}
	// The rules of all routes with the same parents and hostnames compete with
	// each other.
	table := fmt.Sprint(gateways, parents, stringList(spec.memberValue("hostnames")))
	if r.loadedManifests.parsedMeshResources.routeMatchesByParentRefAndHost[table] == nil {
		r.loadedManifests.parsedMeshResources.routeMatchesByParentRefAndHost[table] = new([]routeMatch)
	}
	competing := r.loadedManifests.parsedMeshResources.routeMatchesByParentRefAndHost[table]
	for _, rule := range spec.memberValue("rules").elements() {
		matches := httpRouteMatches(rule.memberValue("matches").elements(), len(*competing))
		*competing = append(*competing, matches...)
		for _, filter := range rule.memberValue("filters").elements() {
			rewrite := filter.memberValue("urlRewrite")
			if filter.stringField("type") != "URLRewrite" || rewrite == nil {
				continue
			}
			route := URLRewriteRoute{
				Name: name, SourceLocation: at, hosts: stringList(spec.memberValue("hostnames")),
				rewrittenHost: rewrite.stringField("hostname"), Gateways: gateways, matches: matches,
				matchRulesOfAllSiblingRoutes: competing,
			}
			route.Line = filter.line
			route.rewrite = pathRewrite{
				fullPathReplacement:   rewrite.memberValue("path").stringField("replaceFullPath"),
				prefixReplacement:     rewrite.memberValue("path").stringField("replacePrefixMatch"),
				replacesWholeSegments: true,
			}
			if route.rewrite.fullPathReplacement+route.rewrite.prefixReplacement == "" {
				route.rewrite = pathRewrite{}
			}
			for _, to := range rule.memberValue("backendRefs").elements() {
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

// httpRouteMatches parses the "matches" list of one HTTPRoute rule and assigns
// a precedence to each entry. Precedence follows the Gateway API: exact path,
// longest prefix, method, most headers, most query parameters, and finally
// position in the HTTPRoute. The argument precedingCount is the number of
// entries in the earlier rules.
func httpRouteMatches(all []*documentNode, precedingCount int) []routeMatch {
	if len(all) == 0 {
		all = []*documentNode{{}}
	}
	named := func(list *documentNode) (out []headerOrParamMatch) {
		for _, n := range list.elements() {
			one := headerOrParamMatch{
				name: n.stringField("name"), stringMatch: stringMatch{exact: n.stringField("value")},
			}
			if n.stringField("type") == "RegularExpression" {
				one.stringMatch = stringMatch{regex: compileAnchoredRegexp(n.stringField("value"))}
			}
			out = append(out, one)
		}
		return out
	}
	var out []routeMatch
	for i, n := range all {
		m := routeMatch{
			path: parsePathMatch(n.memberValue("path")), method: stringMatch{exact: n.stringField("method")},
			headers: named(n.memberValue("headers")), queryParams: named(n.memberValue("queryParams")),
		}
		kind := 1
		if m.path.exact != "" {
			kind = 0
		} else if m.path.regex != nil {
			kind = 2
		}
		m.precedenceSortKey = [6]int{
			kind, -len(strings.TrimSuffix(m.path.prefix, "/")), -min(len(m.method.exact), 1), -len(m.headers),
			-len(m.queryParams), precedingCount + i,
		}
		out = append(out, m)
	}
	return out
}

// parsePathMatch reads the path condition of an HTTPRoute. The default type is
// a prefix of whole path segments.
func parsePathMatch(n *documentNode) stringMatch {
	value := n.stringField("value")
	switch n.stringField("type") {
	case "Exact":
		return stringMatch{exact: value}
	case "RegularExpression":
		return stringMatch{regex: compileAnchoredRegexp(value)}
	}
	return stringMatch{prefix: value, prefixEndsAtSegment: true}
}
