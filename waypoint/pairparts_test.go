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
)

// partKind says what the waypoint makes of a part.
type partKind uint8

const (
	supported   partKind = iota
	unsupported          // it could refuse requests
	harmless             // not honoured either, and decides nothing
	mistake              // no Envoy would take it
)

// part is something that a configuration may have, for the HTTP port or, in front of all, for both.
type part struct {
	name    string
	kind    partKind
	http    func(*hcmv3.HttpConnectionManager)
	network func() *listenerv3.Filter
	effect  partEffect
}

// partEffect says how adding a part affects in-flight requests.
type partEffect uint8

const (
	otherEffect partEffect = iota
	guards                 // a filter that could reject requests; callCounts counts its calls
	rewrites               // a filter that changes request headers
	routesOnly             // an unsupported route, which fails closed only for its own requests
)

// withEffect returns the names of the parts that have one of the effects.
func (s setup) withEffect(effects ...partEffect) (names []string) {
	for _, p := range s {
		if slices.Contains(effects, p.effect) {
			names = append(names, p.name)
		}
	}
	return names
}

// setup is the configuration of a service: parts in the order in which they were put in.
type setup []*part

func (s setup) String() string { return strings.Join(s.names(nil), ", ") }

func (s setup) names(leaveOut []partKind) (names []string) {
next:
	for _, p := range s {
		for _, k := range leaveOut {
			if p.kind == k {
				continue next
			}
		}
		names = append(names, p.name)
	}
	return names
}

// decides names what can make a difference to an answer.
func (s setup) decides() string { return strings.Join(s.names([]partKind{harmless, mistake}), ", ") }

func (s setup) has(kind partKind) bool {
	for _, p := range s {
		if p.kind == kind {
			return true
		}
	}
	return false
}

var parts = []part{
	{"DENY /a", supported, filterPart(denies(&rbacv3.Permission{Rule: &rbacv3.Permission_UrlPath{UrlPath: &matcherv3.PathMatcher{
		Rule: &matcherv3.PathMatcher_Path{Path: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: "/a"}}}}}})), nil, otherEffect},
	{"DENY POST", supported, filterPart(denies(headerIs(":method", "POST"))), nil, otherEffect},
	{"DENY who=one", supported, filterPart(denies(headerIs("x-who", "one"))), nil, otherEffect},
	{"DENY who=two", supported, filterPart(denies(headerIs("x-who", "two"))), nil, otherEffect},
	{"who=one", supported, filterPart(writes("one")), nil, rewrites},
	{"who=two", supported, filterPart(writes("two")), nil, rewrites},
	{"ext_authz", supported, filterPart(extAuthz()), nil, guards},
	{"first counter", supported, filterPart(counter("first counter")), nil, guards},
	{"second counter", supported, filterPart(counter("second counter")), nil, guards},
	{"merge slashes", supported, func(h *hcmv3.HttpConnectionManager) { h.MergeSlashes = !h.MergeSlashes }, nil, otherEffect},
	{"403 for /b", supported, routePart("/b", answersWith(403)), nil, otherEffect},
	{"redirect of /a", supported, routePart("/a", &routev3.Route{Action: &routev3.Route_Redirect{Redirect: &routev3.RedirectAction{HostRedirect: "other"}}}), nil, otherEffect},
	{"403 for all", supported, routePart("/", answersWith(403)), nil, otherEffect},
	{"DENY of all connections", supported, nil, networkPart(&netrbacv3.RBAC{StatPrefix: "x", Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: anybody()}}), otherEffect},

	{"a transcoder", unsupported, filterPart(unknown("envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder")), nil, otherEffect},
	{"an external processor", unsupported, filterPart(unknown("envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor")), nil, otherEffect},
	{"an unknown filter", unsupported, filterPart(unknown("example.com.Filter")), nil, otherEffect},
	{"OAuth", unsupported, filterPart(unknown("envoy.extensions.filters.http.oauth2.v3.OAuth2")), nil, otherEffect},
	{"an unknown network filter", unsupported, nil, networkPart(unknown("example.com.NetworkFilter")), otherEffect},
	{"another authority", unsupported, func(h *hcmv3.HttpConnectionManager) {
		h.PathNormalizationOptions = &hcmv3.HttpConnectionManager_PathNormalizationOptions{}
	}, nil, otherEffect},
	{"an unknown action for /odd", unsupported, routePart("/odd", &routev3.Route{Action: &routev3.Route_NonForwardingAction{NonForwardingAction: &routev3.NonForwardingAction{}}}), nil, routesOnly},
	{"a subset for /b", unsupported, func(h *hcmv3.HttpConnectionManager) {
		r := proto.CloneOf(routes(h)[len(routes(h))-1])
		if r.GetRoute() != nil {
			r.Match, r.GetRoute().MetadataMatch = prefix("/b"), &corev3.Metadata{}
			addRoute(h, r)
		}
	}, nil, routesOnly},

	{"gRPC statistics", harmless, filterPart(&grpcstatsv3.FilterConfig{}), nil, otherEffect},
	{"peer metadata", harmless, filterPart(unknown("io.istio.http.peer_metadata.Config")), nil, otherEffect},
	{"via", harmless, func(h *hcmv3.HttpConnectionManager) { h.Via = "new" }, nil, otherEffect},
	{"delayed close", harmless, func(h *hcmv3.HttpConnectionManager) { h.DelayedCloseTimeout = durationpb.New(0) }, nil, otherEffect},
	{"metadata exchange", harmless, nil, networkPart(unknown("envoy.tcp.metadataexchange.config.MetadataExchange")), otherEffect},

	{"a route by a regular expression that is none", mistake, func(h *hcmv3.HttpConnectionManager) {
		addRoute(h, &routev3.Route{Name: "mistake", Match: noRegex, Action: &routev3.Route_Route{Route: &routev3.RouteAction{
			ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: httpCluster}}}})
	}, nil, otherEffect},
	{"such an expression in the first route", mistake, func(h *hcmv3.HttpConnectionManager) {
		r := proto.CloneOf(routes(h)[0])
		r.Match = noRegex
		routes(h)[0] = r
	}, nil, otherEffect},
}

// ofConnect are parts of the port that all come in at.
var ofConnect = []part{
	{"DENY of tunnels to 10.97.0.1…", supported, filterPart(denies(headerMatches(":authority", &matcherv3.StringMatcher{
		MatchPattern: &matcherv3.StringMatcher_Prefix{Prefix: "10.97.0.1"}}))), nil, otherEffect},
	{"DENY of tunnels to port 9000", supported, filterPart(denies(headerMatches(":authority", &matcherv3.StringMatcher{
		MatchPattern: &matcherv3.StringMatcher_Suffix{Suffix: ":9000"}}))), nil, otherEffect},
	{"via", harmless, func(h *hcmv3.HttpConnectionManager) { h.Via = "new" }, nil, otherEffect},
	{"an unknown filter", unsupported, filterPart(unknown("example.com.Filter")), nil, otherEffect},
}

var noRegex = &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "/(("}}}

func prefix(p string) *routev3.RouteMatch {
	return &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: p}}
}

func routes(h *hcmv3.HttpConnectionManager) []*routev3.Route {
	return h.GetRouteConfig().GetVirtualHosts()[0].GetRoutes()
}

func addRoute(h *hcmv3.HttpConnectionManager, r *routev3.Route) {
	h.GetRouteConfig().VirtualHosts[0].Routes = append([]*routev3.Route{r}, routes(h)...)
}

func routePart(path string, r *routev3.Route) func(*hcmv3.HttpConnectionManager) {
	return func(h *hcmv3.HttpConnectionManager) {
		r := proto.CloneOf(r)
		r.Name, r.Match = path, prefix(path)
		addRoute(h, r)
	}
}

func answersWith(status uint32) *routev3.Route {
	return &routev3.Route{Action: &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: status}}}
}

// packed panics: what is packed is known.
func packed(m proto.Message) *anypb.Any {
	a, err := anypb.New(m)
	if err != nil {
		panic(err)
	}
	return a
}

func filterPart(config proto.Message) func(*hcmv3.HttpConnectionManager) {
	return func(h *hcmv3.HttpConnectionManager) {
		f := &hcmv3.HttpFilter{Name: string(config.ProtoReflect().Descriptor().Name()), ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: packed(config)}}
		h.HttpFilters = append([]*hcmv3.HttpFilter{f}, h.HttpFilters...)
	}
}

func networkPart(config proto.Message) func() *listenerv3.Filter {
	return func() *listenerv3.Filter {
		return &listenerv3.Filter{Name: "network", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: packed(config)}}
	}
}

// unknown is an extension by its type alone.
func unknown(name string) proto.Message {
	return &xdstype.TypedStruct{TypeUrl: "type.googleapis.com/" + name}
}

func anybody() map[string]*rbacv3.Policy {
	return map[string]*rbacv3.Policy{"p": {
		Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_Any{Any: true}}}, Principals: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}},
	}}
}

func denies(what *rbacv3.Permission) proto.Message {
	p := anybody()
	p["p"].Permissions[0] = what
	return &httprbacv3.RBAC{Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: p}}
}

func headerIs(name, value string) *rbacv3.Permission {
	return headerMatches(name, &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: value}})
}

func headerMatches(name string, value *matcherv3.StringMatcher) *rbacv3.Permission {
	return &rbacv3.Permission{Rule: &rbacv3.Permission_Header{Header: &routev3.HeaderMatcher{
		Name: name, HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{StringMatch: value}}}}
}

// writes is a filter that sets x-who.
func writes(who string) proto.Message {
	return &mutationv3.HeaderMutation{Mutations: &mutationv3.Mutations{RequestMutations: []*mutationrulesv3.HeaderMutation{{
		Action: &mutationrulesv3.HeaderMutation_Append{Append: &corev3.HeaderValueOption{
			Header: &corev3.HeaderValue{Key: "x-who", Value: who}, AppendAction: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD}}}}}}
}

// counter is a Go filter that counts its calls under the given name.
func counter(name string) proto.Message {
	return &wasmhttpv3.Wasm{Config: &wasmv3.PluginConfig{
		Name: "count", Configuration: packed(wrapperspb.String(`{"Part": "` + name + `"}`)),
		Vm: &wasmv3.PluginConfig_VmConfig{VmConfig: &wasmv3.VmConfig{Code: &corev3.AsyncDataSource{
			Specifier: &corev3.AsyncDataSource_Remote{Remote: &corev3.RemoteDataSource{Sha256: "nil", HttpUri: &corev3.HttpUri{
				Uri: "oci://gowaypoint.invalid/count", Timeout: durationpb.New(time.Minute),
				HttpUpstreamType: &corev3.HttpUri_Cluster{Cluster: "_"},
			}}},
		}}},
	}}
}

// perFilter returns the typed_per_filter_config for one filter.
func perFilter(name string, config proto.Message) map[string]*anypb.Any {
	return map[string]*anypb.Any{name: packed(config)}
}
