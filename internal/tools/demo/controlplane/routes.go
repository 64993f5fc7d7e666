package controlplane

import (
	"cmp"
	"fmt"
	"path"
	"regexp"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"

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
	var routes []*routev3.Route
	for _, g := range b.mesh.RouteGroups(s, p.Number) {
		for _, rule := range g.Rules {
			route := b.route(g, rule, p.Number)
			route.Decorator = operationDecorator(s.Host(), p.Number)
			routes = append(routes, route)
		}
	}
	if len(routes) > 0 {
		return b.routeConfig(name, p.Number, routes, false)
	}
	route := b.defaultRoute(name, s.Host(), p.Number)
	route.GetRoute().HashPolicy = hashPolicy(s.TrafficPolicy(p.Number, ""))
	return b.routeConfig(name, p.Number, []*routev3.Route{route}, true)
}

func (b *xdsBuilder) routeConfig(
	name string, port uint16, routes []*routev3.Route, byDefault bool,
) *routev3.RouteConfiguration {
	rc := &routev3.RouteConfiguration{
		Name:             name,
		ValidateClusters: wrapperspb.Bool(false),
		VirtualHosts: []*routev3.VirtualHost{{
			Name:    fmt.Sprintf("inbound|http|%d", port),
			Domains: []string{"*"},
			Routes:  routes,
		}},
	}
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
		Name:      "default",
		Match:     &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/"}},
		Decorator: operationDecorator(host, port),
		Action: &routev3.Route_Route{Route: &routev3.RouteAction{
			ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: cluster},
			Timeout:          durationpb.New(0),
			RetryPolicy:      b.defaultRetryPolicy(),
			MaxGrpcTimeout:   durationpb.New(0), //nolint:staticcheck // deprecated, but istiod sends it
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

// route translates a rule of g for the given Service port.
func (b *xdsBuilder) route(g *manifests.RouteGroup, rule *manifests.RouteRule, port uint16) *routev3.Route {
	in, headers := rule.Action, rule.Action.GetHeaders()
	out := &routev3.Route{
		Name:  in.GetName(),
		Match: routeMatch(rule.Match, g.GatewayAPI),
		Metadata: b.istioMetadata(map[string]any{
			"config": "/apis/networking.istio.io/v1/namespaces/" + g.Namespace + "/virtual-service/" + g.Name,
		}),
	}
	if name := rule.Match.GetName(); name != "" {
		out.Name += "." + name
	}
	out.RequestHeadersToAdd, out.RequestHeadersToRemove = headerChanges(headers.GetRequest())
	out.ResponseHeadersToAdd, out.ResponseHeadersToRemove = headerChanges(headers.GetResponse())
	if in.GetFault() != nil {
		out.TypedPerFilterConfig = map[string]*anypb.Any{
			"envoy.filters.http.fault": b.marshalAny(faultConfig(in.GetFault())),
		}
	}
	switch {
	case in.GetRedirect() != nil:
		out.Action = &routev3.Route_Redirect{Redirect: redirectAction(in.GetRedirect(), port)}
	case in.GetDirectResponse() != nil:
		out.Action = &routev3.Route_DirectResponse{DirectResponse: directResponse(in.GetDirectResponse())}
	default:
		a := b.routeAction(in, port)
		if g.GatewayAPI {
			applyGatewayAPIRules(a, out.GetMatch())
		}
		out.Action = &routev3.Route_Route{Route: a}
	}
	return out
}

// routeAction returns the action of a rule that forwards requests.
func (b *xdsBuilder) routeAction(in *networkingv1.HTTPRoute, port uint16) *routev3.RouteAction {
	timeout := cmp.Or(in.GetTimeout(), durationpb.New(0))
	a := &routev3.RouteAction{
		Timeout:        timeout,
		RetryPolicy:    b.retryPolicy(in.GetRetries()),
		PrefixRewrite:  in.GetRewrite().GetUri(),
		MaxGrpcTimeout: timeout, //nolint:staticcheck // deprecated, but istiod sends it
	}
	if w := in.GetRewrite().GetUriRegexRewrite(); w != nil {
		a.RegexRewrite = regexRewrite(w.GetMatch(), w.GetRewrite())
	}
	if host := cmp.Or(in.GetRewrite().GetAuthority(), manifests.HostHeader(in.GetHeaders().GetRequest())); host != "" {
		a.HostRewriteSpecifier = &routev3.RouteAction_HostRewriteLiteral{HostRewriteLiteral: host}
	}
	weighted := &routev3.WeightedCluster{}
	a.ClusterSpecifier = &routev3.RouteAction_WeightedClusters{WeightedClusters: weighted}
	for _, to := range in.GetRoute() {
		cluster, policy := b.destination(to.GetDestination(), port)
		switch {
		case len(in.GetRoute()) == 1:
			a.ClusterSpecifier = &routev3.RouteAction_Cluster{Cluster: cluster}
		case to.GetWeight() == 0:
			continue
		default:
			weighted.Clusters = append(weighted.Clusters, &routev3.WeightedCluster_ClusterWeight{
				Name:   cluster,
				Weight: uint32IfPositive(to.GetWeight()),
			})
		}
		a.HashPolicy = append(a.HashPolicy, hashPolicy(policy)...)
	}
	return a
}

// applyGatewayAPIRules adjusts a where the Gateway API differs from a
// VirtualService.
func applyGatewayAPIRules(a *routev3.RouteAction, m *routev3.RouteMatch) {
	a.ClusterNotFoundResponseCode = routev3.RouteAction_INTERNAL_SERVER_ERROR
	if a.GetPrefixRewrite() == "/" {
		// Remove the slash after the prefix too, so that /v1/x becomes /x and
		// not //x.
		a.PrefixRewrite = ""
		a.RegexRewrite = regexRewrite("^"+regexp.QuoteMeta(m.GetPathSeparatedPrefix())+"(/?)(.*)", `/\2`)
	}
}

// destination returns the cluster and the traffic policy for a request to port
// that a route sends to d. The cluster does not exist if d does not.
func (b *xdsBuilder) destination(d *networkingv1.Destination, port uint16) (string, manifests.TrafficPolicy) {
	s := cmp.Or(b.mesh.ServiceForHost(d.GetHost()), &manifests.Service{})
	if d.GetPort() != nil {
		port = uint16(d.GetPort().GetNumber())
	} else if len(s.Ports) == 1 {
		port = s.Ports[0].Number
	}
	kind := "http"
	if p := s.Port(port); p != nil && p.Protocol == mesh.TCP {
		kind = "tcp"
	}
	return clusterName(d.GetHost(), port, path.Join(kind, d.GetSubset())), s.TrafficPolicy(port, d.GetSubset())
}

func regexRewrite(regex, substitution string) *matcherv3.RegexMatchAndSubstitute {
	return &matcherv3.RegexMatchAndSubstitute{
		Pattern:      &matcherv3.RegexMatcher{Regex: regex},
		Substitution: substitution,
	}
}
