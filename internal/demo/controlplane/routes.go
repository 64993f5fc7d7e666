package controlplane

import (
	"cmp"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	previousv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/retry/host/previous_hosts/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// maxDirectResponseBytes is the size limit for direct response bodies that
// istiod sets on its default route configuration.
const maxDirectResponseBytes = 1 << 20

// serviceRoutes returns the route configuration for port p of s. It is built
// from the routes attached to that port, or has a single default route if there
// are none.
func (b *xdsBuilder) serviceRoutes(name string, s *manifests.Service, p *manifests.Port) *routev3.RouteConfiguration {
	// As in istiod, the rules of all VirtualServices are concatenated, and the
	// HTTPRoutes are merged into one list that takes the place of the first.
	var routes []*routev3.Route
	var merged []routeWithPrecedence
	mergedAt, incomplete := -1, false
	for _, r := range b.mesh.Routes {
		if !slices.ContainsFunc(r.Parents, func(parent manifests.RouteParent) bool {
			return parent.Namespace == s.Namespace && parent.Name == s.Name &&
				(parent.Port == 0 || parent.Port == p.Number)
		}) {
			continue
		}
		if r.IsVirtualService {
			routes, incomplete = append(routes, extractEnvoyRoutes(b.buildEnvoyRoutesWithSortKeys(r, s, p))...),
				incomplete || r.HasUnsupportedMatchRules
			continue
		}
		if mergedAt < 0 {
			mergedAt = len(routes)
		}
		merged = append(merged, b.buildEnvoyRoutesWithSortKeys(r, s, p)...)
	}
	switch {
	case mergedAt >= 0:
		slices.SortStableFunc(merged, func(a, b routeWithPrecedence) int {
			return -slices.Compare(a.precedenceKey, b.precedenceKey)
		})
		routes = slices.Insert(routes, mergedAt, extractEnvoyRoutes(merged)...)
	case len(routes) == 0 && !incomplete:
		route := b.defaultRoute(name, s.Host(), p.Number)
		route.GetRoute().HashPolicy = hashPolicy(b.mesh.TrafficPolicy(s, p.Number, ""))
		return b.routeConfig(name, p.Number, []*routev3.Route{route}, true)
	}
	return b.routeConfig(name, p.Number, routes, false)
}

func extractEnvoyRoutes(ranked []routeWithPrecedence) []*routev3.Route {
	var routes []*routev3.Route
	for _, r := range ranked {
		routes = append(routes, r.route)
	}
	return routes
}

func (b *xdsBuilder) routeConfig(
	name string, port uint16, routes []*routev3.Route, byDefault bool,
) *routev3.RouteConfiguration {
	rc := &routev3.RouteConfiguration{Name: name, ValidateClusters: wrapperspb.Bool(false),
		VirtualHosts: []*routev3.VirtualHost{{
			Name: fmt.Sprintf("inbound|http|%d", port), Domains: []string{"*"}, Routes: routes,
		}}}
	if byDefault {
		rc.MaxDirectResponseBodySizeBytes = wrapperspb.UInt32(maxDirectResponseBytes)
	}
	return rc
}

func operationDecorator(host string, port uint16) *routev3.Decorator {
	return &routev3.Decorator{Operation: fmt.Sprintf("%s:%d/*", host, port)}
}

func (b *xdsBuilder) defaultRoute(cluster, host string, port uint16) *routev3.Route {
	return &routev3.Route{
		Name: "default", Match: &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}},
		Decorator: operationDecorator(host, port),
		Action: &routev3.Route_Route{Route: &routev3.RouteAction{
			ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: cluster}, Timeout: durationpb.New(0),
			RetryPolicy:    b.defaultRetryPolicy(),
			MaxGrpcTimeout: durationpb.New(0), //nolint:staticcheck // deprecated, but istiod sends it
		}},
	}
}

// defaultRetryPolicy returns Istio's default retry policy. It retries up to
// twice, on another endpoint, when the request is known not to have been
// processed.
func (b *xdsBuilder) defaultRetryPolicy() *routev3.RetryPolicy {
	return &routev3.RetryPolicy{
		RetryOn:    "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes",
		NumRetries: wrapperspb.UInt32(2),
		RetryHostPredicate: []*routev3.RetryPolicy_RetryHostPredicate{{
			Name: "envoy.retry_host_predicates.previous_hosts",
			ConfigType: &routev3.RetryPolicy_RetryHostPredicate_TypedConfig{
				TypedConfig: b.marshalAny(&previousv3.PreviousHostsPredicate{}),
			},
		}},
		HostSelectionRetryMaxAttempts: 5,
	}
}

// A routeWithPrecedence is a route with its precedence among the routes of all
// HTTPRoutes. Exact matches rank above PathPrefix matches, which rank above
// RegularExpression matches. Ties go to the longer path, then to a method
// match, then to more header matches, and then to more query parameter matches
// (Gateway API, HTTPRouteRule.matches).
type routeWithPrecedence struct {
	precedenceKey []int
	route         *routev3.Route
}

func (b *xdsBuilder) buildEnvoyRoutesWithSortKeys(
	r *manifests.Route, s *manifests.Service, p *manifests.Port,
) []routeWithPrecedence {
	var out []routeWithPrecedence
	for i, rule := range r.Rules {
		for _, m := range rule.Matches {
			if m.Port != 0 && m.Port != p.Number {
				continue
			}
			// istiod converts HTTPRoutes to a VirtualService with a synthetic
			// name, and records the HTTPRoute's name in that of the route.
			name := cmp.Or(rule.Name, fmt.Sprintf("%s.%s.%d", r.Namespace, r.Name, i))
			source := fmt.Sprintf("%s~%d~%s", r.Namespace, p.Number, s.Host())
			if r.IsVirtualService {
				if name, source = rule.Name, r.Name; m.Name != "" {
					name += "." + m.Name
				}
			}
			route := &routev3.Route{
				Name: name, Match: routeMatch(&m), Decorator: operationDecorator(s.Host(), p.Number),
				Metadata: b.istioMetadata(map[string]any{"config": fmt.Sprintf(
					"/apis/networking.istio.io/v1/namespaces/%s/virtual-service/%s", r.Namespace, source)}),
			}
			b.setRouteAction(route, &rule, &m, p.Number)
			if action := route.GetRoute(); action != nil && !r.IsVirtualService {
				// The Gateway API requires 500 for a missing backend.
				action.ClusterNotFoundResponseCode = routev3.RouteAction_INTERNAL_SERVER_ERROR
			}
			if rule.Fault != nil {
				route.TypedPerFilterConfig = map[string]*anypb.Any{
					"envoy.filters.http.fault": b.marshalAny(faultConfig(rule.Fault)),
				}
			}
			out = append(out, routeWithPrecedence{matchPrecedenceKey(&m), route})
		}
	}
	return out
}

func matchPrecedenceKey(m *manifests.RouteMatch) []int {
	kind, length, method := 0, 0, 0
	if m.Path != nil {
		kind, length = map[string]int{"Exact": 3, "PathPrefix": 2, "RegularExpression": 1}[m.Path.Type],
			len(m.Path.Value)
	}
	if m.Method != "" {
		method = 1
	}
	if kind == 2 && length == 1 {
		kind = 0 // the prefix "/" matches every path
	}
	return []int{kind, length, method, len(m.Headers), len(m.Query)}
}

func routeMatch(m *manifests.RouteMatch) *routev3.RouteMatch {
	out := &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}}
	if p := m.Path; p != nil {
		switch {
		case p.Type == "Exact":
			out.PathSpecifier = &routev3.RouteMatch_Path{Path: p.Value}
		case p.Type == "TextPrefix":
			out.PathSpecifier = &routev3.RouteMatch_Prefix{Prefix: p.Value}
		case p.Type == "RegularExpression":
			out.PathSpecifier = &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: p.Value}}
		case p.Value != "/":
			out.PathSpecifier = &routev3.RouteMatch_PathSeparatedPrefix{
				PathSeparatedPrefix: strings.TrimSuffix(p.Value, "/"),
			}
		}
		out.CaseSensitive = wrapperspb.Bool(!m.IgnorePathCase)
	}
	if m.Method != "" {
		out.Headers = append(out.Headers, headerMatch(":method", exactMatcher(m.Method)))
	}
	for _, h := range m.Headers {
		out.Headers = append(out.Headers, headerMatch(strings.ToLower(h.Name), valueMatcher(h)))
	}
	for _, h := range m.WithoutHeaders {
		without := headerMatch(strings.ToLower(h.Name), valueMatcher(h))
		if h.Value == ".*" {
			without.HeaderMatchSpecifier = &routev3.HeaderMatcher_PresentMatch{PresentMatch: true}
		} else {
			without.TreatMissingHeaderAsEmpty = true
		}
		without.InvertMatch = true
		out.Headers = append(out.Headers, without)
	}
	for _, q := range m.Query {
		out.QueryParameters = append(out.QueryParameters, &routev3.QueryParameterMatcher{
			Name:                         q.Name,
			QueryParameterMatchSpecifier: &routev3.QueryParameterMatcher_StringMatch{StringMatch: valueMatcher(q)},
		})
	}
	return out
}

func headerMatch(name string, m *matcherv3.StringMatcher) *routev3.HeaderMatcher {
	return &routev3.HeaderMatcher{Name: name, HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{StringMatch: m}}
}

func valueMatcher(v manifests.HeaderOrQueryParamMatch) *matcherv3.StringMatcher {
	if v.Type == "RegularExpression" {
		return &matcherv3.StringMatcher{
			MatchPattern: &matcherv3.StringMatcher_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: v.Value}},
		}
	}
	if v.Type == "Prefix" {
		return &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Prefix{Prefix: v.Value}}
	}
	return exactMatcher(v.Value)
}

func exactMatcher(v string) *matcherv3.StringMatcher {
	return &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: v}}
}

// setRouteAction sets the action of route from rule: a redirect, a direct
// response or a set of backends, along with any header changes and rewrites.
func (b *xdsBuilder) setRouteAction(
	route *routev3.Route, rule *manifests.RouteRule, m *manifests.RouteMatch, port uint16,
) {
	var redirect *manifests.Redirect
	var rewrite *manifests.Rewrite
	for _, f := range rule.Filters {
		if h := f.RequestHeaderModifier; h != nil {
			route.RequestHeadersToAdd = append(route.RequestHeadersToAdd, headerOptions(h)...)
			route.RequestHeadersToRemove = append(route.RequestHeadersToRemove, h.Remove...)
		}
		if h := f.ResponseHeaderModifier; h != nil {
			route.ResponseHeadersToAdd = append(route.ResponseHeadersToAdd, headerOptions(h)...)
			route.ResponseHeadersToRemove = append(route.ResponseHeadersToRemove, h.Remove...)
		}
		redirect, rewrite = cmp.Or(redirect, f.Redirect), cmp.Or(rewrite, f.Rewrite)
	}
	if redirect != nil {
		route.Action = &routev3.Route_Redirect{Redirect: redirectAction(redirect)}
		return
	}
	if d := rule.DirectResponse; d != nil {
		route.Action = &routev3.Route_DirectResponse{DirectResponse: directResponse(d)}
		return
	}
	var live []manifests.Backend
	var hash []*routev3.RouteAction_HashPolicy
	for _, backend := range rule.Backends {
		if backend.Weight > 0 {
			if s := b.mesh.RouteBackend(backend); s != nil {
				if len(s.Ports) == 1 { // Istio's default for a destination without a port
					backend.Port = cmp.Or(backend.Port, s.Ports[0].Number)
				}
				backend.Port = cmp.Or(backend.Port, port)
				hash = append(hash, hashPolicy(b.mesh.TrafficPolicy(s, backend.Port, backend.Subset))...)
			}
			live = append(live, backend)
		}
	}
	if len(live) == 0 {
		route.Action = &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: 500}}
		return
	}
	timeout := durationpb.New(rule.Timeout)
	a := &routev3.RouteAction{
		Timeout: timeout, RetryPolicy: b.retryPolicy(rule.Retries), HashPolicy: hash,
		MaxGrpcTimeout: timeout, //nolint:staticcheck // deprecated, but istiod sends it
	}
	if len(live) == 1 {
		a.ClusterSpecifier = &routev3.RouteAction_Cluster{Cluster: b.backendCluster(live[0])}
	} else {
		w := &routev3.WeightedCluster{}
		for _, backend := range live {
			w.Clusters = append(w.Clusters, &routev3.WeightedCluster_ClusterWeight{
				Name: b.backendCluster(backend), Weight: wrapperspb.UInt32(backend.Weight),
			})
		}
		a.ClusterSpecifier = &routev3.RouteAction_WeightedClusters{WeightedClusters: w}
	}
	if rewrite != nil {
		applyRewrite(a, rewrite, m)
	}
	route.Action = &routev3.Route_Route{Route: a}
}

// backendCluster returns the cluster name for backend. A backend that does not
// exist gets the placeholder name that istiod uses, so requests to it fail.
func (b *xdsBuilder) backendCluster(backend manifests.Backend) string {
	s := b.mesh.RouteBackend(backend)
	if s == nil || s.Port(backend.Port) == nil {
		return "UnknownService"
	}
	if backend.Subset != "" {
		return filterChainName(s, backend.Port, "http/"+backend.Subset)
	}
	return filterChainName(s, backend.Port, "http")
}

func headerOptions(h *manifests.HeaderModifier) []*corev3.HeaderValueOption {
	var out []*corev3.HeaderValueOption
	add := func(list []manifests.Header, action corev3.HeaderValueOption_HeaderAppendAction) {
		for _, v := range list {
			// A percent sign starts a command operator in xDS but is literal in
			// the Gateway API, so escape it.
			out = append(out, &corev3.HeaderValueOption{
				Header:       &corev3.HeaderValue{Key: v.Name, Value: strings.ReplaceAll(v.Value, "%", "%%")},
				AppendAction: action,
			})
		}
	}
	add(h.Set, corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD)
	add(h.Add, corev3.HeaderValueOption_APPEND_IF_EXISTS_OR_ADD)
	return out
}

func applyRewrite(a *routev3.RouteAction, r *manifests.Rewrite, m *manifests.RouteMatch) {
	if r.Hostname != "" {
		a.HostRewriteSpecifier = &routev3.RouteAction_HostRewriteLiteral{HostRewriteLiteral: r.Hostname}
	}
	p := r.Path
	switch {
	case p == nil:
	case p.Type == "Literal":
		a.PrefixRewrite = p.ReplacePrefixMatch
	case p.Type == "ReplaceFullPath":
		// a backslash would refer to a capture group.
		a.RegexRewrite = regexRewrite("/.*", strings.ReplaceAll(p.ReplaceFullPath, `\`, `\\`))
	case p.ReplacePrefixMatch == "" || p.ReplacePrefixMatch == "/":
		// Remove the slash after the prefix too, so that /v1/x becomes /x and
		// not //x.
		a.RegexRewrite = regexRewrite("^"+regexp.QuoteMeta(routePathWithoutTrailingSlash(m))+"(/?)(.*)", `/\2`)
	default:
		a.PrefixRewrite = strings.TrimSuffix(p.ReplacePrefixMatch, "/")
	}
}

func routePathWithoutTrailingSlash(m *manifests.RouteMatch) string {
	if m.Path == nil {
		return ""
	}
	return strings.TrimSuffix(m.Path.Value, "/")
}

func regexRewrite(regex, substitution string) *matcherv3.RegexMatchAndSubstitute {
	return &matcherv3.RegexMatchAndSubstitute{
		Pattern: &matcherv3.RegexMatcher{Regex: regex}, Substitution: substitution,
	}
}

func redirectAction(r *manifests.Redirect) *routev3.RedirectAction {
	out := &routev3.RedirectAction{HostRedirect: r.Hostname, PortRedirect: uint32(r.Port)}
	switch r.StatusCode {
	case 0, http.StatusFound: // the Gateway API's default
		out.ResponseCode = routev3.RedirectAction_FOUND
	case http.StatusSeeOther:
		out.ResponseCode = routev3.RedirectAction_SEE_OTHER
	case http.StatusTemporaryRedirect:
		out.ResponseCode = routev3.RedirectAction_TEMPORARY_REDIRECT
	case http.StatusPermanentRedirect:
		out.ResponseCode = routev3.RedirectAction_PERMANENT_REDIRECT
	}
	if r.Scheme != "" {
		out.SchemeRewriteSpecifier = &routev3.RedirectAction_SchemeRedirect{SchemeRedirect: r.Scheme}
	}
	if p := r.Path; p != nil {
		if p.Type == "ReplaceFullPath" {
			out.PathRewriteSpecifier = &routev3.RedirectAction_PathRedirect{PathRedirect: p.ReplaceFullPath}
		} else {
			out.PathRewriteSpecifier = &routev3.RedirectAction_PrefixRewrite{PrefixRewrite: p.ReplacePrefixMatch}
		}
	}
	return out
}
