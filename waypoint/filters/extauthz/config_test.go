package extauthz

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"

	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
)

// TestInvalidConfigIsRejected verifies that an invalid or unsupported
// configuration produces no filter, so that no request passes unchecked, and
// that the error names the field.
func TestInvalidConfigIsRejected(t *testing.T) {
	o := deps.Deps{Stats: metrics.NewStats()}
	const (
		grpcService = `"transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`
		httpService = `"server_uri":{"uri":"http://a","cluster":"c","timeout":"1s"}`
		any         = `{"patterns":[{"prefix":"x-"}]}`
		bad         = `{"patterns":[{"safe_regex":{"regex":"("}}]}`
	)
	for config, want := range map[string]string{
		``: "grpc_service or http_service is required",
		`"transport_api_version":"V2","grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`:                            "transport_api_version: must be V3",
		`"transport_api_version":"V3","grpc_service":{"google_grpc":{"target_uri":"unix:/run/a","stat_prefix":"a"}}`: "google_grpc.target_uri",
		grpcService +
			`,"filter_enabled_metadata":{"filter":"f","path":[{"key":"k"}],"value":{"string_match":{"safe_regex":{"regex":"("}}}}`: "filter_enabled_metadata.",
		grpcService +
			`,"bootstrap_metadata_labels_key":"labels"`: "bootstrap_metadata_labels_key: ",
		grpcService + `,"allowed_headers":` +
			bad: "allowed_headers.",
		grpcService + `,"disallowed_headers":` +
			bad: "disallowed_headers.",
		grpcService +
			`,"decoder_header_mutation_rules":{"allow_expression":{"regex":"("}}`: "decoder_header_mutation_rules.allow_expression: ",
		grpcService +
			`,"decoder_header_mutation_rules":{"disallow_expression":{"regex":"a)|(b"}}`: "decoder_header_mutation_rules.disallow_expression: ",
		`"http_service":{"server_uri":{"uri":"http://a","cluster":"","timeout":"1s"}}`: "luster",
		`"http_service":{` + httpService +
			`,"authorization_request":{"headers_to_add":[{"key":"host","value":"a"}]}}`: "http_service.authorization_request.headers",
		`"http_service":{}`: "server_uri.cluster is empty",
		`"http_service":{` + httpService +
			`,"path_prefix":"check"}`: `path "check" must start with /`,
		`"http_service":{` + httpService +
			`,"path_override":"/a b"}`: `path "/a b" must`,
		`"http_service":{` + httpService +
			`,"path_override":"/a","path_prefix":"/b"}`: "may not both be set",
		`"http_service":{` + httpService + `,"authorization_response":{"allowed_upstream_headers":` + bad +
			`}}`: "http_service.authorization_response.allowed_upstream_headers.",
		`"http_service":{` + httpService + `,"authorization_request":{"allowed_headers":` + bad +
			`}}`: "allowed_headers.",
		`"http_service":{` + httpService + `,"authorization_request":{"allowed_headers":` + any +
			`}},"allowed_headers":` + any: "allowed_headers: must be set in only one place",
	} {
		c := ParseJSON(t, &authzv3.ExtAuthz{}, "{"+config+"}")
		if f, err := NewHTTPCompiler(o).New("authz", c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s = %v, %v; want %q", config, f, err, want)
		}
	}
	for config, want := range map[string]string{
		`{"check_settings":{"disable_request_body_buffering":true,"with_request_body":{"max_request_bytes":1}}}`: "may not both be set",
		`{"check_settings":{"grpc_service":{"google_grpc":{"target_uri":"unix:/run/a","stat_prefix":"a"}}}}`:     "check_settings.",
		`{"check_settings":{"http_service":{"path_prefix":"/a"}}}`:                                               "check_settings.http_service",
	} {
		_, err := NewHTTPCompiler(o).NewPerRouteConfig(ParseJSON(t, &authzv3.ExtAuthzPerRoute{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v; want %q", config, err, want)
		}
	}
	for _, other := range []proto.Message{nil, &authzv3.ExtAuthzPerRoute{}, &networkv3.ExtAuthz{}} {
		if _, err := NewHTTPCompiler(o).New("authz", other); err == nil {
			t.Errorf("New() with a %T config succeeded, want an error", other)
		}
	}
	for config, want := range map[string]string{
		`{"stat_prefix":"tcp","transport_api_version":"V3"}`:                                                    "grpc_service",
		`{"stat_prefix":"tcp","transport_api_version":"V2","grpc_service":{"envoy_grpc":{"cluster_name":"c"}}}`: "V3",
	} {
		_, err := NewNetworkFilterCompiler(o).New("authz", ParseJSON(t, &networkv3.ExtAuthz{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v; want %q", config, err, want)
		}
	}
}
