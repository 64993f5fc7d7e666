//go:build envoy

package accesslog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"

	// These imports register the protobuf types that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// addExtAuthzFilters adds to hcm the RBAC and ext_authz filters that istiod
// generates for a CUSTOM policy on paths below /authz. It returns the route for
// those paths. Requests on that route are GET, or POST with a body.
func addExtAuthzFilters(hcm jsonObject, pod any) jsonObject {
	anyPrincipal := jsonObject{"any": true}
	rules := jsonObject{"action": "DENY",
		"policies": jsonObject{"istio-ext-authz-opa-ns[shop]-policy[ask]-rule[0]": jsonObject{
			"permissions": []any{jsonObject{"url_path": jsonObject{"path": jsonObject{"prefix": "/authz/"}}}},
			"principals":  []any{anyPrincipal}}}}
	filters := hcm["http_filters"].([]any)
	hcm["http_filters"] = slices.Insert(filters, 0,
		any(jsonObject{"name": "envoy.filters.http.rbac",
			"typed_config": jsonObject{"@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
				"shadow_rules": rules, "shadow_rules_stat_prefix": "istio_ext_authz_"}}),
		any(jsonObject{"name": "envoy.filters.http.ext_authz",
			"typed_config": jsonObject{
				"@type":                 "type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz",
				"transport_api_version": "V3",
				"grpc_service": jsonObject{
					"envoy_grpc": jsonObject{"cluster_name": "authz"}, "timeout": "10s",
				},
				"with_request_body": jsonObject{"max_request_bytes": 10}, "validate_mutations": true,
				"filter_enabled_metadata": jsonObject{"filter": "envoy.filters.http.rbac",
					"path":  []any{jsonObject{"key": "istio_ext_authz_shadow_effective_policy_id"}},
					"value": jsonObject{"string_match": jsonObject{"prefix": "istio-ext-authz"}}},
			}}))
	return jsonObject{"name": "/authz", "match": jsonObject{"prefix": "/authz/"}, "route": jsonObject{"cluster": pod}}
}

// tcpExtAuthzFilter is the configuration of the network ext_authz filter.
var tcpExtAuthzFilter = jsonObject{"name": "envoy.filters.network.ext_authz", "typed_config": jsonObject{
	"@type": "type.googleapis.com/envoy.extensions.filters.network.ext_authz.v3.ExtAuthz", "stat_prefix": "tcp",
	"transport_api_version": "V3",
	"grpc_service":          jsonObject{"envoy_grpc": jsonObject{"cluster_name": "authz"}, "timeout": "10s"}}}

// An authzServer is an ext_authz service whose response is selected by the
// request's path.
type authzServer struct {
	servicev3.UnimplementedAuthorizationServer
	proxyUnderTest *sidebyside.ProxyUnderTest
}

func (s *authzServer) Check(ctx context.Context, q *servicev3.CheckRequest) (*servicev3.CheckResponse, error) {
	path, query, _ := strings.Cut(q.GetAttributes().GetRequest().GetHttp().GetPath(), "?")
	if q.GetAttributes().GetRequest() == nil { // for TCP, the destination selects the response
		to := q.GetAttributes().GetDestination().GetAddress().GetSocketAddress()
		for i := range tcpServices {
			if tcpServiceAuthority(i) == fmt.Sprintf("%s:%d", to.GetAddress(), to.GetPortValue()) {
				path = tcpServices[i].name
			}
		}
	}
	switch path {
	case "tcp-authorized", "/authz/ok":
		return &servicev3.CheckResponse{}, nil
	case "tcp-unauthorized", "/authz/denied":
		return &servicev3.CheckResponse{Status: &status.Status{Code: 7},
			HttpResponse: &servicev3.CheckResponse_DeniedResponse{
				DeniedResponse: &servicev3.DeniedHttpResponse{Body: "not you"}}}, nil
	case "/authz/invalid":
		return &servicev3.CheckResponse{
			HttpResponse: &servicev3.CheckResponse_OkResponse{OkResponse: &servicev3.OkHttpResponse{
				Headers: []*corev3.HeaderValueOption{{Header: &corev3.HeaderValue{Key: "x", Value: "a\nb"}}}}},
		}, nil
	case "/authz/hangs":
		close(getSyncChannelForRequest(s.proxyUnderTest, query))
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return nil, errors.New("this service fails")
}

func startAuthzServer(ut *sidebyside.ProxyUnderTest) string {
	l := ut.Listen()
	server := grpc.NewServer()
	servicev3.RegisterAuthorizationServer(server, &authzServer{proxyUnderTest: ut})
	go func() { _ = server.Serve(l) }() // returns when the listener closes
	return l.Addr().String()
}
