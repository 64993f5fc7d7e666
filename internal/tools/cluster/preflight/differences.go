package preflight

import (
	"fmt"
	"slices"
	"strings"
)

const (
	httpFilters    = "envoy.extensions.filters.http."
	networkFilters = "envoy.extensions.filters.network."
)

// A difference is a supported setting that deliberately behaves differently
// than in Envoy, so the compiler does not report it. See also
// docs/reference/envoy-differences.md.
type difference struct {
	// message is a prefix of the name of the xDS message with the setting.
	message string
	// applies reports whether the message has the setting. It gets the message
	// and the filter chain or cluster that contains it. Nil means always.
	applies         func(message, part object) bool
	setting, effect string
}

var differences = []difference{
	{
		httpFilters + "rbac.", hasField("direct_remote_ip"), "ipBlocks", ipBlocksEffect,
	},
	{
		networkFilters + "rbac.", hasField("direct_remote_ip"), "ipBlocks", ipBlocksEffect,
	},
	{
		networkFilters + "rbac.", hasField("requested_server_name"), "connection.sni",
		"a connection is rejected if its ClientHello is malformed, and a trailing dot cannot bypass the policy",
	},
	{
		httpFilters + "jwt_authn.", routesOnClaimHeader, "a route that matches a header with a JWT claim",
		"the header is removed before routing, so a client cannot select the route by sending it",
	},
	{
		httpFilters + "ext_authz.", hasField("grpc_service"), "ext_authz over gRPC", extAuthzEffect,
	},
	{
		networkFilters + "ext_authz.", nil, "ext_authz over gRPC", extAuthzEffect,
	},
	{
		httpFilters + "buffer.v3.Buffer", nil, "buffer",
		"an oversized HTTP/2 body gets 413 even if it arrives in one piece",
	},
	{
		httpFilters + "decompressor.", nil, "decompressor",
		"an invalid body is rejected instead of being forwarded in part",
	},
	{
		httpFilters + "grpc_json_transcoder.", nil, "grpc_json_transcoder",
		"invalid JSON gets 400, and a field in the path takes precedence over the same field in the body",
	},
	{
		networkFilters + "connection_limit.", nil, "connection_limit", overLimitEffect,
	},
	{
		networkFilters + "local_ratelimit.", nil, "local_ratelimit for TCP", overLimitEffect,
	},
	{
		"envoy.extensions.clusters.dynamic_forward_proxy.", nil, "a wildcard host with DYNAMIC_DNS",
		"a name that resolves to a loopback, link-local, pod or node address is rejected, unless GOWAYPOINT_DYNAMIC_DNS_ALLOW lists the address",
	},
	{
		"envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext", verifiesHostForTCP,
		"TLS origination for TCP without sni or subjectAltNames",
		"the service's host is sent as SNI, and a connection fails unless the server's certificate has that name",
	},
}

const (
	ipBlocksEffect  = "the rule matches the client's address; with this Istio release, Envoy compares an internal address and never matches"
	extAuthzEffect  = "the authorization service receives source.principal, which Envoy leaves empty"
	overLimitEffect = "a connection over the limit is reset after its tunnel opens, instead of getting 503"
)

func hasField(key string) func(message, part object) bool {
	return func(message, _ object) bool { return has(message, key) }
}

func routesOnClaimHeader(jwt, chain object) bool {
	outputs := slices.Concat(values(values(jwt, "claim_to_headers"), "header_name"),
		values(jwt, "forward_payload_header"))
	matched := values(values(values(values(chain, "routes"), "match"), "headers"), "name")
	return slices.ContainsFunc(outputs, func(output any) bool {
		return slices.ContainsFunc(matched, func(name any) bool {
			return strings.EqualFold(fmt.Sprint(name), fmt.Sprint(output))
		})
	})
}

// verifiesHostForTCP reports whether the cluster takes the name to verify from
// the Host header, which a TCP connection lacks.
func verifiesHostForTCP(_, cluster object) bool {
	name, _ := cluster["name"].(string)
	return strings.Contains(name, "|tcp") && slices.Contains(values(cluster, "auto_san_validation"), any(true))
}

// An inspection is what the JSON of one filter chain or cluster shows in
// addition to the compiler's report.
type inspection struct {
	differences []IncompatibleSetting
	notChecked  []string
	// patchedFilters names the filters that an EnvoyFilter must have added.
	patchedFilters []string
}

// inspect examines one filter chain or cluster. sources lists the Kubernetes
// objects that it was generated from.
func inspect(part object, sources []string) (in inspection) {
	walk(part, func(o object) {
		name, fields := unpack(o)
		for _, d := range differences {
			if strings.HasPrefix(name, d.message) && (d.applies == nil || d.applies(fields, part)) {
				in.differences = append(in.differences, IncompatibleSetting{
					Setting:           d.setting,
					ImpactDescription: d.effect,
					SourceKubeObjects: kubeObjectsConfiguringField(name, sources),
				})
			}
		}
		switch {
		case name != httpFilters+"wasm.v3.Wasm":
		case !strings.Contains(fmt.Sprint(values(fields, "uri")), "gowaypoint.invalid"):
			in.notChecked = append(in.notChecked, "a Wasm module is not in the dump, so it was not run")
		case slices.Contains(values(values(fields, "configuration"), "value"), any(redactedText)): // otherwise the compiled-in filter is checked
			in.notChecked = append(in.notChecked, "the settings of a Go filter are redacted in the dump, so it was not started")
		}
	})
	if isRedacted(part) {
		in.notChecked = append(in.notChecked, "a secret is redacted in the dump, so its format is unknown")
	}
	for _, list := range slices.Concat(values(part, "http_filters"), []any{part["filters"]}) {
		filters, _ := list.([]any)
		for _, f := range filters {
			if filter, _ := f.(object); !isFromIstiod(filter) {
				in.patchedFilters = append(in.patchedFilters, fmt.Sprint(filter["name"]))
			}
		}
	}
	return in
}

// istiodFilters maps prefixes of the filter types that istiod generates to a
// text that only istiod's version of the filter contains, if there is one.
var istiodFilters = map[string][]string{
	httpFilters + "router.":                      nil,
	httpFilters + "cors.":                        nil,
	httpFilters + "fault.":                       nil,
	httpFilters + "grpc_stats.":                  nil,
	httpFilters + "grpc_web.":                    nil,
	httpFilters + "set_filter_state.":            nil,
	httpFilters + "stateful_session.":            nil,
	httpFilters + "dynamic_forward_proxy.":       nil,
	httpFilters + "rbac.":                        {"-policy[", "istio_"},
	httpFilters + "jwt_authn.":                   {"origins-"},
	httpFilters + "ext_authz.":                   {"istio_ext_authz"},
	networkFilters + "http_connection_manager.":  nil,
	networkFilters + "tcp_proxy.":                nil,
	networkFilters + "set_filter_state.":         nil,
	networkFilters + "sni_dynamic_forward_proxy": nil,
	networkFilters + "mongo_proxy.":              nil,
	networkFilters + "rbac.":                     {"-policy[", "istio_"},
	networkFilters + "ext_authz.":                {"istio_ext_authz"},
	"stats.":                                     nil,
	"io.istio.":                                  nil,
	"istio.":                                     nil,
	"envoy.tcp.metadataexchange.":                nil,
}

// isFromIstiod reports whether istiod generates a filter like this one without
// an EnvoyFilter.
func isFromIstiod(filter object) bool {
	// These are WasmPlugins and TrafficExtensions.
	if name, _ := filter["name"].(string); strings.HasPrefix(name, "extensions.istio.io/") {
		return true
	}
	config, _ := filter["typed_config"].(object)
	message, fields := unpack(config)
	for prefix, marks := range istiodFilters {
		if strings.HasPrefix(message, prefix) {
			return marks == nil ||
				slices.ContainsFunc(marks, func(mark string) bool { return strings.Contains(fmt.Sprint(fields), mark) })
		}
	}
	return false
}
