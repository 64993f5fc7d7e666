package waypoint_test

import (
	"slices"
	"strings"
	"time"

	mutationrulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	grpcstatsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
	mutationv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_mutation/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	wasmhttpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	netrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	xdstype "github.com/cncf/xds/go/udpa/type/v1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A configSupportLevel classifies a testListenerFeature by how the waypoint
// handles it.
type configSupportLevel uint8

const (
	featureSupported   configSupportLevel = iota
	featureUnsupported                    // not supported, and could deny requests
	featureIgnored                        // not supported, but affects no decision
	featureInvalid                        // Envoy would also reject it
)

// A testListenerFeature is a filter, route or setting from which the tests
// build random listener configurations. A network filter applies to both the
// HTTP port and the TCP port of a test Service. Other features apply only to
// the HTTP port.
type testListenerFeature struct {
	name                   string
	supportLevel           configSupportLevel
	applyToHTTPConnManager func(*hcmv3.HttpConnectionManager)
	newNetworkFilter       func() *listenerv3.Filter
	effectWhenPushed       configChangeEffect
}

// A configChangeEffect classifies an element of a random test configuration,
// such as a filter or policy, by how adding it in a push affects in-flight
// requests. For example, the element may change access control or rewrite
// headers.
type configChangeEffect uint8

const (
	effectUnclassified configChangeEffect = iota
	// effectChangesAccessControl marks a filter that could reject requests.
	// filterCallsPerRequest counts its calls.
	effectChangesAccessControl
	effectRewritesHeaders // a filter that changes request headers
	// effectFailsMatchingRoute marks an unsupported route, which fails closed
	// only for the requests that match it.
	effectFailsMatchingRoute
)

// namesOfFeaturesWithEffect filters the list s of test configuration elements,
// such as filters and policies. It returns the names of those that have one of
// the given effects on in-flight requests.
func (s listenerSettings) namesOfFeaturesWithEffect(effects ...configChangeEffect) (names []string) {
	for _, p := range s {
		if slices.Contains(effects, p.effectWhenPushed) {
			names = append(names, p.name)
		}
	}
	return names
}

// A listenerSettings describes the configuration of a test Service as a list of
// filters, routes and settings, in the order in which they are applied.
type listenerSettings []*testListenerFeature

func (s listenerSettings) String() string {
	return strings.Join(s.namesExcludingSupportLevels(nil), ", ")
}

func (s listenerSettings) namesExcludingSupportLevels(exclude []configSupportLevel) (names []string) {
next:
	for _, p := range s {
		for _, k := range exclude {
			if p.supportLevel == k {
				continue next
			}
		}
		names = append(names, p.name)
	}
	return names
}

// describeAppliedSettings returns the names of the features in s as one string,
// without the features that the waypoint ignores or rejects as invalid. The
// result identifies the part of a test configuration that can affect responses.
func (s listenerSettings) describeAppliedSettings() string {
	return strings.Join(s.namesExcludingSupportLevels([]configSupportLevel{featureIgnored, featureInvalid}), ", ")
}

func (s listenerSettings) hasFeatureWithSupportLevel(kind configSupportLevel) bool {
	for _, p := range s {
		if p.supportLevel == kind {
			return true
		}
	}
	return false
}

var allFeaturesForServiceChains = []testListenerFeature{
	{"DENY /a", featureSupported,
		withHTTPFilterPrepended(rbacDenyFilterConfig(&rbacv3.Permission{
			Rule: &rbacv3.Permission_UrlPath{UrlPath: &matcherv3.PathMatcher{
				Rule: &matcherv3.PathMatcher_Path{
					Path: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: "/a"}},
				}}},
		})), nil, effectUnclassified},
	{
		"DENY POST", featureSupported,
		withHTTPFilterPrepended(rbacDenyFilterConfig(headerEqualsPermission(":method", "POST"))),
		nil, effectUnclassified,
	},
	{
		"DENY who=one", featureSupported,
		withHTTPFilterPrepended(rbacDenyFilterConfig(headerEqualsPermission("x-who", "one"))),
		nil, effectUnclassified,
	},
	{
		"DENY who=two", featureSupported,
		withHTTPFilterPrepended(rbacDenyFilterConfig(headerEqualsPermission("x-who", "two"))),
		nil, effectUnclassified,
	},
	{"who=one", featureSupported, withHTTPFilterPrepended(newHeaderMutationConfig("one")), nil, effectRewritesHeaders},
	{"who=two", featureSupported, withHTTPFilterPrepended(newHeaderMutationConfig("two")), nil, effectRewritesHeaders},
	{"ext_authz", featureSupported, withHTTPFilterPrepended(extAuthzFilter()), nil, effectChangesAccessControl},
	{
		"first counter", featureSupported, withHTTPFilterPrepended(newConfigForCallCountingFilter("first counter")), nil,
		effectChangesAccessControl,
	},
	{
		"second counter", featureSupported, withHTTPFilterPrepended(newConfigForCallCountingFilter("second counter")), nil,
		effectChangesAccessControl,
	},
	{
		"merge slashes", featureSupported, func(h *hcmv3.HttpConnectionManager) { h.MergeSlashes = !h.MergeSlashes },
		nil, effectUnclassified,
	},
	{"403 for /b", featureSupported, newRoutePrepender("/b", directResponseRoute(403)), nil, effectUnclassified},
	{
		"redirect of /a", featureSupported, newRoutePrepender("/a",
			&routev3.Route{Action: &routev3.Route_Redirect{Redirect: &routev3.RedirectAction{HostRedirect: "other"}}}),
		nil, effectUnclassified,
	},
	{"403 for all", featureSupported, newRoutePrepender("/", directResponseRoute(403)), nil, effectUnclassified},
	{
		"DENY of all connections", featureSupported, nil, newNetworkFilterBuilder(&netrbacv3.RBAC{
			StatPrefix: "x",
			Rules:      &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: matchAllPolicies()},
		}), effectUnclassified,
	},

	{
		"a transcoder", featureUnsupported, withHTTPFilterPrepended(emptyTypedStruct(
			"envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder")), nil, effectUnclassified,
	},
	{
		"an external processor", featureUnsupported, withHTTPFilterPrepended(
			emptyTypedStruct("envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor")), nil, effectUnclassified,
	},
	{
		"an unknown filter", featureUnsupported, withHTTPFilterPrepended(emptyTypedStruct("example.com.Filter")),
		nil, effectUnclassified,
	},
	{
		"OAuth", featureUnsupported,
		withHTTPFilterPrepended(emptyTypedStruct("envoy.extensions.filters.http.oauth2.v3.OAuth2")),
		nil, effectUnclassified,
	},
	{
		"an unknown network filter", featureUnsupported, nil,
		newNetworkFilterBuilder(emptyTypedStruct("example.com.NetworkFilter")), effectUnclassified,
	},
	{"another authority", featureUnsupported, func(h *hcmv3.HttpConnectionManager) {
		h.PathNormalizationOptions = &hcmv3.HttpConnectionManager_PathNormalizationOptions{}
	}, nil, effectUnclassified},
	{
		"an unknown action for /odd", featureUnsupported, newRoutePrepender("/odd",
			&routev3.Route{
				Action: &routev3.Route_NonForwardingAction{NonForwardingAction: &routev3.NonForwardingAction{}},
			}), nil, effectFailsMatchingRoute,
	},
	{"a subset for /b", featureUnsupported, func(h *hcmv3.HttpConnectionManager) {
		r := proto.CloneOf(firstVirtualHostRoutes(h)[len(firstVirtualHostRoutes(h))-1])
		if r.GetRoute() != nil {
			r.Match = prefixMatch("/b")
			r.GetRoute().MetadataMatch = &corev3.Metadata{}
			prependRoute(h, r)
		}
	}, nil, effectFailsMatchingRoute},

	{"gRPC statistics", featureIgnored, withHTTPFilterPrepended(&grpcstatsv3.FilterConfig{}), nil, effectUnclassified},
	{
		"peer metadata", featureIgnored,
		withHTTPFilterPrepended(emptyTypedStruct("io.istio.http.peer_metadata.Config")),
		nil, effectUnclassified,
	},
	{"via", featureIgnored, func(h *hcmv3.HttpConnectionManager) { h.Via = "new" }, nil, effectUnclassified},
	{
		"delayed close", featureIgnored,
		func(h *hcmv3.HttpConnectionManager) { h.DelayedCloseTimeout = durationpb.New(0) }, nil, effectUnclassified,
	},
	{
		"metadata exchange", featureIgnored, nil,
		newNetworkFilterBuilder(emptyTypedStruct("envoy.tcp.metadataexchange.config.MetadataExchange")),
		effectUnclassified,
	},

	{"a route by a regular expression that is none", featureInvalid, func(h *hcmv3.HttpConnectionManager) {
		prependRoute(h, &routev3.Route{
			Name:  "mistake",
			Match: invalidRegexMatch,
			Action: &routev3.Route_Route{Route: &routev3.RouteAction{
				ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: httpClusterName}}},
		})
	}, nil, effectUnclassified},
	{"such an expression in the first route", featureInvalid, func(h *hcmv3.HttpConnectionManager) {
		r := proto.CloneOf(firstVirtualHostRoutes(h)[0])
		r.Match = invalidRegexMatch
		firstVirtualHostRoutes(h)[0] = r
	}, nil, effectUnclassified},
}

// allFeaturesForHBONEListener lists the filters and settings that the tests may
// add to the connect_terminate listener, which all tunnels pass through.
var allFeaturesForHBONEListener = []testListenerFeature{
	{"DENY of tunnels to 10.97.0.1…", featureSupported,
		withHTTPFilterPrepended(rbacDenyFilterConfig(headerPermission(":authority", &matcherv3.StringMatcher{
			MatchPattern: &matcherv3.StringMatcher_Prefix{Prefix: "10.97.0.1"}}))), nil, effectUnclassified},
	{"DENY of tunnels to port 9000", featureSupported,
		withHTTPFilterPrepended(rbacDenyFilterConfig(headerPermission(":authority", &matcherv3.StringMatcher{
			MatchPattern: &matcherv3.StringMatcher_Suffix{Suffix: ":9000"}}))), nil, effectUnclassified},
	{"via", featureIgnored, func(h *hcmv3.HttpConnectionManager) { h.Via = "new" }, nil, effectUnclassified},
	{
		"an unknown filter", featureUnsupported, withHTTPFilterPrepended(emptyTypedStruct("example.com.Filter")),
		nil, effectUnclassified,
	},
}

var invalidRegexMatch = &routev3.RouteMatch{
	PathSpecifier: &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "/(("}},
}

func prefixMatch(p string) *routev3.RouteMatch {
	return &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: p}}
}

func firstVirtualHostRoutes(h *hcmv3.HttpConnectionManager) []*routev3.Route {
	return h.GetRouteConfig().GetVirtualHosts()[0].GetRoutes()
}

func prependRoute(h *hcmv3.HttpConnectionManager, r *routev3.Route) {
	h.GetRouteConfig().VirtualHosts[0].Routes = append([]*routev3.Route{r}, firstVirtualHostRoutes(h)...)
}

func newRoutePrepender(path string, r *routev3.Route) func(*hcmv3.HttpConnectionManager) {
	return func(h *hcmv3.HttpConnectionManager) {
		r := proto.CloneOf(r)
		r.Name = path
		r.Match = prefixMatch(path)
		prependRoute(h, r)
	}
}

func directResponseRoute(status uint32) *routev3.Route {
	return &routev3.Route{
		Action: &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: status}},
	}
}

func withHTTPFilterPrepended(config proto.Message) func(*hcmv3.HttpConnectionManager) {
	return func(h *hcmv3.HttpConnectionManager) {
		f := &hcmv3.HttpFilter{
			Name:       string(config.ProtoReflect().Descriptor().Name()),
			ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: testutil.Any(config)},
		}
		h.HttpFilters = append([]*hcmv3.HttpFilter{f}, h.HttpFilters...)
	}
}

func newNetworkFilterBuilder(config proto.Message) func() *listenerv3.Filter {
	return func() *listenerv3.Filter {
		return &listenerv3.Filter{
			Name:       "network",
			ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: testutil.Any(config)},
		}
	}
}

// emptyTypedStruct returns an extension configuration that has only a type
// name.
func emptyTypedStruct(name string) proto.Message {
	return &xdstype.TypedStruct{TypeUrl: "type.googleapis.com/" + name}
}

func matchAllPolicies() map[string]*rbacv3.Policy {
	return map[string]*rbacv3.Policy{"p": {
		Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_Any{Any: true}}},
		Principals:  []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}},
	}}
}

func rbacDenyFilterConfig(permission *rbacv3.Permission) proto.Message {
	p := matchAllPolicies()
	p["p"].Permissions[0] = permission
	return &httprbacv3.RBAC{Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: p}}
}

func headerEqualsPermission(name, value string) *rbacv3.Permission {
	return headerPermission(name, &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: value}})
}

func headerPermission(name string, value *matcherv3.StringMatcher) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_Header{Header: &routev3.HeaderMatcher{
		Name:                 name,
		HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{StringMatch: value},
	}}}
}

// newHeaderMutationConfig returns a filter configuration that sets the x-who
// request header to the given value.
func newHeaderMutationConfig(who string) proto.Message {
	return &mutationv3.HeaderMutation{
		Mutations: &mutationv3.Mutations{RequestMutations: []*mutationrulesv3.HeaderMutation{{
			Action: &mutationrulesv3.HeaderMutation_Append{Append: &corev3.HeaderValueOption{
				Header:       &corev3.HeaderValue{Key: "x-who", Value: who},
				AppendAction: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD}}}}},
	}
}

// newConfigForCallCountingFilter returns the configuration of a Go filter that
// counts its calls under the given name.
func newConfigForCallCountingFilter(name string) proto.Message {
	return &wasmhttpv3.Wasm{Config: &wasmv3.PluginConfig{
		Name:          "count",
		Configuration: testutil.Any(wrapperspb.String(`{"Part": "` + name + `"}`)),
		Vm: &wasmv3.PluginConfig_VmConfig{VmConfig: &wasmv3.VmConfig{Code: &corev3.AsyncDataSource{
			Specifier: &corev3.AsyncDataSource_Remote{
				Remote: &corev3.RemoteDataSource{
					Sha256: "nil",
					HttpUri: &corev3.HttpUri{
						Uri:              "oci://gowaypoint.invalid/count",
						Timeout:          durationpb.New(time.Minute),
						HttpUpstreamType: &corev3.HttpUri_Cluster{Cluster: "_"},
					},
				},
			},
		}}},
	}}
}

// perFilterConfig returns a typed_per_filter_config map with config for the
// named filter.
func perFilterConfig(name string, config proto.Message) map[string]*anypb.Any {
	return map[string]*anypb.Any{name: testutil.Any(config)}
}
